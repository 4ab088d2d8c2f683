//! A dump on the database's disk asks for its space as a write does: garbage yields to it, and the reserve
//! does not.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use nokv_core::vfs::Vfs;
use nokv_db::StdFs;

use super::points::pause_after;
use crate::store::backend::Backend;

/// A writer that asks the backend for disk space before each write, so it belongs behind a buffer.
pub(crate) struct Admitted<'a, W> {
    pub out: W,
    /// The number of further bytes that are written without asking for space.
    pub exempt_bytes: u64,
    /// After [`Admitted::yield_to_writers`], the bytes that were written.
    yielding_bytes: Option<u64>,
    /// When its last pause ended.
    resumed: Instant,
    backend: Arc<dyn Backend>,
    dir: PathBuf,
    stop: &'a AtomicBool,
}

impl<'a, W> Admitted<'a, W> {
    pub fn new(out: W, backend: &Arc<dyn Backend>, dir: &Path, stop: &'a AtomicBool) -> Self {
        Self {
            out,
            exempt_bytes: 0,
            yielding_bytes: None,
            resumed: Instant::now(),
            backend: backend.clone(),
            dir: dir.to_owned(),
            stop,
        }
    }

    /// Frees disk space for a whole dump in advance. Once its scans have begun, they keep garbage from being
    /// reclaimed.
    pub fn prepare(&self) -> io::Result<()> {
        match self.backend.copy_bytes_in_reach().map(|bytes| self.admit(bytes)) {
            // The size is an estimate, so only the writes themselves are refused.
            Some(Err(error)) if !error.is_no_space() => Err(io::Error::other(error)),
            _ => Ok(()),
        }
    }

    /// Makes it fail before writers would have to wait for space: it leaves them half as much as it takes. A large
    /// file also pauses between its writes.
    pub(crate) const fn yield_to_writers(&mut self) {
        self.yielding_bytes = Some(0);
    }

    pub(crate) fn admit(&self, bytes: u64) -> nokv_core::Result<()> {
        self.backend.admit_copy(&self.dir, bytes, &|| self.stop.load(Ordering::Relaxed))
    }
}

impl<W: Write> Write for Admitted<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(written) = &mut self.yielding_bytes {
            *written += bytes.len() as u64;
            std::thread::sleep(pause_after(*written, self.resumed.elapsed()));
            self.resumed = Instant::now();

            // A cluster's backend knows nothing of this disk.
            let free = StdFs::new().free_space(&self.dir.to_string_lossy()).unwrap_or(u64::MAX);
            if self.backend.spare_bytes().min(free) < *written / 2 + bytes.len() as u64 {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "the database needs the rest of the disk",
                ));
            }
        }
        self.exempt_bytes = self.exempt_bytes.saturating_sub(bytes.len() as u64);
        if self.exempt_bytes == 0 {
            self.admit(bytes.len() as u64).map_err(io::Error::other)?;
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
