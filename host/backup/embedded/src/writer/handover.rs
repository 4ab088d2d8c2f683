//! The handover of a directory to a successor. For a moment neither server has the directory's lock. So each
//! locks a file of its own, by which others can tell whether it still lives.
//!
//! A writer creates `PREDECESSOR` when it starts. If that has failed, it gives no sign of life once it has made
//! way.
//!
//! | step | state after the loss of that server following this step |
//! |---|---|
//! | a. the successor locks `SUCCESSOR` | unchanged |
//! | b. it writes `WRITER` | the last writer goes on; if that is gone too, the address is quiet |
//! | c. the last writer locks `PREDECESSOR`, and releases `LOCK` | the successor goes on |
//! | d. the successor takes `LOCK`, and writes `WRITER` again | as for any dead writer |

use std::time::Duration;

use nokv_core::vfs::{IoErrorKind, join};
use nokv_db::{Error, Result, Vfs};

use crate::files::{list, sync_dir};
use crate::format::Archive;

pub(crate) const PREDECESSOR_FILE: &str = "PREDECESSOR";
pub(crate) const SUCCESSOR_FILE: &str = "SUCCESSOR";
/// A [`Vfs`] has no shared locks, so a look at a lock takes it for a moment. A server that joins outwaits
/// that.
const JOIN_ATTEMPTS: u32 = 100;
const JOIN_PAUSE: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 20 });

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Successor,
    Predecessor,
}

/// The side of a handover whose lock this server holds, if any.
#[derive(Default)]
pub(super) struct Handover(Option<(Side, Box<dyn Send + Sync>)>);

impl Handover {
    pub(super) fn is(&self, side: Side) -> bool {
        self.0.as_ref().is_some_and(|(own, _)| *own == side)
    }

    /// Returns false if another process has that side.
    pub(super) fn join(&mut self, archive: &Archive<impl Vfs>, side: Side) -> Result<bool> {
        if self.is(side) {
            return Ok(true);
        }

        self.leave();
        for _ in 0..JOIN_ATTEMPTS {
            if let Some(lock) = try_lock(archive, side)? {
                self.0 = Some((side, Box::new(lock)));
                return Ok(true);
            }
            std::thread::sleep(JOIN_PAUSE);
        }
        Ok(false)
    }

    pub(super) fn leave(&mut self) {
        self.0 = None;
    }

    /// Whether another process has `side`.
    pub(super) fn has_other(&self, archive: &Archive<impl Vfs>, side: Side) -> Result<bool> {
        Ok(!self.is(side) && try_lock(archive, side)?.is_none())
    }
}

fn try_lock<D: Vfs>(archive: &Archive<D>, side: Side) -> Result<Option<D::Lock>> {
    let name = match side {
        Side::Successor => SUCCESSOR_FILE,
        Side::Predecessor => PREDECESSOR_FILE,
    };
    let path = join(&archive.dir, name);
    match archive.fs.lock(&path) {
        Err(error) if error.kind == IoErrorKind::WouldBlock => Ok(None),
        locked => locked.map(Some).map_err(|error| Error::io("lock", &path, error)),
    }
}

impl<D: Vfs> Archive<D> {
    pub(super) fn has_predecessor_file(&self) -> Result<bool> {
        Ok(list(&self.fs, &self.dir)?.iter().any(|entry| entry.name == PREDECESSOR_FILE))
    }

    pub(super) fn create_predecessor_file(&self) -> Result<()> {
        try_lock(self, Side::Predecessor)?;
        sync_dir(&self.fs, &self.dir)
    }
}
