//! A [`Vfs`] that stores each file in the [age](https://age-encryption.org/v1) format, under its usual name.
//!
//! 1. A file is written once, from start to end, and is complete when it is synced. Each has a random key of
//!    its own.
//! 2. A read returns only authenticated bytes. A file that does not decrypt, for whatever reason, gives
//!    [`CORRUPT`].
//! 3. age does not bind a file to its name. The content does: a manifest holds its number and the ids of its
//!    tables, and a file of changes holds its name.
//! 4. The files that a directory already has decide on its key. So there is no marker that could be lost.

use std::path::Path;
use std::sync::Arc;

use nokv_backup_embedded::{BASE_SUFFIX, HISTORIES_DIR};
use nokv_core::vfs::{
    Anchor, Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, join,
};
use nokv_db::Error;

use crate::Location;
use crate::error::{LocationError, Result};

mod file;
mod keys;
#[cfg(test)]
mod tests;

pub(crate) use file::EncryptedFile;
use keys::{Keys, Refusal};

/// The error for a file that does not decrypt. The readers of a backup treat this kind as corruption.
const CORRUPT: IoError = IoError::new(IoErrorKind::UnexpectedEof);
const UNSUPPORTED: IoError = IoError::new(IoErrorKind::Unsupported);
/// The key is tried on this many files, so that one corrupt file does not make it seem wrong.
const PROBES_MAX: usize = 8;

#[derive(Clone)]
pub struct Encrypted {
    inner: Box<Location>,
    keys: Arc<Keys>,
}

impl Encrypted {
    /// Fails unless the backups in `dir`, if there are any, are encrypted with a key in `key_file`.
    pub(super) fn new(inner: Location, dir: &str, key_file: &Path) -> Result<Self> {
        let this = Self { inner: Box::new(inner), keys: Arc::new(Keys::load(key_file)?) };
        let mut probes = this.newest_files(dir, &[".manifest", ".partial", BASE_SUFFIX])?;
        if probes.is_empty() {
            probes = this.newest_files(&join(dir, "changes"), &[".feed"])?;
        }
        // The first history of a server's backup may have been removed.
        if probes.is_empty() {
            for history in this.newest_files(&join(dir, HISTORIES_DIR), &[""])? {
                probes.extend(this.newest_files(&history, &[BASE_SUFFIX])?);
            }
        }

        // One file that decrypts proves the key; otherwise the refusal of the newest one is reported.
        let mut first = None;
        for path in probes {
            let file = this.inner.open(&path, OpenMode::Read).map_err(Refusal::Io);
            let (what, next) = match file.and_then(|file| this.keys.decrypt(file)) {
                Ok(_) => return Ok(this),
                // A running backup has removed its `partial` file.
                Err(Refusal::Io(error)) if error.kind == IoErrorKind::NotFound => continue,
                Err(Refusal::Io(error)) => return Err(this.unreadable(&Error::io("read", &path, error))),
                Err(Refusal::NotEncrypted) => (
                    "this backup is not encrypted, or the file is corrupt",
                    "omit --encryption-key for a backup that was taken without it; encrypted backups need a directory \
                     of their own",
                ),
                Err(Refusal::WrongKey) => (
                    "this backup is encrypted with another key, or the file is corrupt",
                    "pass the key that the backup was taken with; a new key needs a new directory",
                ),
                Err(Refusal::Corrupt) => {
                    first = first.or_else(|| Some(corrupt(&path)));
                    continue;
                }
            };
            first = first.or_else(|| Some(LocationError::new(what, path, next)));
        }
        first.map_or(Ok(this), Err)
    }

    /// The paths of the newest files in `dir` that have one of `endings`, newest first.
    fn newest_files(&self, dir: &str, endings: &[&str]) -> Result<Vec<String>> {
        let entries = match self.inner.list(dir) {
            Err(error) if error.kind == IoErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(|error| self.unreadable(&Error::io("list", dir, error)))?,
        };
        let mut names: Vec<String> = entries.into_iter().map(|entry| entry.name).collect();
        names.retain(|name| endings.iter().any(|ending| name.ends_with(ending)));
        names.sort_unstable();
        Ok(names.iter().rev().take(PROBES_MAX).map(|name| join(dir, name)).collect())
    }

    fn unreadable(&self, error: &Error) -> LocationError {
        let next = "check the directory, then try again";
        self.inner.explain(error).unwrap_or_else(|| LocationError::new(error.to_string(), "", next))
    }

    pub(super) fn explain(&self, error: &Error) -> Option<LocationError> {
        match error {
            Error::Io { file, source, .. } if *source == CORRUPT => Some(corrupt(file)),
            Error::Corrupt { file, .. } => Some(corrupt(file)),
            _ => self.inner.explain(error),
        }
    }
}

fn corrupt(path: &str) -> LocationError {
    let what = "a file of the encrypted backup is corrupt: it was changed, truncated or replaced";
    LocationError::new(what, path, "replace the file with a good copy")
}

impl Vfs for Encrypted {
    type File = EncryptedFile;
    type Lock = Box<dyn Send + Sync>;

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, ..self.inner.capabilities() }
    }

    fn create(&self, path: &str) -> IoResult<EncryptedFile> {
        Ok(EncryptedFile::writing(self.keys.encrypt(self.inner.create(path)?)?))
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<EncryptedFile> {
        if mode != OpenMode::Read {
            return Err(UNSUPPORTED);
        }
        match self.keys.decrypt(self.inner.open(path, mode)?) {
            Ok(reader) => EncryptedFile::reading(reader),
            Err(Refusal::Io(error)) => Err(error),
            // The key fits the directory, so it is the file that is wrong.
            Err(Refusal::NotEncrypted | Refusal::WrongKey | Refusal::Corrupt) => Err(CORRUPT),
        }
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        self.inner.create_dir_all(path)
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        self.inner.rename(from, to)
    }

    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.inner.rename_noreplace(from, to)
    }

    fn link(&self, from: &str, to: &str) -> IoResult<()> {
        self.inner.link(from, to)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        self.inner.unlink(path)
    }

    /// The sizes are those of the encrypted files.
    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        self.inner.list(dir)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        self.open(path, OpenMode::Read)?.size()
    }

    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        self.inner.sync_dir(dir)
    }

    fn lock(&self, path: &str) -> IoResult<Self::Lock> {
        self.inner.lock(path)
    }

    fn free_space(&self, dir: &str) -> IoResult<u64> {
        self.inner.free_space(dir)
    }

    fn anchor(&self, dir: &str) -> IoResult<(Self, Anchor)> {
        let (inner, anchor) = self.inner.anchor(dir)?;
        Ok((Self { inner: Box::new(inner), keys: self.keys.clone() }, anchor))
    }
}
