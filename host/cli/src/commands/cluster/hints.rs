//! What to do instead of running a command for one database on a cluster.
//!
//! The hint is the same for `--workdir` and `--cluster`, so that neither refusal recommends the other flag.

use std::path::Path;

use nokv_server::directory::{Contents, contents};

use crate::args::Command;
use crate::store::db::not_a_database;
use crate::store::{Failure, Result};

pub(crate) const BACKUP: &str = "nokv cluster backup backs up a running cluster";
#[cfg(feature = "cluster")]
pub(crate) const PROMOTE: &str = "a cluster needs no promotion; name a standalone database with --workdir";
const ONE_NODE: &str = "pass the directory of one node or database with --workdir";
const STATS: &str = "use nokv cluster status, or pass the directory of one node or database with --workdir";

/// Returns the hint for a command that opens a database directory and does not take `--cluster`.
pub(crate) fn of(command: &Command) -> Option<&'static str> {
    match command {
        Command::Backup(_) => Some(BACKUP),
        Command::Stats(args) if args.expvar.is_none() => Some(STATS),
        #[cfg(feature = "redis")]
        Command::Checkpoint(args) if args.redis_addr.is_some() => None,
        Command::Checkpoint(_) => Some(BACKUP),
        Command::Manifest | Command::Vlog | Command::Regions | Command::Compact(_) | Command::Repair(_) => {
            Some(ONE_NODE)
        }
        _ => None,
    }
}

/// Fails with `hint` if `dir` holds a local cluster.
pub(crate) fn refuse_local_cluster(dir: &Path, hint: &str) -> Result<()> {
    if contents(dir) == Contents::LocalCluster
        && let Some(refusal) = not_a_database(&dir.to_string_lossy())
    {
        return Err(Failure { next: hint.to_owned(), ..refusal });
    }
    Ok(())
}
