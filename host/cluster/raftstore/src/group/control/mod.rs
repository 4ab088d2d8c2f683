//! The services of the control region's leader, which has the role of TiKV's PD: timestamps, ids, the cluster
//! map and scheduling.
//!
//! Who may call it: the replica of region 1. Its state is stored as non-transactional rows in the column
//! family `default`:
//!
//! ```text
//! 00 "i"               -> u64         the lowest id that has not been allocated
//! 00 "g"               -> u64         the shared-state version: that of the state which gateways cache
//! ```
//! The other rows belong to [`map`], the timestamp oracle, the snapshot pins, the settings, the store ids, the
//! fence and the backup followers.

use std::collections::BTreeMap;

use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_db::{Error, Result};
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Order, StoreInfo, TimeRange};

use self::fence::FenceKeeper;
pub(crate) use self::fence::applied_fence;
use self::followers::Followers;
pub(crate) use self::snapshot_pins::GRACE_MS as PIN_GRACE_MS;
use self::store_ids::StoreIds;
use self::tso::Oracle;
use super::writes::evaluate::push_op;
use super::{Now, StoreContext, Ticket};
use crate::data::Data;
use crate::refusal::refused;
use crate::scheduler::{AdminStatus, Scheduler};

mod fence;
mod followers;
pub mod map;
pub(crate) mod settings;
mod snapshot_pins;
mod store_ids;
pub(crate) mod tso;

/// The id of the control region.
pub const REGION: u64 = 1;
/// The first byte of all keys of the control region.
pub const CONTROL_BYTE: u8 = 0;
const IDS: &[u8] = &[CONTROL_BYTE, b'i'];
const SHARED_VERSION: &[u8] = &[CONTROL_BYTE, b'g'];

/// The first id that the allocator issues. Lower ids are reserved for the regions and peers that `init`
/// creates.
pub const FIRST_ID: u64 = 1000;
/// Width of a timestamp's logical counter. The bits above it hold milliseconds.
pub(crate) const COUNTER_BITS: u32 = 18;
/// Maximum number of timestamps or ids per request.
const COUNT_MAX: u32 = 1 << 17;

/// The in-memory state of the control region's leader: timestamp oracle, id allocator and scheduler.
#[derive(Debug)]
pub struct Control {
    pub(super) oracle: Oracle,
    next_id: u64,
    store_ids: StoreIds,
    followers: Followers,
    /// The applied shared-state version, and the highest one that has been proposed.
    shared_version: u64,
    proposed_shared_version: u64,
    fence: FenceKeeper,
    /// Tracks store and region reports and creates operators.
    scheduler: Scheduler,
    /// For each store, the last full heartbeat and the last brief one (without hibernating regions) that
    /// agreed with the cluster map. A heartbeat identical to the cached one need not be compared with the
    /// cluster map again.
    mapped: BTreeMap<(u64, bool), (StoreInfo, Vec<v1::Region>)>,
}

fn number(data: &dyn Data, key: &[u8]) -> Result<u64> {
    Ok(optional_number(data, key)?.unwrap_or(0))
}

fn optional_number(data: &dyn Data, key: &[u8]) -> Result<Option<u64>> {
    let Some(bytes) = data.plain(key)? else { return Ok(None) };
    let bytes = bytes.try_into().map_err(|_| Error::corrupt("control region", 0, "a number of 8 bytes"))?;
    Ok(Some(u64::from_le_bytes(bytes)))
}

fn put(ops: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    push_op(ops, Kind::Put, (CfId::DEFAULT, key), Version::MAX, 0, value);
}

/// The stored upper bound of all issued timestamps, or 0 if none is stored yet.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn time_limit(data: &dyn Data) -> Result<u64> {
    number(data, tso::BOUND)
}

impl Control {
    /// Creates the state of a new leader, which must have applied all entries of earlier terms. Cluster time
    /// continues from `now.unix_ms`.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
    pub fn new(data: &dyn Data, now: Now) -> Result<Self> {
        Ok(Self {
            oracle: Oracle::new(data, now)?,
            next_id: number(data, IDS)?.max(FIRST_ID),
            store_ids: StoreIds::new(data)?,
            followers: Followers::load(data)?,
            shared_version: number(data, SHARED_VERSION)?,
            proposed_shared_version: 0,
            fence: FenceKeeper::new(data)?,
            scheduler: Scheduler::default(),
            mapped: BTreeMap::new(),
        })
    }

