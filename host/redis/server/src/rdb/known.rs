//! Remembers the files of Redis that a database has read or written, so that a start can tell any other.
//!
//! ```text
//! started     := form u8 = 1, flags u8, entry*                         the value of that system row
//!                up to release 0.8.0: [ fingerprint ] of the last dump
//! flags       1: the database has followed a master; 2: retired;
//!             4: a release that did not record append-only files has run last;
//!             8: it began from the dump in its directory; 16: Valkey wrote that; 32: a load has skipped keys
//! entry       := 0, fingerprint                                        a file that was read
//!              | 1, fingerprint                                        up to 0.9.0: a dump that was written
//!              | 2, fingerprint, name, stamp, site                     the server's own dump
//! name        := the first 8 bytes of the SHA-256 of the file's name
//! stamp       := the same of the file's inode, birth time and modification time
//! site        := the stamp of the database's file `ORIGIN`; zeros without one
//! fingerprint := SHA-256 of (length u64, first 4 KiB, last 4 KiB)
//! ```
//! A dump starts with its time and ends with its checksum, and an append-only file only grows.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use nokv_core::formats::redis::SYSTEM_STARTED;
use nokv_db::internal::SERVER_SUBDIR;
use nokv_db::origin;
use sha2::{Digest, Sha256};

use super::start::committed;
use crate::aof;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, Table};
use crate::store::txn::Txn;

const END_BYTES: u64 = 4096;
const FORM: u8 = 1;
const HAS_FOLLOWED: u8 = 1;
const IS_INCOMPLETE: u8 = 4;
const BEGAN_FROM_DUMP: u8 = 8;
const BEGAN_FROM_VALKEY: u8 = 16;
const HAS_SKIPPED: u8 = 32;
const OWN_DUMP: u8 = 2;
const FILES_MAX: usize = 1024;
/// One for each value that `dbfilename` has had.
const OWN_DUMPS_MAX: usize = 64;
const NO_SITE: [u8; 8] = [0; 8];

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

/// A dump as it lies in the server's directory. Its stamp tells it from an equal copy that somebody has put back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dump {
    file: Fingerprint,
    name: [u8; 8],
    stamp: [u8; 8],
    /// It changes when the directory is copied, which gives all files new stamps.
    site: [u8; 8],
}

fn short_hash(bytes: &[u8]) -> [u8; 8] {
    let hash = Sha256::digest(bytes);
    std::array::from_fn(|at| hash[at])
}

fn name_of(path: &Path) -> [u8; 8] {
    short_hash(path.file_name().unwrap_or_default().as_encoded_bytes())
}

fn stamp_of(file: &Path) -> Option<[u8; 8]> {
    let modified = file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(short_hash(format!("{} {}", origin::stamp(file)?, modified.as_nanos()).as_bytes()))
}

/// The database is beside the dump `path`, or in a subdirectory.
fn site_of(path: &Path) -> [u8; 8] {
    let stamp_in = |dir: &str| stamp_of(&path.with_file_name(dir).join(origin::FILE));
    stamp_in(".").or_else(|| stamp_in(SERVER_SUBDIR)).unwrap_or(NO_SITE)
}

impl Dump {
    /// Looks at `path`. Returns `None` if no data is there.
    pub(crate) fn at(path: &Path) -> Answer<Option<Self>> {
        with_data([path.to_owned()])?.first().map(|path| Self::of(path, path)).transpose()
    }

    /// Looks at `file`, which is to be renamed to `path`.
    pub(crate) fn of(file: &Path, path: &Path) -> Answer<Self> {
        let stamp = stamp_of(file).unwrap_or_default();
        Ok(Self { file: fingerprint(file)?, name: name_of(path), stamp, site: site_of(path) })
    }

    /// Returns whether `found` is this very file, as far as that can be told.
    fn is(&self, found: &Self) -> bool {
        let is_copy = self.site == found.site && self.site != NO_SITE && self.stamp != found.stamp;
        self.file == found.file && !is_copy
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The database has loaded the file, or a newer one beside it.
    Read = 0,
    Written = 1,
}

/// The decoded row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Known {
    /// Oldest first.
    files: Vec<(Origin, Fingerprint)>,
    /// The dumps that a save may replace.
    own: Vec<Dump>,
    /// A master's data has replaced the database's, so that master's files are superseded.
    pub has_followed: bool,
    /// No server has started since a release that did not record append-only files.
    pub is_incomplete: bool,
    pub began_from_dump: bool,
    pub began_from_valkey: bool,
    /// A file that was read may have keys that the database lacks.
    pub has_skipped: bool,
}

impl Known {
    pub(crate) fn of(backend: &dyn Backend) -> Answer<Self> {
        let row = backend.get(Table::System, SYSTEM_STARTED)?;
        row.map_or_else(|| Ok(Self::default()), |row| Self::decode(&row.value))
    }

