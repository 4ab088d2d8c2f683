//! Bytes of live data: what `maxmemory` limits.
//!
//! ```text
//! key        its name, and 32
//! string     its bytes
//! collection the bytes of its elements, and 32 for each: as its head has them
//! ```
//! 1. Every change of a key adds its difference, whether anybody asks or not.
//! 2. A clean stop stores the sums, right before the numbers of keys. Otherwise a thread measures the keys as soon as somebody
//!    needs the sums, as of that moment, while changes since then are added up here.
//! 3. Nothing is read from the value log for it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::Duration;

use nokv_core::formats::redis::{self, Head, Kind, SPACES, SYSTEM_COUNTS, SYSTEM_SIZES};

use super::backend::{Backend, Cursor, Stored, Table};
use super::effects::CountChanges;
use super::keyspace::weight_of_head;
use super::txn::Txn;
use crate::fail::{Answer, Fail};

/// What a key or an element counts beside its bytes: about what the store adds.
pub const ENTRY_BYTES: u64 = 32;
/// How long whoever asks for the sums waits for them, at most.
const BEFORE_SERVING: Duration = Duration::from_millis(100);

/// What the name of a key counts.
pub const fn of_key(key: &[u8]) -> u64 {
    key.len() as u64 + ENTRY_BYTES
}

/// What a stored key counts with all that it holds.
#[doc(hidden)]
pub fn of_entry(key: &[u8], stored: &Stored) -> u64 {
    let is_collection = Kind::from_byte(stored.kind).is_some_and(|kind| !kind.is_single());
    let head = is_collection.then(|| Head::decode(&stored.value).ok()).flatten();
    of_key(key) + head.map_or(stored.value.len() as u64, |head| weight_of_head(&head))
}

/// What the sums are worth.
enum State {
    /// Nobody needed them.
    Unknown,
    /// They are being measured.
    Measuring(Receiver<Answer<[i64; SPACES]>>),
    Known,
    Failed,
}

/// Bytes by space.
pub struct Sizes {
    /// Bytes, or how many more there are than when the measuring began.
    bytes: [i64; SPACES],
    /// Spaces that were not emptied since.
    adds: [bool; SPACES],
    state: State,
}

impl Sizes {
    /// Nobody has needed them.
    pub(super) const UNKNOWN: Self = Self { bytes: [0; SPACES], adds: [true; SPACES], state: State::Unknown };

    /// The stored sums, if they still hold.
    ///
    /// # Errors
    /// What the store met.
    pub fn open(txn: &mut Txn) -> Answer<Self> {
        let unknown = Self::UNKNOWN;
        let (Some(sizes), Some(counts)) =
            (txn.get(Table::System, SYSTEM_SIZES)?, txn.get(Table::System, SYSTEM_COUNTS)?)
        else {
            return Ok(unknown);
        };
        let (sizes, counts) = (redis::Counts::decode(&sizes.value)?, redis::Counts::decode(&counts.value)?);
        // The last two writes of all are these two.
        if sizes.seq + 1 != counts.seq || counts.seq + 1 != txn.backend().seq() {
            return Ok(unknown);
        }
        let bytes = sizes.keys.map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        Ok(Self { bytes, state: State::Known, ..unknown })
    }

    /// Somebody needs the sums from now on.
    ///
    /// # Errors
    /// What the store met.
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
            // Whoever asked may be gone.
            let _ = sender.send(measure(spaces));
        };
        std::thread::Builder::new()
            .name("nokv-redis-sizes".to_owned())
            .spawn(measure)
            .map_err(|error| Fail::text(format!("ERR the data cannot be measured: {error}")))?;
        (self.bytes, self.adds) = ([0; SPACES], [true; SPACES]);
        // Little data is measured at once.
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

    /// For a fork, which records differences but knows no sums.
    pub(super) const fn for_fork(&self) -> Self {
        Self {
            bytes: [0; SPACES],
            adds: [true; SPACES],
            state: if self.are_needed() { State::Failed } else { State::Unknown },
        }
    }

    /// Did anybody need them?
    pub const fn are_needed(&self) -> bool {
        !matches!(self.state, State::Unknown)
    }

    /// What a commit changed.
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

    /// What a clean stop stores, if the sums are known.
    pub fn to_store(&mut self, seq: u64) -> Option<Vec<u8>> {
        self.total()?;
        let mut keys = [0; SPACES];
        for (to, from) in keys.iter_mut().zip(self.bytes) {
            // One that is wrong is not handed on.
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
