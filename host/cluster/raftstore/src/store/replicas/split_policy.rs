//! The thresholds at which this store's leaders ask for splits and merges.
//!
//! 1. An explicit threshold, of the store or of the cluster, applies as it is.
//! 2. The scheduler may raise an automatic split size: see `scheduler/split_size.rs`. Until a store has heard
//!    its decision, it asks for nothing that the decision could undo.
//! 3. An automatic load threshold applies only while the store is saturated.

use nokv_db::{MemIndex, Vfs};

use crate::affinity::SPLIT_SIZES_MAX;
use crate::group::control;
use crate::limits::LARGE_SPLIT_BYTES;
use crate::store::Store;

/// Which split thresholds in a store's options are defaults that the cluster may adapt.
#[doc(hidden)]
#[derive(Debug, Default, Clone, Copy)]
pub struct AutomaticSplits {
    /// The user has not chosen `split_bytes`.
    pub size: bool,
    /// The user has not chosen `split_load`.
    pub load: bool,
}

/// The thresholds for one heartbeat.
pub(in crate::store) struct SplitPolicy {
    pub split_bytes: u64,
    /// The largest result of a merge.
    pub merge_bytes: u64,
    /// The size up to which keys that are used together stay in one region. It is never raised.
    pub affinity_bytes_max: u64,
    pub merges_busy_regions: bool,
}

/// The largest result of a merge. Its distance from the split size keeps merges and splits from undoing each
/// other. A quarter of a raised size suffices: from twice the `configured` size up, that is no less than half
/// of the latter.
const fn merge_bytes(split_bytes: u64, configured: u64) -> u64 {
    if split_bytes / 2 >= configured { split_bytes / 4 * 3 } else { split_bytes / 2 }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Marks split thresholds as automatic. Without this call, both are explicit.
    pub const fn set_automatic_splits(&mut self, automatic: AutomaticSplits) {
        self.settings.automatic = automatic;
    }

    /// The thresholds that are automatic under the current settings.
    pub(in crate::store) const fn automatic_splits(&self) -> AutomaticSplits {
        let own = self.settings.automatic;
        let set = &self.settings.set;
        AutomaticSplits {
            size: own.size && set.split_bytes.is_none(),
            load: own.load && set.split_load.is_none(),
        }
    }

    /// The split size without a cluster setting, if it is automatic and the scheduler has decided.
    pub(in crate::store) fn automatic_split_bytes(&self) -> Option<u64> {
        if !self.settings.automatic.size {
            return None;
        }
        let raised = self.settings.raised_split_bytes?;
        Some(raised.max(self.settings.defaults.split_bytes()))
    }

    /// Adopts the scheduler's decision, if there is one.
    pub(in crate::store) fn adopt_raised_split_bytes(&mut self, bytes: Option<u64>) {
        if bytes.is_some()
            && std::mem::replace(&mut self.settings.raised_split_bytes, bytes) != bytes
            && self.automatic_splits().size
        {
            tracing::info!(bytes = self.automatic_split_bytes(), "changed the default split size");
            self.reports.forget_sizes();
            self.reports.send_soon();
        }
    }

    pub(in crate::store) fn split_policy(&self) -> SplitPolicy {
        let automatic = self.automatic_splits();
        let configured = self.options.split_bytes;
        let decided = if automatic.size { self.automatic_split_bytes() } else { Some(configured) };
        let leads_all = || {
            self.groups().all(|group| group.region().id == control::REGION || group.leader_term().is_some())
        };
        SplitPolicy {
            split_bytes: decided.unwrap_or(configured.max(LARGE_SPLIT_BYTES)),
            merge_bytes: merge_bytes(decided.unwrap_or(configured), configured),
            affinity_bytes_max: configured.saturating_mul(SPLIT_SIZES_MAX),
            merges_busy_regions: automatic.load && self.utilization.allows_merges(leads_all),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_bytes_is_three_quarters_only_of_a_raised_size() {
        assert_eq!([256, 512, 2048].map(|split| merge_bytes(split, 256)), [128, 384, 1536]);
    }
}
