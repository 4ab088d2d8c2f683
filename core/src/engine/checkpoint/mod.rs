//! Checkpoints: an independent copy of the database that shares its immutable files.
//!
//! The caller flushes first, so that tables hold everything: the copy then needs no log and makes its own.
//! Tables and sealed value-log segments are linked where the file system can, else copied; segments that may
//! still be written to are copied up to their length.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. files linked or copied, synced, directories synced | a directory without CURRENT: no database |
//! | b. manifest and CURRENT, durable | the checkpoint |

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::Seq;

use crate::engine::checkpoint::pinned::{PinnedFiles, write_manifest};
use crate::engine::{Engine, REPAIRED_FILE, TABLE_DIR, create_marker, open_dir, sync_parents};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::manifest::require_empty;
use crate::vfs::{IoError, IoErrorKind, OpenMode, Vfs, VfsFile, join, split};
use crate::write_back::WriteBack;

pub(super) mod pinned;

/// Bytes copied at a time.
const COPY_BYTES: usize = 256 << 10;

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Creates a checkpoint of all flushed data in `target` and returns its last seq. Blocks only other
    /// checkpoints.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if `target` holds a database or other files. After any other error, the
    /// files that it has created are removed.
    pub fn checkpoint(&self, target: &str) -> Result<Seq> {
        self.health.check_open()?;
        let _alone = self.checkpointing.lock();
        super::open::directory::refuse_flash_store(self.fs(), target)?;
        require_empty(self.fs(), target)?;
        let pinned = self.pin_files()?;
        let (fs, _anchor) = &open_dir(self.fs(), target, true)?;
        let tables = join(target, TABLE_DIR);
        fs.create_dir_all(&tables).at("create directory", &tables)?;
        let mut created = Vec::new();
        // ORDER: every file is durable before CURRENT references it.
        let made = self.copy_files(fs, &pinned, target, &mut created).and_then(|()| {
            write_manifest(fs, target, &pinned.manifest).inspect_err(|_| {
                let names = fs.list(target).into_iter().flatten().map(|entry| entry.name);
                let own = names.filter(|name| name.starts_with("CURRENT") || name.starts_with("MANIFEST"));
                created.extend(own.map(|name| join(target, &name)));
            })
        });
        // The first error is the one to report.
        made.map(|()| pinned.seq).map_err(|error| {
            created.iter().rev().for_each(|path| _ = fs.unlink(path));
            pinned.explain(error)
        })
    }

    fn copy_files(
        &self,
        fs: &V,
        pinned: &PinnedFiles<V>,
        target: &str,
        created: &mut Vec<String>,
    ) -> Result<()> {
        let mut dirs = BTreeSet::from([TABLE_DIR]);
        let mut left = pinned.files.iter().map(|file| file.bytes).sum();
        for file in &pinned.files {
            let parents =
                core::iter::successors(split(&file.path), |(dir, _)| split(dir)).map(|(dir, _)| dir);
            for dir in parents.filter(|dir| !dir.is_empty() && dirs.insert(dir)).map(|dir| join(target, dir))
            {
                fs.create_dir_all(&dir).at("create directory", &dir)?;
            }

            let from = self.directory.path(&file.path);
            let to = join(target, &file.path);
            let result =
                match (file.is_immutable && fs.capabilities().hard_links).then(|| fs.link(&from, &to)) {
                    Some(Ok(())) => Ok(()),
                    // If one file cannot be linked, as across mounts, none of the rest can.
                    _ => self
                        .check_room_for_copy(fs, target, if file.is_immutable { left } else { file.bytes })
                        .and_then(|()| {
                            copy_file(fs, &from, &to, file.bytes, &mut |n| self.signals.background_io(n))
                        }),
                };

            // A file that already existed is not ours, so the cleanup after a failure must leave it.
            if !matches!(&result, Err(Error::Io { source, .. }) if source.kind == IoErrorKind::AlreadyExists)
            {
                created.push(to);
            }
            result?;
            left -= file.bytes;
        }

        // The copy lacks what a repair has lost.
        let marker = self.directory.path(REPAIRED_FILE);
        match self.fs().size(&marker) {
            Ok(_) => {
                created.push(join(target, REPAIRED_FILE));
                create_marker(fs, target, REPAIRED_FILE)?;
            }
            Err(error) if error.kind == IoErrorKind::NotFound => {}
            Err(error) => return Err(Error::io("get size of", marker, error)),
        }

        for dir in dirs.iter().rev().map(|dir| join(target, dir)).chain([target.to_string()]) {
            fs.sync_dir(&dir).at(IoOp::Sync.name(), &dir)?;
        }
        sync_parents(fs, target)
    }

    fn check_room_for_copy(&self, fs: &V, target: &str, bytes: u64) -> Result<()> {
        if !self.has_room_for_copy(fs.free_space(target).unwrap_or(u64::MAX), bytes) {
            return Err(Error::io("copy the database to", target, IoError::new(IoErrorKind::NoSpace)));
        }
        Ok(())
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Fails with [`Error::Busy`] while garbage is being reclaimed to make space for the files that a
    /// checkpoint in `target` cannot link. That must happen first, because a checkpoint pins the garbage.
    pub fn poll_space_for_checkpoint(&self, target: &str) -> Result<()> {
        let plan = self.measure_space();
        let copied_bytes = if self.fs().capabilities().hard_links {
            Some(self.vlog.segments().iter().filter(|segment| segment.head).map(|head| head.size).sum())
        } else {
            self.copy_bytes_in_reach()
        };
        let mut ancestors = core::iter::successors(Some(target), |dir| Some(split(dir)?.0));
        let free = ancestors.find_map(|dir| self.fs().free_space(dir).ok());
        let Some(free) = free else { return Ok(()) };
        let Some(bytes @ 1..) = copied_bytes else { return Ok(()) };
        match self.admit_copy(free, plan.bytes_for_copy(bytes)) {
            // The checkpoint itself decides, by the exact sizes.
            Err(error) if error.is_no_space() => Ok(()),
            polled => polled,
        }
    }
}

/// Copies the first `bytes` bytes of a file into a new one and syncs it.
pub(crate) fn copy_file<V: Vfs>(
    fs: &V,
    from: &str,
    to: &str,
    bytes: u64,
    progress: &mut dyn FnMut(u64),
) -> Result<()> {
    let source = fs.open(from, OpenMode::Read).at(IoOp::Open.name(), from)?;
    let target = fs.create(to).at(IoOp::Create.name(), to)?;
    let write_back = WriteBack::default();
    let mut buf = alloc::vec![0; COPY_BYTES.min(usize::try_from(bytes).unwrap_or(COPY_BYTES))];
    let mut at = 0;
    while at < bytes {
        let want = buf.len().min(usize::try_from(bytes - at).unwrap_or(usize::MAX));
        let part = buf.get_mut(..want).ok_or_else(|| Error::InvalidArgument("copy buffer".to_string()))?;
        source.read_exact_at(part, at).at("read", from)?;
        write_back.write_at(&target, part, at).at(IoOp::Write.name(), to)?;
        progress(want as u64);
        at += want as u64;
    }
    target.sync().at(IoOp::Sync.name(), to)
}
