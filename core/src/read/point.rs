//! Point reads: the visible entry of one key.

use core::ops::ControlFlow;

use nokv_formats::{EntryRef, KeyRef, Kind, Seq, ValuePtr, Version};

use crate::access::budget::{ReadBudget, ReadTier, spend_rows, spend_value};
use crate::error::Result;
use crate::index::MemIndex;
use crate::read::resolve::{Bounds, Next, Resolver};
use crate::read::view::View;
use crate::sync::Arc;
pub use crate::table::block_value::{Lender, PINNED_BYTES_MIN, Value};
use crate::table::{Lookups, Table};
use crate::vfs::Vfs;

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
