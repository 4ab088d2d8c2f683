//! The files that are on the chip. One lock covers the volume, also while the driver works.

use alloc::boxed::Box;
use alloc::vec::Vec;

use nokv_core::formats::current;
use nokv_core::raw_store::PROBE_NAME;
use nokv_core::vfs::{
    Capabilities, DirEntry, IoErrorKind, IoResult, OpenMode, StoreMedium, Vfs, VfsFile, VfsMap,
};

use crate::FlashVfs;
use crate::entry::{FILE_BYTES_MAX, Kind};
use crate::names::{Found, fail, normalize, split};
use crate::shared::Shared;
use crate::store::{LOCK_NAME, exists_on_volume};
use crate::volume::Volume;

impl Shared<Volume> {
    /// Runs a change, unless the driver failed during an earlier one.
    pub(crate) fn change(&self, change: &mut dyn FnMut(&mut Volume) -> IoResult<()>) -> IoResult<()> {
        let volume = &mut *self.lock();
        volume.failure.map_or(Ok(()), Err)?;
        change(volume)
            .inspect_err(|error| volume.failure = (error.kind == IoErrorKind::Other).then_some(*error))
    }

    fn sync(&self) -> IoResult<()> {
        self.change(&mut |volume| {
            volume.level_wear()?;
            volume.commit()
        })
    }

    /// Opens for writing the file that `choose` finds or makes.
    fn open_with(&self, path: &str, choose: fn(&mut Volume, &str) -> IoResult<usize>) -> IoResult<FlashFile> {
        let path = normalize(path)?;
        let mut slot = 0;
        self.change(&mut |volume| {
            slot = choose(volume, &path)?;
            volume.entries[slot].handles += 1;
            Ok(())
        })?;
        Ok(FlashFile { shared: self.clone(), slot, mode: OpenMode::ReadWrite })
    }

    fn rename(&self, from: &str, to: &str, may_replace: bool) -> IoResult<()> {
        let from = normalize(from)?;
        let to = normalize(to)?;
        self.change(&mut |volume| volume.rename(&from, &to, may_replace))
    }
}

impl FlashVfs {
    /// Explains why the database in the directory `name` is missing, if a store has that name. Otherwise a
    /// caller would take the directory for unused.
    fn explain_missing<T>(&self, name: &str, result: IoResult<T>) -> IoResult<T> {
        let is_missing = result.as_ref().is_err_and(|error| error.kind == IoErrorKind::NotFound);
        if is_missing && exists_on_volume(&self.shared, name)? {
            fail(IoErrorKind::FlashStore)
        } else {
            result
        }
    }

    /// Runs `work` on the slot of the file at `path`.
    fn with_file<T>(&self, path: &str, work: impl FnOnce(&mut Volume, usize) -> T) -> IoResult<T> {
        let path = normalize(path)?;
        let result = {
            let volume = &mut *self.shared.lock();
            volume.find_file(&path).map(|slot| work(volume, slot))
        };
        match split(&path) {
            (dir, current::NAME) => self.explain_missing(dir, result),
            _ => result,
        }
    }
}

impl Vfs for FlashVfs {
    type File = FlashFile;
    type Lock = FlashLock;

    /// It also makes an import read the files without locking them.
    const HAS_RAW_STORE: bool = true;

