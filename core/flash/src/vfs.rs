//! The public types. One lock covers the volume, also while the driver works.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use embedded_storage::nor_flash::NorFlash;
use nokv_core::store::internal::{Limits, RawStore};
use nokv_core::vfs::{Capabilities, DirEntry, IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, VfsMap};

use crate::MountError;
use crate::chip::{Chip, Geometry};
use crate::entry::{FILE_BYTES_MAX, Kind};
use crate::names::{Found, fail, normalize, split};
use crate::shared::Shared;
use crate::store::{LOCK_NAME, check_unclaimed, exists_on_volume};
use crate::survey::erase_chip;
use crate::volume::Volume;

fn boxed<F: NorFlash + Send + 'static>(driver: F) -> Result<Box<Chip>, MountError> {
    Ok(Box::new(Chip { geometry: Geometry::of(&driver)?, read_bytes: F::READ_SIZE, driver }))
}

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
        let (path, mut slot) = (normalize(path)?, 0);
        self.change(&mut |volume| {
            slot = choose(volume, &path)?;
            volume.entries[slot].handles += 1;
            Ok(())
        })?;
        Ok(FlashFile { shared: self.clone(), slot, mode: OpenMode::ReadWrite })
    }

    fn rename(&self, from: &str, to: &str, may_replace: bool) -> IoResult<()> {
        let (from, to) = (normalize(from)?, normalize(to)?);
        self.change(&mut |volume| volume.rename(&from, &to, may_replace))
    }
}

/// A NOR flash chip for [`Store`](nokv_core::Store)s and files. Clones share the chip.
///
/// A store takes erase blocks directly, so its directory is only a name. Files are optional: the first one costs four blocks
/// or more for a journal. The engine, and a `Store` on a `Vfs` that wraps this one, see only files. They fail to lock the
/// directory of such a store, with [`IoErrorKind::Unsupported`].
///
/// It uses the driver's whole capacity. Paths are relative to the root of the chip, and have up to 96 bytes. A sync of any
/// file or directory makes all changes durable; dropping the value does not. After a driver error during a change, all
/// changes fail with that error until the chip is mounted again.
#[derive(Clone)]
pub struct FlashVfs {
    pub(crate) shared: Shared<Volume>,
}

impl FlashVfs {
    /// Opens the chip. A blank chip is formatted, and so are blank blocks by which a partition has grown at its end.
    ///
    /// # Errors
    /// [`MountError::Foreign`] and [`MountError::Damaged`] leave the chip as it is. [`FlashVfs::format`] discards its contents.
    pub fn mount(flash: impl NorFlash + Send + 'static) -> Result<Self, MountError> {
        Volume::mount(boxed(flash)?).map(Self::new)
    }

    /// Erases everything on the chip and makes an empty file system. Repeat it if a power cut interrupts it.
    ///
    /// # Errors
    /// [`MountError::UnsupportedChip`] or [`MountError::Driver`].
    pub fn format(flash: impl NorFlash + Send + 'static) -> Result<Self, MountError> {
        Self::format_chip(boxed(flash)?)
    }

    /// Mounts the chip, or else formats it if `may_discard` agrees. [`FlashStore`](crate::FlashStore) gives the driver back
    /// instead.
    ///
    /// # Errors
    /// The error that `may_discard` has declined, or one of [`FlashVfs::format`].
    pub fn mount_or_format(
        flash: impl NorFlash + Send + 'static,
        may_discard: impl FnOnce(MountError) -> bool,
    ) -> Result<Self, MountError> {
        let mut volume = Volume::new(boxed(flash)?);
        match volume.load() {
            Err(error) if may_discard(error) => Self::format_chip(volume.chip),
            loaded => loaded.map(|()| Self::new(volume)),
        }
    }

    fn format_chip(mut chip: Box<Chip>) -> Result<Self, MountError> {
        erase_chip(&mut chip)?;
        Volume::mount(chip).map(Self::new)
    }

    /// How often each block was erased since the chip was formatted. Erases just before a power cut may be missing.
    pub fn erase_counts(&self) -> Vec<u32> {
        let pool = &self.shared.lock().pool;
        pool.blocks().map(|block| pool.erase_count(block)).collect()
    }

    /// The address of the last flipped bit that a store has corrected since the mount. Later writes and `maintain` replace
    /// the block.
    pub fn corrected_bit(&self) -> Option<u32> {
        self.shared.lock().pool.corrected
    }

    pub(crate) fn new(volume: Volume) -> Self {
        Self { shared: Shared::new(volume) }
    }
}

impl fmt::Debug for FlashVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FlashVfs")
    }
}

impl Vfs for FlashVfs {
    type File = FlashFile;
    type Lock = FlashLock;

    const HAS_RAW_STORE: bool = true;

    fn open_raw_store(
        &self,
        dir: &str,
        limits: Limits,
        has_files: bool,
    ) -> nokv_core::Result<Box<dyn RawStore>> {
        crate::store::open_on_volume(self.shared.clone(), dir, limits, has_files)
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, atomic_rename: true, directory_sync: true, hard_links: false }
    }

    fn create(&self, path: &str) -> IoResult<FlashFile> {
        let normal = normalize(path)?;
        let dir = split(&normal).0;
        // A store has no directory until a file needs it.
        let is_missing = self.shared.lock().find_directory(dir).is_err();
        if is_missing && exists_on_volume(&self.shared, dir) {
            self.create_dir_all(dir)?;
        }
        self.shared.open_with(path, |volume, path| match volume.find(path)? {
            Found::Nothing => volume.insert(path, Kind::File),
            _ => fail(IoErrorKind::AlreadyExists),
        })
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<FlashFile> {
        let mut volume = self.shared.lock();
        let slot = volume.find_file(&normalize(path)?)?;
        volume.entries[slot].handles += 1;
        Ok(FlashFile { shared: self.shared.clone(), slot, mode })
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
        self.shared.lock().list(&normalize(dir)?)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        let volume = self.shared.lock();
        Ok(volume.entries[volume.find_file(&normalize(path)?)?].len as u64)
    }

    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        self.shared.lock().find_directory(&normalize(dir)?)?;
        self.shared.sync()
    }

    fn lock(&self, path: &str) -> IoResult<FlashLock> {
        if let (dir, LOCK_NAME) = split(&normalize(path)?) {
            check_unclaimed(&self.shared, dir)?;
        }
        let file = self.shared.open_with(path, |volume, path| {
            let slot = match volume.find(path)? {
                Found::Nothing => volume.insert(path, Kind::File)?,
                _ => volume.find_file(path)?,
            };
            let was_locked = core::mem::replace(&mut volume.entries[slot].is_locked, true);
            if was_locked { fail(IoErrorKind::WouldBlock) } else { Ok(slot) }
        });
        file.map(FlashLock)
    }

    fn free_space(&self, _dir: &str) -> IoResult<u64> {
        let volume = self.shared.lock();
        Ok((volume.available() * volume.chip.geometry.block_bytes) as u64)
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
        volume.read(self.slot, offset, &mut buf[..len]).map(|()| len)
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
