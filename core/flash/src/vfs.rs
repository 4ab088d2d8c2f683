//! [`FlashVfs`]: mounts a chip, and opens its stores. `files.rs` has its files.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use embedded_storage::nor_flash::{MultiwriteNorFlash, NorFlash};
use nokv_core::raw_store::{Limits, RawStore, RawStores};

use crate::MountError;
use crate::chip::{Chip, Geometry};
use crate::shared::Shared;
use crate::store::open_on_volume;
use crate::volume::Volume;

fn boxed<F: NorFlash + Send + 'static>(driver: F, is_multiwrite: bool) -> Result<Box<Chip>, MountError> {
    let geometry = Geometry::of(&driver)?;
    Ok(Box::new(Chip::new(driver, geometry, is_multiwrite)))
}

/// A NOR flash chip for [`Store`](nokv_core::Store)s and files. Clones share the chip.
///
/// A store takes erase blocks directly, so its directory is only a name. Files are optional: the first one
/// costs four blocks or more for a journal.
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
/// A `Store` on a wrapper that forwards [`Vfs::store_medium`](nokv_core::Vfs::store_medium), such as
/// `FaultFs`, opens the same store. It makes no call through the wrapper, but the firmware also links the
/// store on files: about 45 KiB on a Cortex-M4.
///
/// A wrapper that encrypts or compresses returns `StoreMedium::Files` from that method, and its store uses
/// files. They wear the chip two to four times as much; `Store::writes_files` tells which you have. A wrapper
/// that keeps the method's default opens only a database that is already on files.
///
/// Files never replace a store or hide it. In its directory, `Db` and a `Store` on files fail with
/// `IoErrorKind::FlashStore` and change nothing. [`Store::export`](nokv_core::Store::export) copies the keys
/// into a database that `Db` opens. In the other direction, the first write of a `Store` on the chip itself
/// converts the files in its directory to a store.
#[derive(Clone)]
pub struct FlashVfs {
    pub(crate) shared: Shared<Volume>,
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
        Volume::mount(boxed(flash, false)?, &mut |_| false).map(Self::new)
    }

    /// As [`FlashVfs::mount`], for a chip whose words may be programmed twice. A reset then costs a store no
    /// erase.
    ///
    /// # Errors
    /// As [`FlashVfs::mount`].
    pub fn mount_multiwrite(flash: impl MultiwriteNorFlash + Send + 'static) -> Result<Self, MountError> {
        Volume::mount(boxed(flash, true)?, &mut |_| false).map(Self::new)
    }

    /// Erases everything on the chip and makes an empty file system. After a power cut, the next mount finds
    /// all of the old contents or none.
    ///
    /// # Errors
    /// [`MountError::UnsupportedChip`] or [`MountError::Driver`].
    pub fn format(flash: impl NorFlash + Send + 'static) -> Result<Self, MountError> {
        Volume::mount(boxed(flash, false)?, &mut |_| true).map(Self::new)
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
        let mut may_discard = Some(may_discard);
        let mut should_erase = |mounted: Result<(), _>| {
            mounted.is_err_and(|error| may_discard.take().is_some_and(|asked| asked(error)))
        };
        Volume::mount(boxed(flash, false)?, &mut should_erase).map(Self::new)
    }

    /// How often each block was erased since the chip was formatted. Erases just before a power cut may be
    /// missing.
    pub fn erase_counts(&self) -> Vec<u32> {
        let pool = &self.shared.lock().pool;
        pool.blocks().map(|block| pool.erase_count(block)).collect()
    }

    /// The address of the last flipped bit that a store has corrected since the mount. Later writes and
    /// `maintain` replace the block.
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

impl RawStores for FlashVfs {
    fn open_store(&self, dir: &str, limits: Limits) -> nokv_core::Result<Box<dyn RawStore>> {
        open_on_volume(self, dir, limits)
    }
}
