//! WAL recovery: finds the valid prefix and replays it into memtables.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::batch::Ops;
use nokv_formats::envelope::SECTION_BATCH;
use nokv_formats::manifest::Edit;
use nokv_formats::walfs::{Position, parse_segment_file_name};
use nokv_formats::{CfId, Kind, Seq, ValuePtr};

use crate::engine::gc::reuse::is_in_tables;
use crate::engine::open::Recovery;
use crate::engine::open::directory::list_or_empty;
use crate::engine::writes::markers::Marker;
use crate::engine::{EngineOptions, TABLE_DIR, WAL_DIR};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::manifest::{Manifest, ManifestState};
use crate::memtable::Memtable;
use crate::planted::{self, Bug};
use crate::prefetch::{self, KEYS_MAX};
use crate::read::ahead::Few;
use crate::read::view::Tables;
use crate::sync::Arc;
use crate::vfs::{DirEntry, Vfs, join};
use crate::vlog::ValueLog;
use crate::wal::batch_log::SEGMENT_EXT;
use crate::wal::origin::copy_unless_own;
use crate::wal::survey::read_segment;
use crate::wal::{
    BatchLog, BatchLogConfig, BatchLogRecord, RecoverFrom, RecoveryReport, Tally, is_own_file_name,
    replay_read_only,
};

/// Replay state, with the rebuilt memtables oldest first.
pub(in crate::engine) struct Replay<'o, I: MemIndex> {
    options: &'o EngineOptions<I::Config>,
    flushed: Seq,
    /// The next unused column family id.
    next_family: CfId,
    /// Path of the manifest.
    manifest: String,
    /// Seq before the first record.
    before: Seq,
    pub(in crate::engine) last: Seq,
    /// The seq of the last record, if that is a [`Marker::Intent`].
    pub(in crate::engine) last_intent: Option<Seq>,
    pub(in crate::engine) done: Vec<Arc<Memtable<I>>>,
    pub(in crate::engine) filling: Option<Memtable<I>>,
    pub(in crate::engine) batches: u64,
    pub(in crate::engine) ops: u64,
    /// Record counts of the WAL.
    pub(in crate::engine) tally: Tally,
    /// The position at which the WAL ends.
    pub(in crate::engine) end: Position,
}

impl<'o, I: MemIndex> Replay<'o, I> {
    /// Starts from the `state` that was read from the file `manifest`.
    pub(in crate::engine) fn new(
        options: &'o EngineOptions<I::Config>,
        state: &ManifestState,
        manifest: String,
    ) -> Self {
        Self {
            options,
            flushed: state.flushed_seq,
            next_family: state.next_family(),
            manifest,
            before: state.last_seq.max(state.flushed_seq),
            last: state.last_seq.max(state.flushed_seq),
            done: Vec::new(),
            filling: None,
            last_intent: None,
            batches: 0,
            ops: 0,
            tally: Tally::default(),
            end: Position::default(),
        }
    }

