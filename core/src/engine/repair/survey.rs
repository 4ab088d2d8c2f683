//! Planning: reads everything, writes nothing.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::envelope::Envelope;
use nokv_formats::names::parse_table as parse_table_name;
use nokv_formats::redis::losses::LostRange;
use nokv_formats::walfs::{HEADER_BYTES, parse_segment_file_name, segment_file_name};
use nokv_formats::{CfId, EntryRef, KeyBuf, Seq, TableId, TableMeta, TableProps};

use super::families::{Named, SeenFamilies, has_redis, may_hide_redis};
use super::log::read_log;
use super::losses::Losses;
use super::merge::merged_bytes;
use super::values::Values;
use super::{LogBounds, RepairPlan, RepairStep, Rewrite, Work};
use crate::cursor::Cursor;
use crate::engine::compaction::table_name;
use crate::engine::open::directory::list_or_empty;
use crate::engine::open::replay::unknown_log;
use crate::engine::{TABLE_DIR, WAL_DIR};
use crate::error::{Error, IoOp, Result};
use crate::frames::{Frames, ParsedFrame};
use crate::level::{Version, check_key_order};
use crate::manifest::{BUILT_IN_FAMILIES, Family, ManifestState, find_state, probe};
use crate::sync::Arc;
use crate::table::{CursorOptions, Salvaged, Table, TableShared, salvage};
use crate::vfs::{IoError, IoErrorKind, Vfs, join};
use crate::wal::batch_log::SEGMENT_EXT;

/// Plans a repair that salvages as much as possible of the closed database in `dir`. Writes nothing.
///
/// # Errors
/// No database exists, or its promotion is unfinished; [`Error::Unsupported`] for a newer format; I/O errors; [`Error::Corrupt`] if the
/// database id cannot be recovered.
pub fn plan_repair<V: Vfs>(fs: &V, dir: &str) -> Result<RepairPlan> {
    match probe(fs, dir) {
        Ok(false) => return Err(Error::io(IoOp::Open.name(), dir, IoError::new(IoErrorKind::NotFound))),
        Err(unfinished @ Error::InvalidArgument(_)) => return Err(unfinished),
        // The survey deals with damage.
        Ok(true) | Err(_) => {}
    }

    let found = find_state(fs, dir)?;
    let mut plan = RepairPlan {
        steps: Vec::new(),
        cut: None,
        work: Work {
            format: nokv_formats::versions::CURRENT,
            state: ManifestState::default(),
            rewrites: Vec::new(),
            merges: false,
            fold: None,
            headers: Vec::new(),
            aside: Vec::new(),
            copied: Vec::new(),
            losses: Losses::default(),
        },
    };

    for problem in found.problems {
        if problem.keep {
            plan.work.copied.push(problem.file.clone());
        }
        plan.steps.push(RepairStep { file: problem.file, what: problem.what, lost: problem.lost });
    }
    let rebuilt = found.state.is_none();
    plan.work.state = match found.state {
        Some(state) => state,
        None => fresh_state(fs, dir, found.db_id)?,
    };

    let mut survey = Survey {
        fs,
        dir,
        plan,
        values: Values::new(fs, dir),
        shared: Arc::new(TableShared::new(0, 8)),
        families: SeenFamilies::default(),
        rebuilt,
    };

    // Missing files mean that the torn tail lost more than the last, unfinished edit.
    let confirmed = survey.confirmed_seq()?;
    let recorded = survey.plan.work.state.flushed_seq;
    let floor = survey.plan.work.state.wal_floor;
    let has_released_log = floor != 0 && survey.whole_log()?.is_some_and(|log| log.floor > floor);
    let cut =
        found.cut || confirmed > recorded || (found.torn && (has_released_log || survey.misses_tables()?));
    if cut {
        survey.adopt_tables(confirmed)?;
        survey.raise_floor()?;
    }

    // The log proves that more was flushed than the tables hold, so those writes may be lost.
    if confirmed > survey.plan.work.state.flushed_seq {
        let found = core::mem::replace(&mut survey.plan.work.state.flushed_seq, confirmed);
        let what = format!("replay it after write {confirmed}: the earlier ones were committed to tables");
        let lost = format!("the writes after {found}, unless compaction has removed them: no table has one");
        survey.step(join(dir, WAL_DIR), what, lost);
        survey.plan.work.losses.add(LostRange::everything());
    }

    survey.find_lost_log()?;
    survey.check_tables()?;
    survey.check_order()?;
    survey.check_log(LogBounds { floor: survey.plan.work.state.wal_floor, clean: found.clean })?;
    survey.check_value_log()?;
    if survey.values.has_compressed {
        survey.plan.work.format = nokv_formats::versions::CURRENT_COMPRESSED_VALUES;
    }

    survey.name_families(&found.family_names)?;
    if has_redis(&survey.plan.work.state) && !survey.plan.work.losses.is_empty() {
        let what = "then check the Redis data, and name and delete the keys that have lost rows";
        survey.step(dir.to_string(), what, "those keys, if any; their other rows are saved in a file");
    }
    Ok(survey.plan)
}

