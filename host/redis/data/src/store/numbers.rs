//! Numbers of collections. No two servers of one store hand out the same one.
//!
//! The row `next` of [`Table::System`] names the first number that nobody has reserved. A server reserves a block of them at a
//! time, by a commit that holds only if the row is still as it was read.
//!
//! A crash after that commit leaves a hole in the numbers, which means nothing. If it fails, the number that is handed out is none,
//! and nothing may be written under it: see [`Numbers::check`].

use nokv_core::formats::redis::{SYSTEM_NEXT, decode_next};
use nokv_core::{Error, Result};

use super::backend::{Backend, CommitError, Conditions, Table};
use super::changes::{Changes, Put};

/// Numbers that are reserved at once.
const BLOCK: u64 = 1024;
/// Numbers that a fork gets.
const LENT: u64 = 2;
/// Reservations that are tried, if others come between.
const TRIES: usize = 100;

/// Those that this server has reserved.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    next: u64,
    end: u64,
    /// Why the last number is none.
    failure: Option<Error>,
}

impl Numbers {
    /// With these, which the caller has reserved.
    pub(super) const fn reserved(numbers: std::ops::Range<u64>) -> Self {
        Self { next: numbers.start, end: numbers.end, failure: None }
    }

    /// Sets a few numbers aside for a fork. A fork that needs more reserves them itself.
    pub(super) fn lend(&mut self) -> Self {
        let first = self.next;
        self.next = self.end.min(first + LENT);
        Self::reserved(first..self.next)
    }

    /// Takes back what a fork has not used, if that gives a longer run of numbers.
    pub(super) fn take_back(&mut self, lent: &mut Self) {
        let Self { next, end, .. } = std::mem::take(lent);
        if end == self.next {
            self.next = next;
        } else if end - next > self.end - self.next {
            (self.next, self.end) = (next, end);
        }
    }

    /// The number that is handed out next, or a lower one.
    pub(super) const fn next(&self) -> u64 {
        self.next
    }

    /// A number that no collection has had.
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

    /// Were all numbers since the last call real ones?
    ///
    /// # Errors
    /// What the store met.
    pub(super) fn check(&mut self) -> Result<()> {
        self.failure.take().map_or(Ok(()), Err)
    }

    fn reserve(&mut self, backend: &dyn Backend) -> Result<()> {
        if let Some(numbers) = backend.unused_numbers()? {
            (self.next, self.end) = (numbers.start, numbers.end);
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
            let value = end.to_le_bytes().to_vec();
            changes.put(Table::System, SYSTEM_NEXT, Put { value, kind: 0, expires_at: 0 });
            match backend.commit(&changes, &unchanged) {
                Ok(_) => {
                    (self.next, self.end) = (first, end);
                    return Ok(());
                }
                Err(CommitError::Conflict) => backend.catch_up(),
                Err(CommitError::Store(error)) => return Err(error),
            }
        }
        Err(Error::Conflict)
    }
}