    fn apply_record(&mut self, record: &BatchLogRecord<'_>) -> Result<()> {
        let marker = Marker::check(record, self.flushed, &self.manifest)?;
        self.last_intent = (marker == Some(Marker::Intent)).then_some(record.first_seq);
        let file = "log record";

        let mut seq = record.first_seq;
        let mut has_ops = false;
        let mut ranges = Vec::new();
        for section in record.sections() {
            let section = section.map_err(|m| Error::malformed(file, record.start.offset, m))?;
            if section.kind != SECTION_BATCH {
                continue;
            }
            has_ops |= !section.bytes.is_empty();
            let mut coming = Ops::new(section.bytes).map_while(core::result::Result::ok).map(|op| op.key);
            for (at, op) in Ops::new(section.bytes).enumerate() {
                let op = op.map_err(|m| Error::malformed(file, record.start.offset, m))?;
                // As in a commit, the cache misses of the next insertions overlap.
                if prefetch::WORKS && at % KEYS_MAX == 0 {
                    let few = Few::of(&mut coming);
                    if let Some(memtable) = self.filling.as_ref().filter(|_| few.keys().len() > 1) {
                        memtable.prefetch(few.keys());
                    }
                }
                if op.key.cf >= self.next_family {
                    let what = "a log record has an unknown column family: the end of the manifest is lost";
                    return Err(Error::corrupt(&self.manifest, 0, what));
                }
                // What tables hold already is not replayed.
                if seq > self.flushed || planted::is(Bug::ReplaysFlushed) {
                    let memtable = self.memtable(record.start.segment, seq);
                    match op.kind {
                        Kind::RangeDelete => ranges.push((op.key, op.value, seq)),
                        _ => memtable.apply(&op, seq),
                    }
                    self.ops += 1;
                }
                self.last = self.last.max(seq);
                seq = Seq(seq.0 + 1);
            }
        }

        if let Some(memtable) = self.filling.as_ref()
            && !ranges.is_empty()
        {
            memtable.delete_ranges(ranges);
        }
        self.batches += u64::from(has_ops);

        // Between batches only: no batch spans two memtables.
        if self.filling.as_ref().is_some_and(|m| m.memory_bytes() >= self.options.memtable_bytes)
            && let Some(full) = self.filling.take()
        {
            // Not `self.last`: after a repair, that is above the records that follow.
            full.seal(Seq(seq.0 - 1));
            self.done.push(Arc::new(full));
        }
        Ok(())
    }

    /// Resets the state for a second replay.
    fn reset(&mut self) {
        self.done.clear();
        self.filling = None;
        self.last = self.before;
        self.batches = 0;
        self.ops = 0;
    }

    fn memtable(&mut self, segment: u32, seq: Seq) -> &Memtable<I> {
        let options = self.options;
        self.filling
            .get_or_insert_with(|| Memtable::new(&options.index, options.memtable_bytes, segment, seq))
    }
}

impl<V: Vfs, I: MemIndex> Recovery<'_, V, I> {
    /// Replays the WAL into memtables. If it `writes`, it also opens or creates the WAL: steps b to d. Returns
    /// the part that it has replayed; `None` if there was no WAL.
    pub(in crate::engine) fn replay_log(&mut self, writes: bool) -> Result<Option<RecoverFrom>> {
        debug_assert!(
            self.replay.filling.is_none() && self.replay.done.is_empty(),
            "the WAL is replayed twice"
        );
        let Self { options, state, clean, vlog, tables, directory, .. } = self;
        let fs = directory.fs();
        let dir = directory.root();
        let replay = &mut self.replay;
        let report = &mut self.report;
        let wal_dir = join(dir, WAL_DIR);
        let config = log_config(options, state.db_id);

        // The manifest lists no WAL. Creating one deletes old segments, so none of them may hold a batch.
        if state.wal_floor == 0 {
            if unknown_log(fs, &wal_dir, state.db_id)?.is_some() {
                let what = "a log exists, but its start is not recorded: the end of the manifest is lost";
                return Err(Error::corrupt(&replay.manifest, 0, what));
            }
            if writes {
                vlog.sync()?;
                self.batch_log = Some(make_log(fs, dir, &wal_dir, config, &mut self.manifest)?);
            }
            return Ok(None);
        }

        let mut from = RecoverFrom {
            floor_segment: state.wal_floor,
            clean_end: clean.as_ref().map(|c| Position { segment: c.wal_segment, offset: c.wal_offset }),
            end_before: None,
        };

        let recover = |from: RecoverFrom, visit: &mut dyn FnMut(BatchLogRecord<'_>) -> Result<()>| {
            if !writes {
                return replay_read_only(fs, &wal_dir, config, from, visit).map(|report| (None, report));
            }
            // ORDER: sync values that the last process left in the page cache before the records that point
            // to them.
            let (batch_log, report) =
                BatchLog::recover(fs, &wal_dir, config, from, visit, &mut || vlog.sync())?;
            Ok((Some(batch_log), report))
        };

        let mut value_lost = false;
        let mut verified = BTreeSet::new();
        // Nothing is written before the whole log was visited: an error in between leaves it as it is.
        let first = recover(from, &mut |record| {
            // Only a crash can persist a pointer without its value: a clean close syncs both.
            if clean.is_none() && !is_resolvable(&record, state.flushed_seq, vlog, tables, &mut verified)? {
                value_lost = true;
                return Err(Error::corrupt(
                    &wal_dir,
                    record.start.offset,
                    "a log record points to a value that is lost",
                ));
            }
            replay.apply_record(&record)
        });

        // A lost value ends the log only if its record was never durable. The durable mark is known only
        // after a pass over the whole log, so find the end first and then replay again.
        let (batch_log, recovery): (Option<BatchLog<V>>, RecoveryReport) = if value_lost {
            replay.reset();
            from.end_before =
                first_unresolvable(fs, &wal_dir, config, from, state.flushed_seq, vlog, tables)?;
            recover(from, &mut |record| replay.apply_record(&record))?
        } else {
            first?
        };

        report.cut = recovery.cut;
        report.replayed_records = recovery.records;
        report.replayed_segments = recovery.segments;
        report.replayed_bytes = recovery.bytes;
        report.replayed_batches = replay.batches;
        report.replayed_ops = replay.ops;
        report.log_end = recovery.end;
        replay.tally = recovery.tally;
        replay.end = recovery.end;

        // Records of removed groups must not pin the WAL.
        for (group, before) in &state.raft_removed {
            replay.tally.forget_group(*group, *before);
            if let Some(batch_log) = &batch_log {
                batch_log.forget_group(*group, *before);
            }
        }
        self.batch_log = batch_log;
        Ok(Some(from))
    }
}

