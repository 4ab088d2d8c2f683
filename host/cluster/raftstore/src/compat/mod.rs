//! Deprecated names and entry points. Each public submodule is re-exported by the module that had the old
//! names.

use nokv_db::{MemIndex, Result, Vfs};
use nokv_proto::Bytes;
use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{
    Beat, Idle, Order, RaftBatch, RaftMessage, ReadPermission, ReadQuestion, Sickness, StoreInfo, TimeRange,
};

use crate::group::control::Control;
use crate::group::coprocessor::CoprocessorRows;
use crate::group::placement::load::Load;
use crate::group::raft::{LogPosition, Raft};
use crate::group::{Group, Now, StoreContext, Ticket};
use crate::store::{Outbox, Store};

mod blocking_loop;

pub mod group {
    /// Old name of [`crate::group::StoreContext`].
    #[deprecated(note = "renamed to `StoreContext`")]
    pub type Around<'a> = crate::group::StoreContext<'a>;

    /// Old name of [`crate::group::coprocessor`].
    #[deprecated(note = "renamed to `coprocessor`")]
    pub mod run {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `NeedsTransaction`")]
        pub use crate::group::coprocessor::NeedsTransaction as NotAlone;
        pub use crate::group::coprocessor::{Applied, Evaluator, Obstacle, Page};

        /// Old name of [`crate::group::coprocessor::CoprocessorRows`].
        #[deprecated(note = "renamed to `CoprocessorRows`")]
        pub type ProgramRows = crate::group::coprocessor::CoprocessorRows;
    }
}

pub mod group_raft {
    /// Old name of [`crate::group::raft::LogPosition`].
    #[deprecated(note = "renamed to `LogPosition`")]
    pub type Place = crate::group::raft::LogPosition;

    /// Old name of [`crate::group::raft::AfterPersist`].
    #[deprecated(note = "renamed to `AfterPersist`")]
    pub type After = crate::group::raft::AfterPersist;
}

pub mod map {
    use nokv_db::Result;
    use nokv_proto::v1::{Region, StoreInfo};

    use crate::data::Data;
    use crate::group::control::map;

    /// Old name of [`map::cluster_version`].
    #[deprecated(note = "renamed to `cluster_version`")]
    pub fn level(data: &dyn Data) -> Result<u32> {
        map::cluster_version(data)
    }

    /// Old name of [`map::set_cluster_version`].
    #[deprecated(note = "renamed to `set_cluster_version`")]
    pub fn set_level(level: u32, ops: &mut Vec<u8>) {
        map::set_cluster_version(level, ops);
    }

    /// Old name of [`map::update_map`].
    #[deprecated(note = "renamed to `update_map`")]
    pub fn learn(from: &StoreInfo, led: &[Region], data: &dyn Data, ops: &mut Vec<u8>) -> Result<()> {
        map::update_map(from, led, data, ops)
    }
}

pub mod limits {
    /// Old name of [`crate::limits::GC_LIFETIME`].
    #[deprecated(note = "renamed to `GC_LIFETIME`")]
    pub const HISTORY: std::time::Duration = crate::limits::GC_LIFETIME;

    /// Old name of [`crate::limits::SNAPSHOT_PIN_MS_MAX`].
    #[deprecated(note = "renamed to `SNAPSHOT_PIN_MS_MAX`")]
    pub const HOLD_MS_MAX: u64 = crate::limits::SNAPSHOT_PIN_MS_MAX;

    /// Old name of [`crate::limits::BOUNDARY_BYTES_MAX`].
    #[deprecated(note = "renamed to `BOUNDARY_BYTES_MAX`")]
    pub const BORDER_BYTES_MAX: usize = crate::limits::BOUNDARY_BYTES_MAX;

    /// Old name of [`crate::limits::CLIENT_BYTES_PER_COPROCESSOR`].
    #[deprecated(note = "renamed to `CLIENT_BYTES_PER_COPROCESSOR`")]
    pub const CLIENT_BYTES_PER_PROGRAM: usize = crate::limits::CLIENT_BYTES_PER_COPROCESSOR;
}

#[cfg(feature = "server")]
pub mod messages {
    /// Old name of [`crate::server::messages::RawMessage`].
    #[deprecated(note = "renamed to `RawMessage`")]
    pub type Arrived = crate::server::messages::RawMessage;
}

pub mod store {
    /// Old name of [`crate::store::CLUSTER_VERSION`].
    #[deprecated(note = "renamed to `CLUSTER_VERSION`")]
    pub const LEVEL: u32 = crate::store::CLUSTER_VERSION;
}

