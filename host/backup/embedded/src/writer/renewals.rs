//! Finds the logged writes that only change an expiry, so that their values are not uploaded again.
//!
//! The engine knows those of this process. For earlier ones the log is the proof: a value's pointer appears
//! in it a second time only if the key has kept that value. So each value is uploaded once more at most.

use std::cell::RefCell;
use std::collections::HashMap;

use nokv_db::{Db, Seq, Vfs};

/// About 20 MB of memory. Forgetting them only costs uploads.
const POINTERS_MAX: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Renewals {
    /// The last write that may be of an earlier process.
    inherited: u64,
    /// The first seq at which each pointer was read.
    first_uses: RefCell<HashMap<Box<[u8]>, Seq>>,
}

impl Renewals {
    pub(super) fn resume<V: Vfs>(db: &Db<V>) -> Self {
        Self { inherited: db.published_seq().0, first_uses: RefCell::default() }
    }

    /// Whether the write of `pointer` at `seq` leaves its key's value as it was.
    pub(super) fn keeps_value<V: Vfs>(&self, db: &Db<V>, seq: Seq, pointer: &[u8]) -> bool {
        let mut first_uses = self.first_uses.borrow_mut();
        if seq.0 > self.inherited || first_uses.len() >= POINTERS_MAX {
            *first_uses = HashMap::new();
        }
        let is_repeated = seq.0 <= self.inherited && *first_uses.entry(pointer.into()).or_insert(seq) < seq;
        is_repeated || db.engine().keeps_value(seq, pointer)
    }
}
