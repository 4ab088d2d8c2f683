//! What a transaction shares with its iterators: its buffered writes, and what the iterators have read.
//!
//! Embedded transactions and those of the cluster client both use it.

use std::convert::Infallible;
use std::sync::Arc;

use nokv_core::formats::{CfId, KeyRef, NEVER};

use super::iter::{ParkedIters, StoredRows, TransactionIter};
use super::ranges::{ScannedRange, ScannedRanges};
use super::row::Row;
use super::write_set::WriteSet;
use crate::IterOptions;
use crate::sync::{Mutex, MutexGuard};

/// A handle to the buffered writes and the range reads of one transaction.
#[derive(Clone)]
pub struct TransactionState(Arc<Mutex<State>>);

impl Default for TransactionState {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State::default())))
    }
}

#[derive(Default)]
pub(super) struct State {
    pub(super) writes: WriteSet,
    pub(super) parked: ParkedIters,
    ranges: ScannedRanges,
    /// The earliest expiry time of the rows that iterators have returned.
    expires_at: Option<u64>,
}

impl TransactionState {
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Records a write; `None` is a delete.
    pub fn write(&self, cf: CfId, key: &[u8], value: Option<&[u8]>) {
        let row = Row::new(KeyRef::new(cf, key), value, NEVER, false);
        let Ok(()) = self.lock().writes.write(row, |_| Ok::<_, Infallible>(()));
    }

    /// Merges the writes so far into `stored`, the rows of the transaction's snapshot that match `options`.
    pub fn iter(&self, options: IterOptions, stored: Box<dyn StoredRows>) -> TransactionIter {
        TransactionIter::new(self.clone(), options, stored)
    }

    /// Returns what the commit must validate: the ranges that iterators have passed, and the earliest expiry
    /// time of the rows that they returned.
    pub fn take_reads(&self) -> (Vec<ScannedRange>, Option<u64>) {
        let mut state = self.lock();
        (std::mem::take(&mut state.ranges.0), state.expires_at.take())
    }

    pub(super) fn note_read(&self, cf: CfId, start: &[u8], end: Option<&[u8]>, expires_at: Option<u64>) {
        let mut state = self.lock();
        state.ranges.add(cf, start, end);
        state.expires_at = state.expires_at.into_iter().chain(expires_at).min();
    }
}
