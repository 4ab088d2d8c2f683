//! Running a flush or a compaction: merge, filter, write tables. It installs nothing.
//!
//! Outputs are cut between user keys, so a key never straddles two tables. A range delete is cut where an
//! output ends: each output holds the part of it between its own first key and the next output's first key.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use nokv_formats::key::key_hash;
use nokv_formats::{CfId, EntryRef, KeyBuf, KeyRef, Kind, RangeDelete, Seq, TableMeta, ValuePtr, Version};

use super::cuts::{Cut, Cuts};
use super::filter::{Fate, Filter, Older};
use crate::cursor::Cursor;
use crate::engine::Entries;
use crate::error::{Error, Result};
use crate::planted::{self, Bug};
use crate::range_set::{Fragment, RangeSet};
use crate::read::merge::MergeCursor;
use crate::sync::Arc;
use crate::table::{Table, TableBuilder};
use crate::vfs::{Vfs, VfsFile};

/// Entries between cancellation checks.
const CANCEL_CHECK_ENTRIES: u64 = 4096;

/// Parameters of a flush or compaction.
pub struct MergeParams<'a> {
    /// Snapshot seqs, ascending.
    pub horizon: &'a [Seq],
    /// Entries that expired by this time are treated as tombstones.
    pub cut_ms: u64,
    /// The lowest version in any input.
    pub version_min: Version,
    /// Dropped column families, whose entries are discarded.
    pub dropped: &'a BTreeMap<CfId, Seq>,
    /// An output is closed at this size, in bytes.
    pub split_bytes: u64,
    /// Polled periodically for cancellation.
    pub is_cancelled: &'a dyn Fn() -> bool,
}

/// Relocates value-log records during a merge.
pub trait Relocate {
    /// Returns the value's new pointer, or `None` to keep the old one.
    fn relocate(&mut self, key: KeyRef<'_>, version: Version, ptr: &ValuePtr) -> Result<Option<ValuePtr>>;

    /// Whether a table that is no input hides this value from every reader, so that it can be dropped.
    fn is_hidden(&mut self, _: KeyRef<'_>, _: &EntryRef<'_>) -> Result<bool> {
        Ok(false)
    }

    /// The shortest value that is offered to [`Relocate::separate`].
    fn separates_from(&self) -> usize {
        usize::MAX
    }

    /// Returns the pointer that replaces an inline value, or `None` to keep the value.
    fn separate(&mut self, _: KeyRef<'_>, _: &EntryRef<'_>) -> Result<Option<ValuePtr>> {
        Ok(None)
    }

    /// Whether a cancellation would waste more than the rest of the merge costs.
    fn is_worth_finishing(&self) -> bool {
        false
    }

    /// Writes the values that are still buffered. Called after the last entry.
    fn write_out(&mut self) -> Result<()> {
        Ok(())
    }
}

/// A relocator that leaves every value where it is.
pub struct Stay;

impl Relocate for Stay {
    fn relocate(&mut self, _: KeyRef<'_>, _: Version, _: &ValuePtr) -> Result<Option<ValuePtr>> {
        Ok(None)
    }
}

/// Makes output files.
pub trait Outputs {
    /// The file type of the outputs.
    type File: VfsFile;
    /// A builder for the next output.
    fn create(&mut self) -> Result<TableBuilder<Self::File>>;
    /// Reports additional bytes written to the output.
    fn wrote(&mut self, bytes: u64) {
        let _ = bytes;
    }
    /// Follows [`Outputs::wrote`] for an unfinished output. The job may sleep here.
    fn pace(&mut self, _output: &mut TableBuilder<Self::File>, _bytes: u64) -> Result<()> {
        Ok(())
    }
    /// Reports that each value of the output that is about to finish has an expiry time.
    fn all_values_expire(&mut self) {}
    /// A finished output; the number and file are those of the last `create` whose output is unfinished.
    fn finished(&mut self, meta: TableMeta) -> Result<()>;
}

/// Tables that are not inputs and may be older than them.
pub struct OlderTables<V: Vfs> {
    /// The tables, sorted by smallest key once `is_sorted` is set.
    tables: Vec<Arc<Table<V>>>,
    is_sorted: bool,
    /// The number of tables that start at or before the last key. `near` indexes those of them that may reach
    /// it.
    started: usize,
    near: Vec<usize>,
}

impl<V: Vfs> OlderTables<V> {
    /// Wraps `tables`.
    pub const fn new(tables: Vec<Arc<Table<V>>>) -> Self {
        Self { tables, is_sorted: false, started: 0, near: Vec::new() }
    }

