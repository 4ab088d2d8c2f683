//! The section `Replication`. Sentinel reads its lines in order, so `role` comes first.

use std::time::Instant;

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Bytes, Count, Identifier, Seconds};

use super::text::{Info, or_unknown};
use crate::commands::{Answer, Call};
use crate::replication::LinkState;
use crate::server::state::State;

nokv_db::statistics! {
    /// A replica's link to its master. A time is -1 if it is unknown.
    #[derive(Default)]
    struct Link {
        /// Time since anything arrived, while the link is up.
        silent_seconds: Option<i64> = Seconds.info("master_last_io_seconds_ago"),
        /// Whether a full sync is running.
        is_syncing: Option<bool> = Count.info("master_sync_in_progress"),
        /// The offset up to which the stream has arrived.
        read_offset: Option<u64> = Identifier.info("slave_read_repl_offset"),
        /// The offset up to which it is applied.
        offset: Option<u64> = Identifier.info("slave_repl_offset"),
        /// What has arrived of the running full sync.
        sync_bytes: Option<u64> = Bytes.info("master_sync_read_bytes"),
        /// Time since anything of that sync arrived.
        sync_silent_seconds: Option<i64> = Seconds.info("master_sync_last_io_seconds_ago"),
        /// Time since the link went down.
        down_seconds: Option<i64> = Seconds.info("master_link_down_since_seconds"),
    }

    struct Replicas {
        /// Connected replicas, including those in a full sync.
        connected: usize = Count.info("connected_slaves"),
        /// Replicas that count for `min-replicas-to-write`, if that is set.
        good: Option<u64> = Count.info("min_slaves_good_slaves"),
    }

    struct Stream {
        /// The offset of the replication stream.
        offset: u64 = Identifier.info("master_repl_offset"),
        /// The first offset after the history of the previous id; -1 without one.
        second_offset: i64 = Identifier.info("second_repl_offset"),
        /// Whether there is a backlog.
        has_backlog: bool = Count.info("repl_backlog_active"),
        /// The first offset in the backlog.
        backlog_offset: u64 = Identifier.info("repl_backlog_first_byte_offset"),
        /// Size of the backlog.
        backlog_bytes: u64 = Bytes.info("repl_backlog_histlen"),
    }
}

pub(super) fn section(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    let state = &*call.state;
    out.field("role", if state.is_replica() || state.is_cut_off() { "slave" } else { "master" });
    if state.is_cut_off() && !state.is_replica() {
        out.field("master_host", "?");
        out.field("master_port", 0);
        out.field("master_link_status", "down");
        out.statistics(&Link {
            down_seconds: Some(or_unknown(Some(state.silence_ms() / 1000))),
            ..Link::default()
        });
    }
    if let Some((host, port)) = &state.config.replicated.master {
        out.field("master_host", host);
        out.field("master_port", port);
        link(state, out);
    }
    replicas(state, out);

    let of = &state.replication;
    out.field("master_failover_state", of.failover_state());
    out.field("master_replid", &of.id);
    out.field("master_replid2", of.before.as_ref().map_or_else(|| "0".repeat(40), |(id, _)| id.clone()));
    let start = of.backlog_start();
    out.statistics(&Stream {
        offset: of.offset,
        second_offset: or_unknown(of.before.as_ref().map(|(_, offset)| offset + 1)),
        has_backlog: of.backlog.is_some(),
        backlog_offset: start.map_or(0, |start| start + 1),
        backlog_bytes: start.map_or(0, |start| of.offset - start),
    });
    out.field("repl_backlog_size", state.config.replicated.backlog_bytes);
    Ok(())
}

fn link(state: &State, out: &mut Info) {
    let of = &state.replication;
    let is_up = of.link.state == LinkState::Up;
    let is_syncing = of.link.state == LinkState::Syncing;
    let ago = |since: Option<Instant>| or_unknown(since.map(|since| since.elapsed().as_secs()));
    out.field("master_link_status", if is_up { "up" } else { "down" });
    out.statistics(&Link {
        silent_seconds: Some(ago(of.link.heard.filter(|_| is_up))),
        is_syncing: Some(is_syncing),
        read_offset: Some(of.link.read_offset.max(of.offset)),
        offset: Some(of.offset),
        sync_bytes: is_syncing.then_some(of.resync.syncs.received_bytes),
        sync_silent_seconds: is_syncing.then(|| ago(of.link.heard)),
        down_seconds: (!is_up).then(|| ago(of.link.down_since)),
    });

    if let Some(failure) = &of.link.failure {
        out.field("nokv_master_link_error", failure.replace(['\r', '\n'], " "));
    }
    if let Some(remote) = state.remote_statistics() {
        if remote.is_standby {
            out.field("nokv_repl_offsets_estimated", 1);
        }
        if let Some(address) = remote.follower {
            out.field("nokv_following_gateway", address);
        }
    }

    // Sentinel must never promote a gateway, because a cluster cannot have replicas. Nor a server without a
    // whole copy, whose master would then lose its data to it.
    let settings = &state.config.replicated;
    let priority = if state.is_standalone() && state.has_whole_copy() { settings.priority } else { 0 };
    out.field("slave_priority", priority);
    out.field("slave_read_only", u8::from(settings.is_read_only || state.is_gateway()));
    out.field("replica_announced", u8::from(settings.is_announced));
}

fn replicas(state: &State, out: &mut Info) {
    let replicas = state.replication.replicas_shown();
    let good = state.config.replicated.requires_replicas().then(|| state.count_good_replicas());
    out.statistics(&Replicas { connected: replicas.len(), good });
    for (at, (of, (_, replica))) in replicas.iter().zip(state.replication.replicas()).enumerate() {
        let state = replica.state();
        let port = of.port;
        let offset = of.offset;
        // A replica acknowledges nothing during its full sync.
        let lag = if of.is_online { of.silent_seconds } else { 0 };
        out.line(format_args!(
            "slave{at}:ip={},port={port},state={state},offset={offset},lag={lag}",
            of.address
        ));
    }
}
