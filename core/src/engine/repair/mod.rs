//! Offline repair of a corrupt database, with a plan that can be reviewed first.
//!
//! The database must be closed. [`plan_repair`] is read-only; [`apply_repair`] executes the plan. Opening
//! never repairs.
//!
//! 1. What cannot be read is left out, and each step says what that loses. Nothing is deleted: a file that is
//!    replaced or left out gets the ending `.damaged`.
//! 2. Entries in the intact blocks of a corrupt table go to a new table in the same level. An entry with an
//!    unreadable value becomes a purge, so that no older value reappears. The keys of lost blocks are
//!    unknown, so their older or deleted values may reappear; the step reports this.
//! 3. A WAL that cannot be replayed is replaced by a table built from its valid prefix.
//! 4. If manifest edits are lost, unlisted tables are adopted. Unless they are all newer than the rest, all
//!    tables are merged by seq. So are tables that have the writes of a key in the wrong order. The next open
//!    deletes the inputs.
//! 5. If the database has Redis data, the key ranges that lose entries are left in a file: see `losses.rs`.
//! 6. Before any other change, the directory gets the empty file [`REPAIRED_FILE`], and keeps it.
//!
//! | step of applying | crash after it leaves |
//! |---|---|
//! | a. new tables, durable | orphan tables; planning again gives the same plan |
//! | b. headers of value-log segments rewritten, each by a rename | the same plan without that step |
//! | c. damaged files linked (or copied) to their new names, and the file of lost ranges, durable | the same plan |
//! | d. a new manifest, then `CURRENT`, durable | the repaired database, old names beside the new ones |
//! | e. the old names unlinked | nothing to do |

mod adopt;
mod apply;
mod families;
mod log;
mod losses;
mod merge;
mod survey;
mod survey_logs;
mod values;

use alloc::string::String;
use alloc::vec::Vec;

pub use apply::apply_repair;
pub use survey::plan_repair;

use crate::error::{IoContext, IoOp, Result};
use crate::manifest::{CleanClose, ManifestState};
use crate::sync::Arc;
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};
use crate::wal::Cut;
use nokv_formats::TableMeta;

/// Marks a database that may lack entries. A cluster's node must not vote or serve from it.
pub const REPAIRED_FILE: &str = "REPAIRED";

/// Creates an empty file durably, unless it exists.
///
/// # Errors
/// I/O errors.
pub fn create_marker(fs: &impl Vfs, dir: &str, name: &str) -> Result<()> {
    let path = join(dir, name);
    let file = match fs.create(&path) {
        Err(error) if error.kind == IoErrorKind::AlreadyExists => fs.open(&path, OpenMode::ReadWrite),
        created => created,
    };
    file.at(IoOp::Create.name(), &path)?.sync().at(IoOp::Sync.name(), &path)?;
    if fs.capabilities().directory_sync { fs.sync_dir(dir).at(IoOp::SyncDir.name(), dir) } else { Ok(()) }
}

/// One step of a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairStep {
    /// The file that it is about.
    pub file: String,
    /// What is done about it, and why.
    pub what: String,
    /// What is lost by it; empty if nothing.
    pub lost: String,
}

/// The steps needed to make a corrupt database open again.
#[derive(Debug, Clone)]
pub struct RepairPlan {
    /// What is done; empty for a healthy database.
    pub steps: Vec<RepairStep>,
    /// The torn WAL tail after the last synced write, if any. It is not a step, because the next open
    /// truncates it.
    pub cut: Option<Cut>,
    work: Work,
}

impl RepairPlan {
    /// Is there nothing to do?
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}

/// A table to rewrite without its lost entries.
#[derive(Debug, Clone)]
struct Rewrite {
    level: u8,
    ingest: bool,
    meta: Arc<TableMeta>,
}

/// The actions that implement the plan's steps.
#[derive(Debug, Clone)]
struct Work {
    /// The repaired state: the unchanged tables, and no WAL if it is converted to a table.
    state: ManifestState,
    /// The format number for `CURRENT`. It follows from the values, because the old file may be lost.
    format: u16,
    rewrites: Vec<Rewrite>,
    /// Whether the tables must be merged, because they are in no valid order.
    merges: bool,
    /// The bounds of the old WAL, if it is to be replaced by a table.
    fold: Option<LogBounds>,
    /// Value-log segments whose header is written anew.
    headers: Vec<(u16, u32)>,
    /// Files that get another name; they are unlinked at the end.
    aside: Vec<String>,
    /// Files that are kept under another name too, because they are replaced.
    copied: Vec<String>,
    /// The key ranges that lose entries.
    losses: losses::Losses,
}

/// Where a log starts, and what is known about its end.
#[derive(Debug, Clone)]
struct LogBounds {
    floor: u32,
    clean: Option<CleanClose>,
}