    /// Serves a TSO request `(count, above)` for `count` timestamps higher than `above`. The caller must have
    /// confirmed its leadership with ReadIndex. `None` means that the request has to wait: repeat the call
    /// later with the same request id (`ticket`).
    ///
    /// # Errors
    /// If `above` is too far in the future, returns the highest value that is allowed.
    pub fn request_timestamps(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: (u32, u64),
    ) -> std::result::Result<Option<TimeRange>, u64> {
        let range = self.oracle.request_timestamps(now, ticket, request)?;
        let fence_version = self.fence.version();
        Ok(range.map(|range| TimeRange { shared_version: self.shared_version, fence_version, ..range }))
    }

    /// Appends to `ops` the writes that raise the shared-state version and move the fence, as far as
    /// `announce` is news.
    pub(super) fn announce(&mut self, announce: &v1::Announce, ops: &mut Vec<u8>) -> Answer {
        let version = announce.version;
        if let Some(reading) = announce.fence {
            self.fence.record(reading, version, ops);
        }
        if version > self.shared_version {
            self.proposed_shared_version = self.proposed_shared_version.max(version);
            put(ops, SHARED_VERSION, &self.proposed_shared_version.to_le_bytes());
        }
        Answer::Done(v1::Done {})
    }

    /// Whether the shared state has changed without a reading of the fence's rows, as it does when the
    /// previous release announces it.
    pub(crate) const fn doubts_fence(&self) -> bool {
        !self.fence.reflects(self.shared_version)
    }

    /// Returns whether TSO requests are waiting for a new timestamp window (the persisted upper bound of
    /// issued timestamps) that has not been proposed to Raft yet.
    pub const fn has_waiters(&self) -> bool {
        self.oracle.is_due()
    }

    /// Appends to `ops` a write that extends the TSO's timestamp window (the persisted upper bound of issued
    /// timestamps), if an extension is due. `now.unix_ms` is the wall time of the majority of stores.
    pub fn renew_window(&mut self, now: Now, ops: &mut Vec<u8>) {
        self.oracle.renew_window(now, ops);
    }

    pub(super) const fn note_erasure(&mut self, now_ms: u64) {
        self.scheduler.note_erasure(now_ms);
    }

    /// Updates the TSO and the scheduler after the control region has applied Raft entries. Returns the
    /// waiting timestamp requests to retry, each as (request id, number of timestamps, timestamp that they
    /// must exceed).
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
    pub fn applied(&mut self, data: &dyn Data) -> Result<Vec<(Ticket, u32, u64)>> {
        self.oracle.applied(data)?;
        self.fence.applied(data)?;
        if self.proposed_shared_version > self.shared_version {
            self.shared_version = number(data, SHARED_VERSION)?;
        }
        if self.scheduler.waits_for_ids() {
            self.scheduler.confirm_ids(number(data, IDS)?);
        }
        Ok(self.oracle.waiters())
    }

    /// Call after Raft drops a proposal of the control region. Any extension of the TSO's timestamp window
    /// and any id allocation in that proposal is then proposed again.
    pub fn dropped(&mut self) {
        self.oracle.dropped();
        self.scheduler.drop_pending_ids();
    }

    /// Ends this leadership. Returns the tickets of the timestamp requests that still wait.
    pub fn step_down(self) -> Vec<Ticket> {
        self.oracle.waiters().into_iter().map(|(ticket, ..)| ticket).collect()
    }

    /// Allocates a range of cluster-wide unique ids and appends the allocator's update to `ops`. The ids may
    /// be used once the Raft entry that holds `ops` is applied.
    pub fn ids(&mut self, count: u32, ops: &mut Vec<u8>) -> v1::IdRange {
        let first = self.next_id;
        let count = count.clamp(1, COUNT_MAX);
        self.next_id += u64::from(count);
        put(ops, IDS, &self.next_id.to_le_bytes());
        v1::IdRange { first, count }
    }

    /// Appends to `ops` the cluster map updates for a store heartbeat. No other map update may be pending.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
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

