//! Remembers the files of Redis that a database has read or written, so that a start can tell any other.
//!
//! ```text
//! started     := form u8 = 1, flags u8, { origin u8, fingerprint }     the value of that system row
//!                up to release 0.8.0: [ fingerprint ] of the last dump
//! flags       1: the database has followed a master; 2: its dump lacks later writes;
//!             4: a release that did not record append-only files has run last
//! origin      0: read; 1: written
//! fingerprint := SHA-256 of (length u64, first 4 KiB, last 4 KiB)
//! ```
//! A dump starts with its time and ends with its checksum, and an append-only file only grows.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use nokv_core::formats::redis::SYSTEM_STARTED;
use sha2::{Digest, Sha256};

use super::start::{committed, is_own_dump};
use crate::aof;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, Table};
use crate::store::txn::Txn;

const END_BYTES: u64 = 4096;
const FORM: u8 = 1;
const HAS_FOLLOWED: u8 = 1;
const IS_DUMP_BEHIND: u8 = 2;
const IS_INCOMPLETE: u8 = 4;
const FILES_MAX: usize = 1024;

/// Orders the updates of the connection thread, a save and a load.
static UPDATING: Mutex<()> = Mutex::new(());

/// The result of [`fingerprint_of`].
pub type Fingerprint = [u8; 32];

pub(crate) fn fingerprint(path: &Path) -> Answer<Fingerprint> {
    File::open(path).and_then(|file| fingerprint_of(&file)).map_err(|error| aof::unreadable(path, &error))
}

/// Tells a file from others by its length and its ends. It moves the file's position.
///
/// # Errors
/// The file is unreadable.
pub fn fingerprint_of(mut file: &File) -> io::Result<Fingerprint> {
    let length = file.metadata()?.len();
    let mut bytes = length.to_be_bytes().to_vec();
    for offset in [0, length.saturating_sub(END_BYTES)] {
        file.seek(SeekFrom::Start(offset))?;
        file.take(END_BYTES).read_to_end(&mut bytes)?;
    }
    Ok(Sha256::digest(bytes).into())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The database has loaded the file, or a newer one beside it.
    Read = 0,
    Written = 1,
}

/// The decoded row.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    /// Oldest first.
    files: Vec<(Origin, Fingerprint)>,
    /// A master's data has replaced the database's, so that master's files are superseded.
    pub has_followed: bool,
    /// There were writes after the last dump that was read or written.
    pub is_dump_behind: bool,
    /// No server has started since a release that did not record append-only files.
    pub is_incomplete: bool,
}

impl Known {
    pub(crate) fn of(backend: &dyn Backend) -> Answer<Self> {
        let row = backend.get(Table::System, SYSTEM_STARTED)?;
        row.map_or_else(|| Ok(Self::default()), |row| Self::decode(&row.value))
    }

