//! Allocates the ids of stores that join without one. People type these ids, so they are the lowest unused
//! numbers.
//!
//! ```text
//! 00 "a"  -> u64   the highest store id that has been allocated
//! ```
//! An id is returned only once its row is applied, so no two requests get the same id. A store that chose its
//! own id stays in the cluster map even after its removal, so that id is never allocated.

use std::collections::BTreeSet;

use nokv_db::Result;
use nokv_proto::v1::IdRange;

use super::{CONTROL_BYTE, map, number, put};
use crate::data::Data;

const LAST: &[u8] = &[CONTROL_BYTE, b'a'];

/// The store id allocator of one leader term.
#[derive(Debug)]
pub(super) struct StoreIds {
    /// The highest id that has been allocated or proposed.
    last: u64,
}

impl StoreIds {
    pub fn new(data: &dyn Data) -> Result<Self> {
        Ok(Self { last: number(data, LAST)? })
    }

    /// Allocates an id that is neither in the cluster map nor in `taken`, and appends the allocator's update
    /// to `ops`.
    pub fn allocate(&mut self, taken: &[u64], data: &dyn Data, ops: &mut Vec<u8>) -> Result<IdRange> {
        let mapped = map::stores(data)?.into_iter().map(|store| store.id);
        let taken: BTreeSet<u64> = mapped.chain(taken.iter().copied()).collect();
        self.last += 1;
        while taken.contains(&self.last) {
            self.last += 1;
        }
        put(ops, LAST, &self.last.to_le_bytes());
        Ok(IdRange { first: self.last, count: 1 })
    }
}
