//! Claims an archive for one database, and writes its files.

use nokv_core::vfs::{Anchor, IoError, IoErrorKind, join};
use nokv_db::{Db, Error, Result, Vfs};

use super::Destination;
use crate::files::{at_once, create_dir, is_damage, is_encrypted, list, lock, read_file, write_file};
use crate::format::{Archive, is_piece_name};

/// A database, and the archive that it has locked.
pub(super) struct Target<D: Vfs, V: Vfs> {
    pub(super) archive: Archive<D>,
    pub(super) db: Db<V>,
    pub(super) destination: Destination,
    /// The number of files that are uploaded at once.
    pub(super) uploads: usize,
    pub(super) written_bytes: u64,
    _lock: D::Lock,
    anchor: Anchor,
}

impl<D: Vfs, V: Vfs> Target<D, V> {
    pub(super) fn open(archive: &Archive<D>, db: Db<V>, destination: Destination) -> Result<Self> {
        // ORDER: on an object store, taking the lock stops the rightful writer.
        archive.check_owner(db.engine().database_id())?;
        if !archive.has_base()? {
            archive.check_pieces()?;
        }
        let dir = &archive.dir;
        [dir, &archive.pieces_dir(), &join(dir, "changes")]
            .into_iter()
            .try_for_each(|dir| create_dir(&archive.fs, dir))?;
        let (fs, anchor) = archive.fs.anchor(dir).map_err(|e| Error::io("open", dir, e))?;
        let (_lock, archive) = (lock(&fs, dir)?, Archive::new(fs, dir));
        archive.check_owner(db.engine().database_id())?;
        Ok(Self { archive, db, destination, uploads: 1, written_bytes: 0, _lock, anchor })
    }

    /// Takes directories, names and contents.
    pub(super) fn write(&mut self, files: &[(String, String, &[u8])]) -> Result<()> {
        let bytes = files.iter().map(|(_, _, bytes)| bytes.len() as u64).sum();
        let Archive { fs, dir: root } = &self.archive;
        self.anchor.check().map_err(|_| Error::io("open", root, IoError::new(IoErrorKind::NotFound)))?;
        if !self.db.engine().has_room_for_copy(fs.free_space(root).unwrap_or(u64::MAX), bytes) {
            return Err(Error::io("write to", root, IoError::new(IoErrorKind::NoSpace)));
        }
        at_once(files, |(dir, name, bytes)| write_file(fs, dir, name, bytes))
            .map(|()| self.written_bytes += bytes)
    }
}

impl<D: Vfs> Archive<D> {
    /// Fails unless the address is unused, or has backups of this database or of a copy of it.
    fn check_owner(&self, database: u64) -> Result<()> {
        let refusal =
            |what| Err(Error::InvalidArgument(format!("this address holds {what}; choose another one")));
        let is_foreign =
            |name: &str| ["CURRENT", ".manifest", ".partial", ".piece"].iter().any(|end| name.ends_with(end));
        if list(&self.fs, &self.dir)?.iter().any(|entry| is_foreign(&entry.name)) {
            return refusal("a database, a checkpoint or the backups of a cluster");
        }
        let mut newest = self.base_names()?.into_iter().rev().map(|name| self.read_base(name));
        match newest.find(|base| !base.as_ref().is_err_and(is_damage)).transpose()? {
            Some((base, _)) if base.database != database => refusal("the backups of another database"),
            _ => Ok(()),
        }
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