pub(super) const fn log_config<C>(options: &EngineOptions<C>, db_id: u64) -> BatchLogConfig {
    BatchLogConfig { segment_bytes: options.wal_segment_bytes / 8 * 8, db_id }
}

/// Returns the first segment of a WAL that holds batches of this database. If the manifest lists no WAL, its
/// tail is lost and the WAL must be kept. Ignores segments that an interrupted repair set aside but did not
/// delete.
pub(in crate::engine) fn unknown_log<V: Vfs>(fs: &V, wal_dir: &str, db_id: u64) -> Result<Option<u32>> {
    let entries = list_or_empty(fs, wal_dir)?;
    let mut first: Option<u32> = None;
    for entry in &entries {
        let Some(number) = parse_segment_file_name(&entry.name, SEGMENT_EXT) else { continue };
        if !is_quarantined(fs, wal_dir, &entries, &entry.name)? {
            first = Some(first.map_or(number, |n| n.min(number)));
        }
    }
    let Some(first) = first else { return Ok(None) };
    let from = RecoverFrom { floor_segment: first, clean_end: None, end_before: None };
    let config = BatchLogConfig { segment_bytes: 0, db_id };
    match replay_read_only(fs, wal_dir, config, from, &mut |_| Ok(())) {
        Ok(found) => Ok((found.batches > 0).then_some(first)),
        // Damage within a log is no reason to throw it away.
        Err(Error::Corrupt { .. }) => Ok(Some(first)),
        Err(error) => Err(error),
    }
}

