//! What a store says of itself about once a second, and what the control region asks of it in return.

use nokv_db::{CfId, MemIndex, Result, Vfs};
use nokv_proto::Bytes;
use nokv_proto::v1::order::What;
use nokv_proto::v1::{Beat, LostPeer, Order, Peer, RegionReport, StoreInfo};

use super::{Outbox, Store};
use crate::group::{Group, Now, control};
use crate::limits::BORDER_BYTES_MAX;
use crate::planted::{self, Bug};
use crate::region::{epoch, upper};

/// Ticks from one beat to the next.
pub(super) const BEAT_TICKS: u64 = 16;
/// Idle regions are left out of beats, but for one in so many ticks.
pub(super) const FULL_BEAT_TICKS: u64 = 4 * BEAT_TICKS;
/// A store is silent after so many ticks without a beat.
pub(super) const SILENT_TICKS: u64 = 3 * BEAT_TICKS;
/// A replica that heard of no leader for so long may have been removed.
pub(super) const LOST_TICKS: u64 = 100;
/// Regions whose size is looked at for a beat, beside those that have none yet.
const SIZES: usize = 16;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Forgets the sizes of the next regions, so that the beat measures them again.
    pub(super) fn age_sizes(&mut self) {
        let behind = self.sizes.range(self.sized + 1..).chain(self.sizes.range(..=self.sized));
        for region in behind.map(|(region, _)| *region).take(SIZES).collect::<Vec<_>>() {
            self.sizes.remove(&region);
            self.sized = region;
        }
    }

    /// Bytes of a region, and the key that halves it if it is too large.
    fn size(&mut self, region: u64) -> Result<(u64, Bytes)> {
        if let Some(size) = self.sizes.get(&region) {
            return Ok(size.clone());
        }
        let range = self.groups.get(&region).map(Group::region).filter(|_| region != control::REGION);
        let Some(range) = range else { return Ok(Default::default()) };
        let engine = self.db.engine();
        let bytes = engine.approximate_size(CfId::DEFAULT, &range.start, upper(range));
        let cut = if bytes > self.options.split_bytes {
            super::cut::by_size(&self.db, range, self.options.split_bytes)?
        } else {
            None
        };
        Ok(self.sizes.entry(region).or_insert((bytes, cut.unwrap_or_default().into())).clone())
    }

    /// Adds a region that is led here.
    fn report(&mut self, region: u64, beat: &mut Beat) -> Result<()> {
        let (bytes, by_size) = self.size(region)?;
        let Some(group) = self.groups.get_mut(&region) else { return Ok(()) };
        // Half of what is split, so that neither undoes the other.
        let merge_bytes = if group.load().is_busy() { 0 } else { self.options.split_bytes / 2 };
        let mut report = RegionReport { bytes, merge_bytes, ..group.report() };
        if !by_size.is_empty() {
            report.cut = by_size;
        }
        report.cut.truncate(BORDER_BYTES_MAX);
        beat.verdicts.extend(group.verdicts());
        let range = group.region().clone();
        // Who gets no entries does not catch up, however few it lacks.
        let starves = |peer: &&Peer| self.health.spares(peer.store, group) && !group.raft().has_all(peer.id);
        for peer in range.peers.iter().filter(starves) {
            report.ready.retain(|id| *id != peer.id);
        }
        // An idle leader does not notice who stops answering.
        report
            .ready
            .retain(|id| range.peers.iter().any(|peer| peer.id == *id && !self.is_silent(peer.store)));
        beat.led.push(range);
        beat.reports.push(report);
        Ok(())
    }

    pub(super) fn beat(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        let is_full = std::mem::take(&mut self.has_news) || self.ticks.is_multiple_of(FULL_BEAT_TICKS);
        let others = self.others().map(|(id, address)| StoreInfo {
            id,
            address: address.to_owned(),
            ..StoreInfo::default()
        });

        let mut beat = Beat {
            replicas: self.groups.len() as u64,
            stores: others.collect(),
            brief: !is_full && self.control_knows_all && !self.idle.is_empty(),
            knows_all: self.groups.get(&control::REGION).is_some_and(Group::knows_all),
            ..self.health.beat(&self.options)
        };
        let mut led = Vec::new();
        let idle = self.idle.keys().take_while(|_| !beat.brief);
        for (region, group) in self.running.keys().chain(idle).filter_map(|id| self.groups.get_key_value(id))
        {
            // Also during a step: the safe point can move in time with the beats.
            if group.raft().serves() && (group.serves() || !planted::is(Bug::StepsHideRegions)) {
                led.push(*region);
            }
            if group.is_frozen() || group.silence() > LOST_TICKS && group.region().version > 0 {
                beat.lost.push(LostPeer { peer: group.peer(), region: Some(group.region().clone()) });
            }
            if self.is_ready_to_merge(group) {
                beat.frozen.push(epoch(group.region()));
            }
        }
        led.sort_unstable();
        led.into_iter().try_for_each(|region| self.report(region, &mut beat))?;
        self.hear(now, &self.info(), &beat)?;
        out.beat = Some(beat);
        Ok(())
    }

    /// The beat as another store gets it. Only the leader of the control region needs to hear of other regions than its own.
    pub(super) fn beat_for(&self, store: u64, beat: &Beat) -> Beat {
        let control = usize::from(beat.led.first().is_some_and(|first| first.id == control::REGION));
        let is_told_all =
            control == 0 && self.control_store.is_none_or(|leader| leader == store || self.is_silent(leader));
        let count = if is_told_all { beat.led.len() } else { control };
        Beat {
            led: beat.led[..count].to_vec(),
            reports: beat.reports[..count].to_vec(),
            idle: self.idle_with(store),
            lost: beat.lost.clone(),
            stores: beat.stores.clone(),
            frozen: beat.frozen.clone(),
            verdicts: beat.verdicts.clone(),
            ..*beat
        }
    }

    /// Takes what a store says of itself.
    pub(super) fn hear(&mut self, now: Now, from: &StoreInfo, beat: &Beat) -> Result<()> {
        let is_own = from.id == self.options.id;
        if !is_own {
            self.health.hear(from.id, beat, self.ticks);
            self.hear_of_idle(from.id, &beat.idle);
        }
        if beat.led.iter().any(|region| region.id == control::REGION) {
            // A new leader knows nothing yet.
            self.has_news |= self.control_store.replace(from.id) != Some(from.id);
            self.has_news |=
                std::mem::replace(&mut self.control_knows_all, beat.knows_all) && !beat.knows_all;
        }
        if self.wake(control::REGION)
            && let Some(group) = self.groups.get_mut(&control::REGION)
        {
            group.hear(from, beat, &around!(self, now), is_own)?;
        }
        Ok(())
    }

    /// Sends what the control region asks of stores.
    pub(super) fn give_orders(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        let orders = self.groups.get_mut(&control::REGION).map(Group::orders).unwrap_or_default();
        for (store, order) in orders {
            if store == self.options.id {
                self.order(now, &order, out)?;
            } else {
                out.orders.push((store, order));
            }
        }
        Ok(())
    }

    /// Does what the control region asks for.
    pub(super) fn order(&mut self, now: Now, order: &Order, out: &mut Outbox<V, I>) -> Result<()> {
        if !self.wake_all(order.region) {
            return Ok(());
        }
        match (&order.what, self.groups.get_mut(&order.region)) {
            (Some(What::Forget(peer)), _) => self.remove_group(order.region, *peer, out)?,
            (Some(What::Merge(right)), _) => self.order_merge(order, *right),
            (_, Some(group)) => group.order(order, &around!(self, now))?,
            (_, None) => {}
        }
        Ok(())
    }
}
