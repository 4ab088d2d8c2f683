//! Says whether a database is whole. Every way in asks [`Db::state`], so that nobody takes partial data for
//! all of it.
//!
//! 1. While a load is unfinished, every call on the data fails. Only a Redis server can finish the load, so
//!    the database still opens, and the server lifts the refusal with [`Db::allow_partial`].
//! 2. No copy is made of partial data: the copy would not know what it lacks.

use nokv_core::engine::{REPAIRED_FILE, ReadMode};
use nokv_core::formats::redis::{FAMILY_SYSTEM, SYSTEM_LOAD};
use nokv_core::formats::{KeyRef, Version};
use nokv_core::vfs::{IoErrorKind, join};
use nokv_core::{Error, MemIndex, Result, Vfs};

use crate::Db;
use crate::origin;
use crate::sync::atomic::Ordering;

/// What has happened to a database. If several apply, the first counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// A Redis server has stored only a part of this file.
    Loading(String),
    /// The engine's files are repaired, but the Redis keys that have lost rows are still there.
    Repairing,
    /// A repair has left out what it could not read.
    Repaired,
    /// It was restored from a backup, and no server has run on it.
    Restored,
    /// None of the above.
    Whole,
}

impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns what has happened to this database.
    ///
    /// # Errors
    /// A file cannot be read.
    #[doc(hidden)]
    pub fn state(&self) -> Result<State> {
        let engine = self.engine();
        if let Some(file) = self.loading_file()? {
            return Ok(State::Loading(file));
        }
        if engine.repair_losses()?.is_some() {
            return Ok(State::Repairing);
        }

        let marker = join(engine.dir(), REPAIRED_FILE);
        match engine.fs().size(&marker) {
            Ok(_) => return Ok(State::Repaired),
            Err(error) if error.kind == IoErrorKind::NotFound => {}
            Err(error) => return Err(Error::io("get size of", marker, error)),
        }
        Ok(if origin::is_restored(engine.fs(), engine.dir())? { State::Restored } else { State::Whole })
    }

    /// Fails while a load or a repair is unfinished.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] with the next step, or as [`Db::state`].
    #[doc(hidden)]
    pub fn require_finished(&self) -> Result<()> {
        match self.state()? {
            State::Loading(file) => Err(half_loaded(&file)),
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
    #[doc(hidden)]
    #[cold]
    pub fn require_loaded(&self) -> Result<()> {
        if self.inner.may_be_loading.load(Ordering::Relaxed)
            && let Some(file) = self.loading_file()?
        {
            return Err(half_loaded(&file));
        }
        self.allow_partial();
        Ok(())
    }

    /// Allows all calls during an unfinished load. For the Redis server, and for tools that return no data.
    #[doc(hidden)]
    pub fn allow_partial(&self) {
        self.inner.may_be_loading.store(false, Ordering::Relaxed);
    }

    fn loading_file(&self) -> Result<Option<String>> {
        let Some(system) = self.cf(FAMILY_SYSTEM) else { return Ok(None) };
        let key = KeyRef::new(system, SYSTEM_LOAD);
        let row = self.engine().get_with_expired_in(ReadMode::Latest, key, Version::MAX)?;
        Ok(row.map(|row| row.value.escape_ascii().to_string()))
    }
}

fn half_loaded(file: &str) -> Error {
    Error::InvalidArgument(format!(
        "the Redis server has loaded only a part of {file}: run nokv redis on this directory; it loads the file \
         again, or says what to do"
    ))
}
