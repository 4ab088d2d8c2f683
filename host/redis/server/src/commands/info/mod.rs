//! `INFO` and its sections. Fields that this server cannot provide are omitted.
//!
//! A measured number is a declared statistic, and a section computes only its own. The statistics that the server also
//! publishes are declared in `nokv_db::stats`, and the others at their sections.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Count, Seconds};
use nokv_core::formats::redis::SPACES;

use self::text::{Info, or_unknown};
use super::{Answer, Call, Command, Flags, Reply};
use crate::replication::follow::DELETES_EMPTY_JSON;
use crate::server::remote::{KeyCount, Topic};

mod clients;
pub mod memory;
mod persistence;
mod process;
mod replication;
mod text;

pub(crate) use clients::client_counts;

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

type Section = (&'static str, bool, fn(&mut Call<'_>, &mut Info) -> Answer<()>);

/// Each section's name, whether it is shown by default, and its formatter.
const SECTIONS: &[Section] = &[
    ("Server", true, process::server),
    ("Clients", true, clients::section),
    ("Memory", true, memory::section),
    ("Persistence", true, persistence::section),
    ("Stats", true, stats),
    ("Replication", true, replication::section),
    ("CPU", true, process::cpu),
    ("Modules", true, modules),
    ("Commandstats", false, command_stats),
    ("Errorstats", true, error_stats),
    ("Latencystats", false, latency_stats),
    ("Cluster", true, |call, out| {
        out.field("cluster_enabled", u8::from(call.state.shows_cluster()));
        Ok(())
    }),
    ("Keyspace", true, keyspace),
];

fn info(call: &mut Call<'_>) -> Answer<Reply> {
    let names: Vec<String> =
        call.args[1..].iter().map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    let has = |name: &str| names.iter().any(|given| given == name);
    let mut out = Info::default();
    for (name, is_default, section) in SECTIONS {
        let is_meant = has(&name.to_ascii_lowercase())
            || (has("all") && *name != "Modules")
            || has("everything")
            || (*is_default && (names.is_empty() || has("default")));
        if is_meant {
            if !out.0.is_empty() {
                out.0.push_str("\r\n");
            }
            out.line(format_args!("# {name}"));
            section(call, &mut out)?;
        }
    }
    Ok(Reply::Verbatim("txt", out.0))
}

nokv_db::statistics! {
    /// The sizes of tables in the section `Stats`. A gateway counts the subscriptions of all gateways.
    struct Tables {
        /// Channels with a subscriber.
        channels: usize = Count.info("pubsub_channels"),
        /// Patterns with a subscriber.
        patterns: usize = Count.info("pubsub_patterns"),
        /// Shard channels with a subscriber.
        shard_channels: usize = Count.info("pubsubshard_channels"),
        /// Connections that `MIGRATE` keeps open.
        migrations: usize = Count.info("migrate_cached_sockets"),
        /// Keys that clients may cache.
        tracked_keys: usize = Count.info("tracking_total_keys"),
        /// Pairs of such a key and a client.
        tracked_items: usize = Count.info("tracking_total_items"),
        /// Prefixes that clients track.
        tracked_prefixes: usize = Count.info("tracking_total_prefixes"),
    }

    /// The state of a gateway's key counts, while they are estimates.
    struct Estimate {
        /// Always 1.
        is_estimated: bool = Count.info("nokv_keyspace_estimated"),
        /// Age of the counts; -1 before the first.
        age_seconds: i64 = Seconds.info("nokv_keyspace_age_seconds"),
    }
}

/// A replica passes its master's commands on as they are, so its own replicas must apply them as it does.
fn modules(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    if call.state.replication.link.deletes_empty_json {
        out.line(format_args!("{DELETES_EMPTY_JSON}"));
    }
    Ok(())
}

fn stats(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    let state = &call.state;
    let counters = &state.diagnostics.counters;
    let activity = state.activity(call.keys.counts().expired_fields);
    out.statistics(&counters.snapshot());
    out.statistics(&counters.totals);
    out.statistics(&counters.keys);
    out.statistics(&activity);
    // Redis's name for what Valkey calls `expired_fields`.
    out.field("expired_subkeys", activity.expired_fields);

    let [tracked_keys, tracked_items, tracked_prefixes] = state.clients.tracking.sizes();
    out.statistics(&Tables {
        channels: state.subscribed_count(Topic::Channel),
        patterns: state.subscribed_count(Topic::Pattern),
        shard_channels: state.subscribed_count(Topic::Shard),
        migrations: state.migrations.count(),
        tracked_keys,
        tracked_items,
        tracked_prefixes,
    });
    out.field("latest_fork_usec", 0);
    out.field("total_forks", 0);
    Ok(())
}

fn command_stats(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    for entry in call.state.table.entries() {
        let Some(c) = call.state.diagnostics.counters.by_command.get(entry.index) else { continue };
        if c.calls == 0 && c.rejected == 0 {
            continue;
        }
        let micros = c.nanos / 1000;
        let mean = if c.calls == 0 { 0.0 } else { c.nanos as f64 / 1000.0 / c.calls as f64 };
        out.line(format_args!(
            "cmdstat_{}:calls={},usec={micros},usec_per_call={mean:.2},rejected_calls={},failed_calls={}",
            entry.full, c.calls, c.rejected, c.failed
        ));
    }
    Ok(())
}

fn error_stats(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    for (code, count) in &call.state.diagnostics.counters.by_error {
        out.line(format_args!("errorstat_{code}:count={count}"));
    }
    Ok(())
}

fn latency_stats(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    for entry in call.state.table.entries() {
        let Some(c) =
            call.state.diagnostics.counters.by_command.get(entry.index).filter(|c| c.times.count > 0)
        else {
            continue;
        };
        let shown = call.state.config.percentiles.iter();
        let shown = shown.map(|percent| format!("p{percent}={:.3}", c.times.percentile(*percent)));
        let shown = shown.collect::<Vec<_>>().join(",");
        out.line(format_args!("latency_percentiles_usec_{}:{shown}", entry.full));
    }
    Ok(())
}

fn keyspace(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    for db in 0..SPACES as u8 {
        let count = match call.state.remote_statistics() {
            Some(remote) => remote.keys[usize::from(call.keys.space(db))],
            // The line is omitted while the keys are recounted.
            None => KeyCount::of(&call.keys.totals(db)?.unwrap_or_default(), call.keys.now()),
        };
        let KeyCount { keys, expiring, mean_ttl_ms, volatile_hashes } = count;
        if keys > 0 {
            let expires = expiring.min(keys);
            out.line(format_args!(
                "db{db}:keys={keys},expires={expires},avg_ttl={mean_ttl_ms},subexpiry={volatile_hashes}"
            ));
        }
    }

    if let Some(remote) = call.state.remote_statistics().filter(|remote| remote.are_keys_estimated) {
        let age_seconds = or_unknown(remote.keys_age_ms.map(|ms| ms / 1000));
        out.statistics(&Estimate { is_estimated: true, age_seconds });
    }
    Ok(())
}

/// Returns whether a call of `INFO` shows the numbers of keys.
pub(crate) fn shows_keyspace(args: &[&[u8]]) -> bool {
    shows("keyspace", args)
}

/// Returns whether a call of `INFO` shows the size of the data.
pub(crate) fn shows_memory(args: &[&[u8]]) -> bool {
    shows("memory", args)
}

pub(crate) fn shows(section: &str, args: &[&[u8]]) -> bool {
    let names = [section, "default", "all", "everything"];
    args.len() == 1 || args[1..].iter().any(|arg| names.iter().any(|name| super::args::is(arg, name)))
}
