//! What a transaction shares with its iterators: its snapshot, its buffered writes, and what it has read.
//!
//! Embedded transactions and those of the cluster client both use it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use nokv_core::Result;
use nokv_core::formats::{CfId, KeyBuf, KeyRef, NEVER};

use super::iter::TransactionIter;
use super::ranges::{ScannedRange, ScannedRanges};
use super::row::Row;
use super::walk::{ParkedWalks, StoredRows};
use super::write_set::WriteSet;
use crate::IterOptions;
use crate::sync::{Mutex, MutexGuard};

/// Opens the rows of a transaction's snapshot.
type OpenRows = dyn Fn(&IterOptions) -> Result<Box<dyn StoredRows>> + Send + Sync;

/// A handle to the buffered writes and the reads of one transaction.
#[derive(Clone)]
pub struct TransactionState(Arc<Shared<OpenRows>>);

struct Shared<F: ?Sized> {
    state: Mutex<State>,
    open_rows: F,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) writes: WriteSet,
    pub(super) parked: ParkedWalks,
    pub(super) reads: Reads,
}

/// What the commit must validate.
#[derive(Default)]
pub(super) struct Reads {
    pub(super) keys: BTreeSet<KeyBuf>,
    pub(super) ranges: ScannedRanges,
    /// The earliest expiry time of the values that were read.
    pub(super) expires_at: Option<u64>,
}

impl Reads {
    #[inline]
    pub(super) fn note_expiry(&mut self, expires_at: Option<u64>) {
        if let Some(at) = expires_at {
            self.expires_at = Some(self.expires_at.map_or(at, |earliest| earliest.min(at)));
        }
    }
}

impl TransactionState {
    /// Begins a transaction whose snapshot has the rows that `open_rows` returns.
    pub fn new(
        open_rows: impl Fn(&IterOptions) -> Result<Box<dyn StoredRows>> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Shared { state: Mutex::new(State::default()), open_rows }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    pub(super) fn stored_rows(&self, options: &IterOptions) -> Result<Box<dyn StoredRows>> {
        (self.0.open_rows)(options)
    }

    /// Records a write; `None` is a delete.
    pub fn write(&self, cf: CfId, key: &[u8], value: Option<&[u8]>) {
        let row = Row::new(KeyRef::new(cf, key), value, NEVER, false);
        let Ok(()) = self.lock().write(row, |_| Ok::<_, Infallible>(()));
    }

    /// Merges the writes so far into the rows of the snapshot.
    pub fn iter(&self, options: IterOptions) -> TransactionIter {
        TransactionIter::new(self.clone(), options)
    }

    /// Returns the ranges that iterators have passed, and the earliest expiry time of what was read.
    pub fn take_reads(&self) -> (Vec<ScannedRange>, Option<u64>) {
        let reads = &mut self.lock().reads;
        (std::mem::take(&mut reads.ranges.0), reads.expires_at.take())
    }
}

impl State {
    /// As [`WriteSet::write`].
    #[inline]
    pub(super) fn write<E>(
        &mut self,
        row: Row,
        check: impl FnOnce(super::row::Size) -> Result<(), E>,
    ) -> Result<(), E> {
        if row.value().is_some() {
            self.parked.discard_past(row.key());
        }
        self.writes.write(row, check)
    }
}