    /// Makes `near` include every table whose range holds `key`. For ascending keys, each table is passed
    /// once.
    fn sweep_to(&mut self, key: KeyRef<'_>) {
        if !core::mem::replace(&mut self.is_sorted, true) {
            self.tables.sort_by(|a, b| a.meta().props.smallest.cmp(&b.meta().props.smallest));
        }
        let props = |n: usize| &self.tables[n].meta().props;
        if self.started > 0 && key < props(self.started - 1).smallest.as_ref() {
            self.started = 0;
            self.near.clear();
        }
        while self.started < self.tables.len() && props(self.started).smallest.as_ref() <= key {
            self.near.retain(|n| props(*n).largest >= props(self.started).smallest);
            self.near.push(self.started);
            self.started += 1;
        }
    }

    /// May anything with a seq below `seq` lie in `start..end`?
    fn may_hold_range(&self, cf: CfId, start: &[u8], end: &[u8], seq: Seq) -> bool {
        let start = KeyRef::new(cf, start);
        let end = KeyRef::new(cf, end);
        self.tables.iter().any(|t| {
            let props = &t.meta().props;
            props.seq_min < seq && props.smallest.as_ref() < end && start <= props.largest.as_ref()
        })
    }
}

impl<V: Vfs> Older for OlderTables<V> {
    fn may_hold(&mut self, key: KeyRef<'_>, version: Version, seq: Seq) -> bool {
        let mut hash = None;
        self.sweep_to(key);
        self.near.iter().map(|n| &self.tables[*n]).any(|t| {
            let props = &t.meta().props;
            props.seq_min < seq
                && props.version_min <= version
                && key <= props.largest.as_ref()
                // The filter rules out nearly all absent keys, so a short-lived key leaves no tombstone.
                && t.may_hold(*hash.get_or_insert_with(|| key_hash(key)))
        })
    }
}

/// Counts of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RunStats {
    /// Entries read.
    pub entries_in: u64,
    /// Entries written.
    pub entries_out: u64,
    /// The highest seq of a tombstone, purge, range tombstone or expired entry that was dropped as obsolete.
    pub dropped: Seq,
}

/// Merges `sources` (newest first) and the range deletes `ranges` into tables.
pub fn run<C: Cursor, V: Vfs<File = F>, F: VfsFile>(
    job: &MergeParams<'_>,
    sources: Vec<C>,
    ranges: &RangeSet,
    older: &mut OlderTables<V>,
    relocate: &mut impl Relocate,
    outputs: &mut impl Outputs<File = F>,
) -> Result<RunStats> {
    run_with_cuts(job, &Cuts::default(), sources, ranges, older, relocate, outputs)
}

/// As [`run`], with further limits on the outputs.
pub(crate) fn run_with_cuts<C: Cursor, V: Vfs<File = F>, F: VfsFile>(
    job: &MergeParams<'_>,
    cuts: &Cuts,
    sources: Vec<C>,
    ranges: &RangeSet,
    older: &mut OlderTables<V>,
    relocate: &mut impl Relocate,
    outputs: &mut impl Outputs<File = F>,
) -> Result<RunStats> {
    let ranges = &surviving_ranges(job, ranges, older);
    let mut stats = RunStats::default();
    let mut filter = Filter::new(job.horizon, job.cut_ms, job.version_min);
    let mut entries = Entries::new(MergeCursor::new(sources));
    let mut out = Writer {
        outputs,
        builder: None,
        reported_bytes: 0,
        ranges: &ranges.kept,
        lower: None,
        split: job.split_bytes,
        cuts: &cuts.keys,
        separate: &cuts.separate,
        separate_bytes: cuts.separate_bytes,
        suspended: None,
        metadata_bytes_max: cuts.metadata_bytes_max.unwrap_or(usize::MAX),
    };

    entries.seek_first()?;
    let separates_from = relocate.separates_from();
    let mut new_key = true;
    let mut covering: &[Seq] = &[];
    let mut held: Option<(Version, Seq)> = None;

    while let Some((entry, _)) = entries.entry() {
        let key = entries.key();
        if new_key {
            filter.begin_key();
            held = None;
            covering = ranges.all.covering(key);
        }

        stats.entries_in += 1;
        if stats.entries_in % CANCEL_CHECK_ENTRIES == 0
            && (job.is_cancelled)()
            && !relocate.is_worth_finishing()
        {
            return Err(Error::Busy("the database is closing"));
        }

        let mut fate = if job.dropped.contains_key(&key.cf) {
            Fate::Drop
        } else {
            filter.decide(key, &entry, covering, older)
        };
        if fate == Fate::Keep && entry.kind.has_value() && relocate.is_hidden(key, &entry)? {
            fate = Fate::Drop;
        }

        // A held purge is written after all if a value of its version is kept, which would otherwise
        // reappear.
        if fate == Fate::Keep
            && entry.kind.has_value()
            && let Some((version, seq)) = held.take()
            && version == entry.version
        {
            out.add(key, &without_value(Kind::Purge, version, seq))?;
            stats.entries_out += 1;
        }

        match fate {
            Fate::Drop => {}
            Fate::KeepWithNext => held = Some((entry.version, entry.seq)),
            Fate::Keep if entry.kind == Kind::Pointer => {
                let ptr = ValuePtr::decode(entry.value)
                    .map_err(|m| Error::malformed("a valid value pointer", 0, m))?;
                match relocate.relocate(key, entry.version, &ptr)? {
                    Some(moved) => out.add(key, &EntryRef { value: &moved.to_bytes(), ..entry })?,
                    None => out.add(key, &entry)?,
                }
            }
            Fate::Keep if entry.value.len() >= separates_from => match relocate.separate(key, &entry)? {
                Some(ptr) => {
                    out.add(key, &EntryRef { kind: Kind::Pointer, value: &ptr.to_bytes(), ..entry })?
                }
                None => out.add(key, &entry)?,
            },
            Fate::Keep => out.add(key, &entry)?,
            Fate::KeepAsDelete => out.add(key, &without_value(Kind::Delete, entry.version, entry.seq))?,
        }

        stats.entries_out += u64::from(matches!(fate, Fate::Keep | Fate::KeepAsDelete));
        new_key = entries.next()?;
    }

    relocate.write_out()?;
    out.finish()?;
    stats.dropped = filter.dropped().max(ranges.dropped);
    Ok(stats)
}

