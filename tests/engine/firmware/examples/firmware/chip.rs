//! A NOR flash driver whose chip is a file of the host, reached through semihosting, and a watchdog.
//!
//! The emulator does not model the time that flash takes. So the watchdog counts what the programs and erases
//! would take on an nRF52840, and ends the emulator in the middle of one.

use core::sync::atomic::{AtomicU32, Ordering};

use nokv_flash::embedded_storage::nor_flash::{
    ErrorType, MultiwriteNorFlash, NorFlash, NorFlashErrorKind, ReadNorFlash,
};
use semihosting::io::{Read, Seek, SeekFrom, Write};

const WORD_MICROS: u32 = 41;
const ERASE_MICROS: u32 = 85_000;
/// `.ci/firmware` knows it.
const WATCHDOG_EXIT_CODE: i32 = 3;

/// [`u32::MAX`] while the watchdog is off.
static MICROS_LEFT: AtomicU32 = AtomicU32::new(u32::MAX);

/// Starts or feeds the watchdog.
pub fn feed_watchdog(millis: u32) {
    MICROS_LEFT.store(millis * 1000, Ordering::Relaxed);
}

pub struct Chip(pub semihosting::fs::File);

impl Chip {
    fn store(&mut self, offset: u32, bytes: &[u8], micros: u32) -> Result<(), NorFlashErrorKind> {
        let is_on = MICROS_LEFT.load(Ordering::Relaxed) != u32::MAX;
        let has_expired = is_on && MICROS_LEFT.fetch_sub(micros, Ordering::Relaxed) < micros;
        let bytes = if has_expired { &bytes[..bytes.len() / 2] } else { bytes };
        let written = self.0.seek(SeekFrom::Start(offset.into())).and_then(|_| self.0.write_all(bytes));
        if has_expired {
            semihosting::process::exit(WATCHDOG_EXIT_CODE);
        }
        written.map_err(|_| NorFlashErrorKind::Other)
    }
}

impl ErrorType for Chip {
    type Error = NorFlashErrorKind;
}

impl ReadNorFlash for Chip {
    const READ_SIZE: usize = 1;

    fn read(&mut self, offset: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        let seek = self.0.seek(SeekFrom::Start(offset.into()));
        seek.and_then(|_| self.0.read_exact(bytes)).map_err(|_| NorFlashErrorKind::Other)
    }

    fn capacity(&self) -> usize {
        self.0.metadata().map_or(0, |metadata| metadata.len() as usize)
    }
}

impl NorFlash for Chip {
    const WRITE_SIZE: usize = 4;
    const ERASE_SIZE: usize = 4096;

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        let mut cells = [0; 256];
        let cells = &mut cells[..bytes.len()];
        self.read(offset, cells)?;
        cells.iter_mut().zip(bytes).for_each(|(cell, byte)| *cell &= byte);
        self.store(offset, cells, bytes.len() as u32 / 4 * WORD_MICROS)
    }

    /// In pieces, so that a kill can leave a block half erased.
    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        (from..to).step_by(256).try_for_each(|offset| self.store(offset, &[0xff; 256], ERASE_MICROS / 16))
    }
}

impl MultiwriteNorFlash for Chip {}
