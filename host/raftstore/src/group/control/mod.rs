//! What only the leader of the control region does: timestamps, ids, and the map of the cluster.
//!
//! Who may call it: the group of region 1. Its rows are plain rows of the family `default`:
//!
//! ```text
//! 00 "i"               -> u64         no id from here on was handed out
//! ```
//! and those of [`map`] and of the timestamp oracle.

use std::collections::BTreeMap;

use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_db::{Error, Result};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Order, StoreInfo, TimeRange};

use self::tso::Oracle;
use super::evaluate::push_op;
use super::{Now, StoreContext, Ticket};
use crate::data::Data;
use crate::refusal::refused;
use crate::scheduler::{AdminStatus, Scheduler};

pub mod map;
mod snapshot_pins;
pub(crate) mod tso;

/// The id of the control region.
pub const REGION: u64 = 1;
/// The first byte of all keys of the control region.
pub const CONTROL_BYTE: u8 = 0;
const IDS: &[u8] = &[CONTROL_BYTE, b'i'];

/// The first id that is handed out; those below are for what `init` makes.
pub const FIRST_ID: u64 = 1000;
/// A timestamp has so many bits of a counter below its milliseconds.
pub(crate) const COUNTER_BITS: u32 = 18;
/// Most timestamps or ids of one request.
const COUNT_MAX: u32 = 1 << 17;

/// The leader's part of the control region.
#[derive(Debug)]
pub struct Control {
    pub(super) oracle: Oracle,
    next_id: u64,
    /// What it knows of stores and regions, and asks of them.
    scheduler: Scheduler,
    /// What each store said last, in a brief beat and in a full one, if the map agreed and has not changed since.
    mapped: BTreeMap<(u64, bool), (StoreInfo, Vec<v1::Region>)>,
}

fn number(data: &dyn Data, key: &[u8]) -> Result<u64> {
    let Some(bytes) = data.plain(key)? else { return Ok(0) };
    let bytes = bytes.try_into().map_err(|_| Error::corrupt("control region", 0, "a number of 8 bytes"))?;
    Ok(u64::from_le_bytes(bytes))
}

fn put(ops: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    push_op(ops, Kind::Put, (CfId::DEFAULT, key), Version::MAX, 0, value);
}

/// The bound of timestamps as it is stored: 0 before the first one.
///
/// # Errors
/// What the store met.
pub fn time_limit(data: &dyn Data) -> Result<u64> {
    number(data, tso::BOUND)
}

impl Control {
    /// A leader takes office: everything of its predecessors is applied. Cluster time goes on from `now.unix_ms`.
    ///
    /// # Errors
    /// What the store met.
    pub fn new(data: &dyn Data, now: Now) -> Result<Self> {
        Ok(Self {
            oracle: Oracle::new(data, now)?,
            next_id: number(data, IDS)?.max(FIRST_ID),
            scheduler: Scheduler::default(),
            mapped: BTreeMap::new(),
        })
    }

    /// Answers a request for timestamps whose round is confirmed, or keeps it: then it is to be asked again under its ticket.
    ///
    /// # Errors
    /// A request that cannot be met, with the highest timestamp that one may ask for.
    pub fn request_timestamps(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: (u32, u64),
    ) -> std::result::Result<Option<TimeRange>, u64> {
        self.oracle.request_timestamps(now, ticket, request)
    }

    /// Do requests wait for a higher limit that is not proposed yet?
    pub const fn has_waiters(&self) -> bool {
        self.oracle.is_due()
    }

    /// Proposes a higher limit if it is time. `now.unix_ms` is the wall time of the majority of stores.
    pub fn renew_window(&mut self, now: Now, ops: &mut Vec<u8>) {
        self.oracle.renew_window(now, ops);
    }

    /// Entries were applied: gives the requests that are to be asked again.
    ///
    /// # Errors
    /// What the store met.
    pub fn applied(&mut self, data: &dyn Data) -> Result<Vec<(Ticket, u32, u64)>> {
        self.oracle.applied(data)?;
        if self.scheduler.waits_for_ids() {
            self.scheduler.confirm_ids(number(data, IDS)?);
        }
        Ok(self.oracle.waiters())
    }

    /// A proposal was dropped: what it held is proposed again when it is due.
    pub fn dropped(&mut self) {
        self.oracle.dropped();
        self.scheduler.drop_pending_ids();
    }

    /// Who waits for timestamps, when the leader leaves.
    pub fn step_down(self) -> Vec<Ticket> {
        self.oracle.waiters().into_iter().map(|(ticket, ..)| ticket).collect()
    }

