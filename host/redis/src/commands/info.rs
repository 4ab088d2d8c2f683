//! `INFO` and its sections. Fields that this server cannot provide are omitted.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::time::Instant;

use nokv_core::formats::redis::SPACES;
use nokv_db::stats::Figures;

use super::{Answer, Call, Command, Flags, Reply, figures};
use crate::replication::LinkState;
use crate::server::remote::{KeyCount, Topic, queries};
use crate::server::state::State;

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "info",
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::KEYLESS),
    handler: info,
    group: "server",
    summary: "Reports the server's state and counters as sections of text.",
    usage: "[section [section ...]]",
    ..Command::NEW
}];

type Section = (&'static str, bool, fn(&mut Call<'_>, &mut String) -> Answer<()>);

/// Each section's name, whether it is shown by default, and its formatter.
const SECTIONS: &[Section] = &[
    ("Server", true, figures::server),
    ("Clients", true, clients),
    ("Memory", true, figures::memory),
    ("Persistence", true, persistence),
    ("Stats", true, stats),
    ("Replication", true, replication),
    ("CPU", true, figures::cpu),
    ("Modules", true, |_, _| Ok(())),
    ("Commandstats", false, command_stats),
    ("Errorstats", true, error_stats),
    ("Latencystats", false, latency_stats),
    ("Cluster", true, |call, out| {
        line(out, format_args!("cluster_enabled:{}", u8::from(call.state.shows_cluster())));
        Ok(())
    }),
    ("Keyspace", true, keyspace),
];

fn info(call: &mut Call<'_>) -> Answer<Reply> {
    let names: Vec<String> =
        call.args[1..].iter().map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    let has = |name: &str| names.iter().any(|given| given == name);
    let mut out = String::new();
    for (name, is_default, section) in SECTIONS {
        let is_meant = has(&name.to_ascii_lowercase())
            || (has("all") && *name != "Modules")
            || has("everything")
            || (*is_default && (names.is_empty() || has("default")));
        if is_meant {
            if !out.is_empty() {
                out.push_str("\r\n");
            }
            line(&mut out, format_args!("# {name}"));
            section(call, &mut out)?;
        }
    }
    Ok(Reply::Verbatim("txt", out))
}

pub(super) fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a `String` cannot fail.
    let _ = write!(out, "{text}\r\n");
}

/// Counts this server's clients: all, blocked, tracking, blocked with a timeout, subscribed, watching. Peers
/// rely on the order.
pub(crate) fn client_counts(state: &State) -> [usize; 6] {
    let mut blocked = 0;
    let mut timed = 0;
    let mut subscribed = 0;
    let mut watching = 0;
    for client in state.clients.by_id.values() {
        let client = client.borrow();
        blocked += usize::from(client.blocked.is_some() || client.is_postponed);
        timed += usize::from(client.blocked.as_ref().is_some_and(|blocked| blocked.until.is_some()));
        subscribed += usize::from(client.subscriptions() > 0);
        watching += usize::from(!client.watched.is_empty());
    }
    [state.clients.by_id.len(), blocked, state.clients.tracking.clients, timed, subscribed, watching]
}

fn clients(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    let state = &*call.state;
    let mut counts = client_counts(state);
    let mut input = 0;
    let mut output = 0;
    for answer in call.peer_answers(queries::COUNTS) {
        for (sum, count) in counts.iter_mut().zip(answer.split(' ')) {
            *sum = sum.saturating_add(count.parse().unwrap_or(0));
        }
    }
    let [connected, blocked, tracking, timed, subscribed, watching] = counts;

    for client in state.clients.by_id.values() {
        let client = client.borrow();
        input = client.input.bytes.max(input);
        output = client.waiting_bytes().max(output);
    }

    line(out, format_args!("connected_clients:{connected}"));
    if !state.is_standalone() {
        line(out, format_args!("nokv_gateway_clients:{}", state.clients.by_id.len()));
    }
    line(out, format_args!("cluster_connections:0"));
    line(out, format_args!("maxclients:{}", state.config.clients_max));
    line(out, format_args!("client_recent_max_input_buffer:{input}"));
    line(out, format_args!("client_recent_max_output_buffer:{output}"));
    line(out, format_args!("blocked_clients:{blocked}"));

    let waits = state.waits();
    for wait in &waits.by_cause {
        line(out, format_args!("waiting_clients_{}:{}", wait.cause, wait.clients));
    }
    line(out, format_args!("request_pool_bytes:{}", waits.pool_bytes));
    line(out, format_args!("tracking_clients:{tracking}"));
    line(out, format_args!("clients_in_timeout_table:{timed}"));
    line(out, format_args!("pubsub_clients:{subscribed}"));
    line(out, format_args!("watching_clients:{watching}"));
    line(out, format_args!("total_blocking_keys:{}", state.clients.common.waiting.keys()));
    Ok(())
}