/// The state of a database of which every manifest is lost.
fn fresh_state<V: Vfs>(fs: &V, dir: &str, db_id: Option<u64>) -> Result<ManifestState> {
    let db_id = match db_id {
        Some(id) => Some(id),
        None => id_of_log(fs, dir)?.or(id_of_tables(fs, dir)?),
    };
    let nothing = "no manifest, log record or table with the database id remains";
    let db_id = db_id.ok_or_else(|| Error::corrupt(dir, 0, nothing))?;
    let families =
        BUILT_IN_FAMILIES.map(|(id, name)| (id, Family { name: name.to_string(), dropped_at: None }));
    let wal_floor = segments_of(fs, dir)?.first().copied().unwrap_or(0);
    let families = families.into_iter().collect();
    let mut state = ManifestState::default();
    state.db_id = db_id;
    state.families = families;
    state.wal_floor = wal_floor;
    state.next_file_id = 1;
    Ok(state)
}

fn id_of_log<V: Vfs>(fs: &V, dir: &str) -> Result<Option<u64>> {
    for number in segments_of(fs, dir)? {
        let path = join(&join(dir, WAL_DIR), &segment_file_name(number, SEGMENT_EXT));
        let mut frames = Frames::open(fs, &path)?;
        if let ParsedFrame::Record(bounds) = frames.parse_at(HEADER_BYTES as u64)?
            && let Some(payload) = frames.payload(&bounds)?
            && let Ok((envelope, _)) = Envelope::decode(payload)
        {
            return Ok(Some(envelope.db_id));
        }
    }
    Ok(None)
}

/// Recovers the database id from a table. The engine's own tables have it in the upper half of their uid.
fn id_of_tables<V: Vfs>(fs: &V, dir: &str) -> Result<Option<u64>> {
    for (id, _) in tables_of(fs, dir)? {
        if let Ok(meta) = Table::<V>::read_meta(fs, &table_path(dir, id)) {
            let high = (meta.props.uid >> 64) as u64;
            let low = meta.props.uid as u64;
            if low == id.0 && high != 0 {
                return Ok(Some(high));
            }
        }
    }
    Ok(None)
}

pub(super) fn table_path(dir: &str, id: TableId) -> String {
    join(&join(dir, TABLE_DIR), &table_name(id))
}

pub(super) fn open_table<V: Vfs>(
    fs: &V,
    dir: &str,
    meta: &TableMeta,
    shared: &Arc<TableShared>,
) -> Arc<Table<V>> {
    Arc::new(Table::new(fs.clone(), &table_path(dir, meta.id), meta.clone(), shared.clone()))
}

/// The table files, ascending, with their lengths.
pub(super) fn tables_of<V: Vfs>(fs: &V, dir: &str) -> Result<Vec<(TableId, u64)>> {
    let entries = list_or_empty(fs, &join(dir, TABLE_DIR))?;
    let mut found: Vec<_> =
        entries.iter().filter_map(|e| Some((parse_table_name(&e.name)?, e.size))).collect();
    found.sort_unstable();
    Ok(found)
}

