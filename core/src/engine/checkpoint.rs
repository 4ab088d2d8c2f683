//! Checkpoints: an independent copy of the database that shares its immutable files.
//!
//! The caller flushes first, so that tables hold everything: the copy then needs no log and makes its own. Tables
//! and sealed value-log segments are linked where the file system can, else copied; segments that may still be
//! written to are copied up to their length.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. files linked or copied, synced, directories synced | a directory without CURRENT: no database |
//! | b. manifest and CURRENT, durable | the checkpoint |

use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::Seq;
use nokv_formats::manifest::Edit;

use crate::engine::compaction::table_name;
use crate::engine::{Engine, TABLE_DIR};
use crate::error::{Error, IoContext, Result};
use crate::index::MemIndex;
use crate::manifest::{Manifest, probe};
use crate::planted::{self, Bug};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};
use crate::vlog::segment_path;

/// Bytes copied at a time.
const COPY_BYTES: usize = 256 << 10;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Creates a checkpoint of all flushed data in `target` and returns the flushed seq. Blocks changes to the
    /// table set, but not reads or writes.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `target` holds a database or other files.
    pub fn checkpoint(&self, target: &str) -> Result<Seq> {
        self.health.check_open()?;
        let fs = self.fs();
        if probe(fs, target)? || !crate::engine::open::list_or_empty(fs, target)?.is_empty() {
            return Err(Error::InvalidArgument(alloc::format!("{target} is not empty")));
        }
        // Held throughout, so that no live file is deleted.
        let install = self.install.lock();
        let mut segments = self.value_segments().without_removed(&install, &self.sync_values()?);
        segments.retain(|s| s.settled || !planted::is(Bug::CheckpointWithoutHeads));
        let mut state = install.manifest.state().clone();
        let tables = join(target, TABLE_DIR);
        fs.create_dir_all(&tables).at("create directory", &tables)?;
        let (fs, _anchor) = &fs.anchor(target).at("open", target)?;
        for (_, _, meta) in state.tables() {
            let name = table_name(meta.id);
            self.link_or_copy(
                fs,
                &self.directory.table_path(meta.id),
                &join(&tables, &name),
                meta.file_bytes,
            )?;
        }
        fs.sync_dir(&tables).at("sync", &tables)?;
        let mut extra = Vec::new();
        self.value_segments().push_edits(&install, &segments, &mut extra);
        state.apply(&extra)?;
        for segment in &segments {
            let from = segment_path(self.dir(), segment.bucket, segment.segment);
            let to = segment_path(target, segment.bucket, segment.segment);
            if let Some((dir, _)) = to.rsplit_once('/') {
                fs.create_dir_all(dir).at("create directory", dir)?;
            }
            if segment.settled {
                self.link_or_copy(fs, &from, &to, segment.size)?;
            } else {
                // The size includes in-flight appends that no table references, so the file may be shorter.
                let existing = fs.size(&from).at("get size of", &from)?;
                self.copy(fs, &from, &to, segment.size.min(existing))?;
            }
            if let Some((dir, _)) = to.rsplit_once('/') {
                fs.sync_dir(dir).at("sync", dir)?;
            }
        }
        let vlog_dir = join(target, "vlog");
        if !crate::engine::open::list_or_empty(fs, &vlog_dir)?.is_empty() {
            fs.sync_dir(&vlog_dir).at("sync", &vlog_dir)?;
        }
        fs.sync_dir(target).at("sync", target)?;
        crate::engine::open::sync_parents(fs, target)?;
        // ORDER: every file is durable before CURRENT references it.
        let edits: Vec<Edit> = state
            .to_edits()
            .into_iter()
            // Without a WAL floor, the first open creates a new WAL. The copy has no Raft records, so it must not
            // belong to any group: it would have lost its vote.
            .filter(|edit| !is_source_only(edit))
            .collect();
        Manifest::create_in(fs.clone(), target, &edits, install.manifest.format())?;
        Ok(state.flushed_seq)
    }

    fn link_or_copy(&self, fs: &V, from: &str, to: &str, bytes: u64) -> Result<()> {
        if fs.capabilities().hard_links {
            match fs.link(from, to) {
                Ok(()) => return Ok(()),
                // Except on a full disk, fall back to copying, e.g. across file systems.
                Err(error) if error.kind == IoErrorKind::NoSpace => return Err(Error::io("link", to, error)),
                Err(_) => {}
            }
        }
        self.copy(fs, from, to, bytes)
    }

    fn copy(&self, fs: &V, from: &str, to: &str, bytes: u64) -> Result<()> {
        copy_file(fs, from, to, bytes, &mut |n| self.signals.background_io(n))
    }
}

/// Whether the edit applies only to the source database: its WAL, Raft groups or regions.
const fn is_source_only(edit: &Edit) -> bool {
    matches!(edit, Edit::WalFloor { .. } | Edit::RaftPointer(_) | Edit::RaftRemove { .. } | Edit::Region(_))
}

/// Copies the first `bytes` bytes of a file into a new one and syncs it.
pub(crate) fn copy_file<V: Vfs>(
    fs: &V,
    from: &str,
    to: &str,
    bytes: u64,
    progress: &mut dyn FnMut(u64),
) -> Result<()> {
    let source = fs.open(from, OpenMode::Read).at("open", from)?;
    let target = fs.create(to).at("create", to)?;
    let mut buf = alloc::vec![0; COPY_BYTES.min(usize::try_from(bytes).unwrap_or(COPY_BYTES))];
    let mut at = 0;
    while at < bytes {
        let want = buf.len().min(usize::try_from(bytes - at).unwrap_or(usize::MAX));
        let part = buf.get_mut(..want).ok_or_else(|| Error::InvalidArgument("copy buffer".to_string()))?;
        source.read_exact_at(part, at).at("read", from)?;
        target.write_at(part, at).at("write", to)?;
        progress(want as u64);
        at += want as u64;
    }
    target.sync().at("sync", to)
}
