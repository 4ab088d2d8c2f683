//! [`BulkFile`]: a large file outside the engine, such as a dump.

use std::fs::File;
use std::io::{self, Write};

use nokv_core::write_back::WriteBack;

/// A file that starts the write-back of its bytes while they are written, so a write can wait for the disk.
/// Stop using it after an error.
#[derive(Debug)]
pub struct BulkFile {
    pub file: File,
    write_back: WriteBack,
}

impl BulkFile {
    pub fn new(file: File) -> Self {
        Self { file, write_back: WriteBack::default() }
    }
}

impl Write for BulkFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(&bytes[..bytes.len().min(WriteBack::STEP_BYTES)])?;
        self.write_back.count(written);
        #[cfg(target_os = "linux")]
        self.write_back.start_if_due(|| crate::write_back::write_back(&self.file))?;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