    fn store_medium(&self) -> StoreMedium<'_> {
        StoreMedium::Raw(self)
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, atomic_rename: true, directory_sync: true, hard_links: false }
    }

    fn create(&self, path: &str) -> IoResult<FlashFile> {
        let normal = normalize(path)?;
        let dir = split(&normal).0;
        // A store has no directory until a file needs it.
        let is_missing = self.shared.lock().find_directory(dir).is_err();
        if is_missing && exists_on_volume(&self.shared, dir)? {
            self.create_dir_all(dir)?;
        }
        self.shared.open_with(path, |volume, path| match volume.find(path)? {
            Found::Nothing => volume.insert(path, Kind::File),
            _ => fail(IoErrorKind::AlreadyExists),
        })
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<FlashFile> {
        self.with_file(path, |volume, slot| {
            volume.entries[slot].handles += 1;
            FlashFile { shared: self.shared.clone(), slot, mode }
        })
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        self.shared.change(&mut |volume| volume.create_dir_all(&normalize(path)?))
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        self.shared.rename(from, to, true)
    }

    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.shared.rename(from, to, false)
    }

    fn link(&self, _from: &str, _to: &str) -> IoResult<()> {
        fail(IoErrorKind::Unsupported)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        self.shared.change(&mut |volume| volume.find_file(&normalize(path)?).map(|slot| volume.unlink(slot)))
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        // The probe is not normalized, because it may exceed the longest path.
        if let (parent, PROBE_NAME) = split(dir) {
            let has_database = self.shared.lock().has_database(&normalize(parent)?);
            return fail(if has_database { IoErrorKind::NotFound } else { IoErrorKind::FlashStore });
        }

        let dir = normalize(dir)?;
        let entries = self.shared.lock().list(&dir);
        self.explain_missing(&dir, entries)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        self.with_file(path, |volume, slot| volume.entries[slot].len as u64)
    }

    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        let dir = normalize(dir)?;
        let found = self.shared.lock().find_directory(&dir);
        match found {
            // A store has no directory until a file needs it.
            Err(error) if error.kind == IoErrorKind::NotFound && exists_on_volume(&self.shared, &dir)? => {}
            found => found?,
        }
        self.shared.sync()
    }

    fn lock(&self, path: &str) -> IoResult<FlashLock> {
        // Every writer of a database takes this lock first, so none writes files beside a store.
        if let (name, LOCK_NAME) = split(&normalize(path)?) {
            if exists_on_volume(&self.shared, name)? {
                return fail(IoErrorKind::FlashStore);
            }
            self.shared.finish_export(name)?;
        }

        let file = self.shared.open_with(path, |volume, path| {
            if let (dir, LOCK_NAME) = split(path)
                && volume.is_store_open(dir)
            {
                return fail(IoErrorKind::WouldBlock);
            }
            let slot = match volume.find(path)? {
                Found::Nothing => volume.insert(path, Kind::File)?,
                _ => volume.find_file(path)?,
            };
            let was_locked = core::mem::replace(&mut volume.entries[slot].is_locked, true);
            if was_locked { fail(IoErrorKind::WouldBlock) } else { Ok(slot) }
        });
        file.map(FlashLock)
    }

    fn free_space(&self, dir: &str) -> IoResult<u64> {
        let volume = self.shared.lock();
        Ok((volume.available(&normalize(dir).unwrap_or_default()) * volume.chip.geometry.block_bytes) as u64)
    }

    fn allocation_bytes(&self) -> u64 {
        self.shared.lock().chip.geometry.block_bytes as u64
    }
}

/// An open file of a [`FlashVfs`]. Files have less than 2 GiB.
pub struct FlashFile {
    shared: Shared<Volume>,
    slot: usize,
    mode: OpenMode,
}

impl FlashFile {
    /// Checks that `len` bytes at `offset` may be written, and returns their end.
    fn writable_end(&self, offset: u64, len: u64) -> IoResult<usize> {
        match offset.saturating_add(len) {
            _ if self.mode == OpenMode::Read => fail(IoErrorKind::PermissionDenied),
            end if end > FILE_BYTES_MAX as u64 => fail(IoErrorKind::InvalidInput),
            end => Ok(end as usize),
        }
    }
}

impl VfsFile for FlashFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let mut volume = self.shared.lock();
        let file_len = volume.entries[self.slot].len;
        let offset = offset.min(file_len as u64) as usize;
        let len = buf.len().min(file_len - offset);
        volume.read(self.slot, offset, &mut buf[..len])?;
        Ok(len)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        self.writable_end(offset, bytes.len() as u64)?;
        if bytes.is_empty() {
            return Ok(());
        }
        self.shared.change(&mut |volume| volume.write(self.slot, offset as usize, bytes))
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        let len = self.writable_end(0, len)?;
        self.shared.change(&mut |volume| volume.set_len(self.slot, len))
    }

    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        let end = self.writable_end(offset, len)?;
        if len == 0 {
            return Ok(());
        }
        self.shared.change(&mut |volume| volume.allocate(self.slot, end))
    }

    fn sync(&self) -> IoResult<()> {
        self.shared.sync()
    }

    fn size(&self) -> IoResult<u64> {
        Ok(self.shared.lock().entries[self.slot].len as u64)
    }

    fn map(&self, _len: u64) -> IoResult<Box<dyn VfsMap>> {
        fail(IoErrorKind::Unsupported)
    }
}

impl Drop for FlashFile {
    fn drop(&mut self) {
        let mut volume = self.shared.lock();
        volume.entries[self.slot].handles -= 1;
        volume.tidy(self.slot);
    }
}

/// A lock file of a [`FlashVfs`]. Dropping it releases the lock.
pub struct FlashLock(FlashFile);

impl Drop for FlashLock {
    fn drop(&mut self) {
        self.0.shared.lock().entries[self.0.slot].is_locked = false;
    }
}