    fn decode(bytes: &[u8]) -> Answer<Self> {
        const DAMAGED: Fail = Fail::of("ERR storage: the record of loaded files is damaged");
        if let (last @ ([] | [_]), []) = bytes.as_chunks::<32>() {
            let files = last.iter().map(|file| (Origin::Written, *file)).collect();
            return Ok(Self { files, has_followed: true, is_dump_behind: true, is_incomplete: true });
        }

        let [FORM, flags, rest @ ..] = bytes else { return Err(DAMAGED) };
        let (entries, []) = rest.as_chunks::<33>() else { return Err(DAMAGED) };
        let file = |[origin, file @ ..]: &[u8; 33]| match origin {
            0 => Ok((Origin::Read, *file)),
            1 => Ok((Origin::Written, *file)),
            _ => Err(DAMAGED),
        };
        Ok(Self {
            files: entries.iter().map(file).collect::<Answer<_>>()?,
            has_followed: flags & HAS_FOLLOWED != 0,
            is_dump_behind: flags & IS_DUMP_BEHIND != 0,
            is_incomplete: flags & IS_INCOMPLETE != 0,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.has_followed) * HAS_FOLLOWED
            + u8::from(self.is_dump_behind) * IS_DUMP_BEHIND
            + u8::from(self.is_incomplete) * IS_INCOMPLETE;
        let mut bytes = vec![FORM, flags];
        for (origin, file) in &self.files {
            bytes.push(*origin as u8);
            bytes.extend(file);
        }
        bytes
    }

    /// Changes the row in a commit of its own, which is not synced.
    pub(crate) fn update(backend: &Arc<dyn Backend>, change: impl FnOnce(&mut Self)) -> Answer<()> {
        let _updating = UPDATING.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = Self::of(&**backend)?;
        change(&mut known);
        let mut txn = Txn::new(backend.clone());
        // It may use the reserve of a full disk.
        txn.note_command(false);
        txn.set(Table::System, SYSTEM_STARTED, known.encode());
        committed(txn.commit())
    }

    pub(crate) fn has(&self, file: &Fingerprint) -> bool {
        self.files.iter().any(|(_, known)| known == file)
    }

    /// Returns whether the database has written the dump at `path`, whose fingerprint is `file`.
    pub(crate) fn has_written(&self, path: &Path, file: &Fingerprint) -> bool {
        // Earlier releases recorded a loaded dump as they did their own.
        self.files.contains(&(Origin::Written, *file)) && is_own_dump(path)
    }

    pub(crate) fn add(&mut self, origin: Origin, files: &[Fingerprint]) {
        files.iter().for_each(|file| self.forget(file));
        for file in files {
            if self.files.len() >= FILES_MAX {
                // Dumps that a job has moved away pile up. Files that were read may lie there for good.
                let oldest = self.files.iter().position(|(origin, _)| *origin == Origin::Written);
                self.files.remove(oldest.unwrap_or(0));
            }
            self.files.push((origin, *file));
        }
    }

    /// Forgets one file. Another may have the same bytes, as a dump and the base of append-only files can.
    pub(crate) fn forget(&mut self, file: &Fingerprint) {
        if let Some(at) = self.files.iter().position(|(_, known)| known == file) {
            self.files.remove(at);
        }
    }
}

/// Returns those of `paths` that are regular files and not empty.
pub(super) fn with_data(paths: impl IntoIterator<Item = PathBuf>) -> Answer<Vec<PathBuf>> {
    let mut found = Vec::new();
    for path in paths {
        match std::fs::metadata(&path) {
            Ok(about) if about.is_file() && about.len() > 0 => found.push(path),
            Err(error) if !is_absent(&error) => return Err(aof::unreadable(&path, &error)),
            _ => {}
        }
    }
    Ok(found)
}

/// Returns the files in `dir` that are not empty. `dir` may be missing.
pub(super) fn files_in(dir: &Path) -> Answer<Vec<PathBuf>> {
    let listed = std::fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
    match listed {
        Ok(paths) => with_data(paths),
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        Err(error) => Err(aof::unreadable(dir, &error)),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The files of an import, as they were before it read them. Their server may still be writing.
pub struct Imported(Vec<Fingerprint>);

impl Imported {
    /// Looks at `input`, which is a file, a manifest or a directory.
    ///
    /// # Errors
    /// A file is unreadable.
    pub fn of(input: &Path) -> Answer<Self> {
        let mut paths = with_data([input.to_owned()])?;
        if input.is_dir() {
            paths = files_in(input)?;
            paths.sort();
        } else if aof::is_manifest_or_directory(input) {
            paths.extend(aof::files_of(input)?);
        }
        paths.iter().map(|path| fingerprint(path)).collect::<Answer<_>>().map(Self)
    }

    /// Tells these files from others. It is empty for a pipe.
    pub fn fingerprint(&self) -> &[u8] {
        self.0.as_flattened()
    }

    /// Records that the database has read the files.
    ///
    /// # Errors
    /// A storage error.
    pub fn record(&self, backend: &Arc<dyn Backend>) -> Answer<()> {
        Known::update(backend, |known| {
            known.add(Origin::Read, &self.0);
            known.is_dump_behind = true;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_of_every_release_are_read() {
        assert!(Known::decode(b"").is_ok_and(|known| known.is_incomplete && known.files.is_empty()));
        assert!(Known::decode(&[1; 32]).is_ok_and(|known| known.is_incomplete && known.has(&[1; 32])));

        let old = Known::decode(&[1; 32]).expect("a row");
        assert_eq!(Known::decode(&old.encode()).ok(), Some(old), "an import keeps the flags");

        let mut known = Known { is_dump_behind: true, ..Known::default() };
        known.add(Origin::Written, &[[7; 32]]);
        let golden = [&[1, 2, 1][..], &[7; 32]].concat();
        assert_eq!(known.encode(), golden);
        assert_eq!(Known::decode(&golden).ok(), Some(known));
        assert!(Known::decode(&golden[..34]).is_err());
    }

    #[test]
    fn many_dumps_do_not_displace_a_file_that_was_read() {
        let mut known = Known::default();
        known.add(Origin::Read, &[[0; 32]]);
        let dumps = Vec::from_iter((0..2000_u32).map(|n| Sha256::digest(n.to_le_bytes()).into()));
        known.add(Origin::Written, &dumps);
        assert_eq!(known.files.len(), FILES_MAX);
        assert!(known.has(&[0; 32]) && known.has(&dumps[1999]));
    }
}
