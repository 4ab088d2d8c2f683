//! What a transaction shares with its iterators: its buffered writes, and what the iterators have read.
//!
//! Embedded transactions and those of the cluster client both use it. An iterator sees the writes as of its creation:
//! each write is stamped with the number of iterators created before it, and a key keeps one write for each stamp.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use nokv_core::Result;
use nokv_core::formats::{CfId, KeyBuf, KeyRef};
use nokv_core::read::point::Value;

use super::iter::{ScannedRow, TransactionIter};
use super::ranges::{ScannedRange, ScannedRanges};
use crate::IterOptions;
use crate::sync::Mutex;

/// A handle to the buffered writes and the range reads of one transaction.
#[derive(Clone)]
pub struct TransactionState(Arc<Mutex<State>>);

impl Default for TransactionState {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State::default())))
    }
}

#[derive(Default)]
struct State {
    /// The writes of each key, oldest first.
    written: BTreeMap<KeyBuf, Vec<Write>>,
    iterators: u64,
    ranges: ScannedRanges,
    /// The earliest expiry time of the rows that iterators have returned.
    expires_at: Option<u64>,
}

struct Write {
    stamp: u64,
    /// `None` is a delete.
    value: Option<Vec<u8>>,
}

/// A key that the transaction has written, with its value; `None` is a delete.
pub(super) type OwnWrite = (Vec<u8>, Option<Vec<u8>>);

impl TransactionState {
    /// Returns the latest write of `key`, if any. `Some(None)` is a delete.
    pub fn get(&self, key: &KeyBuf) -> Option<Option<Value>> {
        Some(self.0.lock().written.get(key)?.last()?.value.clone().map(Value::owned))
    }

    /// Records a write; `None` is a delete.
    pub fn write(&self, cf: CfId, key: &[u8], value: Option<&[u8]>) {
        let mut state = self.0.lock();
        let stamp = state.iterators;
        let writes =
            state.written.entry(KeyRef::new(cf, key).to_buf()).or_insert_with(|| Vec::with_capacity(1));
        writes.pop_if(|last| last.stamp == stamp);
        writes.push(Write { stamp, value: value.map(<[u8]>::to_vec) });
    }

    /// Merges the writes so far into `stored`, the rows of the transaction's snapshot that match `options`.
    pub fn iter(
        &self,
        options: IterOptions,
        stored: Box<dyn Iterator<Item = Result<ScannedRow>> + Send>,
    ) -> TransactionIter {
        let mut state = self.0.lock();
        let stamp = state.iterators;
        state.iterators += 1;
        drop(state);
        TransactionIter::new(self.clone(), stamp, options, stored)
    }

    /// Returns what the commit must validate: the ranges that iterators have passed, and the earliest expiry time of
    /// the rows that they returned.
    pub fn take_reads(&self) -> (Vec<ScannedRange>, Option<u64>) {
        let mut state = self.0.lock();
        (std::mem::take(&mut state.ranges.0), state.expires_at.take())
    }

    pub(super) fn note_read(&self, cf: CfId, start: &[u8], end: Option<&[u8]>, expires_at: Option<u64>) {
        let mut state = self.0.lock();
        state.ranges.add(cf, start, end);
        state.expires_at = state.expires_at.into_iter().chain(expires_at).min();
    }

    /// Returns the first write in `start..end`, or the last with `reverse`, that the iterator with `stamp` sees.
    pub(super) fn first_write(
        &self,
        stamp: u64,
        cf: CfId,
        (start, end): (&[u8], Option<&[u8]>),
        reverse: bool,
    ) -> Option<OwnWrite> {
        let state = self.0.lock();
        if state.written.is_empty() || end.is_some_and(|end| end <= start) {
            return None;
        }
        let next_family = || Some(KeyRef::new(CfId(cf.0.checked_add(1)?), &[]));
        let end = end.map(|end| KeyRef::new(cf, end)).or_else(next_family);
        let end = end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.to_buf()));
        let keys = state.written.range((Bound::Included(KeyRef::new(cf, start).to_buf()), end));
        let mut seen =
            keys.filter_map(|(key, writes)| Some((key, writes.iter().rfind(|w| w.stamp <= stamp)?)));
        let (key, write) = if reverse { seen.next_back() } else { seen.next() }?;
        Some((key.user_key.clone(), write.value.clone()))
    }
}