    fn decode(bytes: &[u8]) -> Answer<Self> {
        if let (last @ ([] | [_]), []) = bytes.as_chunks::<32>() {
            let files = last.iter().map(|file| (Origin::Written, *file)).collect();
            return Ok(Self { files, has_followed: true, is_incomplete: true, ..Self::default() });
        }
        Self::parse(bytes).ok_or(Fail::of("ERR storage: the record of loaded files is damaged"))
    }

    fn parse(mut rest: &[u8]) -> Option<Self> {
        fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
            rest.split_off(..N)?.try_into().ok()
        }

        let rest = &mut rest;
        let [FORM, flags] = take(rest)? else { return None };
        let mut known = Self {
            has_followed: flags & HAS_FOLLOWED != 0,
            is_incomplete: flags & IS_INCOMPLETE != 0,
            began_from_dump: flags & BEGAN_FROM_DUMP != 0,
            began_from_valkey: flags & BEGAN_FROM_VALKEY != 0,
            has_skipped: flags & HAS_SKIPPED != 0,
            ..Self::default()
        };
        while let Some([kind]) = take(rest) {
            let file = take(rest)?;
            match kind {
                0 => known.files.push((Origin::Read, file)),
                1 => known.files.push((Origin::Written, file)),
                OWN_DUMP => {
                    known.own.push(Dump { file, name: take(rest)?, stamp: take(rest)?, site: take(rest)? });
                }
                _ => return None,
            }
        }
        Some(known)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let flags = u8::from(self.has_followed) * HAS_FOLLOWED
            + u8::from(self.is_incomplete) * IS_INCOMPLETE
            + u8::from(self.began_from_dump) * BEGAN_FROM_DUMP
            + u8::from(self.began_from_valkey) * BEGAN_FROM_VALKEY
            + u8::from(self.has_skipped) * HAS_SKIPPED;
        let mut bytes = vec![FORM, flags];
        for (origin, file) in &self.files {
            bytes.push(*origin as u8);
            bytes.extend(file);
        }
        for Dump { file, name, stamp, site } in &self.own {
            bytes.push(OWN_DUMP);
            bytes.extend(file.iter().chain(name).chain(stamp).chain(site));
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

    /// Returns whether `dump` has been lying there, and was not put there to be loaded.
    pub(crate) fn expects(&self, dump: &Dump) -> bool {
        self.has(&dump.file) || self.own.iter().any(|own| own.is(dump))
    }

    /// Returns whether the database has had all data of `dump`.
    pub(crate) fn may_replace(&self, dump: &Dump) -> bool {
        self.own.iter().any(|own| own.is(dump))
            || self.files.contains(&(Origin::Written, dump.file))
            || (self.has(&dump.file) && !self.has_skipped)
    }

    /// Records a dump that is about to replace `old`. Those of earlier attempts are forgotten.
    pub(crate) fn add_own(&mut self, dump: Dump, old: Option<Dump>) {
        self.own.retain(|own| own.name != dump.name || old.is_some_and(|old| old.file == own.file));
        self.own.push(dump);
        self.own.drain(..self.own.len().saturating_sub(OWN_DUMPS_MAX));
    }

    /// Records that the server's own dump at `path` is `dump`, or that it has none there. Whoever puts an earlier
    /// one back wants it loaded, so those are forgotten.
    pub(crate) fn set_own(&mut self, path: &Path, dump: Option<Dump>) {
        if let Some(dump) = dump
            && self.own.iter().all(|own| own.file != dump.file)
        {
            self.forget(&dump.file);
        }
        self.files.retain(|(origin, _)| *origin == Origin::Read);
        let name = name_of(path);
        self.own.retain(|own| own.name != name);
        dump.into_iter().for_each(|dump| self.add_own(dump, None));
    }

    pub(crate) fn add_read(&mut self, files: &[Fingerprint]) {
        files.iter().for_each(|file| self.forget(file));
        self.files.extend(files.iter().map(|file| (Origin::Read, *file)));
        self.files.drain(..self.files.len().saturating_sub(FILES_MAX));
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

    /// Records that the database has read the files. `has_skipped` says that it has left out keys.
    ///
    /// # Errors
    /// A storage error.
    pub fn record(&self, backend: &Arc<dyn Backend>, has_skipped: bool) -> Answer<()> {
        Known::update(backend, |known| {
            known.add_read(&self.0);
            known.has_skipped |= has_skipped;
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

        let of_0_9 = [&[1, 2, 1][..], &[7; 32]].concat();
        let dump = Dump { file: [7; 32], name: name_of(Path::new("dump.rdb")), stamp: [5; 8], site: [9; 8] };
        let mut known = Known::decode(&of_0_9).expect("a row");
        assert!(known.expects(&dump) && known.may_replace(&dump));

        known.began_from_dump = true;
        known.set_own(Path::new("dir/dump.rdb"), Some(dump));
        let golden = [&[1, 8, 2][..], &[7; 32], &dump.name, &[5; 8], &[9; 8]].concat();
        assert_eq!(known.encode(), golden);
        assert_eq!(Known::decode(&golden).ok(), Some(known));
        assert!(Known::decode(&golden[..34]).is_err() && Known::decode(&golden[..50]).is_err());
    }
}
