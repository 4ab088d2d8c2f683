//! What a store does at intervals: the Raft clocks, what it says of itself, and the log.

use nokv_db::{CfId, MemIndex, Position, RecordKind, Result, Vfs};
use nokv_proto::v1::order::What;
use nokv_proto::v1::{Beat, LostPeer, Order, RaftVote, StoreInfo};
use nokv_proto::{Bytes, Message};

use super::{Outbox, Record, Store};
use crate::group::raft::Role;
use crate::group::{Group, Now, control};

/// Ticks from one beat to the next.
const BEAT_TICKS: u64 = 16;
/// Ticks from one look at the log to the next.
const LOG_TICKS: u64 = 64;
/// A replica that heard of no leader for so long may have been removed.
pub(super) const LOST_TICKS: u64 = 100;
/// Regions whose size is looked at for a beat.
const SIZES: usize = 16;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(super) fn tick(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.ticks += 1;
        for (region, group) in self.groups.iter_mut().filter(|(id, _)| !self.installing.contains_key(id)) {
            group.tick();
            group.collect(&around!(self, now))?;
            self.awake.insert(*region);
        }
        for region in std::mem::take(&mut self.campaigns) {
            if let Some(group) = self.groups.get_mut(&region) {
                group.campaign();
            }
        }
        // A leader that was deposed sends no snapshots: what they pin goes.
        let groups = &self.groups;
        self.exports
            .retain(|(region, _), _| groups.get(region).is_some_and(|g| g.raft().role() == Role::Leader));
        if self.ticks.is_multiple_of(BEAT_TICKS) {
            self.give_up_empty();
            self.measure()?;
            let beat = self.beat();
            self.hear(now, &self.info(), &beat)?;
            out.beat = Some(beat);
            self.give_orders(out)?;
        }
        if self.ticks.is_multiple_of(LOG_TICKS) {
            self.clean_log()?;
        }
        Ok(())
    }

    /// Looks how large the next regions are that are led here.
    fn measure(&mut self) -> Result<()> {
        let led = |group: &&Group| group.serves() && group.region().id != control::REGION;
        let behind = self.groups.range(self.sized + 1..).chain(self.groups.range(..=self.sized));
        let next: Vec<u64> =
            behind.filter(|(_, group)| led(group)).map(|(region, _)| *region).take(SIZES).collect();
        for region in next {
            let Some(range) = self.groups.get(&region).map(Group::region) else { continue };
            let upper = (!range.end.is_empty()).then_some(&range.end[..]);
            let engine = self.db.engine();
            let bytes = engine.approximate_size(CfId::DEFAULT, &range.start, upper);
            let cut = if bytes > self.options.split_bytes {
                engine.middle_key(CfId::DEFAULT, &range.start, upper)?
            } else {
                None
            };
            self.sizes.insert(region, (bytes, Bytes::from(cut.unwrap_or_default())));
            self.sized = region;
        }
        Ok(())
    }

    fn beat(&self) -> Beat {
        let led = || self.groups.values().filter(|group| group.serves());
        let size = |group: &Group| self.sizes.get(&group.region().id).cloned().unwrap_or_default();
        let is_lost = |group: &&Group| group.silence() > LOST_TICKS && group.region().version > 0;
        let lost = |group: &Group| LostPeer { peer: group.peer(), region: Some(group.region().clone()) };
        Beat {
            led: led().map(|group| group.region().clone()).collect(),
            reports: led().map(|group| group.report(size(group))).collect(),
            lost: self.groups.values().filter(is_lost).map(lost).collect(),
            replicas: self.groups.len() as u64,
            disk_bytes: 0,
            free_bytes: 0,
            stores: self
                .others()
                .map(|(id, address)| StoreInfo { id, address: address.to_owned(), ..StoreInfo::default() })
                .collect(),
        }
    }

    /// Gives the leader of the control region, if it is here, what a store says of itself.
    pub(super) fn hear(&mut self, now: Now, from: &StoreInfo, beat: &Beat) -> Result<()> {
        if self.installing.contains_key(&control::REGION) {
            return Ok(());
        }
        let Some(group) = self.groups.get_mut(&control::REGION) else { return Ok(()) };
        let around = around!(self, now);
        group.hear(from, beat, &around, from.id == self.options.id)?;
        self.awake.insert(control::REGION);
        Ok(())
    }

    /// Sends what the control region asks of stores.
    fn give_orders(&mut self, out: &mut Outbox<V, I>) -> Result<()> {
        let orders = self.groups.get_mut(&control::REGION).map(Group::orders).unwrap_or_default();
        for (store, order) in orders {
            if store == self.options.id {
                self.order(&order)?;
            } else {
                out.orders.push((store, order));
            }
        }
        Ok(())
    }

    /// Does what the control region asks for.
    pub(super) fn order(&mut self, order: &Order) -> Result<()> {
        let is_here = !self.installing.contains_key(&order.region);
        let Some(group) = self.groups.get_mut(&order.region).filter(|_| is_here) else { return Ok(()) };
        match order.what {
            Some(What::Forget(peer)) if peer == group.peer() && group.reign().is_none() => {
                self.remove_group(order.region)
            }
            _ => {
                group.order(order);
                self.awake.insert(order.region);
                Ok(())
            }
        }
    }

    /// Lets go of the log what all replicas have flushed.
    fn clean_log(&mut self) -> Result<()> {
        self.drop_logs_of_removed();
        self.log.flushed(self.db.engine().flushed_seq());
        let Some(end) = self.db.wal().end() else { return Ok(()) };
        match self.db.wal().release_typed_before(self.log.first().unwrap_or(end)) {
            // It goes later: what is released makes room, but saying so takes some.
            Err(error) if error.is_no_space() => return Ok(()),
            released => released?,
        };
        // What a quiet replica still needs must not keep old segments: it is written again at the end, all of them together.
        for peer in self.log.behind(Position { segment: end.segment, offset: 0 }) {
            let group = self.groups.values().find(|group| group.peer() == peer);
            if group.is_some_and(|group| self.installing.contains_key(&group.region().id)) {
                continue;
            }
            let unborn = || {
                let logged = self.unborn.get(&peer)?;
                let vote = RaftVote { commit: logged.commit, ..logged.vote.unwrap_or_default() };
                Some((vote, 0, logged.entries.clone()))
            };
            let alive = group.map(|group| {
                let vote = RaftVote { commit: group.raft().committed(), ..group.vote() };
                (vote, group.state().generation, group.raft().unapplied())
            });
            let needed = alive.or_else(unborn);
            if needed.is_none() && self.buried.iter().any(|(_, buried)| *buried == peer) {
                continue;
            }
            self.log.forget(peer);
            let Some((vote, generation, entries)) = needed else { continue };
            self.log_entries(peer, generation, entries);
            // ORDER: behind the entries that it calls committed.
            let bytes = vote.encode_to_vec();
            self.records.push(Record { kind: RecordKind::RaftState, peer, bytes, last: None });
        }
        Ok(())
    }
}
