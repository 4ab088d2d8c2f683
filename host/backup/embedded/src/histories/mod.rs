//! The histories at one address. Each has its own lock, writer and files, so none can harm another.
//!
//! ```text
//! .                 the history "first", which is all that releases up to 0.9.0 know
//! histories/NAME/   a separate history; its name is eight random hexadecimal digits
//! HISTORY           in either: header `Lineage`; without it, a history has no advantage over any other
//! ```

use std::collections::{BTreeMap, BTreeSet};

use nokv_core::vfs::{IoErrorKind, join};
use nokv_db::{Error, Result, Vfs};
use serde::{Deserialize, Serialize};

pub use self::survey::{Rivalry, Survey};
use crate::files::{is_damage, list, write_file};
use crate::format::{Archive, BaseName, Format, encode};
use crate::writer::{Holder, random};

mod remove;
mod survey;

/// The name of the history at the top of an address.
pub const FIRST_HISTORY: &str = "first";
/// The subdirectory of an address that holds the other histories.
pub const HISTORIES_DIR: &str = "histories";
const LINEAGE_FILE: &str = "HISTORY";

/// Why a server did not continue a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// Its directory was copied, moved or restored.
    Copy,
    /// It is a replica, and its master writes no history there.
    Replica,
    /// It has another database.
    Stranger,
    /// It seemed to be the original, but another server had gone on without it.
    Overtaken,
    /// It was promoted, and its old master went on or kept the lock.
    Promoted,
}

/// Where a separate history came from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The name of the history that its server did not continue.
    pub parent: String,
    /// Why not.
    pub cause: Cause,
    /// When it began.
    pub unix_ms: u64,
    /// How far the parent had come by then, and the history that a restore took.
    originals: BTreeMap<String, Extent>,
}

/// How far a history has come. It grows with each stored base or change file, whatever the clocks say.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Extent {
    base: Option<BaseName>,
    /// The change files after that base.
    files: usize,
}

/// How a history relates to the others. It is a file of its own, because release 0.9.0 rewrites the writer's record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    fork: Option<Fork>,
    /// Orders the operator's take-overs at this address. 0 if this history has had none.
    rank: u64,
    /// The other histories at that take-over. Each is replaced while its extent stays.
    replaces: BTreeMap<String, Extent>,
    /// Those of them that were copies and already outranked. They may go on.
    copies: BTreeSet<String>,
    /// The tenure that has ended in favour of a master, and the history of that master.
    closed: Option<(u64, String)>,
}

/// The backups of one line of servers: an original, its restarts and its promoted replicas.
#[derive(Clone)]
pub struct History<D> {
    /// Its files.
    pub archive: Archive<D>,
    pub(crate) holder: Option<Holder>,
    lineage: Lineage,
    /// It belongs to another user. It counts as a rival, and does not stop the other histories.
    is_denied: bool,
    /// These two are known only in a [`Survey`] of several histories.
    extent: Extent,
    last_ms: Option<u64>,
}

impl<D: Vfs> History<D> {
    fn unread(archive: Archive<D>) -> Self {
        Self {
            archive,
            holder: None,
            lineage: Lineage::default(),
            is_denied: false,
            extent: Extent::default(),
            last_ms: None,
        }
    }

    fn read(archive: Archive<D>) -> Result<Self> {
        let lineage = match archive.read(&archive.dir, LINEAGE_FILE) {
            Err(error) if is_damage(&error) => Lineage::default(),
            read => read?.0,
        };
        Ok(Self { holder: archive.holder()?, lineage, ..Self::unread(archive) })
    }

    /// What selects it in a command.
    pub fn name(&self) -> &str {
        &self.archive.history
    }

    /// The machine and the directory of its last writer, if they are known.
    pub fn host(&self) -> Option<&str> {
        self.holder.as_ref().map(|holder| &*holder.host)
    }

