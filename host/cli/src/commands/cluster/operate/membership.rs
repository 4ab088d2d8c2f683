//! `nokv cluster drain`, `remove` and `add`: which nodes take replicas.

use std::time::{Duration, Instant};

use nokv_client::StoreState;
use serde_json::json;

use super::{Admin, POLL_INTERVAL, removal, settings};
use crate::commands::cluster::subcommands::{LeaveArgs, RemoveArgs};
use crate::output;
use crate::output::progress::{Progress, Unit};
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

/// Time for a membership change to reach all peers of a region. Until then, some may still depend on the
/// removed store.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// Minimum interval between progress notes.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How often `drain --wait` looks for a node that can take the replicas. One that was added just now counts
/// from its first heartbeat.
const NEW_NODE_POLLS: u32 = 25;

impl<B: Backend> Session<'_, B> {
    /// Moves the replicas off a working node. Fails if no other node can take them.
    pub(super) fn drain(&mut self, admin: &Admin, args: &LeaveArgs) -> Result<()> {
        let store = args.store;
        let mut overview = admin.overview_with(store)?;
        let mut polls_left = if args.wait { NEW_NODE_POLLS } else { 0 };
        while let Some(region) = overview.stuck(store) {
            if polls_left == 0 {
                let what = format!("no other node can take the replicas of node {store}");
                let next = settings::make_drainable(overview, store);
                return Err(Failure::new(what, format!("region {region}"), next));
            }
            polls_left -= 1;
            std::thread::sleep(POLL_INTERVAL);
            overview = admin.overview_with(store)?;
        }
        self.leave(admin, args, StoreState::Leaving)
    }

    /// Gives up a lost node, even if no other node can take its replicas.
    pub(super) fn remove(&mut self, admin: &Admin, args: &RemoveArgs) -> Result<()> {
        let store = args.leave.store;
        let overview = admin.overview_with(store)?;
        if !args.force {
            removal::check(&admin.survey(&admin.surveyor())?, store)?;
        }
        if overview.stuck(store).is_some() {
            self.note(
                "no other node can take its replicas: regions are under-replicated until you add a node with \
                 nokv serve --join",
            )?;
        }
        self.leave(admin, &args.leave, StoreState::Gone)
    }

    /// Undoes a drain or a removal.
    pub(super) fn readmit(&mut self, admin: &Admin, store: u64) -> Result<()> {
        admin.overview_with(store)?;
        admin.set_store(store, StoreState::Good)?;
        self.done(format!("node {store} takes replicas again"), json!({"store": store, "state": "good"}))
    }

    /// Marks a store as draining or removed, and reports how many replicas it still has.
    fn leave(&mut self, admin: &Admin, args: &LeaveArgs, state: StoreState) -> Result<()> {
        let store = args.store;
        admin.set_store(store, state)?;
        let mut left = admin.overview()?.regions_on(store);
        if args.wait {
            self.wait_until_empty(admin, store, left)?;
            left = Some(0);
        }

        let name = if state == StoreState::Gone { "gone" } else { "leaving" };
        let text = match left {
            Some(0) => format!("node {store} has no replicas: it can be decommissioned"),
            Some(left) => {
                let left = output::plural(left as u64, "replica");
                format!("node {store} is {name} and has {left} left: nokv cluster stores shows the progress")
            }
            None => format!("node {store} is {name}: nokv cluster stores shows the progress"),
        };
        self.done(text, json!({"store": store, "state": name, "replicas": left}))
    }

    /// Reports the progress until `store` has had no replica for [`SETTLED_AFTER`]. `total` is the number of
    /// its replicas at the start, if that is known.
    fn wait_until_empty(&mut self, admin: &Admin, store: u64, total: Option<usize>) -> Result<()> {
        let progress = Progress::on_stderr("replicas", Unit::Steps);
        let mut left = total;
        let mut reported = total;
        let mut reported_at = None::<Instant>;
        let mut empty_since = None::<Instant>;
        loop {
            empty_since = (left == Some(0)).then(|| empty_since.unwrap_or_else(Instant::now));
            if empty_since.is_some_and(|since| since.elapsed() >= SETTLED_AFTER) {
                return Ok(());
            }
            if Instant::now() >= admin.until {
                let left = left.map_or_else(|| "some".to_owned(), |left| left.to_string());
                return Err(admin.timed_out(&format!("node {store} still has {left} replicas")));
            }

            if let (Some(left), Some(total)) = (left, total) {
                progress.at(total.saturating_sub(left) as u64, Some(total as u64));
            }
            if let Some(count) = left
                && left != reported
                && reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL)
            {
                reported = left;
                reported_at = Some(Instant::now());
                self.note(&format!("node {store} has {} left", output::plural(count as u64, "replica")))?;
            }

            std::thread::sleep(POLL_INTERVAL);
            left = admin.overview()?.regions_on(store);
        }
    }
}
