//! Memory that the caches hold on loan, beyond their capacities.
//!
//! Filters take what they lack, because a byte of filter saves the most reads. Index partitions and blocks
//! share the rest. A loan pins nothing, so all of it can be returned at once.

use super::TableShared;

impl TableShared {
    /// Sets the size of the loan, and evicts what no longer fits. The lender repeats the call now and then,
    /// because the need of the filters changes.
    pub fn set_loan(&self, bytes: usize) {
        let taken = self.filters.set_loan(bytes);
        self.set_block_loan(bytes - taken);
    }

    /// The loans of the filters and of the block cache, in bytes.
    pub fn loans(&self) -> (usize, usize) {
        (self.filters.loan(), self.indexes.lock().loan)
    }
}
