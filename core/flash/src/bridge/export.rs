//! Replaces a store by the files of a database. The chip must hold both for a moment.
//!
//! | step | a power cut after it leaves |
//! |---|---|
//! | 1. write a database into the staging directory | the store; its next open removes that directory |
//! | 2. move the files into the store's directory, in one commit | the database; the next open or lock does steps 3 and 4 |
//! | 3. erase the store | the same |
//! | 4. remove the staging directory | the database |

use alloc::vec::Vec;

use nokv_core::error::IoContext;
use nokv_core::store::internal::export::write_database;
use nokv_core::store::internal::{Limits, TABLE_DIR, WAL_DIR, pairs};
use nokv_core::vfs::{IoError, IoErrorKind, IoResult, join};
use nokv_core::{Error, ErrorKind, Result};

use crate::entry::Kind;
use crate::files::Files;
use crate::names::{Found, below};
use crate::store::{Mounted, open_on_volume, staging_dir};
use crate::volume::Volume;

const RAM_BYTES_MAX: usize = 1 << 30;

pub(super) fn io_error(error: Error) -> IoError {
    match error {
        Error::Io { source, .. } => source,
        Error::Locked { .. } => IoError::new(IoErrorKind::WouldBlock),
        _ => IoError::new(IoErrorKind::Other),
    }
}

/// Runs `work` with a RAM limit that doubles until the entries of the store fit.
pub(super) fn with_enough_ram<T>(files: &Files, work: &dyn Fn(Limits) -> Result<T>) -> IoResult<T> {
    let geometry = files.shared.lock().chip.geometry;
    let storage_bytes = (geometry.blocks * geometry.block_bytes) as u64;
    let mut limits =
        Limits::new(Limits::heap_bytes_min(storage_bytes) as usize, storage_bytes, true).map_err(io_error)?;
    loop {
        match work(limits) {
            Err(error) if error.kind() == ErrorKind::TooLarge && limits.heap_bytes < RAM_BYTES_MAX => {
                limits.heap_bytes *= 2
            }
            result => return result.map_err(io_error),
        }
    }
}

/// Exports the store `name`. If the files do not fit, the store stays.
pub(crate) fn run(files: &Files, name: &str) -> IoResult<()> {
    with_enough_ram(files, &|limits| {
        // Finish any import first, which removes the files of the earlier database.
        let mut importing = open_on_volume(files, name, limits)?;
        while { files.shared.lock().has_database(name) } && importing.maintain()? {}
        drop(importing);

        let mut store = Mounted::open(&files.shared, name, limits)?;
        store.make_space_for_copy()?;
        let written = write_database(files, &staging_dir(name), limits, &mut pairs(&*store, &[], None));
        let published =
            written.and_then(|()| files.shared.change(&mut |volume| volume.publish(name)).at("export", name));
        match published {
            Ok(()) => files.shared.finish_export(name).at("export", name),
            Err(error) => store.abort_export().and(Err(error)),
        }
    })
}

impl Volume {
    /// Step 2, without its commit. The paths only get shorter, so no rename forces an earlier commit.
    fn publish(&mut self, name: &str) -> IoResult<()> {
        let staging = staging_dir(name);
        for dir in &[WAL_DIR, TABLE_DIR] {
            self.create_dir_all(&join(name, dir))?;
        }
        let files = self.entries.iter().filter(|entry| entry.kind == Kind::File);
        let moves: Vec<_> = files
            .filter_map(|entry| Some((entry.path.clone(), join(name, below(&entry.path, &staging)?))))
            .collect();

        // Check every target before the first rename, so that a refusal moves nothing.
        for (_, to) in &moves {
            if matches!(self.find(to)?, Found::Directory) {
                return Err(IoError::new(IoErrorKind::AlreadyExists));
            }
        }
        for (from, to) in &moves {
            self.rename(from, to, true)?;
        }
        Ok(())
    }
}