impl Group {
    /// Old name of [`Self::applied_position`].
    #[deprecated(note = "renamed to `applied_position`")]
    pub const fn applied_place(&self) -> LogPosition {
        self.applied_position()
    }

    /// Old name of [`Self::request_read_index`].
    #[deprecated(note = "renamed to `request_read_index`")]
    pub fn ask_leader(&mut self, id: impl FnOnce() -> u64) {
        self.request_read_index(id);
    }

    /// Old name of [`Self::idle_state`].
    #[deprecated(note = "renamed to `idle_state`")]
    pub fn at_rest(&self) -> Option<Idle> {
        self.idle_state()
    }

    /// Old name of [`Self::transfer_leader`].
    #[deprecated(note = "renamed to `transfer_leader`")]
    pub fn hand_over(&mut self, to: u64) {
        self.transfer_leader(to);
    }

    /// Old name of [`Self::on_store_heartbeat`].
    #[deprecated(note = "renamed to `on_store_heartbeat`")]
    pub fn hear(
        &mut self,
        from: &StoreInfo,
        beat: &Beat,
        around: &StoreContext<'_>,
        is_own: bool,
    ) -> Result<()> {
        self.on_store_heartbeat(from, beat, around, is_own)
    }

    /// Old name of [`Self::has_unapplied`].
    #[deprecated(note = "renamed to `has_unapplied`")]
    pub fn is_late(&self) -> bool {
        self.has_unapplied()
    }

    /// Old name of [`Self::knows_all_regions`].
    #[deprecated(note = "renamed to `knows_all_regions`")]
    pub fn knows_all(&self) -> bool {
        self.knows_all_regions()
    }

    /// Old name of [`Self::handle_operator`].
    #[deprecated(note = "renamed to `handle_operator`")]
    pub fn order(&mut self, order: &Order, around: &StoreContext<'_>) -> Result<()> {
        self.handle_operator(order, around)
    }

    /// Old name of [`Self::take_operators`].
    #[deprecated(note = "renamed to `take_operators`")]
    pub fn orders(&mut self) -> Vec<(u64, Order)> {
        self.take_operators()
    }

    /// Old name of [`Self::on_read_index_response`].
    #[deprecated(note = "renamed to `on_read_index_response`")]
    pub fn read_permission(&mut self, permission: ReadPermission) {
        self.on_read_index_response(permission);
    }

    /// Old name of [`Self::on_read_index_request`].
    #[deprecated(note = "renamed to `on_read_index_request`")]
    pub fn read_question(&mut self, from: u64, question: ReadQuestion, around: &StoreContext<'_>) {
        self.on_read_index_request(from, question, around);
    }

    /// Old name of [`Self::leader_term`].
    #[deprecated(note = "renamed to `leader_term`")]
    pub fn reign(&self) -> Option<u64> {
        self.leader_term()
    }

    /// Old name of [`Self::ticks_without_leader`].
    #[deprecated(note = "renamed to `ticks_without_leader`")]
    pub const fn silence(&self) -> u64 {
        self.ticks_without_leader()
    }

    /// Old name of [`Self::gc_step`].
    #[deprecated(note = "renamed to `gc_step`")]
    pub fn sweep(&mut self, around: &StoreContext<'_>) -> Result<usize> {
        self.gc_step(around)
    }

    /// Old name of [`Self::needs_gc`].
    #[deprecated(note = "renamed to `needs_gc`")]
    pub fn sweeps(&self) -> bool {
        self.needs_gc()
    }

    /// Old name of [`Self::broadcast`].
    #[deprecated(note = "renamed to `broadcast`")]
    pub fn tell_all(&mut self, note: Note) {
        self.broadcast(note);
    }
}

impl Raft {
    /// Old name of [`Self::is_vote_request`].
    #[deprecated(note = "renamed to `is_vote_request`")]
    pub fn asks_for_vote(message: &RaftMessage) -> bool {
        Self::is_vote_request(message)
    }

    /// Old name of [`Self::has_pending_conf_change`].
    #[deprecated(note = "renamed to `has_pending_conf_change`")]
    pub fn changes_members(&self) -> bool {
        self.has_pending_conf_change()
    }

    /// Old name of [`Self::compact`].
    #[deprecated(note = "renamed to `compact`")]
    pub fn cut(&mut self, up_to: u64) {
        self.compact(up_to);
    }

    /// Old name of [`Self::is_caught_up`].
    #[deprecated(note = "renamed to `is_caught_up`")]
    pub fn has_all(&self, id: u64) -> bool {
        self.is_caught_up(id)
    }

