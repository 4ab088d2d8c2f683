//! The cluster's features, and the cluster version that enables each.
//!
//! 1. Anything that an earlier release would reject or misread is a [`Feature`], and is used only at its
//!    version.
//! 2. A released version never gains a feature. Raise [`NEWEST_VERSION`] for the first feature after a
//!    release.

use crate::v1::{StoreInfo, StoreState};

/// The highest cluster version that this build supports.
pub const NEWEST_VERSION: u32 = 8;

/// A behaviour that all stores must support before any uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Regions split, and replicas move.
    Scheduling,
    /// Regions merge.
    Merges,
    /// Idle regions send no Raft heartbeats.
    Hibernation,
    /// Transaction status records are garbage-collected.
    StatusRecordGc,
    /// Followers serve reads.
    FollowerReads,
    /// Leaders run coprocessor requests, and status records include the reply.
    Coprocessor,
    /// Elements and expiries are stored next to their Redis keys.
    ColocatedRows,
    /// Leaders send clock readings, and cluster time may differ from wall time.
    ClockOffset,
    /// The commit timestamp of a client of the Go original is a lower bound.
    RaisedCommits,
    /// Timestamps carry the shared-state version, so a change holds at all gateways at once.
    SharedState,
    /// Stores follow the cluster settings, and the control region allocates store ids.
    Settings,
    /// Stores confirm the leaders of many regions in one message.
    SharedReadIndex,
    /// Leaders serve reads that have no timestamp.
    UntimedReads,
    /// Raft messages omit what the receiver knows.
    BriefRaftMessages,
    /// Leaders write links, which earlier releases would take for status records.
    CommitLinks,
    /// GC reports the deleted bytes to the replicas.
    GcReports,
    /// Clients report open snapshots every few seconds, whatever the GC lifetime.
    FrequentPinReports,
    /// Hash fields expire.
    FieldExpiry,
    /// Small Redis collections are packed, and large strings are chunked.
    OptimizedFormat,
    /// Regions count their Redis keys, and delete whole spaces with range tombstones.
    RedisSpaces,
    /// GC progress is replicated.
    ReplicatedGcProgress,
    /// By default, regions are large while every store holds all of them, and load splits only a saturated
    /// leader.
    LargeRegions,
    /// Regions on the same stores share a leader store until one of those is busy.
    ColocatedLeaders,
    /// Stores retain a Raft log that exceeds their memory. Earlier releases load all of it when they start.
    LongRaftLogs,
    /// A flush of Redis spaces locks them in all regions, and commits at one timestamp.
    AtomicFlush,
    /// Stores compress their value logs, which earlier releases cannot open.
    CompressedValues,
    /// A store that leads the control region too takes the timestamps of a request itself.
    LeaderTimestamps,
}

impl Feature {
    /// The first cluster version with this feature.
    pub const fn since(self) -> u32 {
        match self {
            Self::Scheduling => 1,
            Self::Merges
            | Self::Hibernation
            | Self::StatusRecordGc
            | Self::FollowerReads
            | Self::Coprocessor => 2,
            Self::ColocatedRows => 3,
            Self::ClockOffset | Self::RaisedCommits => 4,
            Self::SharedState
            | Self::Settings
            | Self::SharedReadIndex
            | Self::UntimedReads
            | Self::BriefRaftMessages
            | Self::CommitLinks
            | Self::GcReports
            | Self::FrequentPinReports
            | Self::FieldExpiry => 5,
            Self::OptimizedFormat => 6,
            Self::RedisSpaces
            | Self::ReplicatedGcProgress
            | Self::LargeRegions
            | Self::ColocatedLeaders
            | Self::LongRaftLogs => 7,
            Self::AtomicFlush | Self::CompressedValues | Self::LeaderTimestamps => 8,
        }
    }

    /// Returns whether a cluster at `version` has this feature.
    pub const fn is_in(self, version: u32) -> bool {
        version >= self.since()
    }
}

/// Returns the ids of the stores that keep a cluster at `version`, if that is below [`NEWEST_VERSION`].
///
/// A dead store counts until it is removed, but its state is `Gone` either way. It is named only if no other
/// store is.
pub fn held_back_by<'a>(version: u32, stores: impl Iterator<Item = (&'a StoreInfo, StoreState)>) -> Vec<u64> {
    // A store that has never reported has level 0, and keeps the cluster at version 1.
    let lowest = stores.filter(|(store, _)| version < NEWEST_VERSION && store.level.max(1) == version);
    let (gone, others): (Vec<_>, Vec<_>) = lowest.partition(|(_, state)| *state == StoreState::Gone);
    let named = if others.is_empty() { gone } else { others };
    named.into_iter().map(|(store, _)| store.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_back_by_names_a_gone_store_only_if_no_other_is_as_old() {
        let held = |version: u32, levels: [u32; 3]| {
            let stores: Vec<StoreInfo> = (1..)
                .zip(levels)
                .map(|(id, level)| StoreInfo { id, level, ..StoreInfo::default() })
                .collect();
            held_back_by(version, stores.iter().zip([StoreState::Good, StoreState::Good, StoreState::Gone]))
        };
        assert_eq!(held(5, [6, 5, 5]), [2]);
        assert_eq!(held(5, [6, 6, 5]), [3]);
        assert_eq!(held(1, [0, 6, 6]), [1]);
        assert!(held(NEWEST_VERSION, [NEWEST_VERSION; 3]).is_empty());
    }
}
