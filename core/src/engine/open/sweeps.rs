//! Removes the files that a crash has left behind: step f of [the open](super).

use nokv_formats::Seq;
use nokv_formats::names::parse_table as parse_table_name;

use super::directory::list_or_empty;
use crate::engine::state::Retired;
use crate::engine::{TABLE_DIR, WAL_DIR};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::manifest::ManifestState;
use crate::table::Table;
use crate::vfs::{IoErrorKind, Vfs, join};
use crate::vlog::ValueLog;
use crate::wal::batch_log::SEGMENT_EXT;
use crate::wal::remove_temporaries;

/// Appended to the name of an orphan table that a repair must ignore.
const VOID_SUFFIX: &str = ".void";

/// Deletes collected segments left by a crash: those up to the recorded head that the manifest does not list.
/// If a backup may need them up to a seq, they are retired instead.
pub(super) fn sweep_value_log<V: Vfs, I: MemIndex>(
    state: &ManifestState,
    vlog: &ValueLog<V>,
    kept: Option<(&Retired<V, I>, Seq)>,
) -> Result<u64> {
    let mut swept = 0;
    for s in vlog.segments() {
        let below_head = state.vlog_heads.get(&s.bucket).is_some_and(|head| s.segment <= *head);
        if below_head && !state.vlog_segments.contains_key(&(s.bucket, s.segment)) {
            if let Some((retired, last)) = kept {
                retired.add_segments([(s.id(), s.size)].into_iter(), last);
                continue;
            }
            vlog.remove_segment(s.bucket, s.segment)?;
            swept += 1;
        }
    }
    Ok(swept)
}

/// Deletes temporary files left by an interrupted WAL segment creation.
pub(super) fn sweep_unfinished_log<V: Vfs>(fs: &V, dir: &str) -> Result<u64> {
    let wal_dir = join(dir, WAL_DIR);
    match fs.list(&wal_dir) {
        Err(e) if e.kind == IoErrorKind::NotFound => Ok(0),
        Err(e) => Err(Error::io("list", &wal_dir, e)),
        Ok(_) => remove_temporaries(fs, &wal_dir, SEGMENT_EXT),
    }
}

/// Renames the unlisted tables that hold writes after `last`.
pub(super) fn rename_void_tables<V: Vfs>(fs: &V, dir: &str, state: &ManifestState, last: Seq) -> Result<()> {
    let table_dir = join(dir, TABLE_DIR);
    for entry in list_or_empty(fs, &table_dir)? {
        if parse_table_name(&entry.name).is_none_or(|id| state.table(id).is_some()) {
            continue;
        }
        let path = join(&table_dir, &entry.name);
        match Table::<V>::read_meta(fs, &path) {
            Ok(meta) if meta.props.seq_max > last => {
                fs.rename(&path, &alloc::format!("{path}{VOID_SUFFIX}")).at(IoOp::Rename.name(), &path)?;
                fs.sync_dir(&table_dir).at(IoOp::Sync.name(), &table_dir)?;
            }
            Err(error @ Error::Io { source, .. }) if source.kind != IoErrorKind::UnexpectedEof => {
                return Err(error);
            }
            // No repair adopts an unfinished table.
            _ => {}
        }
    }
    Ok(())
}

/// Deletes the tables below the number `below` that the manifest does not list.
pub(in crate::engine) fn sweep_tables<V: Vfs>(
    fs: &V,
    dir: &str,
    state: &ManifestState,
    below: u64,
) -> Result<u64> {
    let table_dir = join(dir, TABLE_DIR);
    let mut swept = 0;
    for entry in list_or_empty(fs, &table_dir)? {
        let is_void = entry.name.strip_suffix(VOID_SUFFIX).and_then(parse_table_name).is_some();
        if is_void
            || parse_table_name(&entry.name).is_some_and(|id| id.0 < below && state.table(id).is_none())
        {
            let path = join(&table_dir, &entry.name);
            fs.unlink(&path).at(IoOp::Unlink.name(), &path)?;
            swept += 1;
        }
    }
    Ok(swept)
}
