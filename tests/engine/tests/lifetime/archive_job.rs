//! The example of the manual at work, on storage that reports no free space.

extern crate alloc;

use alloc::sync::Arc;
use alloc::vec::Vec;

use nokv_core::Result;
use nokv_core::clock::ManualClock;

#[path = "../../../../docs/examples/archive.rs"]
mod archive;
#[path = "../../../../docs/examples/ram_fs.rs"]
mod ram_fs;

use archive::Archive;
use ram_fs::RamFs;

/// Imports `text` and overwrites it ten times. Returns the export after a restart.
pub fn import_eleven_times(text: &[u8], storage_bytes: usize) -> Result<Vec<u8>> {
    let fs = RamFs::new(storage_bytes);
    let clock = Arc::new(ManualClock::new(0));
    let archive = Archive::open(fs.clone(), clock.clone(), 1)?;
    for _ in 0..11 {
        archive.import(text)?;
        let sleep = archive.maintain()?;
        clock.advance_ms(sleep.as_millis() as u64);
    }
    archive.close()?;
    Archive::open(fs, clock, 1)?.export()
}
