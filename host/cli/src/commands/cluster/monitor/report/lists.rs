//! The stores and regions of a cluster as tables and JSON: `nokv cluster stores`, `nokv cluster regions`,
//! `nokv top`.

use std::cmp::Reverse;
use std::io::{self, Write};

use nokv_client::StoreState;
use nokv_node::internal::survey::{RegionView, ReplicaView, StoreView};
use serde_json::{Value as Json, json};

use super::activity::recent_json;
use super::{Report, disk_problem, size, state};
use crate::commands::cluster::monitor::table::{boundary, cell, table};
use crate::output::units::whole_seconds;

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

const fn behind(store: &StoreView) -> u64 {
    store.totals.voters_behind + store.totals.learners_behind
}

/// What the column `state` does not say about a store.
fn store_notes(store: &StoreView) -> Vec<String> {
    let is_drained = store.state == StoreState::Leaving && store.totals.replicas == 0;
    let words = [
        (!store.is_up() && store.state != StoreState::Good).then_some("down"),
        store.is_stopping.then_some("stopping"),
        is_drained.then_some("drained"),
        disk_problem(store),
        store.info.no_data.then_some("no data"),
    ];
    let behind = (behind(store) > 0).then(|| format!("{} behind", behind(store)));
    words.into_iter().flatten().map(str::to_owned).chain(behind).collect()
}

/// The stores of the replicas for which `is_listed` holds, the leader first.
fn stores_of(view: &RegionView, is_listed: impl Fn(&ReplicaView) -> bool) -> Vec<u64> {
    view.replicas.iter().filter(|replica| is_listed(replica)).map(|replica| replica.store).collect()
}

fn joined(stores: &[u64]) -> String {
    stores.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

fn region_notes(view: &RegionView) -> String {
    let kinds = [
        ("down", stores_of(view, |replica| !replica.is_up)),
        ("behind", stores_of(view, |replica| view.is_behind(replica))),
        ("learner", stores_of(view, |replica| !replica.is_voter())),
    ];
    let notes = kinds.iter().filter(|(_, stores)| !stores.is_empty());
    notes.map(|(kind, stores)| format!("{kind}: {}", joined(stores))).collect::<Vec<_>>().join("; ")
}

fn region_table<'a>(regions: impl Iterator<Item = &'a RegionView>, out: &mut dyn Write) -> io::Result<()> {
    let row = |view: &RegionView| {
        vec![
            view.region.id.to_string(),
            cell(&boundary(&view.region.start)),
            cell(&boundary(&view.region.end)),
            size(view.bytes),
            view.leader.map_or_else(|| "none".to_owned(), |store| store.to_string()),
            joined(&stores_of(view, |_| true)),
            view.commands_per_second().to_string(),
            view.lag().to_string(),
            region_notes(view),
        ]
    };
    let rows: Vec<Vec<String>> = regions.map(row).collect();
    table(out, &["region", "start", "end", "size", "leader", "stores", "cmd/s", "lag", "note"], &rows)
}

impl Report {
    pub(crate) fn stores_json(&self) -> Json {
        let may_stop = self.0.may_stop();
        let store = |store: &StoreView| {
            json!({
                "id": store.id(),
                "address": store.info.address,
                "zone": store.info.zone,
                "state": state(store),
                "up": store.is_up(),
                "why_down": store.why_down,
                "may_stop": may_stop.contains(&store.id()),
                "replicas": store.totals.replicas,
                "leads": store.totals.leads,
                "behind": behind(store),
                "lag": store.totals.lag,
                "commands_per_second": store.totals.commands_per_second,
                "bytes": store.totals.bytes,
                "silent_ms": store.silent_ms,
                "free_bytes": store.free_bytes,
                "sick": disk_problem(store),
                "no_data": store.info.no_data,
                "stopping": store.is_stopping,
                "recent": recent_json(store),
            })
        };
        json!({ "stores": self.0.stores.iter().map(store).collect::<Vec<_>>() })
    }

    pub(crate) fn stores(&self, out: &mut dyn Write) -> io::Result<()> {
        let row = |store: &StoreView| {
            vec![
                store.id().to_string(),
                store.info.address.clone(),
                or_dash(Some(store.info.zone.clone()).filter(|zone| !zone.is_empty())),
                state(store).to_owned(),
                store.totals.replicas.to_string(),
                store.totals.leads.to_string(),
                size(store.totals.bytes),
                or_dash(store.silent_ms.map(|ms| format!("{} ago", whole_seconds(ms / 1000)))),
                or_dash(store.free_bytes.map(size)),
                store_notes(store).join(", "),
            ]
        };
        let rows: Vec<Vec<String>> = self.0.stores.iter().map(row).collect();
        table(
            out,
            &["store", "address", "zone", "state", "replicas", "leads", "size", "heard", "free", "note"],
            &rows,
        )
    }

    /// Prints the narrow store table of `nokv top`.
    pub(crate) fn loads(&self, out: &mut dyn Write) -> io::Result<()> {
        let row = |store: &StoreView| {
            let usual = if behind(store) > 0 { "behind" } else { state(store) };
            vec![
                store.id().to_string(),
                store.info.address.clone(),
                disk_problem(store).unwrap_or(usual).to_owned(),
                store.totals.replicas.to_string(),
                store.totals.leads.to_string(),
                size(store.totals.bytes),
                or_dash(store.free_bytes.map(size)),
                store.totals.commands_per_second.to_string(),
            ]
        };
        let rows: Vec<Vec<String>> = self.0.members().map(row).collect();
        table(out, &["store", "address", "state", "replicas", "leads", "size", "free", "cmd/s"], &rows)
    }

    pub(crate) fn regions_json(&self) -> Json {
        let region = |view: &RegionView| {
            let region = &view.region;
            let mut shown = json!({
                "id": region.id,
                "start": boundary(&region.start),
                "end": (!region.end.is_empty()).then(|| boundary(&region.end)),
                "bytes": view.bytes,
                "leader": view.leader,
                "stores": stores_of(view, |_| true),
                "down": stores_of(view, |replica| !replica.is_up),
                "behind": stores_of(view, |replica| view.is_behind(replica)),
                "lag": view.lag(),
                "commands_per_second": view.commands_per_second(),
            });
            let learners = stores_of(view, |replica| !replica.is_voter());
            if !learners.is_empty() {
                shown["learners"] = learners.into();
            }
            shown
        };
        json!({ "regions": self.0.regions.iter().map(region).collect::<Vec<_>>() })
    }

    pub(crate) fn regions(&self, out: &mut dyn Write) -> io::Result<()> {
        region_table(self.0.regions.iter(), out)
    }

    /// Prints up to `count` regions: those that take no writes, then the busiest, then the largest.
    pub(crate) fn busiest(&self, count: usize, out: &mut dyn Write) -> io::Result<()> {
        let mut regions: Vec<&RegionView> = self.0.regions.iter().collect();
        regions.sort_by_key(|view| (view.is_available(), Reverse((view.commands_per_second(), view.bytes))));
        region_table(regions.into_iter().take(count), out)
    }
}
