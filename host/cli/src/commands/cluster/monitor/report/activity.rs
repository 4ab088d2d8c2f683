//! What the nodes have done in the last five to ten seconds: latencies, events and the most requested keys.

use std::io::{self, Write};

use nokv_node::internal::survey::StoreView;
use nokv_proto::v1::{Diagnostics, Timing};
use serde_json::{Map, Value as Json, json};

use super::Report;
use crate::commands::cluster::monitor::table::{boundary, cell, table};
use crate::output::units::{Unit, amount};

/// The timings and events that fit on a terminal.
const TIMINGS: [&str; 6] = ["sync", "commit", "apply", "read", "write", "redis"];
const EVENTS: [(&str, &[&str]); 2] = [("elections", &["election"]), ("conflicts", &["conflict", "locked"])];

/// A store's recent statistics; `null` if it is down.
pub(crate) fn recent_json(store: &StoreView) -> Json {
    let Some(recent) = &store.recent else { return Json::Null };
    let timings = recent.timings.iter().map(|Timing { name, count, p50_ns, p99_ns }| {
        (name.clone(), json!({"count": count, "p50_ns": p50_ns, "p99_ns": p99_ns}))
    });
    let events = recent.events.iter().map(|event| (event.name.clone(), json!(event.count)));
    json!({
        "window_ms": recent.window_ms,
        "latency": timings.collect::<Map<_, _>>(),
        "events": events.collect::<Map<_, _>>(),
    })
}

fn latency_row(store: u64, recent: &Diagnostics) -> Vec<String> {
    let p99 = |name: &str| {
        let timing = recent.timings.iter().find(|timing| timing.name == name);
        timing.map_or_else(|| "-".to_owned(), |timing| amount(timing.p99_ns as f64, Unit::Nanos, 0))
    };
    let count = |(_, names): (&str, &[&str])| {
        let events = recent.events.iter().filter(|event| names.contains(&event.name.as_str()));
        events.fold(0, |sum: u64, event| sum.saturating_add(event.count)).to_string()
    };
    std::iter::once(store.to_string()).chain(TIMINGS.map(p99)).chain(EVENTS.map(count)).collect()
}

impl Report {
    /// Prints each store's 99th percentiles and event counts.
    pub(crate) fn latencies(&self, out: &mut dyn Write) -> io::Result<()> {
        let rows =
            self.0.stores.iter().filter_map(|store| Some(latency_row(store.id(), store.recent.as_ref()?)));
        let head: Vec<&str> =
            ["p99"].into_iter().chain(TIMINGS).chain(EVENTS.map(|(title, _)| title)).collect();
        table(out, &head, &rows.collect::<Vec<_>>())
    }

    /// Prints up to `count` of the most requested keys, or nothing if no key is busy.
    pub(crate) fn busy_keys(&self, count: usize, out: &mut dyn Write) -> io::Result<()> {
        let keys = self.0.busy_keys().into_iter().take(count);
        let rows: Vec<Vec<String>> = keys
            .map(|busy| {
                vec![cell(&boundary(&busy.key)), busy.region.to_string(), busy.per_second.to_string()]
            })
            .collect();
        if rows.is_empty() { Ok(()) } else { table(out, &["busy key", "region", "accesses/s"], &rows) }
    }
}
