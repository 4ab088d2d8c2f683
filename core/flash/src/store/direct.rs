//! [`FlashStore`]: a store that owns its driver, without locks or files.

use alloc::vec::Vec;
use core::cell::RefCell;
use core::fmt;

use embedded_storage::nor_flash::{MultiwriteNorFlash, NorFlash};
use nokv_core::raw_store::{Cursor, Limits};
use nokv_core::store::Batch;
use nokv_core::store::internal::encoded;
use nokv_core::vfs::IoResult;
use nokv_core::{Error, Result};

use super::Tree;
use super::open::store_id;
use super::segment::Device;
use crate::MountError;
use crate::chip::{Chip, Geometry};
use crate::erasure::{erase_chip, erase_faded_notices, is_interrupted};
use crate::pool::{Pool, Prefer};
use crate::survey::Survey;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Mount,
    MountMultiwrite,
    Format,
}

struct Owned<F>(RefCell<(Chip<F>, Pool)>);

impl<F: NorFlash> Device for Owned<F> {
    type Driver = F;

    fn with<T>(&self, work: impl FnOnce(&mut Chip<F>, &mut Pool) -> T) -> T {
        let (chip, pool) = &mut *self.0.borrow_mut();
        work(chip, pool)
    }

    fn available(&self) -> usize {
        self.with(|_, pool| pool.free())
    }

    fn take(&self, prefer: Prefer) -> IoResult<u16> {
        self.with(|chip, pool| pool.take(chip, prefer))
    }
}

/// Finds the used and the free blocks.
fn survey_chip<F: NorFlash>(chip: &mut Chip<F>) -> core::result::Result<Pool, MountError> {
    let survey = Survey::of(chip)?;
    if !survey.journals.is_empty() {
        return Err(MountError::UnsupportedVersion(crate::format::VERSION));
    }
    let mut pool = Pool::new(chip.geometry.blocks);
    survey.finish(chip, &mut pool)?;
    Ok(pool)
}

fn mount_chip<F: NorFlash>(chip: &mut Chip<F>, mode: Mode) -> core::result::Result<Pool, MountError> {
    let mut surveyed = survey_chip(chip);
    if mode == Mode::Format || is_interrupted(chip, surveyed.as_ref().ok())? {
        erase_chip(chip, surveyed.as_mut().map_err(|error| *error))?;
        surveyed = survey_chip(chip);
    }
    let mut pool = surveyed?;
    erase_faded_notices(chip, &mut pool)?;
    Ok(pool)
}

/// Why a [`FlashStore`] was not opened, and its driver.
#[non_exhaustive]
pub struct Refused<F> {
    /// The cause.
    pub error: Error,
    /// The cause in detail, if it is the chip as a whole and not the store on it.
    pub chip: Option<MountError>,
    /// The driver.
    pub driver: F,
}

impl<F> fmt::Debug for Refused<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl<F> From<Refused<F>> for Error {
    fn from(refused: Refused<F>) -> Self {
        refused.error
    }
}

/// The store `db` on a whole chip, as [`Store`](nokv_core::Store) keeps it on a
/// [`FlashVfs`](crate::FlashVfs), and with the same limits and errors. It links no code for files, so it
/// refuses a chip with files, or with a store of flash format 1.
///
/// ```
/// use nokv_flash::embedded_storage::nor_flash::NorFlash;
/// use nokv_flash::{FlashStore, MountError};
///
/// fn mount_or_format<F: NorFlash>(driver: F) -> nokv_core::Result<FlashStore<F>> {
///     match FlashStore::mount(driver, 16 << 10) {
///         Err(refused) if refused.chip == Some(MountError::Foreign) => Ok(FlashStore::format(refused.driver, 16 << 10)?),
///         mounted => Ok(mounted?),
///     }
/// }
/// ```
pub struct FlashStore<F>(Tree<Owned<F>>);

impl<F: NorFlash> FlashStore<F> {
    /// Opens the store with a heap of at most `ram_bytes`. A blank chip gets an empty one. `driver` may be a
    /// `&mut`.
    ///
    /// # Errors
    /// Those of [`FlashVfs::mount`](crate::FlashVfs::mount) and [`Store::open`](nokv_core::Store::open). A
    /// chip with files is [`MountError::UnsupportedVersion`].
    pub fn mount(driver: F, ram_bytes: usize) -> core::result::Result<Self, Refused<F>> {
        Self::open(driver, ram_bytes, Mode::Mount)
    }

