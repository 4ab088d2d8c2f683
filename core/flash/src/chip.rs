//! The driver, addressed by block. It is a trait object, so the rest of the crate is compiled once for all drivers.

use alloc::boxed::Box;
use alloc::vec;

use embedded_storage::nor_flash::{NorFlash, NorFlashError, NorFlashErrorKind};
use nokv_core::vfs::{IoError, IoErrorKind, IoResult};

use crate::MountError;

/// The longest program, and the size of the buffers on the stack. A multiple of every write unit.
pub(crate) const CHUNK_BYTES: usize = 256;
/// What an erased byte reads as.
pub(crate) const ERASED: u8 = 0xff;
const BLOCK_BYTES_MIN: usize = 4096;
const BLOCKS_MIN: usize = 16;
/// Larger chips get larger blocks, which bounds RAM and the size of a checkpoint.
const BLOCKS_MAX: usize = 1024;

pub(crate) trait Driver: Send {
    fn read(&mut self, address: u32, buf: &mut [u8]) -> IoResult<()>;
    fn program(&mut self, address: u32, bytes: &[u8]) -> IoResult<()>;
    fn erase(&mut self, from: u32, to: u32) -> IoResult<()>;
}

impl<F: NorFlash + Send> Driver for F {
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
    holds.then_some(()).ok_or(MountError::UnsupportedChip(limit))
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
        require(blocks >= BLOCKS_MIN, "the capacity must be at least 64 KiB and 16 erase blocks")?;
        Ok(Self { block_bytes, blocks, unit_bytes })
    }
}

pub(crate) struct Chip {
    driver: Box<dyn Driver>,
    pub geometry: Geometry,
    /// One read unit, for the unaligned ends of a read.
    edge: Box<[u8]>,
}

impl Chip {
    pub fn new<F: NorFlash + Send + 'static>(flash: F) -> Result<Self, MountError> {
        let geometry = Geometry::new(flash.capacity(), F::ERASE_SIZE, F::WRITE_SIZE)?;
        require(is_unit(F::READ_SIZE, F::ERASE_SIZE), UNIT_LIMIT)?;
        Ok(Self::with_geometry(Box::new(flash), geometry, F::READ_SIZE))
    }

    pub fn with_geometry(driver: Box<dyn Driver>, geometry: Geometry, read_bytes: usize) -> Self {
        Self { driver, geometry, edge: vec![0; read_bytes].into() }
    }

    pub fn address(&self, block: u16, offset: usize) -> u32 {
        (usize::from(block) * self.geometry.block_bytes + offset) as u32
    }

    /// Reads at any alignment.
    pub fn read(&mut self, block: u16, mut offset: usize, mut buf: &mut [u8]) -> IoResult<()> {
        let unit = self.edge.len();
        while !buf.is_empty() {
            let skip = offset % unit;
            let address = self.address(block, offset - skip);
            let len = if skip == 0 && buf.len() >= unit {
                let len = buf.len() - buf.len() % unit;
                self.driver.read(address, &mut buf[..len])?;
                len
            } else {
                let len = buf.len().min(unit - skip);
                self.driver.read(address, &mut self.edge)?;
                buf[..len].copy_from_slice(&self.edge[skip..skip + len]);
                len
            };
            offset += len;
            buf = &mut buf[len..];
        }
        Ok(())
    }

    /// Programs whole units that were not programmed since this mount erased the block.
    pub fn program(&mut self, block: u16, offset: usize, bytes: &[u8]) -> IoResult<()> {
        self.driver.program(self.address(block, offset), bytes)
    }

    pub fn erase(&mut self, block: u16) -> IoResult<()> {
        self.driver.erase(self.address(block, 0), self.address(block, self.geometry.block_bytes))
    }

    /// Does `from..to` of a block read as erased? That does not prove that it can be programmed.
    pub fn is_blank(&mut self, block: u16, from: usize, to: usize) -> IoResult<bool> {
        let mut buf = [0; CHUNK_BYTES];
        for offset in (from..to).step_by(CHUNK_BYTES) {
            let buf = &mut buf[..CHUNK_BYTES.min(to - offset)];
            self.read(block, offset, buf)?;
            if buf.iter().any(|byte| *byte != ERASED) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
