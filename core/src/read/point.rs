//! Point reads: the visible entry of one key.

use alloc::vec::Vec;
use core::ops::{ControlFlow, Deref, Range};

use nokv_formats::{EntryRef, KeyRef, Kind, Seq, ValuePtr, Version};

use crate::error::Result;
use crate::index::MemIndex;
use crate::read::budget::{ReadBudget, ReadTier, spend_rows, spend_value};
use crate::read::resolve::{Bounds, Next, Resolver};
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::{Block, Lookups, Table};
use crate::vfs::Vfs;

/// Values from this length on are pinned in their block, not copied.
pub const PINNED_BYTES_MIN: usize = 1024;

/// A value that is either owned or pinned in its block.
#[derive(Clone)]
pub struct Value(Repr);

#[derive(Clone)]
enum Repr {
    /// A buffer and the value's start offset in it.
    Owned(Vec<u8>, usize),
    Pinned(Arc<Block>, Range<usize>),
    Lent(Arc<Loan>, Range<usize>),
}

/// A block shared with the rows of one iterator. Unlike the block's own reference count, the loan's counts
/// only that iterator and its rows.
struct Loan(Arc<Block>);

/// Larger blocks are not lent.
const LENT_BLOCK_BYTES_MAX: usize = 16 << 10;

/// Lets the small values of one iterator share their block. It lends one block at a time, and copies while
/// rows of an earlier one are kept. So kept rows pin at most one block, and none before [`PINNED_BYTES_MIN`]
/// bytes were read.
#[doc(hidden)]
#[derive(Default)]
pub struct Lender {
    loan: Option<Arc<Loan>>,
    copied_bytes: usize,
    /// The address of the previous value's block.
    last_block: usize,
}

impl Lender {
    #[inline(always)]
    pub(crate) fn value(&mut self, value: &[u8], block: &Arc<Block>) -> Value {
        let last_block = core::mem::replace(&mut self.last_block, Arc::as_ptr(block).addr());
        if let Some(loan) = &self.loan
            && let Some(range) = loan.0.range_of(value)
        {
            return Value(Repr::Lent(loan.clone(), range));
        }
        self.copied_bytes = self.copied_bytes.saturating_add(value.len());
        // Changing the block costs as much as a copy, which does not pay while the rows alternate between
        // runs.
        if last_block == self.last_block {
            self.lend_next_values_of(value, block);
        }
        Value::of_block(value, block)
    }

    #[inline(never)]
    fn lend_next_values_of(&mut self, value: &[u8], block: &Arc<Block>) {
        if self.copied_bytes >= PINNED_BYTES_MIN
            && value.len() < PINNED_BYTES_MIN
            && block.len() <= LENT_BLOCK_BYTES_MAX
        {
            match &mut self.loan {
                None => self.loan = Some(Arc::new(Loan(block.clone()))),
                Some(loan) if Arc::strong_count(loan) == 1 => {
                    if let Some(loan) = Arc::get_mut(loan) {
                        loan.0 = block.clone();
                    }
                }
                Some(_) => {}
            }
        }
    }
}

impl Value {
    /// Wraps an owned buffer.
    #[inline]
    pub const fn owned(bytes: Vec<u8>) -> Self {
        Self(Repr::Owned(bytes, 0))
    }

    /// Wraps `bytes[start..]`. `start` must be in bounds.
    pub(crate) const fn tail(bytes: Vec<u8>, start: usize) -> Self {
        Self(Repr::Owned(bytes, start))
    }

    /// Creates the value of an entry of `block`: pinned if it is large, else copied.
    #[inline(always)]
    pub(crate) fn of_block(value: &[u8], block: &Arc<Block>) -> Self {
        if value.len() >= PINNED_BYTES_MIN
            && let Some(range) = block.range_of(value)
        {
            return Self(Repr::Pinned(block.clone(), range));
        }
        Self::owned(value.to_vec())
    }

    /// Converts the value to a vector. A pinned value is copied; an owned one is moved to the front of its
    /// buffer.
    pub fn into_vec(self) -> Vec<u8> {
        match self.0 {
            Repr::Owned(mut bytes, start) => {
                bytes.drain(..start);
                bytes
            }
            Repr::Pinned(..) | Repr::Lent(..) => self.to_vec(),
        }
    }

    /// Does it hold a block of the cache?
    pub const fn is_pinned(&self) -> bool {
        !matches!(self.0, Repr::Owned(..))
    }
}