    /// Old name of [`Self::is_heartbeat_response`].
    #[deprecated(note = "renamed to `is_heartbeat_response`")]
    pub fn is_echo(&self, message: &RaftMessage) -> bool {
        self.is_heartbeat_response(message)
    }

    /// Old name of [`Self::is_from_leader`].
    #[deprecated(note = "renamed to `is_from_leader`")]
    pub fn is_of_leader(&self, message: &RaftMessage) -> bool {
        self.is_from_leader(message)
    }

    /// Old name of [`Self::next_position`].
    #[deprecated(note = "renamed to `next_position`")]
    pub fn next_place(&self) -> Option<LogPosition> {
        self.next_position()
    }

    /// Old name of [`Self::read_index`].
    #[deprecated(note = "renamed to `read_index`")]
    pub fn read_round(&mut self) -> Option<u64> {
        self.read_index()
    }
}

impl Control {
    /// Old name of [`Self::request_timestamps`].
    #[deprecated(note = "renamed to `request_timestamps`")]
    pub fn ask(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: (u32, u64),
    ) -> std::result::Result<Option<TimeRange>, u64> {
        self.request_timestamps(now, ticket, request)
    }

    /// Old name of [`Self::on_store_heartbeat`].
    #[deprecated(note = "renamed to `on_store_heartbeat`")]
    pub fn hear(
        &mut self,
        from: &StoreInfo,
        beat: &Beat,
        around: &StoreContext<'_>,
        is_own: bool,
        ops: &mut Vec<u8>,
    ) -> Result<()> {
        self.on_store_heartbeat(from, beat, around, is_own, ops)
    }

    /// Old name of [`Self::knows_all_regions`].
    #[deprecated(note = "renamed to `knows_all_regions`")]
    pub const fn knows_all(&self) -> bool {
        self.knows_all_regions()
    }

    /// Old name of [`Self::update_map`].
    #[deprecated(note = "renamed to `update_map`")]
    pub fn learn(
        &mut self,
        from: &StoreInfo,
        beat: &Beat,
        around: &StoreContext<'_>,
        ops: &mut Vec<u8>,
    ) -> Result<()> {
        self.update_map(from, beat, around, ops)
    }

    /// Old name of [`Self::step_down`].
    #[deprecated(note = "renamed to `step_down`")]
    pub fn leave(self) -> Vec<Ticket> {
        self.step_down()
    }

    /// Old name of [`Self::admin_command`].
    #[deprecated(note = "renamed to `admin_command`")]
    pub fn operate(
        &mut self,
        command: &Command,
        around: &StoreContext<'_>,
        ops: &mut Vec<u8>,
    ) -> Result<Option<Answer>> {
        self.admin_command(command, around, ops)
    }

    /// Old name of [`Self::take_operators`].
    #[deprecated(note = "renamed to `take_operators`")]
    pub fn orders(&mut self) -> Vec<(u64, Order)> {
        self.take_operators()
    }

    /// Old name of [`Self::renew_window`].
    #[deprecated(note = "renamed to `renew_window`")]
    pub fn renew(&mut self, now: Now, ops: &mut Vec<u8>) {
        self.renew_window(now, ops);
    }
}

impl Load {
    /// Old name of [`Self::split_key`].
    #[deprecated(note = "renamed to `split_key`")]
    pub fn cut(&self) -> Bytes {
        self.split_key()
    }

    /// Old name of [`Self::end_window`].
    #[deprecated(note = "renamed to `end_window`")]
    pub fn turn(&mut self, now_ms: u64, limit: u64) {
        self.end_window(now_ms, limit);
    }
}

impl CoprocessorRows {
    /// Old name of [`Self::has_budget`].
    #[deprecated(note = "renamed to `has_budget`")]
    pub const fn has_room(&self) -> bool {
        self.has_budget()
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Old name of [`Self::take_raft_batches`].
    #[deprecated(note = "renamed to `take_raft_batches`")]
    pub fn letters(&self, now: Now, out: &mut Outbox<V, I>) -> Vec<RaftBatch> {
        self.take_raft_batches(now, out)
    }

    /// Old name of [`Self::cluster_version`].
    #[deprecated(note = "renamed to `cluster_version`")]
    pub const fn level(&self) -> u32 {
        self.cluster_version()
    }

    /// Old name of [`Self::disk_health`].
    #[deprecated(note = "renamed to `disk_health`")]
    pub const fn sickness(&self) -> Sickness {
        self.disk_health()
    }
}
