//! Memory that the caches hold on loan, beyond their capacities.
//!
//! Filters take what they lack, because a byte of filter saves the most reads. Index partitions and blocks
//! share the rest. A loan pins nothing, so all of it can be returned at once.

use super::TableShared;

impl TableShared {
    /// Changes one lender's part of the loan from `old` to `new` bytes, and evicts what no longer fits. A
    /// lender repeats the call now and then, because the need of the filters changes.
    pub fn change_loan(&self, old: usize, new: usize) {
        let mut lent = self.lent.lock();
        *lent = *lent - old + new;
        let taken = self.filters.set_loan(*lent);
        self.set_block_loan(*lent - taken);
    }

    /// The loans of the filters and of the block cache, in bytes.
    pub fn loans(&self) -> (usize, usize) {
        (self.filters.loan(), self.indexes.lock().loan)
    }
}
