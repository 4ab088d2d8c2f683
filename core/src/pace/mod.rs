//! The pace of background work: as slow as it can be, so that requests find the disk and the CPU free. Pure.
//!
//! Each kind of work has a *debt*, the bytes that it has yet to write, and a *runway*, the bytes that writers
//! may add until it should be done. Work that writes
//!
//! ```text
//! write rate * debt / runway
//! ```
//!
//! bytes a second ends just in time. Debt and runway then shrink in proportion, so its speed is even. If it
//! falls behind, the runway shrinks faster and the speed rises, without limit as the runway ends. Every
//! runway ends well before a writer would be delayed.
//!
//! The engine measures the [`Backlog`]. The host owns a [`Pacer`], gives it the time, and sleeps.

mod pacer;
#[cfg(test)]
mod tests;

pub use pacer::{Pacer, Priority, Turn};

/// A base rate that is added to every pace, so that little work ends soon even if writes only trickle.
pub const BASE_BYTES_PER_SECOND: u64 = 8 << 20;

/// One kind of pending work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Debt {
    /// An estimate of what it has yet to write.
    pub bytes: u64,
    /// What writers may add until it should be done.
    pub runway_bytes: u64,
}

/// All pending work of a database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Backlog {
    /// What writers have added since the open.
    pub written_bytes: u64,
    pub flush: Debt,
    pub compaction: Debt,
    /// The values that the running sweep of the value log has to move.
    pub sweep: Debt,
    /// Whether a caller waits for background work, or is about to. That lifts the rate limit.
    pub is_urgent: bool,
}

impl Backlog {
    const fn debts(&self) -> [Debt; 3] {
        [self.flush, self.compaction, self.sweep]
    }

    /// The sum of all debts.
    pub fn debt_bytes(&self) -> u64 {
        self.debts().iter().map(|debt| debt.bytes).fold(0, u64::saturating_add)
    }

    /// The bytes a second that all background work may write, while writers add `write_rate`. `None` is no
    /// limit.
    pub fn pace(&self, write_rate: u64) -> Option<u64> {
        if self.is_urgent || write_rate == 0 {
            return None;
        }
        let mut pace = BASE_BYTES_PER_SECOND;
        for debt in self.debts().iter().filter(|debt| debt.bytes > 0) {
            let needed =
                (u128::from(write_rate) * u128::from(debt.bytes)).checked_div(debt.runway_bytes.into())?;
            pace = pace.checked_add(u64::try_from(needed).ok()?)?;
        }
        Some(pace)
    }
}
