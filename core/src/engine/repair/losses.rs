//! Hands the key ranges that a repair loses over to the Redis layer, whose values span many entries.
//!
//! They are in a file, so that a crash after the repair of the engine cannot skip that of the Redis data.

use alloc::format;
use alloc::vec::Vec;

use nokv_formats::redis::losses::{self, FILE_NAME, LostRange};
use nokv_formats::{KeyBuf, KeyRef};

use crate::engine::Engine;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::manifest::current_file::read_whole;
use crate::vfs::{IoErrorKind, Vfs, VfsFile, join, sync_parent};

/// The maximum number of ranges. Further ranges widen the last one.
const RANGES_MAX: usize = 1 << 16;
/// The longest key that is stored. Longer keys are kept as a range that contains them.
const KEY_BYTES_MAX: usize = 512;
const FILE_BYTES_MAX: u64 = (RANGES_MAX * 2 * (KEY_BYTES_MAX + 16)) as u64;

/// The key ranges in which a repair loses entries, in bounded memory.
#[derive(Debug, Clone, Default)]
pub(super) struct Losses(Vec<LostRange>);

impl Losses {
    pub fn add(&mut self, LostRange { mut first, mut last }: LostRange) {
        first.user_key.truncate(KEY_BYTES_MAX);
        if last.user_key.len() > KEY_BYTES_MAX {
            last.user_key.truncate(KEY_BYTES_MAX);
            last = match crate::keys::prefix_end(&last.user_key) {
                Some(user_key) => KeyBuf { cf: last.cf, user_key },
                None => LostRange::everything().last,
            };
        }
        let is_full = self.0.len() >= RANGES_MAX;
        match self.0.last_mut() {
            Some(range) if is_full => {
                range.first = first.min(core::mem::take(&mut range.first));
                range.last = last.max(core::mem::take(&mut range.last));
            }
            _ => self.0.push(LostRange { first, last }),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add_key(&mut self, key: KeyRef<'_>) {
        self.add(LostRange { first: key.to_buf(), last: key.to_buf() });
    }

    /// Replaces the file by one that also has these ranges. The caller syncs the directory.
    pub fn store<V: Vfs>(mut self, fs: &V, dir: &str) -> Result<()> {
        read(fs, dir)?.into_iter().flatten().for_each(|range| self.add(range));
        let path = join(dir, FILE_NAME);
        let temporary = format!("{path}.tmp");
        match fs.unlink(&temporary) {
            Err(e) if e.kind != IoErrorKind::NotFound => {
                return Err(Error::io(IoOp::Unlink.name(), &temporary, e));
            }
            _ => {}
        }
        let file = fs.create(&temporary).at(IoOp::Create.name(), &temporary)?;
        file.write_at(&losses::encode(&self.0), 0).at(IoOp::Write.name(), &temporary)?;
        file.sync().at(IoOp::Sync.name(), &temporary)?;
        drop(file);
        fs.rename(&temporary, &path).at(IoOp::Rename.name(), &path)
    }
}

fn read<V: Vfs>(fs: &V, dir: &str) -> Result<Option<Vec<LostRange>>> {
    let ranges = match read_whole(fs, &join(dir, FILE_NAME), FILE_BYTES_MAX) {
        Ok(bytes) => losses::decode(&bytes).ok(),
        Err(Error::Io { source, .. }) if source.kind == IoErrorKind::NotFound => return Ok(None),
        Err(Error::Corrupt { .. }) => None,
        Err(error) => return Err(error),
    };
    // If the file itself is damaged, any key may have lost entries.
    Ok(Some(ranges.unwrap_or_else(|| alloc::vec![LostRange::everything()])))
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// The key ranges in which repairs have lost entries; `None` unless the Redis data still needs its
    /// repair.
    ///
    /// # Errors
    /// I/O errors.
    pub fn repair_losses(&self) -> Result<Option<Vec<LostRange>>> {
        read(self.fs(), self.dir())
    }

    /// Records durably that the Redis data needs a repair.
    ///
    /// # Errors
    /// I/O errors.
    pub fn require_redis_repair(&self) -> Result<()> {
        Losses::default().store(self.fs(), self.dir())?;
        sync_parent(self.fs(), &join(self.dir(), FILE_NAME)).map(drop)
    }

    /// Records that the Redis data has been repaired. Its repair must be durable.
    ///
    /// # Errors
    /// I/O errors.
    pub fn forget_repair_losses(&self) -> Result<()> {
        let fs = self.fs();
        let path = join(self.dir(), FILE_NAME);
        match fs.unlink(&path) {
            Ok(()) => sync_parent(fs, &path).map(drop),
            Err(e) if e.kind == IoErrorKind::NotFound => Ok(()),
            Err(e) => Err(Error::io(IoOp::Unlink.name(), path, e)),
        }
    }
}
