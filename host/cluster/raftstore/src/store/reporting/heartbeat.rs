//! Store heartbeats, sent about once a second, and the scheduling operators that the control region sends in
//! return.

use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::v1::order::What;
use nokv_proto::v1::{Beat as StoreHeartbeat, LostPeer, Order, Peer, RegionReport, StoreInfo};

use super::reports::Size;
use crate::group::{Group, Now, control};
use crate::limits::{BOUNDARY_BYTES_MAX, SPLIT_BYTES};
use crate::planted::{self, Bug};
use crate::region::epoch;
use crate::store::replicas::split_key;
use crate::store::replicas::split_policy::SplitPolicy;
use crate::store::{Outbox, Store};

/// Ticks between store heartbeats.
pub(in crate::store) const HEARTBEAT_TICKS: u64 = 16;
/// Ticks between full heartbeats. Other heartbeats may omit hibernating regions.
pub(in crate::store) const FULL_HEARTBEAT_TICKS: u64 = 4 * HEARTBEAT_TICKS;
/// A store counts as unresponsive after this many ticks without a heartbeat.
pub(in crate::store) const SILENT_TICKS: u64 = 3 * HEARTBEAT_TICKS;
/// A replica without a leader for this many ticks is reported, because it may have been removed from its
/// region.
pub(in crate::store) const LOST_TICKS: u64 = 100;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Returns a region's size. When it measures the region, it also replicates newly found affinities.
    fn size(&mut self, region: u64, policy: &SplitPolicy) -> Result<Size> {
        if let Some(size) = self.reports.size(region) {
            return Ok(size.clone());
        }
        if region == control::REGION {
            return Ok(Size::default());
        }
        let Some(group) = self.groups.get(&region) else { return Ok(Size::default()) };
        let size = split_key::by_size(&self.db, group, self.options.evaluator.as_deref(), policy)?;
        // The entry pauses the region for one Raft round, which is not worth it while a split is far off.
        // A raised split size does not count, because it can fall at any time.
        if self.options.split_bytes.saturating_sub(size.bytes) <= SPLIT_BYTES
            && let Some(affinities) = split_key::new_affinities(&self.db, group)
            && self.wake_all(region)
            && let Some(group) = self.groups.get_mut(&region)
        {
            group.propose_affinities(affinities);
        }
        Ok(self.reports.cache_size(region, size).clone())
    }

    /// Adds the report of a region that this store leads to the heartbeat.
    fn report(&mut self, region: u64, policy: &SplitPolicy, heartbeat: &mut StoreHeartbeat) -> Result<()> {
        let Size { bytes, split_key: by_size, is_kept_whole: kept_whole } = self.size(region, policy)?;
        let Some(group) = self.groups.get_mut(&region) else { return Ok(()) };

        // The split thresholds are not known before the control region's leader has sent the cluster
        // settings.
        let has_settings = self.reports.control_store().is_some();
        let may_merge = policy.merges_busy_regions || !group.load().is_busy();
        let merge_bytes = if has_settings && may_merge { policy.merge_bytes } else { 0 };
        let bytes_max = if has_settings { policy.affinity_bytes_max } else { 0 };

        let cut = if by_size.is_empty() {
            split_key::by_load(group, self.options.evaluator.as_deref())
        } else {
            by_size
        };

        let mut report = RegionReport { bytes, cut, merge_bytes, bytes_max, kept_whole, ..group.report() };
        report.cut.truncate(if has_settings { BOUNDARY_BYTES_MAX } else { 0 });
        heartbeat.verdicts.extend(group.verdicts());
        let range = group.region().clone();

        // The leader may withhold Raft entries from a store with a full disk. A lagging peer there cannot
        // catch up, however small its lag.
        let starves = |peer: &&Peer| {
            self.health.withholds_data(peer.store, group) && !group.raft().is_caught_up(peer.id)
        };
        for peer in range.peers.iter().filter(starves) {
            report.ready.retain(|id| *id != peer.id);
        }

        // A hibernating Raft leader does not notice unresponsive peers. So count a peer as caught up only if
        // its store still sends store heartbeats.
        report
            .ready
            .retain(|id| range.peers.iter().any(|peer| peer.id == *id && !self.is_silent(peer.store)));

        heartbeat.led.push(range);
        heartbeat.reports.push(report);
        Ok(())
    }

    pub(in crate::store) fn heartbeat(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        let settings = self.settings_to_send();
        let scheduler = if settings.is_some() { self.groups.get(&control::REGION) } else { None };
        let decided = scheduler.and_then(Group::raised_split_bytes);
        self.adopt_raised_split_bytes(decided);
        self.utilization.advance(now.mono_ms);

        let is_full = self.reports.take_due() || self.ticks.is_multiple_of(FULL_HEARTBEAT_TICKS);
        let others = self.others().map(|(id, address)| StoreInfo {
            id,
            address: address.to_owned(),
            ..StoreInfo::default()
        });

        let mut heartbeat = StoreHeartbeat {
            replicas: self.groups.len() as u64,
            stores: others.collect(),
            brief: !is_full && self.reports.may_be_brief() && !self.run_queue.idle().is_empty(),
            knows_all: self.groups.get(&control::REGION).is_some_and(Group::knows_all_regions),
            settings,
            raised_split_bytes: settings.and(self.settings.raised_split_bytes),
            has_capacity: self.utilization.has_capacity(),
            stopping: self.lifecycle.is_announced(),
            ..self.health.heartbeat(&self.options)
        };
        self.contacts.connectivity.describe(&mut heartbeat, self.ticks);

        let mut led = Vec::new();
        let idle = self.run_queue.idle().keys().take_while(|_| !heartbeat.brief);
        let idle = idle.filter(|region| !self.run_queue.is_in_use(**region));
        for (region, group) in
            self.run_queue.in_use().chain(idle).filter_map(|id| Some((id, self.groups.get(id)?)))
        {
            // Report the region even while an admin command is pending. GC safe point updates are admin
            // commands and can coincide with every heartbeat, so the region might otherwise never be
            // reported.
            if group.raft().serves() && (group.serves() || !planted::is(Bug::StepsHideRegions)) {
                led.push(*region);
            }
            if group.is_frozen()
                || group.ticks_without_leader() > LOST_TICKS && group.region().is_initialized()
            {
                heartbeat.lost.push(LostPeer { peer: group.peer(), region: Some(group.region().clone()) });
            }
            if self.is_ready_to_merge(group) {
                heartbeat.frozen.push(epoch(group.region()));
            }
        }

        led.sort_unstable();
        let policy = self.split_policy();
        for region in led {
            self.report(region, &policy, &mut heartbeat)?;
        }

        self.on_store_heartbeat(now, &self.info(), &heartbeat)?;
        out.beat = Some(heartbeat);
        Ok(())
    }

    /// Tailors the heartbeat for `store`. Only the control region's leader needs all region reports; other
    /// stores get at most the control region's.
    pub(in crate::store) fn heartbeat_for(&self, store: u64, heartbeat: &StoreHeartbeat) -> StoreHeartbeat {
        let control = usize::from(heartbeat.led.first().is_some_and(|first| first.id == control::REGION));
        let sends_all = control == 0
            && self.reports.control_store().is_none_or(|leader| leader == store || self.is_silent(leader));
        let count = if sends_all { heartbeat.led.len() } else { control };
        StoreHeartbeat {
            led: heartbeat.led[..count].to_vec(),
            reports: heartbeat.reports[..count].to_vec(),
            idle: self.run_queue.idle_with(self.options.id, store),
            lost: heartbeat.lost.clone(),
            heard: heartbeat.heard.clone(),
            stores: heartbeat.stores.clone(),
            frozen: heartbeat.frozen.clone(),
            verdicts: heartbeat.verdicts.clone(),
            ..*heartbeat
        }
    }

    /// Handles a store heartbeat, from another store or from this one.
    pub(in crate::store) fn on_store_heartbeat(
        &mut self,
        now: Now,
        from: &StoreInfo,
        heartbeat: &StoreHeartbeat,
    ) -> Result<()> {
        let is_own = from.id == self.options.id;
        if !is_own {
            self.health.on_store_heartbeat(from.id, heartbeat, self.ticks);
            self.contacts.connectivity.on_heartbeat(self.options.id, from.id, heartbeat);
            self.run_queue.on_idle_report(from.id, &heartbeat.idle, self.ticks);
            self.receive_settings(heartbeat);
        }
        if heartbeat.led.iter().any(|region| region.id == control::REGION) {
            self.reports.on_control_heartbeat(from.id, heartbeat.knows_all);
        }
        if self.wake(control::REGION)
            && let Some(group) = self.groups.get_mut(&control::REGION)
        {
            group.on_store_heartbeat(from, heartbeat, &context!(self, now), is_own)?;
        }
        Ok(())
    }

    /// Sends the scheduler's pending operators to their stores, and handles those for this store.
    pub(in crate::store) fn dispatch_operators(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        let orders = self.groups.get_mut(&control::REGION).map(Group::take_operators).unwrap_or_default();
        for (store, operator) in orders {
            if store == self.options.id {
                self.handle_operator(now, &operator, out)?;
            } else {
                out.orders.push((store, operator));
            }
        }
        Ok(())
    }

    /// Executes a scheduling operator on a local replica.
    pub(in crate::store) fn handle_operator(
        &mut self,
        now: Now,
        operator: &Order,
        out: &mut Outbox<V, I>,
    ) -> Result<()> {
        if !self.wake_all(operator.region) {
            return Ok(());
        }
        match (&operator.what, self.groups.get_mut(&operator.region)) {
            (Some(What::Forget(peer)), _) => self.remove_group(operator.region, *peer, out)?,
            (Some(What::Merge(right)), _) => self.handle_merge_operator(operator, *right),
            (_, Some(group)) => group.handle_operator(operator, &context!(self, now))?,
            (_, None) => {}
        }
        Ok(())
    }
}
