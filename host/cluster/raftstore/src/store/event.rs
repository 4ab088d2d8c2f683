//! The inputs of a store.

use nokv_db::Result;
use nokv_proto::v1::{AppliedState, PeerState, RaftBatch, Request};

use crate::group::Ticket;

/// An input to [`Store::step`](super::Store::step).
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all events are commands or Raft batches")]
pub enum Event {
    /// One tick has passed. Ticks are the time unit of [`StoreOptions::raft`](super::StoreOptions::raft).
    Tick,
    /// A client command. Its reply carries the same ticket.
    Call(Ticket, Request),
    /// A batch of Raft messages from another store.
    Raft(RaftBatch),
    /// The transport failed to reach the store with this id.
    Unreachable(u64),
    /// A snapshot's data is durable on the receiving store, and its Raft message has been sent.
    SnapshotLeft {
        /// The region id.
        region: u64,
        /// The id of the receiving peer.
        to: u64,
    },
    /// A snapshot transfer failed.
    SnapshotLost {
        /// The region id.
        region: u64,
        /// The id of the receiving peer.
        to: u64,
    },
    /// The [`Install`](crate::snapshot::Install) task of this region has finished.
    Installed(u64, Result<(PeerState, AppliedState)>),
}
