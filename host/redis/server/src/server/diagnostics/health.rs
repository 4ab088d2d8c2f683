//! The server's conditions. They come from the same states as its replies to `PING`, `ROLE` and `INFO`.

use nokv_db::internal::conditions::{Condition, Reporter, Severity};
use nokv_db::stats::BackupStatistics;

use crate::commands::Command;
use crate::fail::{Answer, Fail};
use crate::replication::LinkState;
use crate::replication::report::Outage;
use crate::server::access::ports::CLOSED_PORT_ADVICE;
use crate::server::state::Server;
use crate::server::state::State;

#[derive(Default)]
pub(crate) struct Health {
    reporter: Reporter,
    /// The deleted collections that the running cleanup has taken over.
    pub swept_collections: usize,
    /// The master of the last handshake, if it is a node of a Redis Cluster.
    pub shard: Option<(String, u16)>,
    pub(in crate::server) excess: crate::server::memory::over_limit::Excess,
    pub(in crate::server) backup: Option<std::sync::Arc<std::sync::Mutex<BackupStatistics>>>,
    pub(in crate::server) standing: Option<super::role_status::SharedStanding>,
}

const NO_BACKUP: &str = "nokv-backup is set, but only the program nokv runs it: nothing is backed up";

impl State {
    fn ignores_backup(&self) -> bool {
        self.diagnostics.health.backup.is_none() && self.config.backup.address.is_some()
    }

    pub(crate) fn backup_statistics(&self) -> Option<BackupStatistics> {
        if self.ignores_backup() {
            return Some(BackupStatistics {
                status: "err",
                error: Some(NO_BACKUP.to_owned()),
                ..Default::default()
            });
        }
        Some(self.diagnostics.health.backup.as_ref()?.lock().ok()?.clone())
    }

    fn replication_condition(&self) -> Option<Condition> {
        // All gateways of a cluster share their role, so no other one would serve.
        let refuses = (self.persistence.loading.is_some() || self.is_stale()) && self.is_standalone();
        let severity = if refuses { Severity::Unready } else { Severity::Warning };
        if self.persistence.loading.is_some() {
            return Some(Condition::new("loading", severity, "the server is loading a dump", "wait"));
        }
        let Some((host, port)) = &self.config.replicated.master else {
            let cause = "writes are refused: too few replicas";
            let action = "start them, or lower min-replicas-to-write";
            return self
                .denies_writes()
                .map(|_| Condition::new("replicas", Severity::Warning, cause, action));
        };
        let link = &self.replication.link;
        let (why, action) = match (link.state, &link.outage) {
            (LinkState::Up, _) => return None,
            (LinkState::Syncing, None | Some(Outage::Connection(_))) => ("a full sync is running", "wait"),
            (_, Some(outage)) => outage.cause_and_action(),
            (_, None) => ("it is connecting", "check the master and the network"),
        };
        let cause = format!("this replica is not in sync with its master at {host}:{port}: {why}");
        Some(Condition::new("master_link", severity, cause, action))
    }

    fn shard_condition(&self) -> Option<Condition> {
        let (host, port) = self.diagnostics.health.shard.as_ref()?;
        (self.diagnostics.health.shard == self.config.replicated.master).then(|| {
            let cause =
                format!("{host}:{port} is a node of a Redis Cluster: only the keys of its shard arrive");
            Condition::new("one_shard", Severity::Warning, cause, "import a dump of each shard instead")
        })
    }

    pub(in crate::server) fn report_conditions(&self) {
        let warning = |name, cause: &str, action| Condition::new(name, Severity::Warning, cause, action);
        let all = [
            self.contact_condition(),
            self.replication_condition(),
            self.replication.resync.failover.is_some().then(|| {
                if self.replication.is_switch_in_doubt() {
                    let action = "make the replica reachable, or decide by force with REPLICAOF";
                    warning(
                        "failover",
                        "writes wait until it is known whether the replica has taken over",
                        action,
                    )
                } else {
                    warning(
                        "failover",
                        "writes are paused for FAILOVER",
                        "check the replica, or send FAILOVER ABORT",
                    )
                }
            }),
            self.replication.is_role_unwritten().then(|| {
                let action = "free space in dir, or put the role into the configuration";
                warning(
                    "failover",
                    "a restart would undo this server's role: replica.role cannot be written",
                    action,
                )
            }),
            self.shard_condition(),
            self.diagnostics.health.excess.condition(),
            self.ignores_backup()
                .then(|| warning("backup", NO_BACKUP, "use nokv redis, or take checkpoints")),
            self.persistence
                .saver
                .failure
                .is_some()
                .then(|| warning("dump", "the last dump has failed", "see the log, then repeat BGSAVE")),
            self.persistence.saver.stale.as_ref().map(|why| warning("dump", why, "move the old dump away")),
            self.closed_port()
                .map(|why| Condition::new("closed_port", Severity::Degraded, why, CLOSED_PORT_ADVICE)),
            self.persistence
                .eraser
                .has_failed
                .then(|| warning("erasure", "the last erasure has failed", "see the log, then repeat it")),
        ];
        self.diagnostics
            .health
            .reporter
            .report(all.into_iter().flatten().chain(self.replication.link_conditions()));
    }
}

impl Server {
    /// Fails `PING` while a storage failure stops all writes, as Redis does, so that proxies notice.
    #[inline]
    pub(in crate::server) fn check_storage(&mut self, command: &Command) -> Answer<()> {
        if command.name == "ping"
            && self.state.is_standalone()
            && let Some(cause) = self.keys.txn().backend().failure()
        {
            return Err(Fail::text(format!(
                "MISCONF the storage has failed; check the disk and restart the server: {cause}"
            )));
        }
        Ok(())
    }
}
