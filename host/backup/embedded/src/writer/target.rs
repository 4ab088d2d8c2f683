//! Locks an archive for one database, and writes its files.

use nokv_core::vfs::{Anchor, IoError, IoErrorKind, join};
use nokv_db::{Db, Error, Result, Vfs};

use super::window::Window;
use super::{Destination, FILE_BYTES};
use crate::files::{
    at_once, create_dir, is_damage, is_encrypted, list, lock, missing, read_file, write_file,
};
use crate::format::{Archive, BaseName, is_piece_name};

/// A database, and the archive that it has locked.
pub(super) struct Target<D: Vfs, V: Vfs> {
    pub(super) archive: Archive<D>,
    pub(super) db: Db<V>,
    pub(super) destination: Destination,
    pub(super) window: Window,
    pub(super) written_bytes: u64,
    _lock: D::Lock,
    anchor: Anchor,
}

impl<D: Vfs, V: Vfs> Target<D, V> {
    /// On an object store, this stops the present writer. So the caller first proves its right to the
    /// address.
    pub(super) fn open(archive: &Archive<D>, db: Db<V>, destination: Destination) -> Result<Self> {
        let dir = &archive.dir;
        for dir in [dir, &archive.pieces_dir(), &join(dir, "changes")] {
            create_dir(&archive.fs, dir)?;
        }
        let (fs, anchor) = archive.fs.anchor(dir).map_err(|e| Error::io("open", dir, e))?;
        let _lock = lock(&fs, dir)?;
        let archive = Archive { fs, ..archive.clone() };
        Ok(Self { archive, db, destination, window: Window::new(1), written_bytes: 0, _lock, anchor })
    }

    /// Takes directories, names and contents.
    pub(super) fn write(&mut self, files: &[(String, String, &[u8])]) -> Result<()> {
        let bytes = files.iter().map(|(_, _, bytes)| bytes.len() as u64).sum();
        let Archive { fs, dir: root, .. } = &self.archive;
        self.anchor.check().map_err(|_| missing("open", root.clone()))?;
        if !self.db.engine().has_room_for_copy(fs.free_space(root).unwrap_or(u64::MAX), bytes) {
            return Err(Error::io("write to", root, IoError::new(IoErrorKind::NoSpace)));
        }

        let mut rest = files;
        while !rest.is_empty() {
            let limit = self.window.files * FILE_BYTES;
            let size_of = |files: &[(String, String, &[u8])]| {
                files.iter().map(|(_, _, bytes)| bytes.len()).sum::<usize>()
            };
            let count = (1..rest.len()).find(|count| size_of(&rest[..*count]) >= limit).unwrap_or(rest.len());
            let (round, later) = rest.split_at(count);

            let started_ns = self.db.engine().monotonic_ns();
            at_once(round, |(dir, name, bytes)| write_file(fs, dir, name, bytes))
                .inspect_err(|_| self.window.note_failure())?;
            // Full change files are compressed.
            let is_full = size_of(round) >= limit / 4;
            self.window.note_round(is_full, (self.db.engine().monotonic_ns() - started_ns) / 1_000_000);
            rest = later;
        }

        self.written_bytes += bytes;
        Ok(())
    }
}

/// The error of a writer whose address another server has taken.
pub(super) fn taken(address: &str) -> Error {
    Error::io("write to", join(address, "LOCK"), IoError::new(IoErrorKind::WouldBlock))
}

/// The error for an address that holds the backups of an unrelated database.
pub(super) fn of_another_database() -> Error {
    holds("the backups of another database")
}

fn holds(what: &str) -> Error {
    Error::InvalidArgument(format!("this address holds {what}; choose another one"))
}

impl<D: Vfs> Archive<D> {
    /// Fails unless the address is unused, or has backups of this database or of a copy of it.
    pub(super) fn check_owner(&self, database: u64) -> Result<()> {
        match self.last_database(&self.checked_base_names()?)? {
            Some(last) if last != database => Err(of_another_database()),
            _ => Ok(()),
        }
    }

    /// As [`Archive::base_names`], but fails if the address holds something that these backups must not join.
    pub(super) fn checked_base_names(&self) -> Result<Vec<BaseName>> {
        let is_foreign =
            |name: &str| ["CURRENT", ".manifest", ".partial", ".piece"].iter().any(|end| name.ends_with(end));
        let entries = list(&self.fs, &self.dir)?;
        if entries.iter().any(|entry| is_foreign(&entry.name)) {
            return Err(holds("a database, a checkpoint or the backups of a cluster"));
        }
        let mut bases = Vec::from_iter(entries.iter().filter_map(|entry| BaseName::parse(&entry.name)));
        bases.sort_unstable();
        if bases.is_empty() {
            self.check_pieces()?;
        }
        Ok(bases)
    }

    /// That of the newest base that can be read.
    pub(super) fn last_database(&self, bases: &[BaseName]) -> Result<Option<u64>> {
        let mut newest = bases.iter().rev().map(|name| self.read_base(*name));
        let found = newest.find(|base| !base.as_ref().is_err_and(is_damage)).transpose()?;
        Ok(found.map(|(base, _)| base.database))
    }

    /// The pieces of an unfinished base may be of a run with another encryption key, so one of them is read.
    fn check_pieces(&self) -> Result<()> {
        let dir = self.pieces_dir();
        let Some(piece) = list(&self.fs, &dir)?.into_iter().find(|entry| is_piece_name(&entry.name)) else {
            return Ok(());
        };
        match read_file(&self.fs, &join(&dir, &piece.name), 32) {
            Ok(start) if !is_encrypted(&start) => Ok(()),
            Err(error) if !is_damage(&error) => Err(error),
            _ => Err(Error::InvalidArgument(
                "this address holds an unfinished backup with other encryption settings".to_owned(),
            )),
        }
    }
}
