//! Turns the engine's problems into conditions, for a library, a server, a node and the web page.

use nokv_core::engine::Problem;
use nokv_core::{MemIndex, Vfs};
use nokv_db::Db;
use nokv_db::internal::conditions::{Condition, Severity, log_changes};

/// Converts a problem of the engine to a condition. Only a failure makes a process unready: with a full disk
/// or a damaged block, it still reads.
fn condition(problem: Problem) -> Condition {
    use Severity::{Degraded, Failed, Unhealthy, Warning};
    let (name, severity, cause, action) = match problem {
        Problem::Failed(error) if error.is_corrupt() => {
            ("storage", Unhealthy, error.to_string(), "restore a backup or run nokv repair")
        }
        Problem::Failed(error) => ("storage", Failed, error.to_string(), "check the disk, and restart"),
        Problem::Corruption(error) => {
            let action = "restore a backup or run nokv repair; in a cluster, replace the node";
            ("corruption", Unhealthy, format!("a read found damaged data: {error}"), action)
        }
        Problem::ReadError(error) => {
            ("read_errors", Unhealthy, format!("reads fail: {error}"), "check the disk")
        }
        Problem::WritesRefused(error) => {
            let action = if error.is_no_space() { "delete data, or free space" } else { "raise ulimit -n" };
            ("writes_refused", Unhealthy, format!("writes are refused: {error}"), action)
        }
        Problem::WriteStall(ms) => {
            let cause = format!("writes have waited for background work for {} s", ms / 1000);
            ("write_stall", Degraded, cause, "check the disk, and any limit on background work")
        }
        Problem::Background(error) => {
            ("background", Warning, format!("background work is blocked: {error}"), "check the disk")
        }
        Problem::GcRefused(cause) => ("value_log", Warning, cause, "run nokv check"),
        Problem::LowSpace(free) => {
            ("disk_space", Warning, format!("only {} MiB of disk space are free", free >> 20), "free space")
        }
    };
    Condition::new(name, severity, cause, action).measured()
}

pub(crate) fn conditions<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Vec<Condition> {
    db.engine().problems().into_iter().map(condition).collect()
}

/// Logs the start and the end of a database's conditions, with or without a metrics server.
#[derive(Default)]
pub struct StorageLog(Vec<Condition>);

impl StorageLog {
    /// Logs the conditions that have begun or ended, and returns those that hold. Call it periodically.
    pub fn poll<V: Vfs, I: MemIndex>(&mut self, db: &Db<V, I>) -> &[Condition] {
        let before = std::mem::replace(&mut self.0, conditions(db));
        log_changes(&before, &self.0);
        &self.0
    }
}