/// The numbers of the log's segments, ascending.
pub(super) fn segments_of<V: Vfs>(fs: &V, dir: &str) -> Result<Vec<u32>> {
    let entries = list_or_empty(fs, &join(dir, WAL_DIR))?;
    let mut found: Vec<_> =
        entries.iter().filter_map(|e| parse_segment_file_name(&e.name, SEGMENT_EXT)).collect();
    found.sort_unstable();
    Ok(found)
}

/// The upper half of the uid of tables written by repair. It differs from the database id so that leftovers
/// of an interrupted repair are recognizable.
pub(super) const fn repair_mark(db_id: u64) -> u64 {
    !db_id
}

/// Whether the error means that data is corrupt or lost.
pub(super) fn is_damage(error: &Error) -> bool {
    match error {
        Error::Corrupt { .. } => true,
        Error::Io { source, .. } => {
            matches!(source.kind, IoErrorKind::NotFound | IoErrorKind::UnexpectedEof | IoErrorKind::Other)
        }
        _ => false,
    }
}

pub(super) struct Survey<'a, V: Vfs> {
    pub(super) fs: &'a V,
    pub(super) dir: &'a str,
    pub(super) plan: RepairPlan,
    pub(super) values: Values<'a, V>,
    shared: Arc<TableShared>,
    /// Column families seen in adopted tables and in the WAL.
    pub(super) families: SeenFamilies,
    /// Whether the state was rebuilt from scratch, because no manifest is left.
    pub(super) rebuilt: bool,
}