fn persistence(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    let durable = call.state.persistence.sync.as_ref().map(|sync| sync.durable()).unwrap_or_default();
    // Include the earlier commands of this transaction or pipeline.
    let changes = call.state.persistence.saver.changes + call.keys.effects().stream.changes;
    let status = |is_good: bool| if is_good { "ok" } else { "err" };
    let saver = &call.state.persistence.saver;
    let loading = &call.state.persistence.loading;
    let or_none =
        |seconds: Option<u64>| seconds.map_or(-1, |seconds| i64::try_from(seconds).unwrap_or(i64::MAX));

    line(out, format_args!("loading:{}", u8::from(loading.is_some())));
    line(out, format_args!("async_loading:0"));
    line(out, format_args!("rdb_changes_since_last_save:{changes}"));
    line(out, format_args!("rdb_bgsave_in_progress:{}", u8::from(saver.is_busy())));
    line(out, format_args!("rdb_last_save_time:{}", saver.at_unix));
    line(out, format_args!("rdb_last_bgsave_status:{}", status(saver.failure.is_none())));
    line(out, format_args!("rdb_last_bgsave_time_sec:{}", or_none(saver.seconds)));
    let current = saver.running_since().map(|since| since.elapsed().as_secs());
    line(out, format_args!("rdb_current_bgsave_time_sec:{}", or_none(current)));
    line(out, format_args!("rdb_saves:{}", saver.saves));
    line(out, format_args!("nokv_rdb_last_save_left_out:{}", saver.left_out));

    line(out, format_args!("aof_enabled:1"));
    let eraser = &call.state.persistence.eraser;
    line(out, format_args!("aof_rewrite_in_progress:{}", u8::from(eraser.is_busy())));
    line(out, format_args!("aof_rewrite_scheduled:{}", u8::from(eraser.is_scheduled())));
    line(out, format_args!("aof_last_bgrewrite_status:{}", status(!eraser.has_failed)));
    line(out, format_args!("aof_rewrites:{}", eraser.completed));

    let failure = durable.failure.or_else(|| call.keys.txn().backend().failure());
    line(out, format_args!("aof_last_write_status:{}", status(failure.is_none())));
    if let Some(failure) = failure {
        line(out, format_args!("nokv_storage_error:{}", failure.replace(['\r', '\n'], " ")));
    }

    if let Some(loading) = loading {
        line(out, format_args!("loading_loaded_bytes:{}", loading.bytes.load(Ordering::Relaxed)));
        line(out, format_args!("nokv_loading_loaded_keys:{}", loading.keys.load(Ordering::Relaxed)));
    }

    out.push_str(&call.state.backup_info());
    figures::files(call, out);
    Ok(())
}