    /// Hands ids out. They count once the entry is applied.
    pub fn ids(&mut self, count: u32, ops: &mut Vec<u8>) -> v1::IdRange {
        let first = self.next_id;
        let count = count.clamp(1, COUNT_MAX);
        self.next_id += u64::from(count);
        put(ops, IDS, &self.next_id.to_le_bytes());
        v1::IdRange { first, count }
    }
    /// Writes down what is new in what a store says of itself. No other change of the map may be under way.
    ///
    /// # Errors
    /// What the store met.
    pub fn update_map(
        &mut self,
        from: &StoreInfo,
        heartbeat: &v1::Beat,
        ctx: &StoreContext<'_>,
        ops: &mut Vec<u8>,
    ) -> Result<()> {
        if self
            .mapped
            .get(&(from.id, heartbeat.brief))
            .is_some_and(|(info, led)| info == from && *led == heartbeat.led)
        {
            return Ok(());
        }
        map::update_map(from, &heartbeat.led, ctx.data, ops)?;
        if ops.is_empty() {
            self.mapped.insert((from.id, heartbeat.brief), (from.clone(), heartbeat.led.clone()));
        } else {
            self.mapped.clear();
            self.scheduler.mark_changed(ctx.now.mono_ms);
        }
        Ok(())
    }

    /// Takes what a store says of itself. When that store is the leader's own, it thinks of what is to
    /// be done: see [`Control::take_operators`].
    ///
    /// # Errors
    /// What the store met.
    pub fn on_store_heartbeat(
        &mut self,
        from: &StoreInfo,
        heartbeat: &v1::Beat,
        ctx: &StoreContext<'_>,
        is_own: bool,
        ops: &mut Vec<u8>,
    ) -> Result<()> {
        self.scheduler.on_store_heartbeat(from, heartbeat, ctx.now.mono_ms);
        if is_own && (!heartbeat.brief || self.scheduler.has_recent_change(ctx.now.mono_ms)) {
            let stores = map::stores(ctx.data)?;
            let (states, replicas) = (map::states(ctx.data)?, map::replicas(ctx.data)?);
            self.scheduler.schedule(&stores, &states, ctx, replicas);
            if self.scheduler.cluster_version() > ctx.level {
                map::set_cluster_version(self.scheduler.cluster_version(), ops);
            }
            let readable_from = snapshot_pins::safe_point(self.oracle.time(ctx.now), ctx, ops)?
                .min(self.oracle.durable_time());
            self.scheduler.advance_safe_point(readable_from, ctx);
            if let Some(count) = self.scheduler.wants_ids() {
                let ids = self.ids(count, ops);
                self.scheduler.set_pending_ids(ids);
            }
        }
        Ok(())
    }

    /// What operators ask for. `None`: the command is none of theirs.
    ///
    /// # Errors
    /// What the store met.
    pub fn admin_command(
        &mut self,
        command: &Command,
        ctx: &StoreContext<'_>,
        ops: &mut Vec<u8>,
    ) -> Result<Option<Answer>> {
        let now_ms = ctx.now.mono_ms;
        let status = match command {
            Command::Overview(_) if self.scheduler.is_warming_up(now_ms) => AdminStatus::Pending,
            Command::Overview(_) => {
                let (stores, replicas) = (map::stores(ctx.data)?, map::replicas(ctx.data)?);
                let states = map::states(ctx.data)?;
                let overview = self.scheduler.overview(stores, &states, now_ms);
                return Ok(Some(Answer::OverviewAnswer(v1::OverviewAnswer { replicas, ..overview })));
            }
            Command::SetStore(set) => {
                map::set_state(set, ops);
                AdminStatus::Done
            }
            Command::Hold(hold) => {
                return Ok(Some(Answer::Held(snapshot_pins::pin(
                    hold.at,
                    self.oracle.time(ctx.now),
                    ctx,
                    ops,
                ))));
            }
            Command::Merge(merge) => self.scheduler.merge(merge.region, now_ms),
            Command::SplitAt(split) => self.scheduler.split_at(&split.key, now_ms),
            Command::MoveReplica(wanted) => self.scheduler.move_replica(*wanted, now_ms),
            Command::MoveLeader(wanted) => self.scheduler.move_leader(*wanted, now_ms),
            _ => return Ok(None),
        };
        self.scheduler.mark_changed(now_ms);
        Ok(Some(match status {
            AdminStatus::Done => Answer::Done(v1::Done {}),
            AdminStatus::Pending => refused(Why::Busy(200)),
            AdminStatus::Invalid(why) => refused(Why::Invalid(why.to_owned())),
        }))
    }

    /// Had it heard of all regions when it last thought?
    pub const fn knows_all_regions(&self) -> bool {
        self.scheduler.knew_all_regions
    }

    /// What is to be asked of stores now.
    pub fn take_operators(&mut self) -> Vec<(u64, Order)> {
        self.scheduler.take_operators()
    }
}
