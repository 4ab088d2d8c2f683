//! What a transaction adds to a collection and takes from it: by that much its ranks differ from those of the store.

use nokv_core::Result;

use super::Notes;
use crate::store::backend::Table;
use crate::store::txn::Txn;

/// Keys of entries that come and go, each in order. One that only gets another value is neither.
#[derive(Debug, Default)]
pub(super) struct Own<'t> {
    added: Vec<&'t [u8]>,
    removed: Vec<&'t [u8]>,
}

impl<'t> Own<'t> {
    /// Those in `lower..upper`, where the transaction deleted no range. A change without a note gets one, from the store.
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

    /// How many entries the store has, if the transaction sees `count`. `None` if it cannot see so few.
    pub(super) const fn stored(&self, count: u64) -> Option<u64> {
        count.saturating_add(self.removed()).checked_sub(self.added())
    }

    /// How many entries the transaction sees before `key`, if the store has `stored` there.
    pub(super) fn before(&self, key: &[u8], stored: u64) -> u64 {
        let count = |keys: &[&[u8]]| keys.partition_point(|other| *other < key) as u64;
        // Less than none only if somebody else wrote meanwhile: then the transaction does not commit.
        (stored + count(&self.added)).saturating_sub(count(&self.removed))
    }
}
