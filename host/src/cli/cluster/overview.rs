//! An overview of a cluster's stores and regions: health checks, and rendering as tables and JSON.
//!
//! Used by the admin commands and the metrics. Works on a reply from the leader of the control region, and sends no
//! requests itself.

use std::collections::BTreeSet;
use std::io::{self, Write};

use nokv_client::{OverviewAnswer, StoreState, space};
use nokv_proto::v1::{RegionOverview, Sickness, StoreOverview};
use nokv_raftstore::group::control;
use serde_json::{Value as Json, json};

use crate::cli::records::tsv;
use crate::cli::units::{Unit, amount, whole_seconds};

/// A store without a heartbeat for this long may be down. Stores send one heartbeat per second.
const HEARTBEAT_TIMEOUT_MS: u64 = 5_000;
/// Maximum width of a key in a table, in characters.
const KEY_WIDTH: usize = 24;

/// The stores and regions of a cluster, as reported by the control region.
#[derive(Debug, Clone, Default)]
pub(super) struct Overview(pub(super) OverviewAnswer);

/// Formats a region boundary, such as `user:1` or `family 3: a`. The user key is escaped as in `nokv scan`.
fn boundary(key: &[u8]) -> String {
    let Some((_, rest)) = key.split_first() else { return String::new() };
    let mut text = space::describe(&key[..1]);
    if !text.is_empty() && !rest.is_empty() {
        text.push_str(": ");
    }
    let mut escaped = Vec::new();
    // Writing to a `Vec` cannot fail.
    let _ = tsv::write_escaped(&mut escaped, rest);
    text + &String::from_utf8_lossy(&escaped)
}

/// Truncates a boundary for a table cell. An unbounded start or end is shown as `-`.
fn cell(boundary: &str) -> String {
    if boundary.is_empty() {
        return "-".to_owned();
    }
    if boundary.chars().count() <= KEY_WIDTH {
        return boundary.to_owned();
    }
    boundary.chars().take(KEY_WIDTH - 2).chain("..".chars()).collect()
}

const fn name(state: StoreState) -> &'static str {
    match state {
        StoreState::Good => "good",
        StoreState::Leaving => "leaving",
        StoreState::Gone => "gone",
    }
}

/// Returns why a store is degraded and should not lead regions, as a keyword and a description.
pub(super) fn disk_problem(store: &StoreOverview) -> Option<(&'static str, &'static str)> {
    Some(match store.sick() {
        Sickness::Well => return None,
        Sickness::Slow => ("slow", "syncs much more slowly than the others"),
        Sickness::Stalled => ("stalled", "has taken no writes for seconds"),
        Sickness::Full => ("full", "has only the reserve of its disk left"),
        Sickness::Exhausted => ("exhausted", "has a full disk and takes no more data"),
    })
}

/// Returns the store's free disk space in bytes, if it has reported it.
pub(super) fn free(store: &StoreOverview) -> Option<u64> {
    Some(store.free_bytes).filter(|bytes| *bytes != 0)
}

fn no_data(store: &StoreOverview) -> bool {
    store.store.as_ref().is_some_and(|info| info.no_data)
}

/// Returns whether the store can hold a replica of the region. A PD node holds only the control region.
fn may_hold(store: &StoreOverview, region: &RegionOverview) -> bool {
    !no_data(store) || region.region.as_ref().is_some_and(|region| region.id == control::REGION)
}

fn size(bytes: u64) -> String {
    amount(bytes as f64, Unit::Bytes, 0)
}

/// Returns the store ids of a region's replicas, the leader first.
fn stores_of(region: &RegionOverview) -> Vec<u64> {
    let mut stores: Vec<u64> =
        region.region.iter().flat_map(|region| &region.peers).map(|peer| peer.store).collect();
    stores.sort_by_key(|store| (*store != region.leader, *store));
    stores
}

/// Returns the peer ids of a region's voters.
fn voters(region: &RegionOverview) -> &[u64] {
    region.report.as_ref().and_then(|report| report.members.as_ref()).map_or(&[], |members| &members.voters)
}

/// Returns the store ids of a region's voters (`with_vote`) or learners.
fn stores_by_role(region: &RegionOverview, with_vote: bool) -> Vec<u64> {
    let peers = region.region.iter().flat_map(|region| &region.peers);
    peers.filter(|peer| voters(region).contains(&peer.id) == with_vote).map(|peer| peer.store).collect()
}

pub(super) fn id_of(store: &StoreOverview) -> u64 {
    store.store.as_ref().map_or(0, |info| info.id)
}

