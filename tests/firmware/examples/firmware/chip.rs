//! A NOR flash driver whose chip is a file of the host, reached through semihosting.

use nokv_flash::embedded_storage::nor_flash::{ErrorType, NorFlash, NorFlashErrorKind, ReadNorFlash};
use semihosting::fs::File;
use semihosting::io::{Read, Seek, SeekFrom, Write};

pub struct Chip {
    pub file: File,
    pub bytes: usize,
}

impl Chip {
    fn at(&mut self, offset: u32) -> semihosting::io::Result<&mut File> {
        self.file.seek(SeekFrom::Start(offset.into())).map(|_| &mut self.file)
    }
}

impl ErrorType for Chip {
    type Error = NorFlashErrorKind;
}

impl ReadNorFlash for Chip {
    const READ_SIZE: usize = 1;

    fn read(&mut self, offset: u32, bytes: &mut [u8]) -> Result<(), Self::Error> {
        self.at(offset).and_then(|file| file.read_exact(bytes)).map_err(|_| NorFlashErrorKind::Other)
    }

    fn capacity(&self) -> usize {
        self.bytes
    }
}

impl NorFlash for Chip {
    const WRITE_SIZE: usize = 4;
    const ERASE_SIZE: usize = 4096;

    fn write(&mut self, offset: u32, bytes: &[u8]) -> Result<(), Self::Error> {
        self.at(offset).and_then(|file| file.write_all(bytes)).map_err(|_| NorFlashErrorKind::Other)
    }

    /// In pieces, so that a kill can leave a block half erased.
    fn erase(&mut self, from: u32, to: u32) -> Result<(), Self::Error> {
        (from..to).step_by(256).try_for_each(|offset| self.write(offset, &[0xff; 256]))
    }
}
