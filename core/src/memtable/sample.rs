//! A sample of a memtable's writes, from which the engine estimates how much they hide in the tables.
//!
//! It takes about [`PER_DOUBLING`] writes each time their number doubles, so it costs next to nothing at any
//! size.

use alloc::vec::Vec;

use nokv_formats::{EntryRef, KeyBuf, KeyRef, Kind, Seq, Version};

use crate::sizes::{ENTRY_BYTES, separated_bytes};
use crate::splitmix::mix;
use crate::sync::Mutex;

const PER_DOUBLING: u64 = 8;

/// A write without its value.
pub(crate) struct SampledWrite {
    pub(crate) key: KeyBuf,
    pub(crate) kind: Kind,
    pub(crate) version: Version,
    pub(crate) seq: Seq,
    /// The size of its key and value.
    pub(crate) bytes: u64,
    /// The number of writes that it stands for.
    pub(crate) weight: u64,
}

impl SampledWrite {
    pub(crate) fn new(key: KeyRef<'_>, entry: &EntryRef<'_>, weight: u64) -> Self {
        let bytes = (key.user_key.len() + entry.value.len()) as u64 + ENTRY_BYTES + separated_bytes(entry);
        Self { key: key.to_buf(), kind: entry.kind, version: entry.version, seq: entry.seq, bytes, weight }
    }
}

#[derive(Default)]
pub(crate) struct WriteSample(Mutex<State>);

#[derive(Default)]
struct State {
    /// The sampled writes that the engine has not taken yet.
    writes: Vec<SampledWrite>,
    taken_at: Seq,
    hidden_bytes: u64,
}

impl WriteSample {
    /// Offers a write to the sample. `earlier` is the number of writes of its kind that preceded it.
    #[inline]
    pub(super) fn offer(&self, key: KeyRef<'_>, entry: &EntryRef<'_>, earlier: u64) {
        let weight = (earlier / (2 * PER_DOUBLING) + 1).next_power_of_two();
        if mix(earlier) & (weight - 1) == 0 {
            self.0.lock().writes.push(SampledWrite::new(key, entry, weight));
        }
    }

    /// Takes the writes since the last call, and returns them with that call's `now`.
    pub(crate) fn take(&self, now: Seq) -> (Vec<SampledWrite>, Seq) {
        let mut state = self.0.lock();
        (core::mem::take(&mut state.writes), core::mem::replace(&mut state.taken_at, now))
    }

    /// Adds to the bytes that the taken writes were found to hide, and returns the total.
    pub(crate) fn add_hidden(&self, bytes: u64) -> u64 {
        let mut state = self.0.lock();
        state.hidden_bytes = state.hidden_bytes.saturating_add(bytes);
        state.hidden_bytes
    }
}
