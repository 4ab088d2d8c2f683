//! Finds the appended parts of a memtable: long runs of keys between which no table has a key.
//!
//! In one table with the other keys, such as a progress marker or the runs of other column families, they
//! would make all flushed tables overlap, and compactions would rewrite them. A run shares no key with
//! anything older, so its table may go to any level where its range is free.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use nokv_formats::{CfId, KeyBuf, KeyRef};

use crate::compact::Ticket;
use crate::cursor::Cursor;
use crate::engine::Engine;
use crate::error::Result;
use crate::index::MemIndex;
use crate::level::Source;
use crate::limits::LEVELS;
use crate::memtable::Memtable;
use crate::read::view::Tables;
use crate::table::CursorOptions;
use crate::vfs::Vfs;

const LAST_LEVEL: u8 = LEVELS as u8 - 1;
/// A run gets a table if it takes this fraction of a memtable, and at least [`RUN_BYTES_MIN`].
const RUN_SHARE: usize = 128;
const RUN_BYTES_MIN: usize = 8 << 10;
/// A memtable's memory for one entry, besides its key and value.
const ENTRY_BYTES: usize = 64;
/// The search leaves a column family after this many runs in a row that are too short, and ends after
/// [`PROBES_MAX`] runs.
const SHORT_RUNS_MAX: usize = 8;
const PROBES_MAX: usize = 512;
/// The most overwritten keys that are left out at each end of a run.
const MARKERS_MAX: usize = 8;

type Run = RangeInclusive<KeyBuf>;

/// A run of appended keys, and the level that is reserved for its table.
pub(in crate::engine) struct Append {
    pub(in crate::engine) keys: Run,
    pub(in crate::engine) level: u8,
    pub(in crate::engine) ticket: Ticket,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Returns the runs of the oldest memtable in key order. The caller releases their tickets.
    pub(in crate::engine) fn reserve_appends(&self, memtable: &Memtable<I>) -> Result<Vec<Append>> {
        let bytes = memtable.memory_bytes();
        let full = self.options.memtable_bytes;
        if bytes < full / 2 || self.is_oversized(bytes as u64) {
            return Ok(Vec::new());
        }

        let mut own = memtable.index().cursor();
        let mut runs = find_runs(&mut own, &self.view().tables, (full / RUN_SHARE).max(RUN_BYTES_MIN))?;
        // A run that a range delete overlaps stays in the level-0 table, with the range delete.
        runs.retain(|run| {
            let after = [&run.end().user_key[..], &[0]].concat();
            !memtable.with_ranges(|set| {
                set.overlaps(run.start().as_ref(), Some(KeyRef::new(run.end().cf, &after)))
            })
        });

        let is_large = match &runs[..] {
            // The table of level 0 moves down without a rewrite.
            [only] if !memtable.has_range_deletes() && is_everything(&mut own, only)? => {
                return Ok(Vec::new());
            }
            [only] => holds_bytes(&mut own, only, full / 4)?,
            _ => false,
        };

        // If a table of the last level spans a large run, the merge of the two ends an output after the run.
        let levels = LAST_LEVEL - u8::from(is_large)..=LAST_LEVEL;
        let mut install = self.install.lock();
        let view = self.view();
        let reserve = |keys: Run| {
            let first = keys.start().as_ref();
            let last = keys.end().as_ref();
            let place = |level| Some((level, install.busy.reserve(&view.tables, level, first, last)?));
            let (level, ticket) = levels.clone().rev().find_map(place)?;
            Some(Append { keys, level, ticket })
        };
        Ok(runs.into_iter().filter_map(reserve).collect())
    }
}

fn find_runs<V: Vfs>(own: &mut impl Cursor, tables: &Tables<V>, bytes_min: usize) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    let mut short_runs = 0;
    own.seek_first()?;

    for _ in 0..PROBES_MAX {
        let Some(first) = own.valid().then(|| own.key().to_buf()) else { break };
        let next_family = KeyRef::new(CfId(first.cf.0.saturating_add(1)), &[]);
        // The flush does not depend on a table that cannot be read. Reads and compactions report it.
        let Ok(end) = next_stored_key(tables, first.as_ref(), next_family) else { break };

        let mut last = first.clone();
        short_runs += 1;
        // A run ends at the last key before the next one that a table holds or deletes.
        if first < end {
            own.seek_for_prev(end.as_ref())?;
            if own.key() == end.as_ref() {
                own.prev_key()?;
            }
            last.set(own.key());
            let run =
                skip_markers(own, &first, Cursor::next_key)?..=skip_markers(own, &last, Cursor::prev_key)?;
            if holds_bytes(own, &run, bytes_min)? {
                runs.push(run);
                short_runs = 0;
            }
        }

        own.seek(last.as_ref())?;
        own.next_key()?;
        if short_runs == SHORT_RUNS_MAX || (own.valid() && own.key() >= next_family) {
            own.seek(next_family)?;
            short_runs = 0;
        }
    }
    Ok(runs)
}

/// The first key in `from..limit` that a table holds or deletes; otherwise `limit`.
fn next_stored_key<V: Vfs>(tables: &Tables<V>, from: KeyRef<'_>, limit: KeyRef<'_>) -> Result<KeyBuf> {
    let mut next = limit.to_buf();
    for Source { table, .. } in tables.sources_in(from..=limit) {
        let mut offer = |key: KeyRef<'_>| {
            if key < next.as_ref() {
                next.set(key);
            }
        };
        let smallest = table.meta().props.smallest.as_ref();
        if smallest >= from {
            offer(smallest);
            continue;
        }
        let mut cursor = table.cursor(CursorOptions { fill_cache: false, ..CursorOptions::default() });
        let deleted = table.range_set()?;
        cursor.seek(from)?;
        let first_deleted =
            if deleted.covering(from).is_empty() { deleted.bounds_around(from).1 } else { Some(from) };
        cursor.valid().then(|| cursor.key()).into_iter().chain(first_deleted).for_each(offer);
    }
    Ok(next)
}

/// Steps from `edge` past a few overwritten keys, such as progress markers, and returns the new edge. They
/// will be written again, and later runs go between them and this one.
fn skip_markers<C: Cursor>(own: &mut C, edge: &KeyBuf, step: fn(&mut C) -> Result<()>) -> Result<KeyBuf> {
    own.seek(edge.as_ref())?;
    for _ in 0..=MARKERS_MAX {
        if !own.valid() {
            break;
        }
        own.next_entry()?;
        if own.entry().is_none() {
            return Ok(own.key().to_buf());
        }
        step(own)?;
    }
    Ok(edge.clone())
}

/// Whether the newest entries of `run`, without deletes, take `bytes` of the memtable.
fn holds_bytes(own: &mut impl Cursor, run: &Run, mut bytes: usize) -> Result<bool> {
    own.seek(run.start().as_ref())?;
    while bytes > 0 && own.valid() && own.key() <= run.end().as_ref() {
        if let Some(entry) = own.entry().filter(|entry| entry.kind.has_value()) {
            bytes = bytes.saturating_sub(ENTRY_BYTES + own.key().user_key.len() + entry.value.len());
        }
        own.next_key()?;
    }
    Ok(bytes == 0)
}

fn is_everything(own: &mut impl Cursor, run: &Run) -> Result<bool> {
    own.seek_first()?;
    let starts_first = own.key() == run.start().as_ref();
    own.seek_last()?;
    Ok(starts_first && own.key() == run.end().as_ref())
}
