//! Uploads a base, one piece at a time. A piece is named after its content, so none is uploaded twice.
//! One that is there already is read back, so that a new base does not inherit damage.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. store each piece that is not there yet | pieces that the next base can use |
//! | b. store the description | the base is complete |

use std::collections::{HashMap, HashSet};

use nokv_core::engine::PinnedFiles;
use nokv_core::vfs::{OpenMode, VfsFile, join};
use nokv_db::{Error, Result, Vfs};

use super::{FILE_BYTES, Target};
use crate::files::{is_damage, sync_dir};
use crate::format::{Base, BaseName, File, encode, piece_name};

/// The pieces of immutable files that were lately written or read back, by path. It is valid while the database stays open.
pub(super) type KnownFiles = HashMap<String, Vec<String>>;

pub(super) struct Upload<V: Vfs> {
    pub(super) name: BaseName,
    pub(super) base: Base,
    pub(super) done_bytes: u64,
    /// A file of the database could not be read, so a retry needs a new pin.
    pub(super) is_lost: bool,
    /// How much more is read back. Further pieces are trusted.
    pub(super) check_bytes: u64,
    /// The index of the last file whose own checksums were verified.
    verified: Option<usize>,
    pinned: PinnedFiles<V>,
    stored: HashSet<String>,
    /// The index of the next file.
    file: usize,
}

impl<V: Vfs> Upload<V> {
    /// `stored` are the pieces at the destination.
    pub(super) fn new(
        name: BaseName,
        database: u64,
        pinned: PinnedFiles<V>,
        stored: HashSet<String>,
        known: &KnownFiles,
    ) -> Self {
        let files = Vec::from_iter(pinned.files.iter().map(|file| {
            let pieces =
                known.get(&file.path).filter(|pieces| pieces.iter().all(|name| stored.contains(name)));
            File { path: file.path.clone(), bytes: file.bytes, pieces: pieces.cloned().unwrap_or_default() }
        }));
        let done_bytes = files.iter().filter(|file| !file.pieces.is_empty()).map(|file| file.bytes).sum();
        Self {
            name,
            base: Base { database, files },
            done_bytes,
            is_lost: false,
            check_bytes: u64::MAX,
            verified: None,
            pinned,
            stored,
            file: 0,
        }
    }

    /// Returns whether more steps follow. A failed step can be repeated.
    pub(super) fn step<D: Vfs>(&mut self, target: &mut Target<D, V>) -> Result<bool> {
        let (dir, offset) =
            (target.archive.pieces_dir(), |file: &File| file.pieces.len() as u64 * FILE_BYTES as u64);
        self.file +=
            self.base.files[self.file..].iter().take_while(|file| offset(file) >= file.bytes).count();
        let Some(file) = self.base.files.get_mut(self.file) else {
            // ORDER: every piece is durable before the base, also one that a crashed run has left.
            sync_dir(&target.archive.fs, &dir)?;
            let bytes = encode(self.name.file(), &self.base, &self.pinned.manifest);
            return target.write(&target.archive.dir.clone(), &self.name.file(), &bytes).map(|()| false);
        };
        let (engine, mut piece) =
            (target.db.engine(), vec![0; (file.bytes - offset(file)).min(FILE_BYTES as u64) as usize]);
        let path = join(engine.dir(), &file.path);
        // The file is not kept open, or a slow destination could keep its space from being freed.
        let read = engine
            .fs()
            .open(&path, OpenMode::Read)
            .and_then(|opened| opened.read_exact_at(&mut piece, offset(file)));
        self.is_lost = read.is_err();
        read.map_err(|e| Error::io("read", &path, e))?;
        let name = piece_name(self.base.database, &piece);
        let mut is_stored = self.stored.contains(&name);
        if is_stored && self.check_bytes > 0 {
            is_stored = target
                .archive
                .read_piece(self.base.database, &name)
                .map(|_| true)
                .or_else(|error| if is_damage(&error) { Ok(false) } else { Err(error) })?;
            self.check_bytes = self.check_bytes.saturating_sub(piece.len() as u64);
        }
        if !is_stored {
            // Otherwise a file that has decayed would replace its good copy.
            if self.verified.replace(self.file) != Some(self.file) {
                engine
                    .verify_pinned(&self.pinned, &self.pinned.files[self.file])
                    .inspect_err(|_| self.is_lost = true)?;
            }
            target.write(&dir, &name, &piece)?;
            self.stored.insert(name.clone());
        }
        file.pieces.push(name);
        self.done_bytes += piece.len() as u64;
        Ok(true)
    }

    pub(super) fn into_known_files(self) -> KnownFiles {
        let files = self.base.files.into_iter().zip(&self.pinned.files);
        files
            .filter(|(_, pinned)| pinned.is_immutable && self.check_bytes > 0)
            .map(|(file, _)| (file.path, file.pieces))
            .collect()
    }
}
