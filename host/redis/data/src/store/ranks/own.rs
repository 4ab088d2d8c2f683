//! Adjusts committed ranks for a transaction's own insertions and deletions.

use nokv_core::Result;

use super::Notes;
use crate::store::backend::Table;
use crate::store::txn::Txn;

/// The sorted keys of inserted and deleted entries. Overwritten entries are in neither list.
#[derive(Debug, Default)]
pub(super) struct Own<'t> {
    added: Vec<&'t [u8]>,
    removed: Vec<&'t [u8]>,
}

impl<'t> Own<'t> {
    /// Collects the changes in `lower..upper`, which no range delete may overlap. Reads the store for missing
    /// notes.
    pub(super) fn of(
        txn: &'t Txn,
        table: Table,
        (lower, upper): (&[u8], &[u8]),
        notes: &mut Notes,
    ) -> Result<Self> {
        let mut own = Self::default();
        for (key, put) in txn.changes().range(table, lower, Some(upper)) {
            let stood = match notes.get(key) {
                Some(stood) => *stood,
                None => {
                    let stood = txn.backend().expiry_of(table, key)?.is_some();
                    notes.insert(key.clone(), stood);
                    stood
                }
            };
            match (stood, put.is_some()) {
                (false, true) => own.added.push(key),
                (true, false) => own.removed.push(key),
                _ => {}
            }
        }
        Ok(own)
    }

    pub(super) const fn added(&self) -> u64 {
        self.added.len() as u64
    }

    pub(super) const fn removed(&self) -> u64 {
        self.removed.len() as u64
    }

    /// The committed entry count, given that the transaction sees `count`. `None` if that is inconsistent.
    pub(super) const fn stored(&self, count: u64) -> Option<u64> {
        count.saturating_add(self.removed()).checked_sub(self.added())
    }

    /// The rank of `key` as the transaction sees it, given that `stored` committed entries sort before it.
    pub(super) fn before(&self, key: &[u8], stored: u64) -> u64 {
        let count = |keys: &[&[u8]]| keys.partition_point(|other| *other < key) as u64;
        // This underflows only after a concurrent write, in which case the commit fails.
        (stored + count(&self.added)).saturating_sub(count(&self.removed))
    }
}
