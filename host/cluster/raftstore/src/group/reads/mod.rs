//! The requests of a replica that wait for ReadIndex, or for the read pool to load their rows.

pub(crate) mod cold_reads;
pub(crate) mod confirm;
pub(super) mod dead_ranges;
pub(super) mod follower_read;
pub(super) mod read_index;
pub(super) mod row_read;
pub(super) mod untimed_reads;

use self::cold_reads::ColdReads;
use self::follower_read::FollowerReads;
use self::read_index::{ReadIndexQueue, Waiter};
use super::AfterReadIndex;

#[derive(Default)]
pub(super) struct Reads {
    /// The requests that wait for this replica's leadership to be confirmed.
    pub queue: ReadIndexQueue<AfterReadIndex>,
    pub follower: FollowerReads,
    pub cold: ColdReads,
    /// The version of the fence when the last request arrived.
    pub fence_version: u64,
}

impl Reads {
    pub fn waiting(&self) -> usize {
        self.queue.len() + self.follower.read_queue.len() + self.cold.len()
    }

    /// Whether a round can be started or a parked request retried.
    pub fn is_due(&self) -> bool {
        self.cold.is_due() || self.queue.is_due() || self.follower.read_queue.is_due()
    }

    /// Takes the confirmed requests whose log index is at most `applied`, with follower reads last.
    pub fn take_ready(&mut self, applied: u64) -> impl Iterator<Item = Waiter<AfterReadIndex>> + use<> {
        let follower = self.follower.read_queue.ready(applied);
        if !follower.is_empty() {
            self.follower.ticks = 0;
        }
        self.queue.ready(applied).into_iter().chain(follower)
    }
}
