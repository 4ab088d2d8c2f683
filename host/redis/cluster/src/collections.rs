//! Reads that a transaction saves by knowing about collections, and the numbers of new ones.

use std::ops::Range;

use nokv_client::{BlockingNet, Span};
use nokv_core::formats::redis::collection_prefix;
use nokv_db::{Error, Result};
use nokv_redis::store::backend::Table;

use crate::gateway::Gateway;

/// Collection numbers are timestamps. The gateway reserves this many at a time, and hands them out in blocks.
const RESERVED_NUMBERS: u32 = 8192;
const BLOCK_NUMBERS: u64 = 32;

/// Returns the space and the number of the collection of an element or score.
fn collection_of(table: Table, row: &[u8]) -> Option<(u8, u64)> {
    if !matches!(table, Table::Elements | Table::Scores) {
        return None;
    }
    let (space, rest) = row.split_first()?;
    Some((*space, u64::from_be_bytes(*rest.first_chunk()?)))
}

impl<N: BlockingNet> Gateway<N> {
    /// Returns whether `row` belongs to a collection that this transaction has created and not yet written.
    pub(crate) fn is_unwritten(&self, table: Table, row: &[u8]) -> bool {
        collection_of(table, row).is_some_and(|(_, number)| self.created.lock().contains(&number))
    }

    /// If `lower..upper` lies in one collection, returns the range of all its rows.
    pub(crate) fn whole_collection(
        &self,
        table: Table,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> Result<Option<Span>> {
        let Some((space, number)) = collection_of(table, lower) else {
            return Ok(None);
        };
        let first = collection_prefix(space, number);
        let end = collection_prefix(space, number.saturating_add(1));
        if upper.is_none_or(|upper| upper <= lower || upper > &end[..]) {
            return Ok(None);
        }
        Ok(Some(self.layout.span(table, &first, Some(&end))?.0))
    }

    /// Returns another block of collection numbers, for a transaction that has used those that it began with.
    pub(crate) fn more_numbers(&self) -> Result<Range<u64>> {
        loop {
            let mut reserved = self.shared.numbers.lock();
            if !reserved.is_empty() {
                reserved.start += BLOCK_NUMBERS;
                return Ok(reserved.start - BLOCK_NUMBERS..reserved.start);
            }
            drop(reserved);
            if !self.reader.is_blocking() {
                return Err(Error::WouldBlock);
            }
            let first = self.reader.wait(self.shared.cluster().timestamps(RESERVED_NUMBERS))?;
            *self.shared.numbers.lock() = first..first + u64::from(RESERVED_NUMBERS);
        }
    }
}
