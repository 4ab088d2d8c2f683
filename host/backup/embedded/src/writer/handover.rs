//! The handover of a directory to a successor. For a moment neither server has the directory's lock. So each
//! locks a file of its own, by which others can tell whether it still lives.
//!
//! | step | state after the loss of that server following this step |
//! |---|---|
//! | a. the successor locks `SUCCESSOR` | unchanged |
//! | b. it writes `WRITER` | the last writer goes on; if that is gone too, the address is quiet |
//! | c. the last writer locks `PREDECESSOR`, and releases `LOCK` | the successor goes on |
//! | d. the successor takes `LOCK`, and writes `WRITER` again | as for any dead writer |

use nokv_core::vfs::{IoErrorKind, join};
use nokv_db::{Error, Result, Vfs};

use crate::format::Archive;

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
        let name = match side {
            Side::Successor => "SUCCESSOR",
            Side::Predecessor => "PREDECESSOR",
        };
        let path = join(&archive.dir, name);
        match archive.fs.lock(&path) {
            Ok(lock) => self.0 = Some((side, Box::new(lock))),
            Err(error) if error.kind == IoErrorKind::WouldBlock => self.0 = None,
            Err(error) => return Err(Error::io("lock", &path, error)),
        }
        Ok(self.0.is_some())
    }

    pub(super) fn leave(&mut self) {
        self.0 = None;
    }

    /// Whether another process has `side`.
    pub(super) fn has_other(&self, archive: &Archive<impl Vfs>, side: Side) -> Result<bool> {
        Ok(!self.is(side) && !Self::default().join(archive, side)?)
    }
}
