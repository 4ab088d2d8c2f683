//! The inputs of the scheduler that a real node takes from its flags and its CPU time. They outlive restarts.

use nokv_raftstore::internal::AutomaticSplits;

use super::World;

impl World {
    /// Makes all stores treat the split thresholds of the world's options as defaults, not as explicit
    /// settings.
    pub fn use_automatic_splits(&mut self) {
        for node in self.nodes.values_mut() {
            node.automatic_splits = AutomaticSplits { size: true, load: true };
            node.report_load();
        }
    }

    /// Sets the utilization of a store's event loop. Until then, the store counts as saturated.
    pub fn set_utilization(&mut self, id: u64, percent: u32) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.utilization = Some(percent);
            node.report_load();
        }
    }
}
