//! `check_index` accepts an index that preallocates, and names the defect of a broken one.

use std::panic::catch_unwind;
use std::sync::Arc;

use nokv_conformance::check_index;
use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq};
use nokv_core::memtable::Memtable;
use nokv_core::write::WriteBatch;
use nokv_core::{Cursor, MemIndex, Result};
use nokv_index_skiplist::Skiplist;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quirk {
    /// Conforms.
    Preallocates,
    AlwaysEmpty,
    ConstantMemory,
    PrefetchNeedsKeys,
    SeekKeepsPosition,
    SkipsPointers,
    CursorDropsMeta,
}

const BYTES: usize = 1 << 20;

struct Index(Arc<Skiplist>, Quirk);
struct IndexCursor(<Skiplist as MemIndex>::Cursor, Quirk);

impl MemIndex for Index {
    type Config = Quirk;
    type Entries<'a> = <Skiplist as MemIndex>::Entries<'a>;
    type Cursor = IndexCursor;

    fn new(quirk: &Quirk, bytes: usize) -> Self {
        Self(Arc::new(Skiplist::new(&(), bytes)), *quirk)
    }

    fn insert(&self, key: KeyRef<'_>, entry: &EntryRef<'_>) {
        self.0.insert(key, entry);
    }

    fn entries(&self, key: KeyRef<'_>) -> Self::Entries<'_> {
        self.0.entries(key)
    }

    fn prefetch(&self, keys: &[KeyRef<'_>]) {
        assert!(self.1 != Quirk::PrefetchNeedsKeys || !keys.is_empty());
    }

    fn cursor(self: &Arc<Self>) -> IndexCursor {
        IndexCursor(self.0.cursor(), self.1)
    }

    fn memory_bytes(&self) -> usize {
        match self.1 {
            Quirk::Preallocates => self.0.memory_bytes().max(BYTES),
            Quirk::ConstantMemory => BYTES,
            _ => self.0.memory_bytes(),
        }
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn is_empty(&self) -> bool {
        self.1 == Quirk::AlwaysEmpty || self.0.is_empty()
    }
}

impl Cursor for IndexCursor {
    fn valid(&self) -> bool {
        self.0.valid()
    }

    fn seek_first(&mut self) -> Result<()> {
        self.0.seek_first()
    }

    fn seek_last(&mut self) -> Result<()> {
        self.0.seek_last()
    }

    fn seek(&mut self, key: KeyRef<'_>) -> Result<()> {
        if self.1 == Quirk::SeekKeepsPosition && self.valid() && self.key() == key {
            return Ok(());
        }
        self.0.seek(key)
    }

    fn seek_for_prev(&mut self, key: KeyRef<'_>) -> Result<()> {
        self.0.seek_for_prev(key)
    }

    fn next_key(&mut self) -> Result<()> {
        self.0.next_key()
    }

    fn prev_key(&mut self) -> Result<()> {
        self.0.prev_key()
    }

    fn next_living(&mut self, _seq: Seq, _limit: Option<KeyRef<'_>>) -> Result<()> {
        self.next_key()?;
        let is_pointer = self.valid() && self.entry().is_some_and(|entry| entry.kind == Kind::Pointer);
        if self.1 == Quirk::SkipsPointers && is_pointer { self.next_key() } else { Ok(()) }
    }

    fn key(&self) -> KeyRef<'_> {
        self.0.key()
    }

    fn entry(&self) -> Option<EntryRef<'_>> {
        let entry = self.0.entry()?;
        Some(if self.1 == Quirk::CursorDropsMeta { EntryRef { meta: 0, ..entry } } else { entry })
    }

    fn next_entry(&mut self) -> Result<()> {
        self.0.next_entry()
    }
}

fn check(quirk: Quirk) {
    check_index(|| Index::new(&quirk, BYTES));
}

#[test]
#[cfg_attr(not(windows), ignore = "long: .ci/run runs it")]
fn check_accepts_an_index_that_preallocates() {
    check(Quirk::Preallocates);
}

#[test]
fn a_preallocated_memtable_is_full_only_after_its_size_was_inserted() {
    let memtable = Memtable::<Index>::new(&Quirk::Preallocates, BYTES, 1, Seq(1));
    let mut batch = WriteBatch::new();
    batch.put(CfId::DEFAULT, b"key", [0; 1024]).unwrap();
    let op = batch.iter().next().unwrap();
    let full_at = (1..=1024).find(|&seq| {
        memtable.apply(&op, Seq(seq));
        memtable.memory_bytes() >= BYTES
    });
    assert!(full_at > Some(800), "{full_at:?}");
}

#[test]
fn check_names_each_defect() {
    for (quirk, name) in [
        (Quirk::AlwaysEmpty, "empty_index"),
        (Quirk::ConstantMemory, "memory_is_counted"),
        (Quirk::PrefetchNeedsKeys, "hints_change_nothing"),
        (Quirk::SeekKeepsPosition, "moves_start_at_the_newest_entry"),
        (Quirk::SkipsPointers, "skips_stop_at_values_and_limits"),
        (Quirk::CursorDropsMeta, "fields_are_kept"),
    ] {
        let message = catch_unwind(|| check(quirk)).expect_err(name).downcast::<String>().unwrap();
        assert!(message.contains(&format!("`{name}` failed")), "{quirk:?}: {message}");
    }
}
