//! Exact key counts.
//!
//! A clean shutdown stores the counts with the sequence number of the preceding write. They are valid if nothing
//! was written afterwards. Otherwise a background thread counts the keys as of startup, while later changes
//! accumulate here.
//!
//! A key without an expiry is counted by its entry, and any other key by its row in `redis.expiries`. The engine
//! may drop an expired entry at any time; the row then shows that the key has not yet been subtracted.

use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use nokv_core::Error;
use nokv_core::formats::redis::{self, SPACES, SYSTEM_COUNTS};

use super::backend::{Backend, Cursor, Table};
use super::effects::CountChanges;
use super::field_expiry::INDEX_VALUE;
use super::txn::Txn;
use crate::fail::{Answer, Fail};

/// Maximum time that startup waits for the count.
const BEFORE_SERVING: Duration = Duration::from_millis(100);

/// The result of the background count.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counted {
    /// Keys by space.
    keys: [i64; SPACES],
    /// Whether space 0 has keys with an expiry but no expiry index row, written by another program.
    has_strays: bool,
}

/// Key counts by space.
pub struct Counts {
    /// The key counts or, while the background count runs, the deltas since it began.
    keys: [i64; SPACES],
    /// Receives the background count. It applies only to spaces that were not flushed since startup.
    counting: Option<Receiver<Answer<Counted>>>,
    adds_count: [bool; SPACES],
    has_strays: bool,
    failed: Option<Fail>,
    /// Whether this is a copy taken before the background count finished.
    is_pending: bool,
}

