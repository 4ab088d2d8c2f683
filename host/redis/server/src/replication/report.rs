//! What operators see of replication: counters, metrics and conditions.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use nokv_db::internal::conditions::{Condition, Severity};
use nokv_db::stats::{RedisMaster, RedisReplication};

use super::LinkState;
use super::replicas::Replica;
use crate::replication::Replication;
use crate::server::state::State;

/// A replica that is further behind is worth a warning.
const LAG_SECONDS_MAX: u64 = 10;
const LAG_SAMPLES_MAX: usize = 3600;
/// This many full syncs of one link within an hour cause a warning.
const REPEATED_SYNCS: usize = 3;
const HOUR: Duration = Duration::from_secs(3600);
const RECENT_SYNCS_MAX: usize = 64;

/// The syncs since the start, or since `CONFIG RESETSTAT`.
#[derive(Default)]
pub(crate) struct Syncs {
    /// The full syncs that this server has begun to receive, and what has arrived of the last.
    pub received: u64,
    pub received_bytes: u64,
    /// The latest full syncs in both directions, each with a description of its link.
    recent: VecDeque<(String, Instant)>,
}

impl Syncs {
    pub(super) fn note_full(&mut self, link: String) {
        self.recent.push_front((link, Instant::now()));
        self.recent.truncate(RECENT_SYNCS_MAX);
    }

    fn repeating_link(&self) -> Option<&String> {
        let links = self.recent.iter().take_while(|(_, at)| at.elapsed() < HOUR).map(|(link, _)| link);
        links.clone().find(|link| links.clone().filter(|other| other == link).count() >= REPEATED_SYNCS)
    }
}

/// The master's offsets that a replica has yet to acknowledge, sampled once a second.
#[derive(Default)]
pub(super) struct Lag(VecDeque<(u64, Instant)>);

impl Lag {
    pub fn update(&mut self, offset: u64, acked: u64) {
        let passed = self.0.partition_point(|(sampled, _)| *sampled <= acked);
        self.0.drain(..passed);
        let is_due = self.0.back().is_none_or(|(_, at)| at.elapsed().as_secs() >= 1);
        if is_due && offset > acked && self.0.len() < LAG_SAMPLES_MAX {
            self.0.push_back((offset, Instant::now()));
        }
    }

    /// The age of the oldest write that the replica lacks.
    fn seconds(&self) -> u64 {
        self.0.front().map_or(0, |(_, at)| at.elapsed().as_secs())
    }
}

/// Why a replica's link is down. It holds no data of the master, because the metrics endpoint has no
/// credentials.
#[derive(Debug, Clone)]
pub(crate) enum Outage {
    Login,
    /// The error of the network or of the handshake.
    Connection(String),
    Sync,
    Rejected,
}

impl Outage {
    pub(crate) fn cause_and_action(&self) -> (&str, &'static str) {
        const DETAILS: &str = "see nokv_master_link_error in INFO replication";
        match self {
            Self::Login => ("the master refuses its password", "correct masterauth and masteruser"),
            Self::Connection(error) => (error, "check the master and the network"),
            Self::Sync => ("its full sync has failed", DETAILS),
            Self::Rejected => ("it cannot store what the master sends", DETAILS),
        }
    }
}

impl Replication {
    fn following_replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values().filter(|replica| replica.has_acked)
    }

    pub(crate) fn link_conditions(&self) -> impl Iterator<Item = Condition> {
        let warning = |name, cause: String, action| Condition::new(name, Severity::Warning, cause, action);
        let lagging = self.following_replicas().find(|replica| replica.lag.seconds() > LAG_SECONDS_MAX);
        let lag = lagging.map(|replica| {
            let cause = format!("the replica at {} is over {LAG_SECONDS_MAX} seconds behind", replica.name());
            warning("replica_lag", cause, "check its disk, its CPU and the network")
        });
        let link = self.resync.retention.absent().next().map(|name| {
            let cause = format!("the replica at {name} is disconnected");
            warning(
                "replica_link",
                cause,
                "start it; if it is gone for good, this ends after repl-backlog-ttl",
            )
        });
        let syncs = self.resync.syncs.repeating_link().map(|link| {
            let cause = format!("{REPEATED_SYNCS} or more full syncs {link} have begun within an hour");
            warning("full_syncs", cause, "see the logs of both servers, and check their free disk space")
        });
        let behind = (self.link.state == LinkState::Up && self.link.saturation.is_saturated()).then(|| {
            let cause = format!(
                "this replica is behind its master: the stream has not paused for {} seconds",
                super::saturation::WINDOW.as_secs()
            );
            warning(
                "master_lag",
                cause,
                "check the network and this server's load; the master reports the lag",
            )
        });
        [lag, link, syncs, behind].into_iter().flatten()
    }
}

impl State {
    pub(crate) fn replication_statistics(&self) -> RedisReplication {
        let lag_bytes = |replica: &Replica| self.replication.offset.saturating_sub(replica.acked);
        RedisReplication {
            is_link_down: self.is_replica() && self.replication.link.state != LinkState::Up,
            replicas: self.replication.following_replicas().count() as u64,
            lag_bytes: self.replication.following_replicas().map(lag_bytes).max().unwrap_or(0),
            lag_seconds: self
                .replication
                .following_replicas()
                .map(|replica| replica.lag.seconds())
                .max()
                .unwrap_or(0),
            full_syncs: self.diagnostics.counters.totals.full_syncs + self.replication.resync.syncs.received,
            backlog_disk_bytes: self.replication.resync.retention.disk_bytes(),
            role: if self.config.replicated.master.is_some() { "replica" } else { "master" },
            master: self.master_statistics(),
        }
    }

    fn master_statistics(&self) -> Option<RedisMaster> {
        let (host, port) = self.config.replicated.master.clone()?;
        let link = &self.replication.link;
        // A link that ends drops its input.
        let read_offset = if link.state == LinkState::Up { link.read_offset } else { 0 };
        Some(RedisMaster {
            host,
            port,
            link: match link.state {
                LinkState::Down | LinkState::Connecting => "down",
                LinkState::Syncing => "syncing",
                LinkState::Up => "up",
            },
            silent_seconds: link.heard.map(|heard| heard.elapsed().as_secs()),
            unapplied_bytes: read_offset.saturating_sub(self.replication.offset),
        })
    }
}