    /// Passes a store heartbeat to the scheduler. The leader's own heartbeat (`is_own`) also triggers a
    /// scheduling pass, whose results [`Control::take_operators`] returns.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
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
            let states = map::states(ctx.data)?;
            let replicas = map::replicas(ctx.data)?;
            self.scheduler.replace_after_ms =
                settings::get(crate::settings::Setting::ReplaceAfter, ctx.data)?;
            self.scheduler.schedule(&stores, &states, ctx, replicas);
            for store in self.scheduler.take_replaced() {
                map::set_state(&v1::SetStore { store, state: v1::StoreState::Gone.into() }, ops);
            }

            let now = self.oracle.time(ctx.now);
            if self.scheduler.cluster_version() > ctx.level {
                map::set_cluster_version(self.scheduler.cluster_version(), ops);
            }
            self.scheduler.check_disk_pressure(ctx);

            let history_ms = self.scheduler.history_ms(ctx);
            let readable_from =
                snapshot_pins::safe_point(now, history_ms, ctx, ops)?.min(self.oracle.durable_time());
            self.scheduler.advance_safe_point(readable_from, ctx);

            if let Some(count) = self.scheduler.wants_ids() {
                let ids = self.ids(count, ops);
                self.scheduler.set_pending_ids(ids);
            }
        }
        Ok(())
    }

    /// Handles an administrator's command or a snapshot pin. Returns `None` for any other command.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails or a row is corrupt.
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
                let stores = map::stores(ctx.data)?;
                let replicas = map::replicas(ctx.data)?;
                let states = map::states(ctx.data)?;
                let overview = self.scheduler.overview(stores, &states, now_ms);
                let overview = v1::OverviewAnswer {
                    settings: Some(settings::load(ctx.data)?),
                    backup_age_ms: self.followers.least_lag(self.oracle.time(ctx.now)),
                    stopped_followers_ms: self.followers.stopped(self.oracle.time(ctx.now)),
                    ..overview
                };
                return Ok(Some(Answer::OverviewAnswer(v1::OverviewAnswer { replicas, ..overview })));
            }
            Command::Configure(change) => settings::change(change, self.oracle.time(ctx.now), ops),
            Command::NewStoreId(new) => {
                return Ok(Some(Answer::IdRange(self.store_ids.allocate(&new.taken, ctx.data, ops)?)));
            }
            Command::SetStore(set) => {
                map::set_state(set, ops);
                AdminStatus::Done
            }
            Command::Hold(report) if report.follower != 0 => {
                self.followers.report(report, self.oracle.time(ctx.now), ops);
                return Ok(Some(Answer::Done(v1::Done {})));
            }
            Command::Hold(hold) => {
                return Ok(Some(Answer::Held(snapshot_pins::pin(
                    hold.at,
                    self.oracle.time(ctx.now),
                    self.scheduler.pin_history_ms(ctx),
                    ops,
                ))));
            }
            Command::Crossing(crossing) => {
                self.scheduler.on_crossing(crossing, now_ms);
                AdminStatus::Done
            }
            Command::Merge(merge) => self.scheduler.merge(merge.region, now_ms),
            Command::SplitAt(split) => self.scheduler.split_at(&split.key, now_ms),
            Command::MoveReplica(wanted) => {
                self.scheduler.move_replica(*wanted, &map::stores(ctx.data)?, now_ms)
            }
            Command::MoveLeader(wanted) => self.scheduler.move_leader(*wanted, now_ms),
            _ => return Ok(None),
        };

        self.scheduler.mark_changed(now_ms);
        Ok(Some(match status {
            AdminStatus::Done => Answer::Done(v1::Done {}),
            AdminStatus::Pending => refused(Why::retry_after_ms(200)),
            AdminStatus::Invalid(why) => refused(Why::Invalid(why.to_owned())),
        }))
    }

    /// Returns whether the regions reported in store heartbeats covered the whole key space when the
    /// scheduler last ran.
    pub const fn knows_all_regions(&self) -> bool {
        self.scheduler.knew_all_regions
    }

    pub(super) const fn raised_split_bytes(&self) -> Option<u64> {
        self.scheduler.raised_split_bytes()
    }

    /// Takes the pending operators, each with the id of the store to send it to.
    pub fn take_operators(&mut self) -> Vec<(u64, Order)> {
        self.scheduler.take_operators()
    }
}