impl Counts {
    /// Loads the stored counts if they are valid, or starts a background count.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn open(txn: &mut Txn) -> Answer<Self> {
        if txn.backend().is_shared() {
            return Ok(Self::unkept());
        }
        let stored = txn.get(Table::System, SYSTEM_COUNTS)?;
        if let Some(stored) = stored {
            let counts = redis::Counts::decode(&stored.value)?;
            // Storing the counts consumed one more sequence number.
            if counts.seq + 1 == txn.backend().seq() {
                let keys = counts.keys.map(|n| i64::try_from(n).unwrap_or(i64::MAX));
                return Ok(Self {
                    keys,
                    counting: None,
                    adds_count: [false; SPACES],
                    has_strays: false,
                    failed: None,
                    is_pending: false,
                });
            }
        }
        let backend = txn.backend();
        let mut keys = Vec::with_capacity(SPACES);
        for space in 0..SPACES as u8 {
            keys.push(backend.scan_keys(Table::Keys(space), &[], None)?);
        }
        let rows = backend.scan(Table::Expiries, &[], None, false)?;
        // Hold a weak reference, so that the backend can be closed before the count ends.
        let backend = Arc::downgrade(backend);
        let (sender, counting) = channel();
        let count = move || {
            // The receiver may have been dropped.
            let _ = sender.send(count(keys, rows, &backend));
        };
        std::thread::Builder::new()
            .name("nokv-redis-count".to_owned())
            .spawn(count)
            .map_err(|error| Fail::text(format!("ERR the keys cannot be counted: {error}")))?;
        let mut counts = Self::counting(counting);
        // Let the count of a small database finish before the first request.
        counts.wait(BEFORE_SERVING);
        Ok(counts)
    }

    /// Disabled counts for a shared backend, where no single server sees all writes.
    pub(super) const fn unkept() -> Self {
        let failed = Some(Fail::of("ERR the keys of a shared store are not counted here"));
        Self {
            keys: [0; SPACES],
            counting: None,
            adds_count: [false; SPACES],
            has_strays: false,
            failed,
            is_pending: false,
        }
    }

    /// Waits up to `most` for the count. An error is saved for later callers.
    fn wait(&mut self, most: Duration) {
        let counted = self.counting.as_ref().and_then(|counting| counting.recv_timeout(most).ok());
        if let Some(counted) = counted {
            let _ = self.count_is(counted);
        }
    }

    const fn counting(counting: Receiver<Answer<Counted>>) -> Self {
        Self {
            keys: [0; SPACES],
            counting: Some(counting),
            adds_count: [true; SPACES],
            has_strays: false,
            failed: None,
            is_pending: false,
        }
    }

    /// For tests: counts that stay pending until a result is sent.
    #[doc(hidden)]
    pub fn known_later() -> (Self, std::sync::mpsc::Sender<Answer<Counted>>) {
        let (sender, counting) = channel();
        (Self::counting(counting), sender)
    }

    /// Copies the counts for a forked keyspace. If the background count is still running, the copy never gets its
    /// result.
    pub(super) fn copy(&mut self) -> Self {
        let is_pending = matches!(self.are_known(), Ok(false));
        Self { counting: None, failed: self.failed.clone(), is_pending, ..*self }
    }

    /// Applies the deltas of a commit.
    pub fn apply(&mut self, changes: &CountChanges) {
        for space in 0..SPACES {
            if changes.zeroed[space] {
                self.keys[space] = 0;
                self.adds_count[space] = false;
            }
            self.keys[space] += changes.by[space];
        }
    }

    /// The number of keys in a space, or `None` while the background count runs.
    ///
    /// # Errors
    /// The background count failed, or the backend is shared.
    pub fn of(&mut self, space: u8) -> Answer<Option<i64>> {
        Ok(self.are_known()?.then(|| self.keys[usize::from(space) % SPACES]))
    }

    /// Returns whether space 0 may have keys with an expiry but no expiry index row.
    pub fn may_have_strays(&mut self) -> bool {
        self.has_strays || matches!(self.are_known(), Ok(false))
    }

    /// Returns whether the counts are available.
    ///
    /// # Errors
    /// As [`Counts::of`].
    pub fn are_known(&mut self) -> Answer<bool> {
        let Some(counting) = &self.counting else {
            return self.failed.clone().map_or(Ok(!self.is_pending), Err);
        };
        let counted = match counting.try_recv() {
            Ok(counted) => counted,
            Err(TryRecvError::Empty) => return Ok(false),
            Err(TryRecvError::Disconnected) => Err(Fail::of("ERR the count of keys ended early")),
        };
        self.count_is(counted)
    }

    fn count_is(&mut self, counted: Answer<Counted>) -> Answer<bool> {
        self.counting = None;
        match counted {
            Ok(counted) => {
                for ((keys, counted), adds) in self.keys.iter_mut().zip(counted.keys).zip(self.adds_count) {
                    if adds {
                        *keys += counted;
                    }
                }
                self.has_strays = counted.has_strays;
                Ok(true)
            }
            Err(fail) => {
                self.failed = Some(fail.clone());
                Err(fail)
            }
        }
    }

    /// Encodes the counts for a clean shutdown. Returns `None`, forcing a recount, if they are unknown or another
    /// program wrote keys with an expiry.
    pub fn to_store(&mut self, seq: u64) -> Option<Vec<u8>> {
        if self.has_strays || !matches!(self.are_known(), Ok(true)) {
            return None;
        }
        let mut keys = [0; SPACES];
        for (to, from) in keys.iter_mut().zip(self.keys) {
            // Do not persist a negative total: it is wrong.
            *to = u64::try_from(from).ok()?;
        }
        Some(redis::Counts { seq, keys }.to_bytes())
    }
}

fn count(
    keys: Vec<Box<dyn Cursor>>,
    mut rows: Box<dyn Cursor>,
    backend: &Weak<dyn Backend>,
) -> Answer<Counted> {
    let mut counted = Counted::default();
    for (space, mut cursor) in keys.into_iter().enumerate() {
        while cursor.advance()? {
            let expires_at = cursor.expires_at()?;
            if expires_at == 0 {
                counted.keys[space] += 1;
            } else if space == 0 && !counted.has_strays {
                let row = redis::expiry_key(0, expires_at, cursor.key());
                let backend = backend.upgrade().ok_or(Fail::Store(Error::Closed))?;
                // A row deleted since startup gives a false positive, which only costs time.
                counted.has_strays = backend.expiry_of(Table::Expiries, &row)?.is_none();
            }
        }
    }
    while rows.advance()? {
        let space = rows.key().first().copied().unwrap_or_default();
        counted.keys[usize::from(space) % SPACES] += i64::from(rows.entry()?.value[..] != *INDEX_VALUE);
    }
    Ok(counted)
}
