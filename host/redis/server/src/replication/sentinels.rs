//! Redis Sentinel as the manager of this server.
//!
//! Sentinel finds replicas in their master's `INFO`, and never forgets one. If one becomes a master without
//! its order, it makes it a replica again, and the full sync erases all writes since. A server obeys, as
//! Redis does, because a failover needs that. A cluster takes no part in failovers, so it refuses.

use std::time::Instant;

use super::{Replication, is_replicaof};
use crate::commands::Command;
use crate::fail::{Answer, Fail};
use crate::server::clients::client::ClientRef;
use crate::server::state::Clients;
use crate::server::state::State;

const ADVICE: &str = "send SENTINEL REMOVE to every Sentinel";

/// Sentinel names its connections `sentinel-ID-cmd` and `sentinel-ID-pubsub`.
fn is_sentinel(client: &ClientRef) -> bool {
    let client = client.borrow();
    client.profile.name.starts_with(b"sentinel-") && client.profile.name.ends_with(b"-cmd")
}

/// Where a replica stood before it connected to its master.
#[derive(Clone, Copy)]
pub(super) struct Outage {
    since: Option<Instant>,
    offset: u64,
}

impl Replication {
    pub(super) const fn outage(&self) -> Outage {
        Outage { since: self.link.down_since, offset: self.offset }
    }

    /// Keeps the start time of `outage` if the link has ended at a failed command without applying anything.
    /// Sentinel takes `master_link_down_since_seconds` for the age of the data, and promotes no stale
    /// replica.
    pub(super) fn continue_outage_if_stuck(&mut self, outage: Outage) {
        if self.offset == outage.offset {
            self.link.down_since = outage.since;
        }
    }
}

impl Clients {
    /// Warns if `client` has promoted this server while a Sentinel manages it.
    pub(crate) fn warn_of_sentinels(&self, client: &ClientRef) {
        if !is_sentinel(client) && self.by_id.values().any(is_sentinel) {
            tracing::warn!(
                "Sentinel will make this server a replica again, which erases new writes: {ADVICE}"
            );
        }
    }
}

impl State {
    /// The address for the master's list of replicas. An empty host stands for the source of the connection.
    pub(super) fn announced_address(&self) -> (String, u16) {
        let port = match self.config.replicated.announced_port {
            port @ 1.. => port,
            _ if self.config.tls.port != 0 && self.config.tls.for_replication => self.config.tls.port,
            _ => self.access.tcp_port,
        };
        (self.config.replicated.announced_host.clone(), port)
    }

    /// Refuses Sentinel's order to make a cluster a replica. This happens before the command is queued, so
    /// that the `CLIENT KILL` in the same transaction does not run either.
    #[inline]
    pub(crate) fn check_demotion(&self, client: &ClientRef, command: &Command) -> Answer<()> {
        if self.is_gateway() && is_replicaof(command) && !self.is_replica() && is_sentinel(client) {
            tracing::warn!("refused Sentinel's order to make this cluster a replica: {ADVICE}");
            return Err(Fail::of("ERR Sentinel cannot make a cluster a replica"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use crate::commands::Table;
    use crate::replication::Replication;
    use crate::server::remote::Topology;
    use crate::testing::Bench;

    #[test]
    fn replica_reports_the_configured_priority_and_address() {
        let mut bench = Bench::new();
        assert_eq!(bench.server.state.announced_address(), (String::new(), 6380));
        let settings = "slave-priority 7 replica-announced no replica-announce-ip a replica-announce-port 9";
        assert_eq!(bench.run(&format!("CONFIG SET {settings}")), "+OK");
        assert_eq!(bench.run("REPLICAOF master 1"), "+OK");
        assert!(bench.run("INFO replication").contains("slave_priority:0"), "it has no copy yet");
        bench.server.state.begin_history_at(crate::replication::new_id(), 0, None);
        let info = bench.run("INFO replication");
        assert!(info.contains("slave_priority:7") && info.contains("replica_announced:0"), "{info}");
        assert_eq!(bench.server.state.announced_address(), ("a".to_owned(), 9));
    }

    #[test]
    fn only_a_link_that_applies_something_ends_an_outage() {
        let since = Some(Instant::now());
        for (applied_bytes, down_since) in [(0, since), (14, None)] {
            let mut replication = Replication::new();
            replication.link.down_since = since;
            let outage = replication.outage();

            replication.link.down_since = None;
            replication.offset += applied_bytes;
            replication.continue_outage_if_stuck(outage);
            assert_eq!(replication.link.down_since, down_since);
        }
    }

    #[test]
    fn sentinel_may_redirect_a_following_cluster_but_not_demote_one() {
        let mut bench = Bench::new();
        let operator = bench.connect();
        assert_eq!(bench.run("CLIENT SETNAME sentinel-0123abcd-cmd"), "+OK");
        let state = &mut bench.server.state;
        let command = Table::shared().find(b"slaveof").expect("a command");
        assert!(state.check_demotion(&bench.client, command).is_ok());
        state.topology = Topology::Gateway;
        assert!(state.check_demotion(&bench.client, command).is_err());
        assert!(state.check_demotion(&operator, command).is_ok());
        state.config.replicated.master = Some(("master".to_owned(), 1));
        assert!(state.check_demotion(&bench.client, command).is_ok());
    }
}