fn stats(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    let expired_fields = call.keys.counts().expired_fields;
    let state = &call.state;
    let counters = &call.state.diagnostics.counters;

    line(out, format_args!("total_connections_received:{}", counters.connections));
    line(out, format_args!("total_commands_processed:{}", counters.commands));
    if !state.is_standalone() {
        line(out, format_args!("commands_at_leaders:{}", counters.at_leaders));
        for (reason, count) in state.remote.clone().iter().flat_map(|remote| remote.statistics().slow_routes)
        {
            line(out, format_args!("commands_in_gateway_{reason}:{count}"));
        }
    }
    line(out, format_args!("instantaneous_ops_per_sec:{}", counters.rate.per_second()));
    figures::traffic(call, out);
    line(out, format_args!("total_net_input_bytes:{}", counters.bytes_in));
    line(out, format_args!("total_net_output_bytes:{}", counters.bytes_out));
    line(out, format_args!("rejected_connections:{}", counters.refused));

    line(out, format_args!("sync_full:{}", state.replication.resync.syncs.full));
    line(out, format_args!("sync_partial_ok:{}", state.replication.resync.syncs.partial));
    line(out, format_args!("sync_partial_err:{}", state.replication.resync.syncs.partial_refused));

    // Redis and Valkey have different names for this counter.
    line(out, format_args!("expired_subkeys:{expired_fields}"));
    line(out, format_args!("expired_fields:{expired_fields}"));
    line(out, format_args!("evicted_clients:{}", counters.evicted_clients));
    line(out, format_args!("evicted_scripts:{}", state.scripts.cache.evicted));
    line(out, format_args!("prepared_reads_used:{}", state.diagnostics.prepared_reads.used));
    line(out, format_args!("prepared_reads_dropped:{}", state.diagnostics.prepared_reads.dropped));

    let waits = state.waits();
    for (name, count) in [counters.keys.info_fields(), waits.info_fields()].concat() {
        line(out, format_args!("{name}:{count}"));
    }
    for wait in &waits.by_cause {
        line(out, format_args!("total_wait_ms_{}:{}", wait.cause, wait.total_ms));
    }

    line(out, format_args!("pubsub_channels:{}", state.subscribed_count(Topic::Channel)));
    line(out, format_args!("pubsub_patterns:{}", state.subscribed_count(Topic::Pattern)));
    line(out, format_args!("pubsubshard_channels:{}", state.subscribed_count(Topic::Shard)));
    line(out, format_args!("latest_fork_usec:0"));
    line(out, format_args!("total_forks:0"));
    line(out, format_args!("migrate_cached_sockets:{}", state.migrations.count()));
    for (name, size) in ["keys", "items", "prefixes"].into_iter().zip(state.clients.tracking.sizes()) {
        line(out, format_args!("tracking_total_{name}:{size}"));
    }
    line(out, format_args!("total_error_replies:{}", counters.errors));
    line(out, format_args!("acl_access_denied_auth:{}", counters.auth_denied));
    for (name, count) in ["cmd", "key", "channel"].into_iter().zip(counters.acl_denied) {
        line(out, format_args!("acl_access_denied_{name}:{count}"));
    }
    Ok(())
}

fn replication(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    let state = &call.state;
    let of = &call.state.replication;
    let settings = &state.config.replicated;
    let ago = |since: Option<Instant>| since.map_or(-1, |since| since.elapsed().as_secs() as i64);

    line(
        out,
        format_args!("role:{}", if state.is_replica() || state.is_cut_off() { "slave" } else { "master" }),
    );

    if state.is_cut_off() && !state.is_replica() {
        line(out, format_args!("master_host:?"));
        line(out, format_args!("master_port:0"));
        line(out, format_args!("master_link_status:down"));
        line(out, format_args!("master_link_down_since_seconds:{}", state.silence_ms() / 1000));
    }

    if let Some((host, port)) = &settings.master {
        let is_up = of.link.state == LinkState::Up;
        line(out, format_args!("master_host:{host}"));
        line(out, format_args!("master_port:{port}"));
        line(out, format_args!("master_link_status:{}", if is_up { "up" } else { "down" }));
        line(out, format_args!("master_last_io_seconds_ago:{}", if is_up { ago(of.link.heard) } else { -1 }));
        line(out, format_args!("master_sync_in_progress:{}", u8::from(of.link.state == LinkState::Syncing)));
        line(out, format_args!("slave_read_repl_offset:{}", of.link.read_offset.max(of.offset)));
        line(out, format_args!("slave_repl_offset:{}", of.offset));
        if state.remote_statistics().is_some_and(|remote| remote.is_standby) {
            line(out, format_args!("nokv_repl_offsets_estimated:1"));
        }
        if of.link.state == LinkState::Syncing {
            line(
                out,
                format_args!("master_sync_read_bytes:{}", state.replication.resync.syncs.received_bytes),
            );
            line(out, format_args!("master_sync_last_io_seconds_ago:{}", ago(of.link.heard)));
        }
        if !is_up {
            line(out, format_args!("master_link_down_since_seconds:{}", ago(of.link.down_since)));
        }
        if let Some(failure) = &of.link.failure {
            line(out, format_args!("nokv_master_link_error:{}", failure.replace(['\r', '\n'], " ")));
        }
        if let Some(address) = state.remote_statistics().and_then(|remote| remote.follower) {
            line(out, format_args!("nokv_following_gateway:{address}"));
        }

        // Sentinel must never promote a gateway, because a cluster cannot have replicas. Nor a server without
        // a whole copy, whose master would then lose its data to it.
        let priority = if state.is_standalone() && state.has_whole_copy() { settings.priority } else { 0 };
        line(out, format_args!("slave_priority:{priority}"));
        line(out, format_args!("slave_read_only:{}", u8::from(settings.is_read_only || state.is_gateway())));
        line(out, format_args!("replica_announced:{}", u8::from(settings.is_announced)));
    }

    let replicas = state.replication.replicas_shown();
    line(out, format_args!("connected_slaves:{}", replicas.len()));
    if settings.requires_replicas() {
        line(out, format_args!("min_slaves_good_slaves:{}", state.count_good_replicas()));
    }
    for (at, (of, (_, replica))) in replicas.iter().zip(state.replication.replicas()).enumerate() {
        let state = replica.state();
        let port = of.port;
        let offset = of.offset;
        // A replica acknowledges nothing during its full sync.
        let lag = if of.is_online { of.silent_seconds } else { 0 };
        line(
            out,
            format_args!("slave{at}:ip={},port={port},state={state},offset={offset},lag={lag}", of.address),
        );
    }

    let (second_id, second_offset) = match &of.before {
        Some((id, offset)) => (id.clone(), (offset + 1).to_string()),
        None => ("0".repeat(40), "-1".to_owned()),
    };
    line(out, format_args!("master_failover_state:{}", state.replication.failover_state()));
    line(out, format_args!("master_replid:{}", of.id));
    line(out, format_args!("master_replid2:{second_id}"));
    line(out, format_args!("master_repl_offset:{}", of.offset));
    line(out, format_args!("second_repl_offset:{second_offset}"));
    line(out, format_args!("repl_backlog_active:{}", u8::from(of.backlog.is_some())));
    line(out, format_args!("repl_backlog_size:{}", settings.backlog_bytes));
    let (first, length) =
        state.replication.backlog_start().map_or((0, 0), |start| (start + 1, of.offset - start));
    line(out, format_args!("repl_backlog_first_byte_offset:{first}"));
    line(out, format_args!("repl_backlog_histlen:{length}"));
    Ok(())
}

