//! A chip in memory whose geometry is known only at run time.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use nokv_core::vfs::IoResult;

use crate::chip::{Chip, Driver, ERASED, Geometry};
use crate::format::{HEADER_BYTES, Header, MAGIC};
use crate::names::normalize;
use crate::shared::Shared;
use crate::store::exists_on_volume;
use crate::survey::{repair_header, resembles_header};
use crate::volume::Volume;
use crate::{FlashVfs, MountError};

/// Holds all blocks of the geometry, so no access is out of bounds.
#[derive(Clone)]
struct Memory(Shared<Vec<u8>>);

impl Driver for Memory {
    fn read(&mut self, address: u32, buf: &mut [u8]) -> IoResult<()> {
        buf.copy_from_slice(&self.0.lock()[address as usize..][..buf.len()]);
        Ok(())
    }

    fn program(&mut self, address: u32, bytes: &[u8]) -> IoResult<()> {
        self.0.lock()[address as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn erase(&mut self, from: u32, to: u32) -> IoResult<()> {
        self.0.lock()[from as usize..to as usize].fill(ERASED);
        Ok(())
    }
}

/// The contents of a chip in memory, mounted: one to be programmed into a device, or one that was read from a
/// device.
///
/// ```
/// use nokv_core::Store;
/// use nokv_flash::Image;
///
/// let image = Image::blank(256 << 10, 4096, 4)?;
/// Store::open(image.vfs(), "db", 20 << 10, 256 << 10)?.set(b"serial", b"1234")?;
/// let bytes = image.to_bytes();
///
/// let store = Store::open(Image::from_bytes(bytes)?.vfs(), "db", 20 << 10, 256 << 10)?;
/// assert_eq!(store.get(b"serial")?, Some(b"1234".to_vec()));
/// # Ok::<(), nokv_core::Error>(())
/// ```
pub struct Image {
    memory: Memory,
    vfs: FlashVfs,
    write_bytes: usize,
}

impl Image {
    /// An empty file system for a driver with this capacity, `ERASE_SIZE` and `WRITE_SIZE`.
    ///
    /// # Errors
    /// [`MountError::UnsupportedChip`].
    pub fn blank(capacity: usize, erase_bytes: usize, write_bytes: usize) -> Result<Self, MountError> {
        let geometry = Geometry::new(capacity, erase_bytes, write_bytes)?;
        Self::mount(vec![ERASED; capacity], geometry)
    }

    /// Mounts the contents of a whole chip. The geometry is taken from the header of a block.
    ///
    /// # Errors
    /// As [`FlashVfs::mount`]. A blank chip is [`MountError::Foreign`]. An image that is shorter or longer
    /// than the chip, or starts elsewhere, is [`MountError::GeometryChanged`].
    pub fn from_bytes(bytes: Vec<u8>) -> Result<Self, MountError> {
        let mut refusal = None;
        for at in (0..bytes.len()).filter(|at| resembles_header(&bytes[*at..])) {
            let Some(mut header) = bytes[at..].first_chunk::<HEADER_BYTES>().copied() else { break };
            repair_header(&mut header);
            // A file may contain a header too, so the search goes on after one that does not fit.
            match Header::parse_location(&header) {
                Ok(Some((geometry, block))) => {
                    let Geometry { block_bytes, unit_bytes, .. } = geometry;
                    if Geometry::new(bytes.len(), block_bytes, unit_bytes) == Ok(geometry)
                        && block.checked_mul(block_bytes) == Some(at)
                    {
                        return Self::mount(bytes, geometry);
                    }
                    refusal = Some(MountError::GeometryChanged);
                }
                Ok(None) if !header.starts_with(&MAGIC) => {}
                Ok(None) => refusal = refusal.or(Some(MountError::Damaged { offset: at as u32 })),
                Err(error) => refusal = Some(error),
            }
        }
        Err(refusal.unwrap_or(MountError::Foreign))
    }

    fn mount(bytes: Vec<u8>, geometry: Geometry) -> Result<Self, MountError> {
        let memory = Memory(Shared::new(bytes));
        let erase_bytes = geometry.block_bytes;
        let driver = memory.clone();
        let chip = Chip { geometry, read_bytes: 1, erase_bytes, is_multiwrite: true, driver };
        let volume = Volume::mount(Box::new(chip), &mut |_| false)?;
        Ok(Self { memory, vfs: FlashVfs::new(volume), write_bytes: geometry.unit_bytes })
    }

    /// The file system. Changes to it change the image.
    pub fn vfs(&self) -> FlashVfs {
        self.vfs.clone()
    }

    /// Does the image hold a store named `dir`? One of flash format 1, on files, does not count.
    pub fn has_store(&self, dir: &str) -> bool {
        normalize(dir).and_then(|name| exists_on_volume(&self.vfs.shared, &name)) == Ok(true)
    }

    /// The `WRITE_SIZE` of the driver that the image is for.
    pub const fn write_bytes(&self) -> usize {
        self.write_bytes
    }

    /// The contents of the chip, with all changes that were synced.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.memory.0.lock().clone()
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Image")
    }
}