fn address_of(store: &StoreOverview) -> &str {
    store.store.as_ref().map_or("", |info| &info.address)
}

/// Prints an aligned table with a header row. Numbers and sizes are right-aligned.
pub(super) fn table(out: &mut dyn Write, head: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    let cells = |at: usize| rows.iter().filter_map(move |row| row.get(at));
    let columns: Vec<(usize, bool)> = (0..head.len())
        .map(|at| {
            let width = cells(at).map(|cell| cell.chars().count()).max().unwrap_or(0);
            let is_number = cells(at).all(|cell| cell.starts_with(|c: char| c.is_ascii_digit()));
            (width.max(head[at].len()), is_number && !matches!(head[at], "address" | "stores"))
        })
        .collect();
    let head = head.iter().map(|name| (*name).to_owned()).collect();
    for row in std::iter::once(&head).chain(rows) {
        let mut line = String::new();
        for (cell, (width, is_number)) in row.iter().zip(&columns) {
            line += &if *is_number { format!("{cell:>width$}  ") } else { format!("{cell:<width$}  ") };
        }
        writeln!(out, "{}", line.trim_end())?;
    }
    Ok(())
}

impl Overview {
    pub(super) fn store(&self, id: u64) -> Option<&StoreOverview> {
        self.0.stores.iter().find(|store| id_of(store) == id)
    }

    /// Returns whether the store is in service and sending heartbeats, so that it can accept new replicas.
    fn is_good(store: &StoreOverview) -> bool {
        store.state() == StoreState::Good && store.silent_ms < HEARTBEAT_TIMEOUT_MS
    }

    /// Returns whether the known regions cover the key space without gaps.
    pub(super) fn covers_all_keys(&self) -> bool {
        let mut regions = self.0.regions.iter().filter_map(|region| region.region.as_ref());
        let Some(first) = regions.next().filter(|first| first.start[..] <= [0][..]) else { return false };
        let end = regions.try_fold(&first.end, |end, next| (*end == next.start).then_some(&next.end));
        end.is_some_and(|end| end.is_empty())
    }

    /// Counts the regions that have a replica on `store`, or that are in a joint configuration and may still need it.
    /// Returns `None` while some regions are unknown.
    pub(super) fn regions_on(&self, store: u64) -> Option<usize> {
        let is_changing = |region: &RegionOverview| {
            let members = region.report.as_ref().and_then(|report| report.members.as_ref());
            members.is_some_and(|members| !members.voters_outgoing.is_empty())
        };
        let has = |region: &&RegionOverview| stores_of(region).contains(&store) || is_changing(region);
        self.covers_all_keys().then(|| self.0.regions.iter().filter(has).count())
    }

    /// Returns a region that could not be fully replicated without `store`, because there are too few other stores.
    pub(super) fn stuck(&self, store: u64) -> Option<u64> {
        let others = |region: &RegionOverview| {
            let good = self.0.stores.iter().filter(|other| id_of(other) != store && Self::is_good(other));
            good.filter(|other| may_hold(other, region)).count()
        };
        let replicas = usize::try_from(self.0.replicas).unwrap_or(usize::MAX);
        let is_stuck = |region: &&RegionOverview| {
            stores_of(region).contains(&store) && voters(region).len().min(replicas) > others(region)
        };
        let stuck = self.0.regions.iter().find(is_stuck)?;
        stuck.region.as_ref().map(|region| region.id)
    }

    /// The target number of voters: the configured count, capped at the largest odd number of eligible stores.
    fn wanted(&self, region: &RegionOverview) -> usize {
        let good = self
            .0
            .stores
            .iter()
            .filter(|store| store.state() == StoreState::Good && may_hold(store, region))
            .count();
        let odd = good - usize::from(good.is_multiple_of(2) && good > 0);
        usize::try_from(self.0.replicas).unwrap_or(usize::MAX).min(odd)
    }

    /// Counts the regions with fewer voters than their target. Voters on removed stores do not count.
    pub(super) fn under_replicated_regions(&self) -> usize {
        let is_gone = |id| self.store(id).is_none_or(|store| store.state() == StoreState::Gone);
        let is_short = |region: &&RegionOverview| {
            let peers = region.region.iter().flat_map(|region| &region.peers);
            peers.filter(|peer| voters(region).contains(&peer.id) && !is_gone(peer.store)).count()
                < self.wanted(region)
        };
        self.0.regions.iter().filter(is_short).count()
    }

    /// Regions without a leader.
    pub(super) fn regions_without_leader(&self) -> usize {
        self.0.regions.iter().filter(|region| region.leader == 0).count()
    }