impl<V: Vfs> Survey<'_, V> {
    pub(super) fn step(&mut self, file: String, what: impl Into<String>, lost: impl Into<String>) {
        self.plan.steps.push(RepairStep { file, what: what.into(), lost: lost.into() });
    }

    pub(super) fn misses_tables(&self) -> Result<bool> {
        let found = tables_of(self.fs, self.dir)?;
        let is_there = |id| found.binary_search_by_key(&id, |(id, _)| *id).is_ok();
        Ok(self.plan.work.state.tables().any(|(_, _, meta)| !is_there(meta.id)))
    }

    /// What is left of the log, even if lost edits have released its first segments.
    pub(super) fn whole_log(&self) -> Result<Option<LogBounds>> {
        let first = segments_of(self.fs, self.dir)?.first().copied();
        Ok(first.map(|first| LogBounds { floor: first.max(self.plan.work.state.wal_floor), clean: None }))
    }

    /// The seq up to which the log proves that all writes were in tables.
    fn confirmed_seq(&self) -> Result<Seq> {
        let Some(bounds) = self.whole_log()? else { return Ok(Seq::ZERO) };
        let state = &self.plan.work.state;
        Ok(read_log(self.fs, self.dir, state.db_id, &bounds, &mut |_, _, _| Ok(()))?.flushed)
    }

    pub(super) fn table(&self, meta: &TableMeta) -> Arc<Table<V>> {
        open_table(self.fs, self.dir, meta, &self.shared)
    }

    /// Plans a merge if the tables are in no valid order, as a repair by version 0.4.0 or earlier could leave
    /// them.
    fn check_order(&mut self) -> Result<()> {
        let dir = join(self.dir, TABLE_DIR);
        let state = &self.plan.work.state;
        let why = if self.plan.work.merges {
            "their order is lost".to_string()
        } else {
            let tables =
                Version::new(state.tables().map(|(level, ingest, meta)| (level, ingest, self.table(meta))));
            match check_key_order(&tables, CursorOptions::COMPACTION) {
                Err(error @ Error::Corrupt { .. }) => error.to_string(),
                other => return other,
            }
        };
        let bytes = merged_bytes(state);
        self.step(
            dir,
            format!(
                "replace the tables by their merge, which needs about {bytes} bytes of free space: {why}"
            ),
            "",
        );
        self.plan.work.merges = true;
        Ok(())
    }

    pub(super) fn note_families(&mut self, meta: &TableMeta) -> Result<()> {
        for id in [meta.props.smallest.cf, meta.props.largest.cf] {
            self.families.note_id(id);
        }
        let mut cursor = self.table(meta).cursor(CursorOptions::COMPACTION);
        cursor.seek_first()?;
        while cursor.valid() {
            self.families.note(cursor.key());
            cursor.next_key()?;
        }
        Ok(())
    }

    /// Names the families whose edits are lost.
    fn name_families(&mut self, salvaged: &BTreeMap<CfId, String>) -> Result<()> {
        if may_hide_redis(&self.plan.work.state) {
            let tables: Vec<_> = self.plan.work.state.tables().map(|(_, _, meta)| meta.clone()).collect();
            for meta in &tables {
                self.note_families(meta)?;
            }
        }
        for Named { id, name, source } in self.families.name(&mut self.plan.work.state, salvaged) {
            let path = join(self.dir, "CURRENT");
            let what = format!("name column family {} {name}", id.0);
            match source {
                Some(source) => self.step(path, format!("{what}: {source}"), ""),
                None => self.step(path, what, "its name"),
            }
        }
        Ok(())
    }

    /// Raises the WAL floor past segments that a lost edit released.
    fn raise_floor(&mut self) -> Result<()> {
        let state = &mut self.plan.work.state;
        if let Some(first) = segments_of(self.fs, self.dir)?.first()
            && state.wal_floor != 0
        {
            state.wal_floor = state.wal_floor.max(*first);
        }
        Ok(())
    }

    /// Recovers a lost WAL floor: the manifest lists no WAL, but one exists that no repair has set aside.
    fn find_lost_log(&mut self) -> Result<()> {
        if self.plan.work.state.wal_floor != 0 {
            return Ok(());
        }
        let wal_dir = join(self.dir, WAL_DIR);
        if let Some(first) = unknown_log(self.fs, &wal_dir, self.plan.work.state.db_id)? {
            self.plan.work.state.wal_floor = first;
            self.step(wal_dir, format!("read the log from segment {first} on"), "where the log starts");
        }
        Ok(())
    }

    fn check_tables(&mut self) -> Result<()> {
        let named: Vec<(u8, bool, Arc<TableMeta>)> = self
            .plan
            .work
            .state
            .tables()
            .map(|(level, ingest, meta)| (level, ingest, meta.clone()))
            .collect();
        for (level, ingest, meta) in named {
            if !self.check_table(level, ingest, &meta)? {
                let levels = self.plan.work.state.levels.get_mut(usize::from(level));
                let Some(levels) = levels else { continue };
                if ingest { &mut levels.ingest } else { &mut levels.tables }.remove(&meta.id);
            }
        }
        Ok(())
    }

    /// Verifies a table and its values, and plans its repair if needed. Returns whether it stays as it is.
    fn check_table(&mut self, level: u8, ingest: bool, meta: &Arc<TableMeta>) -> Result<bool> {
        let path = table_path(self.dir, meta.id);
        match self.table(meta).verify() {
            Ok(()) if meta.props.pointers == 0 => return Ok(true),
            Ok(()) => {}
            Err(Error::Corrupt { .. })
                if self.fs.size(&path).is_err_and(|e| e.kind == IoErrorKind::NotFound) =>
            {
                self.drop_missing(path, meta);
                return Ok(false);
            }
            Err(Error::Io { source, .. }) if source.kind == IoErrorKind::NotFound => {
                self.drop_missing(path, meta);
                return Ok(false);
            }
            Err(error) if is_damage(&error) => {
                self.plan_salvage(path, level, ingest, meta, &error)?;
                return Ok(false);
            }
            Err(error) => return Err(error),
        }

        // The table is intact, but the values that it points to may be lost.
        let mut lost = LostKeys::default();
        let mut cursor = self.table(meta).cursor(CursorOptions::COMPACTION);
        cursor.seek_first()?;
        while cursor.valid() {
            while let Some(entry) = cursor.entry() {
                if self.values.is_lost(cursor.key(), &entry)? {
                    lost.add(cursor.key(), &mut self.plan.work.losses);
                }
                cursor.next_entry()?;
            }
            cursor.next_key()?;
        }

        if lost.count == 0 {
            return Ok(true);
        }
        let what = format!("rewrite it without {} entries whose values cannot be read", lost.count);
        self.step(path.clone(), what, lost.text());
        self.plan.work.aside.push(path);
        self.plan.work.rewrites.push(Rewrite { level, ingest, meta: meta.clone() });
        Ok(false)
    }

    fn drop_missing(&mut self, path: String, meta: &TableMeta) {
        let lost = format!("all of its {}", content(&meta.props));
        self.step(path, "leave it out: it is missing", lost);
        let first = meta.props.smallest.clone();
        let last = meta.props.largest.clone();
        self.plan.work.losses.add(LostRange { first, last });
    }

    fn plan_salvage(
        &mut self,
        path: String,
        level: u8,
        ingest: bool,
        meta: &Arc<TableMeta>,
        cause: &Error,
    ) -> Result<()> {
        let mut lost = LostKeys::default();
        let values = &mut self.values;
        let losses = &mut self.plan.work.losses;
        let salvaged = salvage(self.fs, &path, meta, &mut |key, entry: &EntryRef<'_>| {
            if values.is_lost(key, entry)? {
                lost.add(key, losses);
            }
            Ok(())
        })?;

        let Salvaged { blocks, bad_blocks, entries, ranges, gaps } = salvaged;
        for gap in gaps {
            self.plan.work.losses.add(gap);
        }
        self.plan.work.aside.push(path.clone());

        let has_ranges = ranges.as_ref().is_some_and(|ranges| !ranges.is_empty());
        if entries == 0 && !has_ranges {
            let what = format!("leave it out, nothing in it can be read: {cause}");
            self.step(path, what, format!("all of its {}", content(&meta.props)));
            return Ok(());
        }

        let gone = meta.props.entries().saturating_sub(entries);
        let mut parts = Vec::new();
        if gone > 0 {
            parts.push(format!("{gone} of its {}", content(&meta.props)));
        }
        if ranges.is_none() {
            parts.push(format!("its {} range deletes", meta.props.range_deletes));
        }
        if gone > 0 || ranges.is_none() {
            parts.push("older values of those keys may reappear".to_string());
        }
        if lost.count > 0 {
            parts.push(lost.text());
        }

        let what = format!(
            "write a new table with its {entries} readable entries; {bad_blocks} of {} blocks are damaged: {cause}",
            blocks + bad_blocks
        );
        self.step(path, what, parts.join("; "));
        self.plan.work.rewrites.push(Rewrite { level, ingest, meta: meta.clone() });
        Ok(())
    }
}

