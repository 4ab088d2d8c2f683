//! The public types. They add `bridge` to the files on the chip.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use embedded_storage::nor_flash::{MultiwriteNorFlash, NorFlash};
use nokv_core::store::internal::{Limits, RawStore};
use nokv_core::vfs::{Capabilities, DirEntry, IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, VfsMap};

use crate::MountError;
use crate::bridge;
#[cfg(target_has_atomic = "ptr")]
use crate::bridge::view::{self, Computed};
use crate::chip::{Chip, Geometry};
use crate::files::{Files, FlashLock};
use crate::names::{fail, normalize, split};
use crate::shared::Shared;
use crate::store::{LOCK_NAME, exists_on_volume, open_on_volume};
use crate::survey::erase_chip;
use crate::volume::Volume;

fn boxed<F: NorFlash + Send + 'static>(driver: F, is_multiwrite: bool) -> Result<Box<Chip>, MountError> {
    let geometry = Geometry::of(&driver)?;
    Ok(Box::new(Chip::new(driver, geometry, is_multiwrite)))
}

/// A NOR flash chip for [`Store`](nokv_core::Store)s and files. Clones share the chip.
///
/// A store takes erase blocks directly, so its directory is only a name. Files are optional: the first one
/// costs four blocks or more for a journal. A `Store` on a wrapper of this file system opens the same store.
/// A closed store also appears as the read-only files of a database. Locking its directory, as a writable
/// `Db` does, converts it to real files.
///
/// It uses the driver's whole capacity. Paths are relative to the root of the chip, and have up to 96 bytes.
/// A sync of any file or directory makes all changes durable; dropping the value does not. After a driver
/// error during a change, all changes fail with that error until the chip is mounted again.
///
/// Files and other stores leave free what a store's deletes need. Until a store is opened, they assume
/// batches of at most 8 KiB.
///
/// A write that finds its key range's block full merges or splits it. That erases up to 3 blocks, or 5 in a
/// full store; more if an entry is larger than a third of a block, or the chip has files too. A batch can do
/// that for each range that it touches.
///
/// # Wrappers and `Db`
///
/// A `Store` on a wrapper of `FlashVfs`, such as `FaultFs`, opens the same store with the same wear. It takes
/// heap beyond `ram_bytes`, for two copies of a batch.
///
/// A wrapper that encrypts, compresses or caches WAL segments is detected, and its store uses files. So does
/// one that finds files in the directory. Files wear the chip two to four times as much;
/// `Store::writes_files` tells which you have.
///
/// A read-only `Db` opens a closed store without converting it, and holds all its keys in RAM. Open one at a
/// time. After a power cut, that open may write to finish the recovery. A writable `Db`, or a caching
/// wrapper, first converts the store to files. That survives power cuts, and needs free space for a copy:
/// keys and values may fill about a third of the chip. Otherwise the open fails with `is_no_space()`, and the
/// store stays. The next write of an unwrapped `Store` converts the files back.
#[derive(Clone)]
pub struct FlashVfs {
    pub(crate) files: Files,
}

impl FlashVfs {
    /// Opens the chip. A blank chip is formatted, and so are blank blocks by which a partition has grown at
    /// its end.
    ///
    /// A torn word may read as erased, and must not be programmed again. So the first write to each key range
    /// after a store is opened copies that range, which costs an erase.
    ///
    /// # Errors
    /// [`MountError::Foreign`] and [`MountError::Damaged`] leave the chip as it is. [`FlashVfs::format`]
    /// discards its contents.
    pub fn mount(flash: impl NorFlash + Send + 'static) -> Result<Self, MountError> {
        Volume::mount(boxed(flash, false)?).map(Self::new)
    }

    /// As [`FlashVfs::mount`], for a chip whose words may be programmed twice. A reset then costs a store no
    /// erase.
    ///
    /// # Errors
    /// As [`FlashVfs::mount`].
    pub fn mount_multiwrite(flash: impl MultiwriteNorFlash + Send + 'static) -> Result<Self, MountError> {
        Volume::mount(boxed(flash, true)?).map(Self::new)
    }

    /// Erases everything on the chip and makes an empty file system. Repeat it if a power cut interrupts it.
    ///
    /// # Errors
    /// [`MountError::UnsupportedChip`] or [`MountError::Driver`].
    pub fn format(flash: impl NorFlash + Send + 'static) -> Result<Self, MountError> {
        Self::format_chip(boxed(flash, false)?)
    }

    /// Mounts the chip, or else formats it if `may_discard` agrees. [`FlashStore`](crate::FlashStore) gives
    /// the driver back instead.
    ///
    /// # Errors
    /// The error that `may_discard` has declined, or one of [`FlashVfs::format`].
    pub fn mount_or_format(
        flash: impl NorFlash + Send + 'static,
        may_discard: impl FnOnce(MountError) -> bool,
    ) -> Result<Self, MountError> {
        let mut volume = Volume::new(boxed(flash, false)?);
        match volume.load() {
            Err(error) if may_discard(error) => Self::format_chip(volume.chip),
            loaded => loaded.map(|()| Self::new(volume)),
        }
    }

