//! A NOR flash driver whose chip is a file of the host, reached through semihosting.

use nokv_flash::embedded_storage::nor_flash::{ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash};
use semihosting::io::{Read, Seek, SeekFrom, Write};

pub struct Chip(pub semihosting::fs::File);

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
        let seek = self.0.seek(SeekFrom::Start(offset.into()));
        seek.and_then(|_| self.0.write_all(bytes)).map_err(|_| NorFlashErrorKind::Other)
    }

    /// In pieces, so that a kill can leave a block half erased.
    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        (from..to).step_by(256).try_for_each(|offset| self.write(offset, &[0xff; 256]))
    }
}
