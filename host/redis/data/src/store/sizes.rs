//! The logical size of live data, which `maxmemory` limits.
//!
//! ```text
//! key         name length + 32
//! string      value length
//! collection  element bytes + 32 per element, according to its head
//! ```
//! 1. Every change to a key records its delta, even if the totals are not needed.
//! 2. A clean shutdown stores the totals immediately before the key counts. Otherwise a background thread
//!    measures the keys when the totals are first needed, while later changes accumulate here.
//! 3. Measuring never reads the value log.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use nokv_core::formats::redis::{self, Head, Kind, SPACES, SYSTEM_COUNTS, SYSTEM_SIZES};

use super::backend::{Backend, Cursor, Stored, Table};
use super::effects::CountChanges;
use super::keyspace::weight_of_head;
use super::txn::Txn;
use crate::fail::{Answer, Fail};

/// Accounted overhead per key or element, which approximates the engine's.
pub const ENTRY_BYTES: u64 = 32;
/// Maximum time that the first caller waits for the measurement.
const BEFORE_SERVING: Duration = Duration::from_millis(100);

/// The accounted size of a key name.
pub const fn of_key(key: &[u8]) -> u64 {
    key.len() as u64 + ENTRY_BYTES
}

/// The accounted size of a key, including its value or elements.
#[doc(hidden)]
pub fn of_entry(key: &[u8], stored: &Stored) -> u64 {
    let is_collection = Kind::from_byte(stored.kind).is_some_and(|kind| !kind.is_single());
    let head = is_collection.then(|| Head::decode(&stored.value).ok()).flatten();
    of_key(key) + head.map_or(stored.value.len() as u64, |head| weight_of_head(&head))
}

/// Whether the totals are available.
enum State {
    /// The totals have not been requested.
    Unknown,
    /// A background thread is measuring the sizes.
    Measuring(Receiver<Answer<[i64; SPACES]>>),
    Known,
    Failed,
}

/// Bytes by space.
pub struct Sizes {
    /// The totals or, during measurement, the deltas since it began.
    bytes: [i64; SPACES],
    /// Spaces that were not flushed since the measurement began.
    adds: [bool; SPACES],
    state: State,
}

impl Sizes {
    /// The totals have not been requested.
    pub(super) const UNKNOWN: Self = Self { bytes: [0; SPACES], adds: [true; SPACES], state: State::Unknown };

    /// Loads the stored totals if they are still valid.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn open(txn: &mut Txn) -> Answer<Self> {
        let unknown = Self::UNKNOWN;
        let (Some(sizes), Some(counts)) =
            (txn.get(Table::System, SYSTEM_SIZES)?, txn.get(Table::System, SYSTEM_COUNTS)?)
        else {
            return Ok(unknown);
        };
        let (sizes, counts) = (redis::Counts::decode(&sizes.value)?, redis::Counts::decode(&counts.value)?);
        // The stored sizes are current only if they and the counts were the last two writes to the database.
        if sizes.seq + 1 != counts.seq || counts.seq + 1 != txn.backend().seq() {
            return Ok(unknown);
        }
        let bytes = sizes.keys.map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        Ok(Self { bytes, state: State::Known, ..unknown })
    }

    /// Starts measuring the data size, unless it is known or already being measured.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn need(&mut self, backend: &Arc<dyn Backend>) -> Answer<()> {
        if !matches!(self.state, State::Unknown | State::Failed) {
            return Ok(());
        }
        let mut spaces = Vec::with_capacity(SPACES);
        for space in 0..SPACES as u8 {
            spaces.push(backend.scan(Table::Keys(space), &[], None, false)?);
        }
        let (sender, measuring) = channel();
        let measure = move || {
            // The receiver may have been dropped.
            let _ = sender.send(measure(spaces));
        };
        std::thread::Builder::new()
            .name("nokv-redis-sizes".to_owned())
            .spawn(measure)
            .map_err(|error| Fail::text(format!("ERR the data cannot be measured: {error}")))?;
        (self.bytes, self.adds) = ([0; SPACES], [true; SPACES]);
        // A small database finishes within this wait.
        self.state = match measuring.recv_timeout(BEFORE_SERVING) {
            Ok(measured) => self.measured(measured),
            Err(_) => State::Measuring(measuring),
        };
        Ok(())
    }

    fn measured(&mut self, measured: Answer<[i64; SPACES]>) -> State {
        match measured {
            Ok(measured) => {
                let adds = self.adds;
                let sums = self.bytes.iter_mut().zip(measured).zip(adds);
                sums.filter(|(_, adds)| *adds).for_each(|((sum, measured), _)| *sum += measured);
                State::Known
            }
            Err(fail) => {
                tracing::warn!(error = %fail.line(), "the data was not measured: maxmemory has no effect");
                State::Failed
            }
        }
    }

    /// The sizes for a forked keyspace, which records deltas but does not know the totals.
    pub(super) const fn for_fork(&self) -> Self {
        Self {
            bytes: [0; SPACES],
            adds: [true; SPACES],
            state: if self.are_needed() { State::Failed } else { State::Unknown },
        }
    }

    /// Returns whether the totals have been requested.
    pub const fn are_needed(&self) -> bool {
        !matches!(self.state, State::Unknown)
    }

    /// Applies the deltas of a commit.
    pub fn apply(&mut self, changes: &CountChanges) {
        for space in 0..SPACES {
            if changes.zeroed[space] {
                (self.bytes[space], self.adds[space]) = (0, false);
            }
            self.bytes[space] += changes.bytes[space];
        }
    }

    /// Bytes of all spaces, if they are known by now.
    pub fn total(&mut self) -> Option<u64> {
        if let State::Measuring(measuring) = &self.state {
            let measured = match measuring.try_recv() {
                Ok(measured) => measured,
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Disconnected) => Err(Fail::of("ERR the measuring ended early")),
            };
            self.state = self.measured(measured);
        }
        let is_known = matches!(self.state, State::Known);
        is_known.then(|| u64::try_from(self.bytes.iter().sum::<i64>()).unwrap_or(0))
    }

    /// Encodes the data sizes for a clean shutdown, if they are known.
    pub fn to_store(&mut self, seq: u64) -> Option<Vec<u8>> {
        self.total()?;
        let mut keys = [0; SPACES];
        for (to, from) in keys.iter_mut().zip(self.bytes) {
            // Do not persist a negative total: it is wrong.
            *to = u64::try_from(from).ok()?;
        }
        Some(redis::Counts { seq, keys }.to_bytes())
    }
}

fn measure(spaces: Vec<Box<dyn Cursor>>) -> Answer<[i64; SPACES]> {
    let mut bytes = [0i64; SPACES];
    for (sum, mut cursor) in bytes.iter_mut().zip(spaces) {
        while cursor.advance()? {
            let measure = cursor.measure()?;
            let value = if Kind::from_byte(measure.kind).is_none_or(Kind::is_single) {
                measure.len
            } else {
                weight_of_head(&Head::decode(&cursor.entry()?.value)?)
            };
            *sum += (of_key(cursor.key()) + value) as i64;
        }
    }
    Ok(bytes)
}
