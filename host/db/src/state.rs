//! Says whether a database is whole. Every way in asks [`Db::state`], so that nobody takes partial data for
//! all of it.
//!
//! 1. While a load is unfinished, every call on the data fails. Only a Redis server can finish the load, so
//!    the database still opens, and the server lifts the refusal with [`Db::allow_partial`].
//! 2. No copy is made of partial data: the copy would not know what it lacks.

use nokv_core::engine::{REPAIRED_FILE, ReadMode, backup_notes, create_marker};
use nokv_core::formats::redis::{FAMILY_SYSTEM, SYSTEM_LOAD};
use nokv_core::formats::{KeyRef, Version};
use nokv_core::vfs::{IoErrorKind, OpenMode, VfsFile, join};
use nokv_core::{Error, MemIndex, Result, Vfs};

use crate::Db;
use crate::origin::Origin;
use crate::sync::atomic::Ordering;

/// An empty file, from a restore until a server has run on the database.
pub const RESTORED_FILE: &str = "RESTORED";
/// Exists while `nokv import` stores a dump. It holds the fingerprint of the input. If it is empty, nothing
/// was stored yet.
const IMPORTING_FILE: &str = "IMPORTING";

/// What has happened to a database. If several apply, the first counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// A Redis server has stored only a part of this file.
    Loading(String),
    /// `nokv import` has stored only a part of a dump.
    Importing,
    /// The engine's files are repaired, but the Redis keys that have lost rows are still there.
    Repairing,
    /// A repair has left out what it could not read.
    Repaired,
    /// It was restored from a backup, and no server has run on it.
    Restored,
    /// None of the above.
    Whole,
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns what has happened to this database.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn state(&self) -> Result<State> {
        let engine = self.engine();
        if let Some(file) = self.loading_file()? {
            return Ok(State::Loading(file));
        }
        if self.has_marker(IMPORTING_FILE)? {
            return Ok(State::Importing);
        }
        if engine.repair_losses()?.is_some() {
            return Ok(State::Repairing);
        }

        Ok(match () {
            () if self.has_marker(REPAIRED_FILE)? => State::Repaired,
            () if self.has_marker(RESTORED_FILE)? => State::Restored,
            () => State::Whole,
        })
    }

    /// Fails while a load or a repair is unfinished.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] with the next step, or as [`Db::state`].
    pub fn require_finished(&self) -> Result<()> {
        match self.state()? {
            State::Loading(file) => Err(Error::InvalidArgument(format!(
                "the Redis server has loaded only a part of {file}: run nokv redis on this directory; it loads the \
                 file again, or says what to do"
            ))),
            State::Importing => Err(Error::InvalidArgument(format!(
                "an import has stored only a part of a dump: run it again; to keep that part, delete {}",
                join(self.engine().dir(), IMPORTING_FILE)
            ))),
            State::Repairing => Err(Error::InvalidArgument(
                "the repair of the Redis data is not finished: run nokv repair --apply".to_owned(),
            )),
            State::Repaired | State::Restored | State::Whole => Ok(()),
        }
    }

    /// Fails while a load is unfinished, unless [`Db::allow_partial`] was called.
    ///
    /// # Errors
    /// As [`Db::require_finished`].
    #[cold]
    pub fn require_loaded(&self) -> Result<()> {
        if self.inner.may_be_loading.load(Ordering::Relaxed)
            && matches!(self.state()?, State::Loading(_) | State::Importing)
        {
            return self.require_finished();
        }
        self.allow_partial();
        Ok(())
    }

    /// Allows all calls during an unfinished load. For the Redis server, and for tools that return no data.
    pub fn allow_partial(&self) {
        self.inner.may_be_loading.store(false, Ordering::Relaxed);
    }

    /// Records durably that an import of the dump with this `fingerprint` begins.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the import of another dump is unfinished; the marker cannot be written.
    pub fn begin_import(&self, fingerprint: &[u8]) -> Result<()> {
        let (fs, dir) = (self.engine().fs(), self.engine().dir());
        let path = join(dir, IMPORTING_FILE);
        let unfinished = backup_notes::read(fs, dir, IMPORTING_FILE)?;
        if !unfinished.is_empty() && unfinished != fingerprint {
            return Err(Error::InvalidArgument(format!(
                "an import has stored only a part of another dump: import that file or pipe again; to keep \
                 that part, delete {path}"
            )));
        }

        create_marker(fs, dir, IMPORTING_FILE)?;
        let file = fs.open(&path, OpenMode::ReadWrite).map_err(|error| Error::io("open", &path, error))?;
        file.write_at(fingerprint, 0)
            .and_then(|()| file.sync())
            .map_err(|error| Error::io("write", path, error))
    }

    /// Records durably that all keys of the dump are stored.
    ///
    /// # Errors
    /// A sync fails, or the marker cannot be removed.
    pub fn end_import(&self) -> Result<()> {
        // ORDER: the keys are durable before the marker goes.
        self.sync()?;
        backup_notes::remove(self.engine().fs(), self.engine().dir(), IMPORTING_FILE)
    }

    fn has_marker(&self, name: &str) -> Result<bool> {
        let path = join(self.engine().dir(), name);
        match self.engine().fs().size(&path) {
            Ok(_) => Ok(true),
            Err(error) if error.kind == IoErrorKind::NotFound => Ok(false),
            Err(error) => Err(Error::io("get size of", path, error)),
        }
    }

    fn loading_file(&self) -> Result<Option<String>> {
        let Some(system) = self.cf(FAMILY_SYSTEM) else { return Ok(None) };
        let key = KeyRef::new(system, SYSTEM_LOAD);
        let row = self.engine().get_with_expired_in(ReadMode::Latest, key, Version::MAX)?;
        Ok(row.map(|row| row.value.escape_ascii().to_string()))
    }
}

/// Marks the database that a restore is building in `dir`.
///
/// # Errors
/// A file cannot be written.
pub fn mark_restored(fs: &impl Vfs, dir: &str) -> Result<()> {
    Origin::Copy.record(fs, dir, "")?;
    create_marker(fs, dir, RESTORED_FILE)
}