const fn without_value(kind: Kind, version: Version, seq: Seq) -> EntryRef<'static> {
    EntryRef { version, seq, kind, meta: 0, expires_at: 0, value: &[] }
}

/// The inputs' range tombstones: all of them, for filtering entries, and those to write out.
struct Ranges<'a> {
    all: &'a RangeSet,
    kept: RangeSet,
    /// The highest seq of one that was dropped as obsolete.
    dropped: Seq,
}

fn surviving_ranges<'a, V: Vfs>(
    job: &MergeParams<'_>,
    all: &'a RangeSet,
    older: &OlderTables<V>,
) -> Ranges<'a> {
    let mut kept = Vec::<Fragment>::new();
    let mut dropped = Seq::ZERO;
    for f in all.fragments() {
        if job.dropped.contains_key(&f.cf) {
            continue;
        }

        let mut previous_stripe = None;
        let mut seqs = Vec::new();
        for seq in &f.seqs {
            let stripe = job.horizon.partition_point(|s| s < seq);
            // The newest tombstone in a stripe makes the others redundant.
            let covered = previous_stripe == Some(stripe);
            previous_stripe = Some(stripe);
            let is_early = planted::is(Bug::RangeDeleteDroppedEarly);
            let done = stripe == 0 && (is_early || !older.may_hold_range(f.cf, &f.start, &f.end, *seq));
            if !covered && !done {
                seqs.push(*seq);
            } else if done {
                dropped = dropped.max(*seq);
            }
        }

        // Adjacent fragments that are left with the same seqs become one.
        match kept.last_mut() {
            _ if seqs.is_empty() => {}
            Some(last) if (last.cf, &last.end, &last.seqs) == (f.cf, &f.start, &seqs) => {
                last.end.clone_from(&f.end)
            }
            _ => kept.push(Fragment { cf: f.cf, start: f.start.clone(), end: f.end.clone(), seqs }),
        }
    }

    let mut ranges = Ranges { all, kept: RangeSet::new(), dropped };
    ranges.kept.merge(kept);
    ranges
}

type Suspended<F> = (Option<TableBuilder<F>>, u64);

/// Writes entries to output tables and splits range tombstones among them.
struct Writer<'a, O: Outputs> {
    outputs: &'a mut O,
    builder: Option<TableBuilder<O::File>>,
    /// Bytes of the current output already reported to `outputs`.
    reported_bytes: u64,
    ranges: &'a RangeSet,
    /// Where the open output starts; `None`: at the very beginning.
    lower: Option<KeyBuf>,
    /// The size in bytes at which an output is closed.
    split: u64,
    /// The cut points that the writer has not reached yet.
    cuts: &'a [Cut],
    /// The key ranges that get output tables of their own, without those that the writer has passed.
    separate: &'a [RangeInclusive<KeyBuf>],
    separate_bytes: u64,
    /// Inside a separate range: `builder` and `reported_bytes` of the output around it.
    suspended: Option<Suspended<O::File>>,
    metadata_bytes_max: usize,
}

