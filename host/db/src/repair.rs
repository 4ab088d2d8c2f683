//! Repairs a corrupt database in two phases: [`plan`] lists the steps and the data that each loses, and
//! [`apply`] performs them.
//!
//! ```no_run
//! # use nokv_db as nokv;
//! # fn main() -> nokv::Result<()> {
//! let fs = nokv::StdFs::new();
//! let plan = nokv::repair::plan(&fs, "data")?;
//! for step in &plan.steps {
//!     println!("{}: {}; lost: {}", step.file, step.what, step.lost);
//! }
//! nokv::repair::apply(&fs, "data", &plan)
//! # }
//! ```

use nokv_core::vfs::{IoErrorKind, join};
use nokv_core::{Error, Result, Vfs};

pub use nokv_core::engine::{RepairPlan, RepairStep};

/// Plans the steps that make the database in `dir` openable again with all recoverable data. Changes no data.
/// Holds the lock file, if there is one, while planning.
///
/// # Errors
/// [`Error::Locked`] if the database is open. Also fails if `dir` holds no database, if its files have a
/// newer format, or on an I/O error.
pub fn plan<V: Vfs>(fs: &V, dir: &str) -> Result<RepairPlan> {
    let path = join(dir, "LOCK");
    let _lock = match fs.size(&path) {
        Ok(_) => Some(fs.lock(&path).map_err(|error| match error.kind {
            IoErrorKind::WouldBlock => Error::Locked {
                file: path.clone(),
                pid: u32::try_from(error.code).ok().filter(|pid| *pid != 0),
            },
            IoErrorKind::InvalidInput => {
                Error::InvalidArgument(format!("{path} is a symbolic link: repair a copy of the files"))
            }
            _ => Error::io("lock", &path, error),
        })?),
        Err(_) => None,
    };
    nokv_core::engine::plan_repair(fs, dir)
}

/// Performs the steps of `plan`. Damaged and excluded files get the suffix `.damaged`. Intact tables that it
/// has merged are deleted by the next open. After an interruption at any point, plan and apply again.
///
/// # Errors
/// [`Error::Locked`] if the database is open; [`Error::InvalidArgument`] if the directory changed after
/// planning; [`Error::Io`].
pub fn apply<V: Vfs>(fs: &V, dir: &str, plan: &RepairPlan) -> Result<()> {
    nokv_core::engine::apply_repair(fs, dir, plan)
}