    fn format_chip(mut chip: Box<Chip>) -> Result<Self, MountError> {
        erase_chip(&mut chip)?;
        Volume::mount(chip).map(Self::new)
    }

    /// How often each block was erased since the chip was formatted. Erases just before a power cut may be
    /// missing.
    pub fn erase_counts(&self) -> Vec<u32> {
        let pool = &self.files.shared.lock().pool;
        pool.blocks().map(|block| pool.erase_count(block)).collect()
    }

    /// The address of the last flipped bit that a store has corrected since the mount. Later writes and
    /// `maintain` replace the block.
    pub fn corrected_bit(&self) -> Option<u32> {
        self.files.shared.lock().pool.corrected
    }

    pub(crate) fn new(volume: Volume) -> Self {
        Self { files: Files { shared: Shared::new(volume) } }
    }
}

impl fmt::Debug for FlashVfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FlashVfs")
    }
}

macro_rules! forward {
    ($field:tt: $($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result { self.$field.$name($($argument),*) })*
    };
}

impl Vfs for FlashVfs {
    type File = FlashFile;
    type Lock = FlashLock;

    const HAS_RAW_STORE: bool = true;

    fn open_raw_store(&self, dir: &str, limits: Limits, _: bool) -> nokv_core::Result<Box<dyn RawStore>> {
        open_on_volume(&self.files, dir, limits)
    }

    forward! { files:
        capabilities() -> Capabilities;
        create_dir_all(path: &str) -> IoResult<()>;
        rename(from: &str, to: &str) -> IoResult<()>;
        rename_noreplace(from: &str, to: &str) -> IoResult<()>;
        link(from: &str, to: &str) -> IoResult<()>;
        free_space(dir: &str) -> IoResult<u64>;
        allocation_bytes() -> u64;
    }

    fn create(&self, path: &str) -> IoResult<FlashFile> {
        match bridge::open_device(&self.files, path, true)? {
            Some(device) => Ok(FlashFile::new(device)),
            None => self.files.create(path).map(FlashFile::new),
        }
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<FlashFile> {
        if let Some(device) = bridge::open_device(&self.files, path, false)? {
            return Ok(FlashFile::new(device));
        }
        #[cfg(target_has_atomic = "ptr")]
        if let Some(file) = Computed::find(&self.files, path)? {
            return file.open(&self.files).map(FlashFile::new);
        }
        self.files.open(path, mode).map(FlashFile::new)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        #[cfg(target_has_atomic = "ptr")]
        if Computed::find(&self.files, path)?.is_some() {
            return fail(IoErrorKind::PermissionDenied);
        }
        self.files.unlink(path)
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        if let Some(entries) = bridge::list_device(&self.files, dir)? {
            return Ok(entries);
        }
        let stored = self.files.list(dir);
        #[cfg(target_has_atomic = "ptr")]
        if let Some(mut entries) = view::list(&self.files, dir)? {
            // A store has no directory until a file needs it.
            let stored = stored.unwrap_or_default();
            entries.retain(|entry| stored.iter().all(|other| other.name != entry.name));
            return Ok([entries, stored].concat());
        }
        stored
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        #[cfg(target_has_atomic = "ptr")]
        if let Some(file) = Computed::find(&self.files, path)? {
            return file.size(&self.files);
        }
        self.files.size(path)
    }

    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        match self.files.sync_dir(dir) {
            Err(error)
                if error.kind == IoErrorKind::NotFound
                    && exists_on_volume(&self.files.shared, &normalize(dir)?)? =>
            {
                self.files.sync_dir("")
            }
            result => result,
        }
    }

    fn lock(&self, path: &str) -> IoResult<FlashLock> {
        if let (name, LOCK_NAME) = split(&normalize(path)?) {
            if exists_on_volume(&self.files.shared, name)? {
                #[cfg(target_has_atomic = "ptr")]
                bridge::export::run(&self.files, name)?;
                #[cfg(not(target_has_atomic = "ptr"))]
                return fail(IoErrorKind::Unsupported);
            }
            self.files.shared.finish_export(name)?;
        }
        self.files.lock(path)
    }
}

/// An open file of a [`FlashVfs`]. Files have less than 2 GiB.
pub struct FlashFile(Box<dyn VfsFile>);

impl FlashFile {
    fn new(file: impl VfsFile) -> Self {
        Self(Box::new(file))
    }
}

impl VfsFile for FlashFile {
    forward! { 0:
        read_at(buf: &mut [u8], offset: u64) -> IoResult<usize>;
        write_at(bytes: &[u8], offset: u64) -> IoResult<()>;
        set_len(len: u64) -> IoResult<()>;
        allocate(offset: u64, len: u64) -> IoResult<()>;
        sync() -> IoResult<()>;
        size() -> IoResult<u64>;
        map(len: u64) -> IoResult<Box<dyn VfsMap>>;
    }
}