impl<O: Outputs> Writer<'_, O> {
    fn add(&mut self, key: KeyRef<'_>, entry: &EntryRef<'_>) -> Result<()> {
        self.cut_up_to(Some(key))?;
        if !self.separate.is_empty() {
            self.switch_output(key)?;
        }

        // A full output is closed only between user keys, so that no key straddles two tables.
        if let Some(builder) = &self.builder
            && (builder.estimated_bytes() >= self.split
                || builder.metadata_bytes() >= self.metadata_bytes_max)
            && builder.last_key().is_some_and(|last| last < key)
        {
            self.close(Some(key))?;
            self.lower = Some(key.to_buf());
        }

        let builder = match &mut self.builder {
            Some(builder) => builder,
            none => none.insert(self.outputs.create()?),
        };
        builder.add(key, entry)?;

        let written = builder.written_bytes();
        if written > self.reported_bytes {
            self.outputs.wrote(written - self.reported_bytes);
            self.outputs.pace(builder, written - self.reported_bytes)?;
            self.reported_bytes = written;
        }
        Ok(())
    }

    /// Leaves the separate ranges before `key`, and enters the one that holds it.
    fn switch_output(&mut self, key: KeyRef<'_>) -> Result<()> {
        while let Some((range, rest)) = self.separate.split_first() {
            if key <= range.end().as_ref() {
                if self.suspended.is_none() && range.start().as_ref() <= key {
                    self.suspended = Some((self.builder.take(), core::mem::take(&mut self.reported_bytes)));
                }
                let is_full = |table: &TableBuilder<_>| {
                    table.estimated_bytes() >= self.separate_bytes && table.last_key() < Some(key)
                };
                if self.suspended.is_some() && self.builder.as_ref().is_some_and(is_full) {
                    self.close_with(&[])?;
                }
                break;
            }
            self.separate = rest;
            self.resume_output()?;
        }
        Ok(())
    }

    fn resume_output(&mut self) -> Result<()> {
        if let Some(suspended) = self.suspended.take() {
            self.close_with(&[])?;
            (self.builder, self.reported_bytes) = suspended;
        }
        Ok(())
    }

    /// Applies the cuts at or before `key`, or all. They also divide range deletes where there are no
    /// entries.
    #[inline]
    fn cut_up_to(&mut self, key: Option<KeyRef<'_>>) -> Result<()> {
        while let Some((cut, rest)) = self.cuts.split_first()
            && key.is_none_or(|key| cut.key.as_ref() <= key)
        {
            self.cuts = rest;
            if self.builder.as_ref().map_or(0, TableBuilder::estimated_bytes) >= cut.bytes_min {
                self.close(Some(cut.key.as_ref()))?;
                self.lower = Some(cut.key.clone());
            }
        }
        Ok(())
    }

    /// Ends the open output; the next one starts at `upper`.
    fn close(&mut self, upper: Option<KeyRef<'_>>) -> Result<()> {
        let lower = self.lower.as_ref().map(KeyBuf::as_ref);
        self.close_with(&clip(self.ranges, lower, upper))
    }

    fn close_with(&mut self, clipped: &[RangeDelete]) -> Result<()> {
        if self.builder.is_none() && !clipped.is_empty() {
            self.builder = Some(self.outputs.create()?);
        }
        let Some(mut builder) = self.builder.take() else { return Ok(()) };
        for delete in clipped {
            builder.add_range_delete(delete);
        }
        if builder.all_values_expire() {
            self.outputs.all_values_expire();
        }
        let meta = builder.finish()?;
        self.outputs.wrote(meta.file_bytes.saturating_sub(core::mem::take(&mut self.reported_bytes)));
        self.outputs.finished(meta)
    }

    fn finish(mut self) -> Result<()> {
        self.resume_output()?;
        self.cut_up_to(None)?;
        self.close(None)
    }
}

/// The parts of `ranges` in `lower..upper`.
fn clip(ranges: &RangeSet, lower: Option<KeyRef<'_>>, upper: Option<KeyRef<'_>>) -> Vec<RangeDelete> {
    let mut clipped = Vec::new();
    for f in ranges.fragments() {
        let start = KeyRef::new(f.cf, &f.start);
        let end = KeyRef::new(f.cf, &f.end);
        let start = lower.map_or(start, |lower| lower.max(start));
        let end = upper.map_or(end, |upper| upper.min(end));
        if start >= end || start.cf != f.cf {
            continue;
        }
        // `end` may be the start of a later family: then the fragment goes on to its own end.
        let end = if end.cf == f.cf { end.user_key } else { &f.end };
        for seq in &f.seqs {
            clipped.push(RangeDelete {
                cf: f.cf,
                start: start.user_key.to_vec(),
                end: end.to_vec(),
                seq: *seq,
            });
        }
    }
    clipped
}