/// Whether an identical `.damaged` copy of the file exists.
fn is_quarantined<V: Vfs>(fs: &V, dir: &str, entries: &[DirEntry], name: &str) -> Result<bool> {
    let mut own = Vec::new();
    let mut other = Vec::new();
    read_segment(fs, &join(dir, name), &mut own)?;
    for entry in entries {
        if entry.name.strip_prefix(name).is_some_and(|rest| rest.starts_with(".damaged")) {
            read_segment(fs, &join(dir, &entry.name), &mut other)?;
            if own == other {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Creates the WAL of a database that has none, so no acknowledged write depends on it.
pub(super) fn make_log<V: Vfs>(
    fs: &V,
    dir: &str,
    wal_dir: &str,
    config: BatchLogConfig,
    manifest: &mut Manifest<V>,
) -> Result<BatchLog<V>> {
    debug_assert_eq!(manifest.state().wal_floor, 0, "a WAL that the manifest lists would be deleted");
    manifest.begin_writes()?;
    fs.create_dir_all(wal_dir).at("create directory", wal_dir)?;
    let table_dir = join(dir, TABLE_DIR);
    fs.create_dir_all(&table_dir).at("create directory", &table_dir)?;

    // Delete only WAL files, left by an interrupted run of this function or by a checkpoint's source.
    for entry in list_or_empty(fs, wal_dir)? {
        if entry.is_dir || !is_own_file_name(&entry.name, SEGMENT_EXT) {
            continue;
        }
        let path = join(wal_dir, &entry.name);
        // A foreign file with the name of a segment is kept as a copy.
        if parse_segment_file_name(&entry.name, SEGMENT_EXT).is_some() && copy_unless_own(fs, &path)? {
            fs.sync_dir(wal_dir).at(IoOp::Sync.name(), wal_dir)?;
        }
        fs.unlink(&path).at(IoOp::Unlink.name(), &path)?;
    }

    fs.sync_dir(dir).at(IoOp::Sync.name(), dir)?;
    let batch_log = BatchLog::create(fs, wal_dir, config, 1)?;
    // ORDER: the log is durable before the floor says that it must be there.
    manifest.append(&[Edit::WalFloor { segment: 1 }])?;
    Ok(batch_log)
}

/// Finds the first record after the durable mark with a dangling value pointer, which ends the valid prefix.
/// A power failure can lose a value but keep its pointer.
fn first_unresolvable<V: Vfs>(
    fs: &V,
    wal_dir: &str,
    config: BatchLogConfig,
    from: RecoverFrom,
    flushed: Seq,
    vlog: &ValueLog<V>,
    tables: &Tables<V>,
) -> Result<Option<Position>> {
    debug_assert!(from.end_before.is_none(), "the durable mark needs a pass over the whole log");
    let mut broken = Vec::<Position>::new();
    let mut verified = BTreeSet::new();
    let mut visit = |record: BatchLogRecord<'_>| {
        if !is_resolvable(&record, flushed, vlog, tables, &mut verified)? {
            broken.push(record.start);
        }
        Ok(())
    };
    let report = replay_read_only(fs, wal_dir, config, from, &mut visit)?;
    // Before the mark, a lost value is corruption and is reported on read.
    Ok(broken.into_iter().find(|at| *at >= report.durable_mark))
}

/// Whether all unflushed value pointers in the record resolve. Changes of expiry repeat pointers, so those
/// that are `verified` are not read again.
fn is_resolvable<V: Vfs>(
    record: &BatchLogRecord<'_>,
    flushed: Seq,
    vlog: &ValueLog<V>,
    tables: &Tables<V>,
    verified: &mut BTreeSet<(u16, u32, u64)>,
) -> Result<bool> {
    let mut seq = record.first_seq;
    for section in record.sections() {
        let Ok(section) = section else { break };
        if section.kind != SECTION_BATCH {
            continue;
        }

        for op in Ops::new(section.bytes).map_while(core::result::Result::ok) {
            if op.kind == Kind::Pointer
                && seq > flushed
                && let Ok(ptr) = ValuePtr::decode(op.value)
                && !verified.contains(&(ptr.bucket, ptr.segment, ptr.offset))
            {
                match vlog.read_stored(&ptr, op.key, op.version, &mut Vec::new()) {
                    Ok(_) => vlog.found_in_log(&ptr),
                    // An old value that is damaged must not end the log. A read of it reports the damage.
                    Err(Error::Corrupt { .. }) if is_in_tables(tables, &op)? => {}
                    // Includes a missing segment whose directory entry was not durable.
                    Err(Error::Corrupt { .. }) => return Ok(false),
                    Err(error) => return Err(error),
                }
                verified.insert((ptr.bucket, ptr.segment, ptr.offset));
            }
            seq = Seq(seq.0 + 1);
        }
    }
    Ok(true)
}
