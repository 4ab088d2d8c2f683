//! Run-time selection of the memtable index among the implementations that are compiled in.

use std::sync::Arc;

use nokv_core::formats::{EntryRef, KeyRef, Seq, Version};
use nokv_core::{Cursor, MemIndex, Result};
#[cfg(feature = "art")]
use nokv_index_art::Art;
#[cfg(feature = "skiplist")]
use nokv_index_skiplist::Skiplist;

/// The index type of new memtables. A variant exists only if its Cargo feature is enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemTableEngine {
    /// An arena skiplist (feature `skiplist`).
    #[cfg(feature = "skiplist")]
    Skiplist,
    /// An adaptive radix tree (feature `art`).
    #[cfg(feature = "art")]
    Art,
    /// A placeholder for builds without any index. Opening a database with it fails.
    None,
}

#[allow(clippy::derivable_impls, reason = "which one it is depends on the features")]
impl Default for MemTableEngine {
    fn default() -> Self {
        // Prefer the radix tree, which is faster for point operations.
        #[cfg(feature = "art")]
        return Self::Art;
        #[cfg(all(feature = "skiplist", not(feature = "art")))]
        return Self::Skiplist;
        #[cfg(not(any(feature = "art", feature = "skiplist")))]
        return Self::None;
    }
}

impl std::str::FromStr for MemTableEngine {
    type Err = nokv_core::Error;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            #[cfg(feature = "skiplist")]
            "skiplist" => Ok(Self::Skiplist),
            #[cfg(feature = "art")]
            "art" => Ok(Self::Art),
            _ => Err(nokv_core::Error::InvalidArgument(format!(
                "mem_table_engine {name:?} is not in this build"
            ))),
        }
    }
}

/// A memtable index of one of the types that are compiled in.
pub enum BuiltinIndex {
    /// An arena skiplist.
    #[cfg(feature = "skiplist")]
    Skiplist(Arc<Skiplist>),
    /// An adaptive radix tree.
    #[cfg(feature = "art")]
    Art(Arc<Art>),
    /// An always-empty placeholder for builds without any index.
    None,
}

macro_rules! each {
    ($type:ident, $self:expr, $x:ident => $e:expr, $none:expr) => {
        match $self {
            #[cfg(feature = "skiplist")]
            $type::Skiplist($x) => $e,
            #[cfg(feature = "art")]
            $type::Art($x) => $e,
            $type::None => $none,
        }
    };
}