    /// As [`FlashStore::mount`], with the lower wear of
    /// [`FlashVfs::mount_multiwrite`](crate::FlashVfs::mount_multiwrite).
    ///
    /// # Errors
    /// As [`FlashStore::mount`].
    pub fn mount_multiwrite(driver: F, ram_bytes: usize) -> core::result::Result<Self, Refused<F>>
    where
        F: MultiwriteNorFlash,
    {
        Self::open(driver, ram_bytes, Mode::MountMultiwrite)
    }

    /// Erases the chip, and opens an empty store. After a power cut, the next mount finds all of the old keys or
    /// none.
    ///
    /// # Errors
    /// As [`FlashStore::mount`].
    pub fn format(driver: F, ram_bytes: usize) -> core::result::Result<Self, Refused<F>> {
        Self::open(driver, ram_bytes, Mode::Format)
    }

    fn open(driver: F, ram_bytes: usize, mode: Mode) -> core::result::Result<Self, Refused<F>> {
        let refuse =
            |error: MountError, driver| Err(Refused { error: error.into(), chip: Some(error), driver });
        let geometry = match Geometry::of(&driver) {
            Ok(geometry) => geometry,
            Err(error) => return refuse(error, driver),
        };
        let limits = match Limits::new(ram_bytes, driver.capacity() as u64, true) {
            Ok(limits) => limits,
            Err(error) => return Err(Refused { error, chip: None, driver }),
        };

        let mut chip = Chip::new(driver, geometry, mode == Mode::MountMultiwrite);
        let pool = match mount_chip(&mut chip, mode) {
            Ok(pool) => pool,
            Err(error) => return refuse(error, chip.driver),
        };

        let mut store = Self(Tree::new(Owned(RefCell::new((chip, pool))), store_id("db"), limits));
        match store.0.open(false) {
            Ok(()) => Ok(store),
            Err(error) => Err(Refused { error, chip: None, driver: store.into_driver() }),
        }
    }

    /// Gives the driver back. All writes are durable already.
    pub fn into_driver(self) -> F {
        self.0.flash.device.0.into_inner().0.driver
    }

    /// The value of `key`.
    ///
    /// # Errors
    /// As [`Store::get`](nokv_core::Store::get).
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.0.get(key)?)
    }

    /// Sets `key` to `value`.
    ///
    /// # Errors
    /// As [`FlashStore::batch`].
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.0.limits.check_entry(key.len(), value.len())?;
        self.batch(Batch::new().set(key, value))
    }

    /// Deletes `key`, if it exists.
    ///
    /// # Errors
    /// As [`FlashStore::batch`].
    pub fn delete(&mut self, key: &[u8]) -> Result<()> {
        self.0.limits.check_entry(key.len(), 0)?;
        self.batch(Batch::new().delete(key))
    }

    /// Applies all operations of `batch`, or none.
    ///
    /// # Errors
    /// As [`Store::batch`](nokv_core::Store::batch).
    pub fn batch(&mut self, batch: &Batch) -> Result<()> {
        let encoded = encoded(batch, &self.0.limits)?;
        self.0.change(|tree| tree.write(encoded))
    }

    /// The keys from `start` up to, but not including, `end`, in ascending order with their values.
    pub fn scan(&self, start: &[u8], end: Option<&[u8]>) -> FlashScan<'_, F> {
        FlashScan(self, Cursor::new(start, end))
    }

    /// Rewrites one key range, if that is nearly due, and returns whether it did.
    ///
    /// # Errors
    /// As [`FlashStore::batch`].
    pub fn maintain(&mut self) -> Result<bool> {
        self.0.change(Tree::maintain)
    }

    /// As [`FlashVfs::corrected_bit`](crate::FlashVfs::corrected_bit).
    pub fn corrected_bit(&self) -> Option<u32> {
        self.0.flash.device.with(|_, pool| pool.corrected)
    }
}

/// The keys and values of [`FlashStore::scan`]. It ends after an error.
pub struct FlashScan<'a, F>(&'a FlashStore<F>, Cursor);

impl<F: NorFlash> Iterator for FlashScan<'_, F> {
    type Item = Result<(Vec<u8>, Vec<u8>)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.0.next(&mut self.1).map_err(Error::from).transpose()
    }
}
