//! The driver, addressed by block. All bytes pass through an aligned buffer on the stack, as DMA needs.

use embedded_storage::nor_flash::{NorFlash, NorFlashError, NorFlashErrorKind};
use nokv_core::vfs::{IoError, IoErrorKind, IoResult};

use crate::MountError;

/// The longest program, and the size of the buffers on the stack. A multiple of every write unit.
pub(crate) const CHUNK_BYTES: usize = 256;
/// What an erased byte reads as.
pub(crate) const ERASED: u8 = 0xff;
const BLOCK_BYTES_MIN: usize = 4096;
const BLOCKS_MIN: usize = 8;
/// Larger chips get larger blocks, which bounds RAM and the size of a checkpoint.
const BLOCKS_MAX: usize = 1024;

pub(crate) trait Driver {
    fn read(&mut self, address: u32, buf: &mut [u8]) -> IoResult<()>;
    fn program(&mut self, address: u32, bytes: &[u8]) -> IoResult<()>;
    fn erase(&mut self, from: u32, to: u32) -> IoResult<()>;
}

impl<F: NorFlash> Driver for F {
    fn read(&mut self, address: u32, buf: &mut [u8]) -> IoResult<()> {
        F::read(self, address, buf).map_err(driver_error)
    }

    fn program(&mut self, address: u32, bytes: &[u8]) -> IoResult<()> {
        F::write(self, address, bytes).map_err(driver_error)
    }

    fn erase(&mut self, from: u32, to: u32) -> IoResult<()> {
        <F as NorFlash>::erase(self, from, to).map_err(driver_error)
    }
}

fn driver_error(error: impl NorFlashError) -> IoError {
    let code = match error.kind() {
        NorFlashErrorKind::NotAligned => 1,
        NorFlashErrorKind::OutOfBounds => 2,
        _ => 3,
    };
    IoError { kind: IoErrorKind::Other, code }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Geometry {
    /// The unit of allocation: a whole number of the driver's erase blocks.
    pub block_bytes: usize,
    pub blocks: usize,
    /// The driver's write size: a power of two up to [`CHUNK_BYTES`].
    pub unit_bytes: usize,
}

const UNIT_LIMIT: &str = "read and write size must be powers of two up to 256 that divide the erase size";

fn require(holds: bool, limit: &'static str) -> Result<(), MountError> {
    if holds { Ok(()) } else { Err(MountError::UnsupportedChip(limit)) }
}

fn is_unit(bytes: usize, erase_bytes: usize) -> bool {
    bytes.is_power_of_two() && bytes <= CHUNK_BYTES.min(erase_bytes) && erase_bytes.is_multiple_of(bytes)
}

impl Geometry {
    pub fn new(capacity: usize, erase_bytes: usize, unit_bytes: usize) -> Result<Self, MountError> {
        require(is_unit(unit_bytes, erase_bytes), UNIT_LIMIT)?;
        require(capacity <= 1 << 30, "the capacity must be at most 1 GiB")?;
        let block_bytes = capacity.div_ceil(BLOCKS_MAX).max(BLOCK_BYTES_MIN).next_multiple_of(erase_bytes);
        let blocks = capacity / block_bytes;
        require(blocks >= BLOCKS_MIN, "the capacity must be at least 32 KiB and 8 erase blocks")?;
        Ok(Self { block_bytes, blocks, unit_bytes })
    }

    pub fn of<F: NorFlash>(flash: &F) -> Result<Self, MountError> {
        require(is_unit(F::READ_SIZE, F::ERASE_SIZE), UNIT_LIMIT)?;
        Self::new(flash.capacity(), F::ERASE_SIZE, F::WRITE_SIZE)
    }

    /// Is this `stored`, or `stored` with more blocks?
    pub fn extends(self, stored: Self) -> bool {
        stored.blocks <= self.blocks && stored == Self { blocks: stored.blocks, ..self }
    }
}

#[repr(align(32))]
struct Aligned([u8; CHUNK_BYTES]);

pub(crate) struct Chip<D: ?Sized = dyn Driver + Send> {
    pub geometry: Geometry,
    pub read_bytes: usize,
    pub erase_bytes: usize,
    /// Whether a unit that reads as erased may be programmed, even if a torn program has touched it.
    pub is_multiwrite: bool,
    pub driver: D,
}

impl<F: NorFlash> Chip<F> {
    pub const fn new(driver: F, geometry: Geometry, is_multiwrite: bool) -> Self {
        Self { geometry, read_bytes: F::READ_SIZE, erase_bytes: F::ERASE_SIZE, is_multiwrite, driver }
    }
}

impl<D: Driver + ?Sized> Chip<D> {
    pub fn address(&self, block: u16, offset: usize) -> u32 {
        (usize::from(block) * self.geometry.block_bytes + offset) as u32
    }

    /// Reads at any alignment.
    #[inline(never)]
    pub fn read(&mut self, block: u16, mut offset: usize, mut buf: &mut [u8]) -> IoResult<()> {
        let mut chunk = Aligned([0; CHUNK_BYTES]);
        while !buf.is_empty() {
            let skip = offset % self.read_bytes;
            let len = buf.len().min(CHUNK_BYTES - skip);
            let chunk = &mut chunk.0[..(skip + len).next_multiple_of(self.read_bytes)];
            self.driver.read(self.address(block, offset - skip), chunk)?;
            buf[..len].copy_from_slice(&chunk[skip..skip + len]);
            offset += len;
            buf = &mut buf[len..];
        }
        Ok(())
    }

    /// Reads bytes that may be torn. False if they are unreadable while the driver works, as after an ECC
    /// error.
    pub fn try_read(&mut self, block: u16, offset: usize, buf: &mut [u8]) -> IoResult<bool> {
        let Err(error) = self.read(block, offset, buf) else { return Ok(true) };
        for _ in 0..2 {
            (0..self.geometry.blocks as u16)
                .find(|other| self.read(*other, 0, &mut [0]).is_ok())
                .ok_or(error)?;
            if self.read(block, offset, buf).is_ok() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Programs at most a chunk of whole, erased units.
    #[inline(never)]
    pub fn program(&mut self, block: u16, offset: usize, bytes: &[u8]) -> IoResult<()> {
        let mut chunk = Aligned([0; CHUNK_BYTES]);
        chunk.0[..bytes.len()].copy_from_slice(bytes);
        self.driver.program(self.address(block, offset), &chunk.0[..bytes.len()])
    }

    pub fn erase(&mut self, block: u16) -> IoResult<()> {
        self.driver.erase(self.address(block, 0), self.address(block, self.geometry.block_bytes))
    }

    /// Does `from..to` of a block read as erased? That does not prove that its last erase was complete.
    pub fn is_blank(&mut self, block: u16, from: usize, to: usize) -> IoResult<bool> {
        let mut buf = [0; CHUNK_BYTES];
        for offset in (from..to).step_by(CHUNK_BYTES) {
            let buf = &mut buf[..CHUNK_BYTES.min(to - offset)];
            if !self.try_read(block, offset, buf)? || buf.iter().any(|byte| *byte != ERASED) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