/// An iterator over the entries of one key in a [`BuiltinIndex`].
pub enum BuiltinEntries<'a> {
    /// Entries in a skiplist.
    #[cfg(feature = "skiplist")]
    Skiplist(<Skiplist as MemIndex>::Entries<'a>),
    /// Entries in a radix tree.
    #[cfg(feature = "art")]
    Art(<Art as MemIndex>::Entries<'a>),
    /// An empty iterator for builds without any memtable index.
    None(std::iter::Empty<EntryRef<'a>>),
}

impl<'a> Iterator for BuiltinEntries<'a> {
    type Item = EntryRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<EntryRef<'a>> {
        match self {
            #[cfg(feature = "skiplist")]
            Self::Skiplist(entries) => entries.next(),
            #[cfg(feature = "art")]
            Self::Art(entries) => entries.next(),
            Self::None(entries) => entries.next(),
        }
    }
}

/// A cursor over a [`BuiltinIndex`].
pub enum BuiltinCursor {
    /// A cursor over a skiplist.
    #[cfg(feature = "skiplist")]
    Skiplist(<Skiplist as MemIndex>::Cursor),
    /// A cursor over a radix tree.
    #[cfg(feature = "art")]
    Art(<Art as MemIndex>::Cursor),
    /// A placeholder cursor for builds without any memtable index. It is never valid.
    None,
}

impl MemIndex for BuiltinIndex {
    type Config = MemTableEngine;
    type Entries<'a> = BuiltinEntries<'a>;
    type Cursor = BuiltinCursor;

    fn new(config: &MemTableEngine, bytes: usize) -> Self {
        let _ = bytes;
        match config {
            #[cfg(feature = "skiplist")]
            MemTableEngine::Skiplist => Self::Skiplist(Arc::new(Skiplist::new(&Default::default(), bytes))),
            #[cfg(feature = "art")]
            MemTableEngine::Art => Self::Art(Arc::new(Art::new(&Default::default(), bytes))),
            MemTableEngine::None => Self::None,
        }
    }

    #[inline]
    fn insert(&self, key: KeyRef<'_>, entry: &EntryRef<'_>) {
        let _ = (key, entry);
        each!(Self, self, x => x.insert(key, entry), ());
    }

    fn skip_entries(entries: &mut BuiltinEntries<'_>, version: Version, seq: Seq) {
        match entries {
            #[cfg(feature = "skiplist")]
            BuiltinEntries::Skiplist(x) => Skiplist::skip_entries(x, version, seq),
            #[cfg(feature = "art")]
            BuiltinEntries::Art(x) => Art::skip_entries(x, version, seq),
            BuiltinEntries::None(_) => _ = (version, seq),
        }
    }

    #[inline]
    fn entries(&self, key: KeyRef<'_>) -> BuiltinEntries<'_> {
        let _ = key;
        match self {
            #[cfg(feature = "skiplist")]
            Self::Skiplist(x) => BuiltinEntries::Skiplist(x.entries(key)),
            #[cfg(feature = "art")]
            Self::Art(x) => BuiltinEntries::Art(x.entries(key)),
            Self::None => BuiltinEntries::None(std::iter::empty()),
        }
    }

    #[inline]
    fn prefetch(&self, keys: &[KeyRef<'_>]) {
        each!(Self, self, index => index.prefetch(keys), { let _ = keys; });
    }

    fn cursor(self: &Arc<Self>) -> BuiltinCursor {
        match &**self {
            #[cfg(feature = "skiplist")]
            Self::Skiplist(x) => BuiltinCursor::Skiplist(x.cursor()),
            #[cfg(feature = "art")]
            Self::Art(x) => BuiltinCursor::Art(x.cursor()),
            Self::None => BuiltinCursor::None,
        }
    }

    #[inline]
    fn memory_bytes(&self) -> usize {
        each!(Self, self, x => x.memory_bytes(), 0)
    }

    fn wants_memory(&self) -> bool {
        each!(Self, self, x => x.wants_memory(), false)
    }

    fn prepare_memory(&self) {
        each!(Self, self, x => x.prepare_memory(), ())
    }

    fn len(&self) -> usize {
        each!(Self, self, x => x.len(), 0)
    }
}

impl Cursor for BuiltinCursor {
    #[inline]
    fn valid(&self) -> bool {
        each!(Self, self, x => x.valid(), false)
    }
    fn seek_first(&mut self) -> Result<()> {
        each!(Self, self, x => x.seek_first(), Ok(()))
    }
    fn seek_last(&mut self) -> Result<()> {
        each!(Self, self, x => x.seek_last(), Ok(()))
    }
    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        let _ = key;
        each!(Self, self, x => x.seek(key), Ok(()))
    }
    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        let _ = key;
        each!(Self, self, x => x.seek_for_prev(key), Ok(()))
    }
    #[inline]
    fn next_key(&mut self) -> Result<()> {
        each!(Self, self, x => x.next_key(), Ok(()))
    }
    #[inline]
    fn prev_key(&mut self) -> Result<()> {
        each!(Self, self, x => x.prev_key(), Ok(()))
    }
    fn next_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        let _ = (seq, limit);
        each!(Self, self, x => x.next_living(seq, limit), Ok(()))
    }
    fn prev_living(&mut self, seq: Seq, limit: Option<KeyRef<'_>>) -> Result<()> {
        let _ = (seq, limit);
        each!(Self, self, x => x.prev_living(seq, limit), Ok(()))
    }
    #[inline]
    fn key(&self) -> KeyRef<'_> {
        each!(Self, self, x => x.key(), unreachable!("an empty index has no key"))
    }
    #[inline]
    fn entry(&self) -> Option<EntryRef<'_>> {
        each!(Self, self, x => x.entry(), None)
    }
    #[inline]
    fn next_entry(&mut self) -> Result<()> {
        each!(Self, self, x => x.next_entry(), Ok(()))
    }

    fn skip_entries(&mut self, version: Version, seq: Seq) {
        each!(Self, self, x => x.skip_entries(version, seq), _ = (version, seq));
    }
}