fn command_stats(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    for entry in call.state.table.entries() {
        let Some(c) = call.state.diagnostics.counters.by_command.get(entry.index) else { continue };
        if c.calls == 0 && c.rejected == 0 {
            continue;
        }
        let micros = c.nanos / 1000;
        let mean = if c.calls == 0 { 0.0 } else { c.nanos as f64 / 1000.0 / c.calls as f64 };
        line(
            out,
            format_args!(
                "cmdstat_{}:calls={},usec={micros},usec_per_call={mean:.2},rejected_calls={},failed_calls={}",
                entry.full, c.calls, c.rejected, c.failed
            ),
        );
    }
    Ok(())
}

fn error_stats(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    for (code, count) in &call.state.diagnostics.counters.by_error {
        line(out, format_args!("errorstat_{code}:count={count}"));
    }
    Ok(())
}

fn latency_stats(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    for entry in call.state.table.entries() {
        let Some(c) =
            call.state.diagnostics.counters.by_command.get(entry.index).filter(|c| c.times.count > 0)
        else {
            continue;
        };
        let shown = call.state.config.percentiles.iter();
        let shown = shown.map(|percent| format!("p{percent}={:.3}", c.times.percentile(*percent)));
        let shown = shown.collect::<Vec<_>>().join(",");
        line(out, format_args!("latency_percentiles_usec_{}:{shown}", entry.full));
    }
    Ok(())
}

fn keyspace(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    for db in 0..SPACES as u8 {
        let count = match call.state.remote_statistics() {
            Some(remote) => remote.keys[usize::from(call.keys.space(db))],
            // The line is omitted while the keys are recounted.
            None => KeyCount::of(&call.keys.totals(db)?.unwrap_or_default(), call.keys.now()),
        };
        let KeyCount { keys, expiring, mean_ttl_ms, volatile_hashes } = count;
        if keys > 0 {
            let expires = expiring.min(keys);
            line(
                out,
                format_args!(
                    "db{db}:keys={keys},expires={expires},avg_ttl={mean_ttl_ms},subexpiry={volatile_hashes}"
                ),
            );
        }
    }

    if let Some(remote) = call.state.remote_statistics().filter(|remote| remote.are_keys_estimated) {
        let age = remote.keys_age_ms.map_or(-1, |ms| (ms / 1000) as i64);
        line(out, format_args!("nokv_keyspace_estimated:1"));
        line(out, format_args!("nokv_keyspace_age_seconds:{age}"));
    }
    Ok(())
}

/// Returns whether a call of `INFO` shows the numbers of keys.
pub fn shows_keyspace(args: &[&[u8]]) -> bool {
    shows("keyspace", args)
}

/// Returns whether a call of `INFO` shows the size of the data.
pub fn shows_memory(args: &[&[u8]]) -> bool {
    shows("memory", args)
}

pub(crate) fn shows(section: &str, args: &[&[u8]]) -> bool {
    let names = [section, "default", "all", "everything"];
    args.len() == 1 || args[1..].iter().any(|arg| names.iter().any(|name| super::args::is(arg, name)))
}
