//! Copies of sealed segments in another directory.
//!
//! Available through [`Log`], also during writes. Invariants:
//! 1. A segment is copied only when it is sealed, and only after all of its records were checked.
//! 2. Each copy is published atomically (temporary file, sync, rename), the index file first. The directory
//!    is synced at the end.
//! 3. Segments being copied are protected from retention and truncation.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::walfs::{Position, encode_index, index_file_name, segment_file_name};

use super::log::{Log, Mode};
use super::readers::{Readers, Slot};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{IoErrorKind, Vfs, join};
use crate::wal::segment::make_dir;
use crate::wal::survey::{SegmentFile, SegmentInfo, read_segment, survey_segment};
use crate::wal::tail::{index_of, write_whole};

const PROBE_FILE_NAME: &str = "backup-probe.tmp";

/// A registered reader position that protects segments from deletion and truncation until it is dropped.
struct Pin<'r> {
    readers: &'r Readers,
    slot: Slot,
}

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        self.readers.leave(&self.slot);
    }
}

impl<V: Vfs> Log<V> {
    /// Copies the newest sealed segment and its index into `dir`, which is made; returns its number and the
    /// path of the copy, `None` if no segment is sealed.
    ///
    /// # Errors
    /// As [`Log::backup_segments_after`].
    pub fn backup_last_sealed(&self, dir: &str) -> Result<Option<(u32, String)>> {
        let newest = |segments: &mut Vec<SegmentInfo>| _ = segments.drain(..segments.len().saturating_sub(1));
        Ok(self.backup(newest, dir)?.pop_last())
    }

    /// Copies every sealed segment with a number above `after`, and their indexes, into `dir`, which is made;
    /// returns the paths of the copies. The active segment is never among them.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for a corrupt segment, after copying the earlier ones. Also fails if `dir` is the
    /// log's own directory, or on an I/O error.
    pub fn backup_segments_after(&self, after: u32, dir: &str) -> Result<BTreeMap<u32, String>> {
        self.backup(|segments| segments.retain(|info| info.number > after), dir)
    }

    /// Returns the sealed segments that `choose` retains, pinned against deletion and truncation.
    fn pinned(
        &self,
        choose: impl FnOnce(&mut Vec<SegmentInfo>),
    ) -> Result<(Vec<SegmentInfo>, Option<[Pin<'_>; 2]>)> {
        let state = match &self.mode {
            Mode::Writing { tail, .. } => {
                // Rotated segments are complete and only need sealing.
                if !tail.state().is_closed() {
                    tail.seal_rotated()?;
                }
                // ORDER: hold the lock until the pins are registered. Truncation and deletion decide under
                // it.
                Some(tail.state())
            }
            Mode::Reading { .. } => None,
        };

        let mut segments: Vec<_> = match (&state, &self.mode) {
            (Some(state), _) => state.infos().collect(),
            (None, Mode::Reading { segments, .. }) => segments.clone(),
            (None, Mode::Writing { .. }) => Vec::new(),
        };
        let floor = self.readers.floor();
        segments.retain(|info| info.sealed && info.number >= floor);
        choose(&mut segments);

        let pin = |at| Pin { readers: &self.readers, slot: self.readers.enter(at) };
        let pins = segments.first().zip(segments.last()).map(|(first, last)| {
            // Pin past the end, since truncating at the end would reopen the last segment.
            let behind = Position { segment: last.number, offset: last.end.saturating_add(1) };
            [pin(Position::start_of(first.number)), pin(behind)]
        });
        Ok((segments, pins))
    }

    fn backup(&self, choose: impl FnOnce(&mut Vec<SegmentInfo>), dir: &str) -> Result<BTreeMap<u32, String>> {
        make_dir(&self.fs, dir)?;
        let (fs, _anchor) = &self.fs.anchor(dir).at(IoOp::Open.name(), dir)?;
        if self.is_own_directory(fs, dir)? {
            return Err(Error::InvalidArgument(format!("{dir} is the directory of the log itself")));
        }
        let mut copies = BTreeMap::new();
        let (segments, pins) = self.pinned(choose)?;
        if segments.is_empty() {
            return Ok(copies);
        }
        let mut bytes = Vec::new();
        let mut copied = Ok(());
        for info in &segments {
            copied =
                self.backup_one(fs, info, dir, &mut bytes).map(|path| _ = copies.insert(info.number, path));
            if copied.is_err() {
                break;
            }
        }
        drop(pins);
        fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)?;
        copied.map(|()| copies)
    }

    /// Returns whether `dir` is the log's directory under any name. A [`Vfs`] cannot compare directories, so
    /// this creates and removes a file in `dir`, and checks whether the log's directory shows both changes.
    fn is_own_directory(&self, fs: &V, dir: &str) -> Result<bool> {
        if dir.trim_end_matches('/') == self.dir.trim_end_matches('/') {
            return Ok(true);
        }
        let probe = join(dir, PROBE_FILE_NAME);
        let own = join(&self.dir, PROBE_FILE_NAME);
        // A crash or a concurrent backup may have created or removed the file.
        match fs.create(&probe) {
            Err(e) if e.kind != IoErrorKind::AlreadyExists => {
                return Err(Error::io(IoOp::Create.name(), &probe, e));
            }
            _ => {}
        }
        let appeared = self.fs.size(&own).is_ok();
        match fs.unlink(&probe) {
            Err(e) if e.kind != IoErrorKind::NotFound => Err(Error::io(IoOp::Unlink.name(), &probe, e)),
            _ => Ok(appeared && self.fs.size(&own).is_err()),
        }
    }

    fn backup_one(&self, fs: &V, info: &SegmentInfo, dir: &str, bytes: &mut Vec<u8>) -> Result<String> {
        let path = self.segment_path(info.number);
        let file = SegmentFile { number: info.number, path, file_bytes: info.file_bytes, links: 1 };
        let found = survey_segment(&self.fs, &file, false)?;
        if let Some(damage) = &found.damage {
            return Err(damage.error(&file.path, damage.behind));
        }
        if !found.is_sealed() || found.end != info.end {
            return Err(Error::corrupt(file.path, 0, "expected the header of a sealed segment"));
        }

        read_segment(&self.fs, &file.path, bytes)?;
        let entries = index_of(bytes);
        // Validate the bytes being copied, not only the earlier read.
        if entries.len() as u64 != found.entries {
            return Err(Error::corrupt(
                file.path,
                found.end,
                "the segment's records changed during the backup",
            ));
        }

        let mut index = Vec::new();
        encode_index(entries, &mut index);
        write_whole(fs, &join(dir, &index_file_name(info.number, &self.ext)), &index)?;
        let to = join(dir, &segment_file_name(info.number, &self.ext));
        write_whole(fs, &to, bytes)?;
        Ok(to)
    }
}
