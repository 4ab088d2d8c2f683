//! Allocation of collection numbers: the ids that prefix element keys, unique across all servers that share a
//! backend.
//!
//! The `next` row of [`Table::System`] holds the first unreserved number. A server reserves a block at a time
//! with a compare-and-swap on that row.
//!
//! A crash after a reservation leaves a harmless gap. If the reservation fails, the returned number is
//! invalid and nothing may be written under it; see [`Numbers::check`].

use nokv_core::formats::redis::{SYSTEM_NEXT, decode_next};
use nokv_core::{Error, Result};

use super::backend::{Backend, CommitError, Conditions, Table};
use super::changes::{Changes, Put};

/// Numbers that are reserved at once.
const BLOCK: u64 = 1024;
/// How many collection numbers are set aside for each fork.
const LENT: u64 = 2;
/// Maximum reservation attempts under contention.
const TRIES: usize = 100;

/// The range of numbers that this server has reserved.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    next: u64,
    end: u64,
    /// The error of a failed reservation, until `check` reports it.
    failure: Option<Error>,
}

impl Numbers {
    /// Uses a range that the caller has reserved.
    pub(super) const fn reserved(numbers: std::ops::Range<u64>) -> Self {
        Self { next: numbers.start, end: numbers.end, failure: None }
    }

    /// Sets a few numbers aside for a fork. A fork that needs more reserves them itself.
    pub(super) fn lend(&mut self) -> Self {
        let first = self.next;
        self.next = self.end.min(first + LENT);
        Self::reserved(first..self.next)
    }

    /// Takes back a fork's unused range, if that gives a longer run of numbers.
    pub(super) fn take_back(&mut self, lent: &mut Self) {
        let Self { next, end, .. } = std::mem::take(lent);
        if end == self.next {
            self.next = next;
        } else if end - next > self.end - self.next {
            self.next = next;
            self.end = end;
        }
    }

    /// A lower bound on the next collection number.
    pub(super) const fn next(&self) -> u64 {
        self.next
    }

    /// Allocates an unused number. On failure, returns 0 and saves the error for `check`.
    pub(super) fn take(&mut self, backend: &dyn Backend) -> u64 {
        if self.next == self.end
            && let Err(error) = self.reserve(backend)
        {
            self.failure = Some(error);
            return 0;
        }
        self.next += 1;
        self.next - 1
    }

    /// Checks that all allocations since the last call succeeded.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub(super) fn check(&mut self) -> Result<()> {
        self.failure.take().map_or(Ok(()), Err)
    }

    fn reserve(&mut self, backend: &dyn Backend) -> Result<()> {
        if let Some(numbers) = backend.unused_numbers()? {
            self.next = numbers.start;
            self.end = numbers.end;
            return Ok(());
        }

        for _ in 0..TRIES {
            let mut unchanged = Conditions::NONE;
            unchanged.push(Table::System, SYSTEM_NEXT, backend.seq());
            let first = match backend.get(Table::System, SYSTEM_NEXT)? {
                Some(stored) => decode_next(&stored.value)
                    .map_err(|malformed| Error::malformed("the row next", 0, malformed))?,
                None => 1,
            };

            let end = first.saturating_add(BLOCK);
            let mut changes = Changes::default();
            // Allow this small write to use the disk reserve: commands such as `MOVE` need a number even on a
            // full disk.
            changes.note_command(false);
            let value = end.to_le_bytes().to_vec();
            changes.put(Table::System, SYSTEM_NEXT, Put { value, kind: 0, expires_at: 0 });

            match backend.commit(&changes, &unchanged) {
                Ok(_) => {
                    self.next = first;
                    self.end = end;
                    return Ok(());
                }
                Err(CommitError::Conflict) => backend.catch_up(),
                Err(CommitError::Store(error)) => return Err(error),
            }
        }
        Err(Error::Conflict)
    }
}
