//! Remembers the number of keys of each column family, because counting them is a scan.

use std::collections::BTreeMap;

use nokv_db::Seq;

/// The result of a scan that has counted keys.
#[derive(Clone, Copy)]
pub struct Counted {
    pub keys: usize,
    /// The earliest expiry among them; `u64::MAX` if none expires.
    pub first_expiry_ms: u64,
}

/// The counts by column family, each with the last write before its scan began.
#[derive(Default)]
pub struct Lengths(BTreeMap<u32, (Seq, Counted)>);

impl Lengths {
    /// The number of keys, unless something was written or has expired since they were counted.
    pub fn get(&self, cf: u32, last_write: Seq, now_ms: u64) -> Option<usize> {
        let (counted_after, counted) = self.0.get(&cf)?;
        (*counted_after == last_write && now_ms < counted.first_expiry_ms).then_some(counted.keys)
    }

    pub fn insert(&mut self, cf: u32, last_write: Seq, counted: Counted) {
        self.0.insert(cf, (last_write, counted));
    }
}