impl Deref for Value {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Repr::Owned(bytes, start) => &bytes[*start..],
            Repr::Pinned(block, range) => &block[range.clone()],
            Repr::Lent(loan, range) => &loan.0[range.clone()],
        }
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl core::fmt::Debug for Value {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

impl Eq for Value {}

impl<T: AsRef<[u8]> + ?Sized> PartialEq<T> for Value {
    fn eq(&self, other: &T) -> bool {
        **self == *other.as_ref()
    }
}

/// The entry that a point read found. The value of a [`Kind::Pointer`] is still the encoded pointer.
#[derive(Debug, Clone)]
pub struct Hit {
    /// MVCC version.
    pub version: Version,
    /// Commit order.
    pub seq: Seq,
    /// Put or pointer.
    pub kind: Kind,
    /// The user metadata byte.
    pub meta: u8,
    /// Unix milliseconds, 0 = never.
    pub expires_at: u64,
    /// Value or encoded pointer.
    pub value: Value,
}

impl Hit {
    #[inline]
    fn of(entry: &EntryRef<'_>, value: Value) -> Self {
        Self {
            version: entry.version,
            seq: entry.seq,
            kind: entry.kind,
            meta: entry.meta,
            expires_at: entry.expires_at,
            value,
        }
    }

    /// The pointer, for an entry whose value lies in the value log.
    pub fn pointer(&self) -> Option<core::result::Result<ValuePtr, nokv_formats::Malformed>> {
        (self.kind == Kind::Pointer).then(|| ValuePtr::decode(&self.value))
    }
}

/// The visible entry of `key` in `view`. `now_ms` is asked only when an entry may have expired.
#[inline]
pub fn get<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    key: KeyRef<'_>,
    hash: u64,
    bounds: Bounds,
    now_ms: &dyn Fn() -> u64,
) -> Result<Option<Hit>> {
    get_within(view, key, hash, bounds, now_ms, None)
}

/// Looks up the visible entry of `key`, like [`get`]. Non-blocking if there is a budget.
#[inline]
pub(crate) fn get_within<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    key: KeyRef<'_>,
    hash: u64,
    bounds: Bounds,
    now_ms: &dyn Fn() -> u64,
    budget: Option<&ReadBudget>,
) -> Result<Option<Hit>> {
    spend_rows(budget, 1)?;
    view.prefetch_filters(key, hash);
    let mut resolver = Resolver::new(bounds);
    let mut hit = None;

    for memtable in view.memtables() {
        resolver.begin_source(memtable.range_delete(key, bounds.seq), memtable.is_plain());
        if memtable.may_hold(hash) {
            let mut is_best = false;
            let mut entries = memtable.index().entries(key);
            while let Some(entry) = entries.next() {
                let next = resolver.push(&entry, now_ms, &mut is_best);
                if is_best {
                    spend_value(budget, entry.value.len())?;
                    hit = Some(Hit::of(&entry, Value::owned(entry.value.to_vec())));
                }
                match next {
                    Next::Entry => {
                        let (version, seq) = resolver.next_wanted(&entry);
                        I::skip_entries(&mut entries, version, seq);
                    }
                    Next::Source => break,
                    Next::Done => return Ok(hit),
                }
            }
        }

        if resolver.end_source() == Next::Done {
            return Ok(hit);
        }
    }

    let mut counts = Lookups::default();
    let mut asked = None;
    let tier = ReadTier::of(budget);
    let looked = view.tables_for(key, |table| {
        if !resolver.wants(table.meta().props.version_max) && table.meta().props.range_deletes == 0 {
            return Ok(true);
        }
        asked = Some(table);
        let next =
            search_table(table, key, hash, bounds, now_ms, tier, &mut resolver, &mut counts, &mut hit)?;
        Ok(next != Next::Done)
    });

    // Count the lookups also after an error.
    if let Some(table) = asked {
        table.count_lookups(&counts);
    }
    looked?;

    // A large value of a table is pinned, not copied, so it can be charged afterwards.
    spend_value(budget, hit.as_ref().map_or(0, |hit| hit.value.len()))?;
    Ok(hit)
}

#[inline]
#[expect(
    clippy::too_many_arguments,
    reason = "the state of one read, taken apart so that it stays in registers"
)]
fn search_table<V: Vfs>(
    table: &Arc<Table<V>>,
    key: KeyRef<'_>,
    hash: u64,
    bounds: Bounds,
    now_ms: &dyn Fn() -> u64,
    tier: ReadTier,
    resolver: &mut Resolver,
    counts: &mut Lookups,
    hit: &mut Option<Hit>,
) -> Result<Next> {
    let range_delete = if table.meta().props.range_deletes > 0 {
        table.range_set_from(tier)?.newest_covering(key, bounds.seq)
    } else {
        None
    };
    resolver.begin_source(range_delete, false);

    let mut done = false;
    table.find_counted(key, hash, counts, tier, &mut |entry, block| {
        let mut is_best = false;
        let next = resolver.push(&entry, now_ms, &mut is_best);
        if is_best {
            *hit = Some(Hit::of(&entry, Value::of_block(entry.value, block)));
        }
        match next {
            Next::Entry => ControlFlow::Continue(()),
            Next::Source => ControlFlow::Break(()),
            Next::Done => {
                done = true;
                ControlFlow::Break(())
            }
        }
    })?;
    Ok(if done { Next::Done } else { resolver.end_source() })
}
