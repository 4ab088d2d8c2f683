//! Uploads a base, a few pieces at a time. A piece is named after its content, so none is uploaded twice, and
//! a file whose pieces are known is not even read. A sample of the shared pieces is read back. If one is
//! damaged, all are.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. store each piece that is not there yet | pieces that the next base can use |
//! | b. store the description | the base is complete |

use std::collections::{BTreeMap, HashSet};

use nokv_core::engine::{PinnedFile, PinnedFiles};
use nokv_core::vfs::{IoErrorKind, OpenMode, VfsFile, join};
use nokv_db::{Db, Error, Result, Vfs};

use super::holder::host_of;
use super::{FILE_BYTES, Target};
use crate::files::{is_damage, sync_dir};
use crate::format::{Base, BaseName, File, Format, encode, piece_name, sample_of};

/// The pieces of the database's immutable files, by [`identity`].
pub(super) type KnownFiles = BTreeMap<String, Vec<String>>;

pub(super) struct Upload<V: Vfs> {
    pub(super) name: BaseName,
    pub(super) base: Base,
    /// A file of the database could not be read, so a retry needs a new pin.
    pub(super) is_lost: bool,
    /// Every stored piece is read back.
    checks_all: bool,
    /// The index of the last file whose own checksums were verified.
    verified: Option<usize>,
    pinned: PinnedFiles<V>,
    /// The pieces that were at the destination before, and those that are sound or in `unsent`.
    stored: HashSet<String>,
    sound: HashSet<String>,
    unsent: Vec<(String, Vec<u8>)>,
    /// The pieces to read back, once all are stored.
    sample: Option<Vec<String>>,
    /// The index of the next file.
    file: usize,
}

/// A path alone could be used again after a power failure.
fn identity(file: &PinnedFile) -> String {
    format!("{} {} {:x}", file.path, file.bytes, file.fingerprint())
}

const fn done_bytes(file: &File) -> u64 {
    file.pieces.len() as u64 * FILE_BYTES as u64
}

impl<V: Vfs> Upload<V> {
    /// `stored` are the pieces at the destination. Without `known`, none of them is trusted.
    pub(super) fn new(
        name: BaseName,
        db: &Db<V>,
        pinned: PinnedFiles<V>,
        stored: HashSet<String>,
        known: Option<&KnownFiles>,
    ) -> Self {
        // A file's pieces are found by position, so it resumes at the first one that is not stored.
        let files = Vec::from_iter(pinned.files.iter().map(|file| {
            let pieces = known.and_then(|known| known.get(&identity(file))).into_iter().flatten();
            File {
                path: file.path.clone(),
                bytes: file.bytes,
                pieces: pieces.take_while(|name| stored.contains(*name)).cloned().collect(),
            }
        }));

        Self {
            name,
            base: Base { database: db.engine().database_id(), files, host: host_of(db), previous_file: None },
            is_lost: false,
            checks_all: known.is_none(),
            verified: None,
            pinned,
            stored,
            sound: HashSet::new(),
            unsent: Vec::new(),
            sample: None,
            file: 0,
        }
    }

    pub(super) fn done_bytes(&self) -> u64 {
        self.base.files.iter().map(|file| done_bytes(file).min(file.bytes)).sum()
    }

    /// Step a. Returns whether more steps follow. A failed step can be repeated.
    pub(super) fn step<D: Vfs>(&mut self, target: &mut Target<D, V>) -> Result<bool> {
        // The pieces of a failed write are still in `unsent`, and count towards the window.
        for _ in self.unsent.len()..target.window.files_max {
            if self.unsent.iter().map(|(_, bytes)| bytes.len()).sum::<usize>()
                >= target.window.files * FILE_BYTES
            {
                break;
            }
            self.file +=
                self.base.files[self.file..].iter().take_while(|file| done_bytes(file) >= file.bytes).count();
            if self.file < self.base.files.len() {
                self.add_piece(target)?;
            }
        }

        if !self.unsent.is_empty() {
            let dir = target.archive.pieces_dir();
            target.write(&Vec::from_iter(
                self.unsent.iter().map(|(name, bytes)| (dir.clone(), name.clone(), &bytes[..])),
            ))?;
            self.unsent.clear();
        } else if self.file == self.base.files.len() {
            let unseen = self.base.pieces().filter(|name| !self.sound.contains(*name));
            let Some(name) = self.sample.get_or_insert_with(|| sample_of(unseen, self.name.unix_ms)).pop()
            else {
                return Ok(false);
            };
            if !self.reads_back(target, &name)? {
                tracing::warn!(piece = name, "a stored piece of the backup is damaged; checking all");
                for file in &mut self.base.files {
                    file.pieces.clear();
                }
                self.checks_all = true;
                self.file = 0;
                self.sample = None;
            }
        }
        Ok(true)
    }

    /// Step b.
    pub(super) fn finish<D: Vfs>(&self, target: &mut Target<D, V>) -> Result<()> {
        // ORDER: every piece is durable before the base, also one that a crashed run has left.
        sync_dir(&target.archive.fs, &target.archive.pieces_dir())?;
        let bytes = encode(Format::First, self.name.file(), &self.base, &self.pinned.manifest);
        target.write(&[(target.archive.dir.clone(), self.name.file(), &bytes)])
    }

    fn reads_back<D: Vfs>(&self, target: &Target<D, V>, name: &str) -> Result<bool> {
        let read = target.archive.read_piece(self.base.database, name);
        read.map(|_| true).or_else(|error| if is_damage(&error) { Ok(false) } else { Err(error) })
    }

    fn add_piece<D: Vfs>(&mut self, target: &Target<D, V>) -> Result<()> {
        let piece = self.read_piece(&target.db).map_err(|error| self.lose(error))?;
        let name = piece_name(self.base.database, &piece);
        let is_stored = self.sound.contains(&name)
            || (self.stored.contains(&name) && (!self.checks_all || self.reads_back(target, &name)?));
        if !is_stored {
            // Otherwise a file that has decayed would replace its good copy.
            if self.verified.replace(self.file) != Some(self.file) {
                target
                    .db
                    .engine()
                    .verify_pinned(&self.pinned, &self.pinned.files[self.file])
                    .map_err(|error| self.lose(error))?;
            }
            self.unsent.push((name.clone(), piece));
        }
        if !is_stored || self.checks_all {
            self.sound.insert(name.clone());
        }
        self.base.files[self.file].pieces.push(name);
        Ok(())
    }

    /// The file is not kept open, or a slow destination could keep its space from being freed.
    fn read_piece(&self, db: &Db<V>) -> Result<Vec<u8>> {
        let engine = db.engine();
        let file = &self.base.files[self.file];
        let path = join(engine.dir(), &file.path);
        let mut piece = vec![0; (file.bytes - done_bytes(file)).min(FILE_BYTES as u64) as usize];
        let read = engine
            .fs()
            .open(&path, OpenMode::Read)
            .and_then(|opened| opened.read_exact_at(&mut piece, done_bytes(file)));
        read.map(|()| piece).map_err(|e| Error::io("read", &path, e))
    }

    fn lose(&mut self, error: Error) -> Error {
        self.is_lost = true;
        match error {
            Error::Io { source, .. } if source.kind == IoErrorKind::NotFound => {
                Error::Busy("a lack of space or an erasure has taken the files of the base")
            }
            error => error,
        }
    }

    pub(super) fn known_files(&self) -> KnownFiles {
        let files = self.pinned.files.iter().zip(&self.base.files).filter(|(pinned, _)| pinned.is_immutable);
        files.map(|(pinned, file)| (identity(pinned), file.pieces.clone())).collect()
    }
}
