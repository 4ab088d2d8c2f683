//! Frees the space of large obsolete files in steps. A disk that discards many blocks at once serves nothing
//! meanwhile.
//!
//! | step | crash after it leaves |
//! |---|---|
//! | a. the file opened and unlinked | at most a whole orphan, deleted at open |
//! | b. if it has no other link or reader, its directory synced | a file without a name, which the system frees |
//! | c. the file truncated step by step, and closed | the same |

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::engine::Engine;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::sync::Mutex;
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, split};

/// The bytes that one truncation frees.
const STEP_BYTES: u64 = 4 << 20;
/// The maximum number of files that are freed in steps. Further files are freed at once.
const FILES_MAX: usize = 16;

struct DeletedFile<V: Vfs> {
    file: V::File,
    path: String,
    bytes: u64,
}

/// The files that are being freed.
pub(in crate::engine) struct DeletedFiles<V: Vfs> {
    is_enabled: bool,
    files: Mutex<Vec<DeletedFile<V>>>,
}

impl<V: Vfs> DeletedFiles<V> {
    pub(in crate::engine) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, files: Mutex::default() }
    }

    pub(in crate::engine) fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    fn has_room(&self) -> bool {
        self.is_enabled && self.files.lock().len() < FILES_MAX
    }

    fn push(&self, file: DeletedFile<V>) {
        self.files.lock().push(file);
    }
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Deletes a table or a segment of about `bytes`, which may be gone already.
    pub(in crate::engine) fn delete_obsolete(&self, path: &str, bytes: u64) -> Result<()> {
        let is_gradual =
            bytes > STEP_BYTES && self.deleted_files.has_room() && self.may_delete_gradually(bytes);
        // A file that cannot be opened can still be unlinked.
        let file = if is_gradual { self.fs().open(path, OpenMode::ReadWrite).ok() } else { None };
        match self.fs().unlink(path) {
            Ok(()) => {}
            Err(error) if error.kind == IoErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(Error::io(IoOp::Unlink.name(), path, error)),
        }
        // ORDER: after the unlink, when no checkpoint or read-only process can begin to use the file.
        if let Some(file) = file
            && file.is_last_reference()
            && let Some((dir, _)) = split(path)
        {
            // ORDER: no crash may bring the name back once the file is truncated.
            self.fs().sync_dir(dir).at(IoOp::Sync.name(), dir)?;
            self.deleted_files.push(DeletedFile { file, path: path.to_string(), bytes });
        }
        Ok(())
    }

    fn may_delete_gradually(&self, bytes: u64) -> bool {
        !self.backlog().is_urgent && self.space_runway_bytes() / FILES_MAX as u64 > bytes
    }

    /// Frees one step of a deleted file. If the truncation fails, the file is freed at once.
    pub(in crate::engine) fn shrink_deleted_file(&self) -> Result<()> {
        let Some(mut deleted) = self.deleted_files.files.lock().pop() else { return Ok(()) };
        if !self.may_delete_gradually(deleted.bytes) {
            self.free_deleted_files();
        } else if deleted.bytes > STEP_BYTES {
            deleted.bytes -= STEP_BYTES;
            deleted.file.set_len(deleted.bytes).at("set length", &deleted.path)?;
            self.deleted_files.push(deleted);
        }
        Ok(())
    }

    pub(in crate::engine) fn free_deleted_files(&self) {
        // Closing them is slow, so it comes after the lock.
        let files = core::mem::take(&mut *self.deleted_files.files.lock());
        drop(files);
    }
}