    /// `None` for the first history, or if its record is lost.
    pub const fn fork(&self) -> Option<&Fork> {
        self.lineage.fork.as_ref()
    }

    /// The last time for which it has stored anything.
    pub const fn last_ms(&self) -> Option<u64> {
        self.last_ms
    }

    /// The history in whose favour its last writer has ended it.
    pub(crate) fn closed_for(&self) -> Option<&str> {
        let (tenure, successor) = self.lineage.closed.as_ref()?;
        self.holder.as_ref().is_some_and(|holder| holder.tenure == *tenure).then_some(successor)
    }

    /// Ends `tenure` in favour of the history `successor`.
    pub(crate) fn close(&self, tenure: u64, successor: &str) -> Result<()> {
        let closed = Some((tenure, successor.to_owned()));
        self.archive.set_lineage(&Lineage { closed, ..self.lineage.clone() })
    }

    /// Its server knew that it was not the original, and the operator has not said otherwise.
    fn is_of_copy(&self) -> bool {
        let knew = |fork: &Fork| matches!(fork.cause, Cause::Copy | Cause::Replica | Cause::Stranger);
        self.lineage.rank == 0 && self.fork().is_some_and(knew)
    }

    /// Orders histories by how likely each is to be the one in production, from their records alone.
    pub(crate) fn prominence(&self) -> impl Ord + use<D> {
        (self.lineage.rank, !self.is_of_copy(), self.holder.as_ref().map(|holder| holder.unix_ms))
    }
}

pub(crate) fn draw_name() -> String {
    format!("{:08x}", random() >> 32)
}

impl<D: Vfs> Archive<D> {
    /// The files of the history `name` at this address.
    pub(crate) fn of_history(&self, name: &str) -> Self {
        if name == FIRST_HISTORY {
            return self.clone();
        }
        let dir = join(&join(&self.dir, HISTORIES_DIR), name);
        Self { history: name.to_owned(), ..Self::new(self.fs.clone(), &dir) }
    }

    pub(crate) fn separate_names(&self) -> Result<Vec<String>> {
        let is_name = |name: &String| name.len() == 8 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let entries = list(&self.fs, &join(&self.dir, HISTORIES_DIR))?;
        Ok(entries.into_iter().filter(|entry| entry.is_dir).map(|entry| entry.name).filter(is_name).collect())
    }

    /// Oldest first. An unused address has the first history, without any files.
    pub(crate) fn histories(&self) -> Result<Vec<History<D>>> {
        let names = self.separate_names()?;
        let first = History::read(self.clone())?;
        if names.is_empty() {
            return Ok(vec![first]);
        }

        let if_used = |history: History<D>| {
            Ok((history.holder.is_some() || history.archive.has_base()?).then_some(history))
        };
        let mut used = Vec::from_iter(if_used(first.clone())?);
        for name in names {
            match History::read(self.of_history(&name)).and_then(if_used) {
                Err(Error::Io { source, .. }) if source.kind == IoErrorKind::PermissionDenied => {
                    used.push(History { is_denied: true, ..History::unread(self.of_history(&name)) });
                }
                read => used.extend(read?),
            }
        }
        used.sort_by_key(|history| history.fork().map(|fork| fork.unix_ms));
        Ok(if used.is_empty() { vec![first] } else { used })
    }

    /// Returns whether any history at this address has finished a base.
    pub fn has_any_base(&self) -> Result<bool> {
        if self.has_base()? {
            return Ok(true);
        }
        let mut found = self.separate_names()?.into_iter().map(|name| self.of_history(&name).has_base());
        found.find(|has_base| *has_base != Ok(false)).unwrap_or(Ok(false))
    }

    pub(crate) fn set_lineage(&self, lineage: &Lineage) -> Result<()> {
        let bytes = encode(Format::First, LINEAGE_FILE.to_owned(), lineage, &[]);
        write_file(&self.fs, &self.dir, LINEAGE_FILE, &bytes)
    }
}
