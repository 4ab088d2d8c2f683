//! Whether a gateway is cut off from its cluster, or from data that another gateway reaches.
//! This one state decides what clients and proxies are told.
//!
//! | | while it is cut off |
//! |---|---|
//! | connections | closed once, after their running commands, so that subscribers and blocked clients leave too |
//! | data commands, Pub/Sub, `PING` | `CLUSTERDOWN`, before they run |
//! | role | a replica whose link is down |
//! | topology | `cluster_state:fail`, and another gateway as the master |

use nokv_db::internal::conditions::{Condition, Severity};

use crate::commands::{Command, Flags};
use crate::fail::{Answer, Fail};
use crate::server::clients::client::take_multi;
use crate::server::clients::client::{ClientRef, Close};
use crate::server::state::State;

/// After this long without contact, Sentinel clients are sent elsewhere. A gateway normally hears from its
/// cluster every second.
pub(crate) const SUSPECT_MS: u64 = 3000;
/// After this long without contact, the gateway is cut off. It is longer than an election.
const CUT_OFF_MS: u64 = 6000;
/// To be cut off, the gateway must also have run this many ticks since [`SUSPECT_MS`], because the silence
/// may be a pause of its own process.
const SUSPECT_TICKS_MIN: u32 = 20;

/// The error of a gateway that is cut off. Clients retry after it, so it is only for commands that had no
/// effect.
const CLUSTER_DOWN: &str = "CLUSTERDOWN this gateway is cut off from its cluster";

#[derive(Default)]
pub(super) struct Contact {
    suspect_ticks: u32,
    is_cut_off: bool,
    /// The clients that are still to be disconnected.
    leaving: Vec<u64>,
}

impl Contact {
    /// Updates whether the gateway is cut off, and returns whether that has changed.
    fn tick(&mut self, silence_ms: u64, is_behind: bool) -> bool {
        self.suspect_ticks = if silence_ms < SUSPECT_MS { 0 } else { self.suspect_ticks.saturating_add(1) };
        let is_cut_off = is_behind || silence_ms >= CUT_OFF_MS && self.suspect_ticks >= SUSPECT_TICKS_MIN;
        std::mem::replace(&mut self.is_cut_off, is_cut_off) != is_cut_off
    }
}

/// Whether a command needs the cluster, or is taken as a sign that the cluster works.
fn needs_cluster(command: &Command) -> bool {
    [Flags::READ, Flags::WRITE, Flags::SCRIPT, Flags::BLOCKING]
        .into_iter()
        .any(|flag| command.flags.has(flag))
        || matches!(
            command.name,
            "ping" | "watch" | "exec" | "publish" | "spublish" | "subscribe" | "psubscribe" | "ssubscribe"
        )
}

impl State {
    /// For how long the cluster has not answered.
    pub(crate) fn silence_ms(&self) -> u64 {
        self.remote_statistics().map_or(0, |statistics| statistics.silence_ms)
    }

    /// Returns whether the gateway is cut off. That ends with the cluster's first answer, without waiting for
    /// a tick.
    #[inline]
    pub(crate) fn is_cut_off(&self) -> bool {
        self.remote_status.contact.is_cut_off
            && (self.remote_status.own.is_behind || self.silence_ms() >= CUT_OFF_MS)
    }

    pub(crate) fn contact_condition(&self) -> Option<Condition> {
        let severity = if self.is_cut_off() { Severity::Unready } else { Severity::Warning };
        let cause = match self.remote_status.missed_nodes.first() {
            Some(node) => {
                format!("the Redis gateway cannot reach the data on node {node}, but another gateway can")
            }
            None if self.is_cut_off() => "the Redis gateway is cut off from the cluster".to_owned(),
            None => return None,
        };
        let action =
            "check the nodes, and this gateway's network; if the cluster was wiped, restart this gateway";
        Some(Condition::new("cut_off", severity, cause, action))
    }

    /// Updates the cut-off state. When it begins, closes each connection after its running command. Called on
    /// each tick.
    pub(super) fn check_contact(&mut self) {
        let silence_ms = self.silence_ms();
        let contact = &mut self.remote_status.contact;
        if contact.tick(silence_ms, self.remote_status.own.is_behind) {
            contact.leaving = if contact.is_cut_off {
                self.clients.by_id.keys().copied().collect()
            } else {
                Default::default()
            };
        }
        contact.leaving.retain(|id| {
            let Some(mut client) = self.clients.by_id.get(id).map(|client| client.borrow_mut()) else {
                return false;
            };
            let awaits_reply = client.is_in_flight() && client.blocked.is_none();
            if !awaits_reply {
                client.end(Close::AfterReplies);
            }
            awaits_reply
        });
    }

    /// Refuses a command while the gateway is cut off. A refused `EXEC` ends its transaction.
    #[inline]
    pub(crate) fn check_cluster(&self, client: &ClientRef, command: &Command) -> Answer<()> {
        if self.is_cut_off() && needs_cluster(command) {
            take_multi(client, command);
            return Err(Fail::of(CLUSTER_DOWN));
        }
        Ok(())
    }

    /// Returns the error for a unit that has had no effect. While the gateway is cut off, an unavailable
    /// store becomes `CLUSTERDOWN`, which clients retry.
    pub(crate) fn retryable(&self, fail: Fail) -> Fail {
        match fail {
            Fail::Store(error @ nokv_core::Error::Unavailable(_)) if self.is_cut_off() => {
                Fail::text(format!("{CLUSTER_DOWN}: {error}"))
            }
            other => other,
        }
    }

    /// Whether Redis Cluster clients are served as such.
    pub(crate) fn shows_cluster(&self) -> bool {
        !self.is_standalone() && !self.config.hides_cluster
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tick_cuts_off_after_six_silent_seconds_but_not_after_a_pause_of_the_process() {
        let mut contact = Contact::default();
        assert!(![500, 60_000, 60_100, 0].into_iter().any(|silence_ms| contact.tick(silence_ms, false)));
        let changes: Vec<_> =
            (0..100).map(|tick| 100 * tick).chain([0]).filter(|ms| contact.tick(*ms, false)).collect();
        assert_eq!(changes, [CUT_OFF_MS, 0]);
    }
}
