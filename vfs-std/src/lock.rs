//! [`StdLock`]: a lock file, held through `flock` or `LockFileEx` and released by the system when the process dies.
//!
//! The lock belongs to the open file, so it also keeps a second open in the same process out. The holder
//! writes its process id into the file and removes it when it lets go; a holder that died leaves its id,
//! which means nothing, as the lock is free then.
//!
//! ```text
//! held := id, line feed
//!       | id, spaces up to byte 15, line feed, note, line feed
//! ```
//! The note says what the holder does, such as the address that it serves. It starts at byte 16, because
//! readers take the first 16 bytes as the id.
//!
//! [`probe`] asks whether the lock is held, and by whom, without writing anything: it takes a shared lock for
//! an instant. A process that fails to take the lock tells a probe from a holder by trying a shared lock,
//! which only a holder excludes. After a probe it tries again.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use nokv_core::vfs::{IoError, IoErrorKind, IoResult};

use crate::file::write_all;
use crate::sys::{self, Lock, Open};

/// The most attempts to take a lock file that is being replaced, or probed by others.
const ATTEMPTS: u32 = 116;

/// Where a note starts: the bytes before it are the process id.
const NOTE_AT: usize = 16;
/// A longer note is cut when it is read.
const NOTE_BYTES_MAX: usize = 256;

/// The number of attempts that are followed only by a yield. The others are followed by a pause that grows by
/// `PAUSE` each time: 5 s in all.
const YIELDS: u32 = 16;
const PAUSE: Duration = Duration::from_millis(1);

/// A held lock file.
#[derive(Debug)]
pub struct StdLock {
    pub(crate) file: Arc<File>,
    pub(crate) id: sys::FileId,
}

impl StdLock {
    /// Takes the lock, or says who has it.
    pub(crate) fn take(path: &sys::Name) -> IoResult<Self> {
        for attempt in 0..ATTEMPTS {
            let file = sys::open(path, Open::WriteOrCreate)?;
            if !sys::try_lock(&file, Lock::Exclusive)? {
                probe_open(&file)?;
                // The conflict was only a probe. Closing the file releases the shared lock that this check
                // took.
                drop(file);
                // On a busy machine the probing thread may not run for a while.
                match attempt {
                    ..YIELDS => std::thread::yield_now(),
                    _ => std::thread::sleep(PAUSE * (attempt - YIELDS + 1)),
                }
                continue;
            }

            // The name may have been removed, or made anew, between opening and locking.
            if sys::is_named(sys::FileId::of(&file)?, path)? {
                // On a full disk the id stays unknown; the lock holds all the same.
                if file.set_len(0).is_ok() {
                    let _ = write_all(&file, format!("{}\n", std::process::id()).as_bytes(), 0);
                }
                return Ok(Self { id: sys::FileId::of(&file)?, file: Arc::new(file) });
            }
        }
        Err(IoError::new(IoErrorKind::WouldBlock))
    }
}

/// Reports who holds the lock at `path`: [`IoErrorKind::WouldBlock`] with the process id. Returns `Ok` if
/// nobody does, or if there is no such file.
pub(crate) fn probe(path: &sys::Name) -> IoResult<()> {
    match sys::open(path, Open::Read) {
        Ok(file) => probe_open(&file),
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Fails with `WouldBlock` and the holder's process id if `file` is locked exclusively. Otherwise it takes a
/// shared lock, which lasts until `file` is closed.
fn probe_open(file: &File) -> IoResult<()> {
    if sys::try_lock(file, Lock::Shared)? {
        Ok(())
    } else {
        Err(IoError { kind: IoErrorKind::WouldBlock, code: holder(file) })
    }
}

/// The process id in a lock file; 0 if there is none.
fn holder(file: &File) -> i32 {
    let mut buf = [0; NOTE_AT];
    let n = sys::read_at(file, &mut buf, 0).unwrap_or(0);
    let text = core::str::from_utf8(&buf[..n]).unwrap_or("");
    text.trim().parse().unwrap_or(0)
}

/// Adds a note to the lock file at `path`, which this process holds. It goes away with the lock.
pub(crate) fn set_note(path: &sys::Name, note: &str) -> IoResult<()> {
    let file = sys::open(path, Open::Write)?;
    let text = format!("{:<width$}\n{note}\n", std::process::id(), width = NOTE_AT - 1);
    write_all(&file, text.as_bytes(), 0)
}

/// The note of whoever holds the lock at `path`.
pub(crate) fn note(path: &sys::Name) -> Option<String> {
    let file = sys::open(path, Open::Read).ok()?;
    // Ignore a note left by a process that died.
    probe_open(&file).err()?;
    let mut buf = [0; NOTE_BYTES_MAX];
    let n = sys::read_at(&file, &mut buf, NOTE_AT as u64).ok()?;
    let text = core::str::from_utf8(buf.get(..n)?).ok()?;
    text.lines().next().filter(|line| !line.is_empty()).map(str::to_owned)
}

impl Drop for StdLock {
    fn drop(&mut self) {
        let _ = self.file.set_len(0);
        // Closing is not enough: a process that is just being started from another thread has a copy of the
        // open file, and with it the lock, until it runs its program. Windows may release the lock of a
        // closed file late.
        let _ = sys::unlock(&self.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_was_released_is_free_although_a_new_process_has_a_copy_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let path = &sys::NameBuf::from(path.to_str().unwrap());
        let lock = StdLock::take(path).unwrap();
        let inherited = lock.file.try_clone().unwrap();
        drop(lock);
        StdLock::take(path).unwrap();
        drop(inherited);
    }

    #[test]
    fn a_probe_whose_thread_does_not_run_for_a_while_blocks_no_locker() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let probed = File::create(&path).unwrap();
        probe_open(&probed).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                std::thread::sleep(Duration::from_millis(200));
                drop(probed);
            });
            StdLock::take(&sys::NameBuf::from(path.to_str().unwrap())).unwrap();
        });
    }
}
