//! The write stall for a caller that must not sleep, such as a server's connection thread.
//!
//! An ordinary write sleeps before it commits. A *paced* write commits at once and leaves its delay as a
//! debt. The caller checks [`Db::write_pace`] before the next one, and has another thread wait if there is a
//! debt. A caller that ignores the pace is delayed as usual once the debt reaches [`DEBT_MAX`].

use std::time::{Duration, Instant};

use nokv_core::engine::Stall;
use nokv_core::{MemIndex, Vfs};

use super::Db;
use crate::sync::{Mutex, now};

/// The debt below which a caller is not asked to wait, because shorter waits are not worthwhile.
const DEBT_MIN: Duration = Duration::from_millis(2);
/// The debt from which a paced write sleeps like an ordinary one.
const DEBT_MAX: Duration = Duration::from_millis(250);
/// The longest delay of one write.
pub(crate) const DELAY_NS_MAX: u64 = 100_000_000;

/// Whether a paced write would have to wait now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WritePace {
    /// It commits, or fails, without waiting for background work.
    Free,
    /// It would not block yet, but writers are ahead of the background work and should wait.
    Delayed,
    /// It would block until a flush or compaction ends.
    Stopped,
}

/// The time at which the delays of earlier paced writes have passed.
#[derive(Default)]
pub(crate) struct Debt(Mutex<Option<Instant>>);

impl Debt {
    /// Adds a delay. Returns false if the debt is too large for that.
    pub(crate) fn try_add(&self, delay_ns: u64) -> bool {
        let mut paid_at = self.0.lock();
        let now = now();
        let from = paid_at.map_or(now, |at| at.max(now));
        let is_allowed = from < now + DEBT_MAX;
        if is_allowed {
            *paid_at = Some(from + Duration::from_nanos(delay_ns.min(DELAY_NS_MAX)));
        }
        is_allowed
    }

    /// Returns the time at which the debt is paid, or `None` if less than `DEBT_MIN` remains.
    fn due(&self) -> Option<Instant> {
        self.0.lock().filter(|at| *at >= now() + DEBT_MIN)
    }
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Returns whether a paced write would have to wait now. The result is always [`WritePace::Free`] without
    /// background threads, because writers then do the work themselves.
    #[inline]
    pub fn write_pace(&self) -> WritePace {
        let engine = &self.inner.engine;
        let stall = engine.stall_after_flushes();
        if stall == Stall::None || self.inner.workers.is_none() {
            return WritePace::Free;
        }
        match stall {
            _ if self.is_closed() || engine.failure().is_some() || engine.transient_error().is_some() => {
                WritePace::Free
            }
            Stall::Stop => WritePace::Stopped,
            _ if self.inner.queue.debt.due().is_some() => WritePace::Delayed,
            _ => WritePace::Free,
        }
    }

    /// Blocks until the pace may have changed.
    pub fn wait_for_write_pace(&self) {
        let epoch = self.inner.signals.epoch();
        let until = match self.write_pace() {
            WritePace::Free => return,
            WritePace::Delayed => self.inner.queue.debt.due().unwrap_or_else(now),
            WritePace::Stopped => now() + DEBT_MAX,
        };
        self.inner.signals.note_throttle(self.inner.engine.monotonic_ns());
        let _full_speed = self.inner.engine.full_speed();
        self.inner.signals.wait_change(epoch, Some(until));
    }
}