    /// Returns whether every store that is not known to be down has sent a heartbeat within the last `ms` milliseconds.
    pub(super) fn is_newer_than(&self, ms: u64) -> bool {
        self.0.stores.iter().filter(|store| store.silent_ms < HEARTBEAT_TIMEOUT_MS).all(|store| {
            // A new control leader measures silence from its election, so also require that the store has reported its
            // replicas.
            store.silent_ms < ms && (store.replicas > 0 || self.regions_on(id_of(store)) == Some(0))
        })
    }

    /// Describes each problem of the cluster. Empty if the cluster is healthy.
    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for store in &self.0.stores {
            let (id, address) = (id_of(store), address_of(store));
            let silent = whole_seconds(store.silent_ms / 1000);
            // A removed store without replicas is expected to be silent.
            let has_replicas = self.regions_on(id).is_some_and(|count| count > 0);
            if store.silent_ms >= HEARTBEAT_TIMEOUT_MS && (has_replicas || store.state() == StoreState::Good)
            {
                problems.push(format!("store {id} at {address} was last heard of {silent} ago"));
            } else if let Some((_, what)) =
                disk_problem(store).filter(|_| store.silent_ms < HEARTBEAT_TIMEOUT_MS)
            {
                problems.push(format!("store {id} at {address} {what}"));
            }
        }
        for (count, what) in [
            (self.regions_without_leader(), "without a leader"),
            (self.under_replicated_regions(), "with too few replicas"),
        ] {
            if count > 0 {
                problems.push(format!("{} {what}", crate::cli::output::plural(count as u64, "region")));
            }
        }
        if !self.covers_all_keys() {
            problems.push("some regions were not heard of yet".to_owned());
        }
        problems
    }

    /// The smallest number of voters in any region.
    fn voters_min(&self) -> Option<usize> {
        self.0.regions.iter().map(|region| voters(region).len()).min()
    }

    /// Warnings that the cluster tolerates fewer failures than its store count suggests. They do not make it unhealthy.
    fn caveats(&self) -> Vec<String> {
        let list = |ids: BTreeSet<u64>| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let mut caveats = Vec::new();
        let alone = || self.0.regions.iter().filter(|region| voters(region).len() == 1);
        let learners: BTreeSet<u64> = alone().flat_map(|region| stores_by_role(region, false)).collect();
        if !learners.is_empty() {
            caveats.push(format!(
                "the cluster depends on store {}: the learners on store {} get a vote when three stores can hold a region",
                list(alone().flat_map(|region| stores_by_role(region, true)).collect()),
                list(learners),
            ));
        }
        let pairs = self.0.regions.iter().filter(|region| voters(region).len() == 2).count();
        if pairs > 0 {
            let regions = crate::cli::output::plural(pairs as u64, "region");
            caveats.push(format!("{regions} with two voters: both must run"));
        }
        caveats
    }

    /// Describes the stores whose wall clock differs from the majority's. Clock skew does not make the cluster
    /// unhealthy.
    fn wrong_clocks(&self) -> Vec<String> {
        let describe = |store: &StoreOverview| {
            let way = if store.clock_skew_ms > 0 { "ahead of" } else { "behind" };
            let skew = whole_seconds(store.clock_skew_ms.unsigned_abs() / 1000);
            format!("the clock of store {} at {} is {skew} {way} the others", id_of(store), address_of(store))
        };
        self.0.stores.iter().filter(|store| store.clock_skew_ms != 0).map(describe).collect()
    }

    /// The total size of all regions in bytes, counting one replica of each.
    fn bytes(&self) -> u64 {
        self.0.regions.iter().filter_map(|region| region.report.as_ref()).map(|report| report.bytes).sum()
    }

    pub(super) fn status_json(&self) -> Json {
        let problems = self.problems();
        json!({
            "well": problems.is_empty(),
            "troubles": problems,
            "wrong_clocks": self.wrong_clocks(),
            "stores": self.0.stores.len(),
            "regions": self.0.regions.len(),
            "replicas": self.0.replicas,
            "voters": self.voters_min(),
            "bytes": self.bytes(),
            "free_bytes_min": self.0.stores.iter().filter(|store| Self::is_good(store)).filter_map(free).min(),
            "sick": self.0.stores.iter().filter(|store| disk_problem(store).is_some()).map(id_of).collect::<Vec<_>>(),
            "no_data": self.0.stores.iter().filter(|store| no_data(store)).map(id_of).collect::<Vec<_>>(),
        })
    }

    pub(super) fn status(&self, out: &mut dyn Write) -> io::Result<()> {
        let (stores, regions) = (self.0.stores.len() as u64, self.0.regions.len() as u64);
        // Report the actual voter count, which is below the target if there are too few stores. Cap it at the target,
        // because the control region may have extra voters on PD nodes.
        let replicas = self.0.replicas.min(self.voters_min().map_or(u64::MAX, |voters| voters as u64));
        let plural = crate::cli::output::plural;
        writeln!(
            out,
            "{}, {} with {} each, {}",
            plural(stores, "store"),
            plural(regions, "region"),
            plural(replicas, "replica"),
            size(self.bytes())
        )?;
        self.caveats().iter().try_for_each(|caveat| writeln!(out, "{caveat}"))?;
        let problems = [self.problems(), self.wrong_clocks()].concat();
        if problems.is_empty() {
            return writeln!(out, "all is well");
        }
        problems.iter().try_for_each(|trouble| writeln!(out, "{trouble}"))
    }

    pub(super) fn stores_json(&self) -> Json {
        let store = |store: &StoreOverview| {
            json!({
                "id": id_of(store),
                "address": address_of(store),
                "zone": store.store.as_ref().map_or("", |info| &info.zone),
                "state": name(store.state()),
                "replicas": store.replicas,
                "leads": store.led,
                "bytes": store.bytes,
                "silent_ms": store.silent_ms,
                "free_bytes": free(store),
                "sick": disk_problem(store).map(|(word, _)| word),
                "no_data": no_data(store),
            })
        };
        json!({ "stores": self.0.stores.iter().map(store).collect::<Vec<_>>() })
    }

    pub(super) fn stores(&self, out: &mut dyn Write) -> io::Result<()> {
        let row = |store: &StoreOverview| {
            let zone = store.store.as_ref().map_or("", |info| &info.zone);
            let notes = [disk_problem(store).map(|(word, _)| word), no_data(store).then_some("no data")];
            vec![
                id_of(store).to_string(),
                address_of(store).to_owned(),
                if zone.is_empty() { "-" } else { zone }.to_owned(),
                name(store.state()).to_owned(),
                store.replicas.to_string(),
                store.led.to_string(),
                size(store.bytes),
                format!("{} ago", whole_seconds(store.silent_ms / 1000)),
                free(store).map_or_else(|| "-".to_owned(), size),
                notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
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
    pub(super) fn loads(&self, out: &mut dyn Write) -> io::Result<()> {
        let row = |store: &StoreOverview| {
            vec![
                id_of(store).to_string(),
                address_of(store).to_owned(),
                disk_problem(store).map_or(name(store.state()), |(word, _)| word).to_owned(),
                store.replicas.to_string(),
                store.led.to_string(),
                size(store.bytes),
                free(store).map_or_else(|| "-".to_owned(), size),
            ]
        };
        let rows: Vec<Vec<String>> = self.0.stores.iter().map(row).collect();
        table(out, &["store", "address", "state", "replicas", "leads", "size", "free"], &rows)
    }

    pub(super) fn regions_json(&self) -> Json {
        let region = |overview: &RegionOverview| {
            let region = overview.region.clone().unwrap_or_default();
            let mut shown = json!({
                "id": region.id,
                "start": boundary(&region.start),
                "end": (!region.end.is_empty()).then(|| boundary(&region.end)),
                "bytes": overview.report.as_ref().map_or(0, |report| report.bytes),
                "leader": (overview.leader != 0).then_some(overview.leader),
                "stores": stores_of(overview),
            });
            let learners = stores_by_role(overview, false);
            if !learners.is_empty() {
                shown["learners"] = learners.into();
            }
            shown
        };
        json!({ "regions": self.0.regions.iter().map(region).collect::<Vec<_>>() })
    }

    pub(super) fn regions(&self, out: &mut dyn Write) -> io::Result<()> {
        let row = |overview: &RegionOverview| {
            let region = overview.region.clone().unwrap_or_default();
            let stores: Vec<String> = stores_of(overview).iter().map(u64::to_string).collect();
            vec![
                region.id.to_string(),
                cell(&boundary(&region.start)),
                cell(&boundary(&region.end)),
                size(overview.report.as_ref().map_or(0, |report| report.bytes)),
                if overview.leader == 0 { "none".to_owned() } else { overview.leader.to_string() },
                stores.join(","),
            ]
        };
        let rows: Vec<Vec<String>> = self.0.regions.iter().map(row).collect();
        table(out, &["region", "start", "end", "size", "leader", "stores"], &rows)
    }
}

#[cfg(test)]
mod tests;