/// A count of lost entries, with their first few keys for the report.
#[derive(Default)]
pub(super) struct LostKeys {
    pub(super) count: u64,
    first: Vec<KeyBuf>,
}

impl LostKeys {
    pub(super) fn add(&mut self, key: nokv_formats::KeyRef<'_>, losses: &mut Losses) {
        losses.add_key(key);
        self.count += 1;
        if self.first.len() < 3 {
            self.first.push(key.to_buf());
        }
    }

    pub(super) fn text(&self) -> String {
        let keys: Vec<String> = self.first.iter().map(key_text).collect();
        let more = if self.count > self.first.len() as u64 { ", ..." } else { "" };
        format!("the values of {} entries: {}{more}", self.count, keys.join(", "))
    }
}

fn content(props: &TableProps) -> String {
    let ranges = match props.range_deletes {
        0 => String::new(),
        n => format!(" and {n} range deletes"),
    };
    let from = key_text(&props.smallest);
    let to = key_text(&props.largest);
    format!("{} entries{ranges}, keys {from} to {to}", props.entries())
}

/// A key as text, with its family where that is not the default one.
fn key_text(key: &KeyBuf) -> String {
    let shown = key.user_key.get(..64).unwrap_or(&key.user_key);
    let text = shown.escape_ascii();
    let more = if shown.len() < key.user_key.len() { "..." } else { "" };
    if key.cf == CfId::DEFAULT {
        format!("\"{text}\"{more}")
    } else {
        format!("{}:\"{text}\"{more}", key.cf.0)
    }
}
