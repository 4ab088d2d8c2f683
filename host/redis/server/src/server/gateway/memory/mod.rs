//! `maxmemory` on a cluster: the size that all gateways share, and the admission of commands that add data.
//!
//! ```text
//! mod       the election of the evictor; admission
//! evictor   measures the data, and evicts
//! victims   chooses the keys
//! ```
//! One gateway, the *evictor*, polls the regions' counters, and publishes the size on the message bus.
//!
//! 1. A gateway that has heard no evictor for [`SILENT_MS`] becomes one, and goes on from the last size. Of
//!    two, the one without a size gives way, or else the one with the higher id. Until then they may evict
//!    more than necessary.
//! 2. A gateway adds what it has admitted to the last size. If that exceeds the limit by [`ALLOWANCE_PARTS`],
//!    its commands wait for a current size. So writers cannot outrun eviction, and no command is refused by
//!    an outdated size.
//! 3. While the size makes no progress, as when a region is down, nothing waits and the last verdict holds.

use std::cell::RefMut;
use std::rc::Rc;

use tokio::sync::Notify;

use self::evictor::Evictor;
use super::signals::Signal;
use super::{Frontend, Task};
use crate::commands::Flags;
use crate::eviction::Policy;
use crate::executor::borrowed;
use crate::fail::Answer;
use crate::server::memory::eviction::{self, NO_ROOM, NO_ROOM_FOR_ALL};
use crate::server::pending::Pending;
use crate::server::state::{Server, State};

mod evictor;
mod victims;

pub(super) use self::victims::coldness;

/// The evictor sends a signal at least this often.
const HEARTBEAT_MS: u64 = 500;
/// An evictor that sends no signal for this long counts as dead. Without a newer size for this long, commands
/// do not wait for one.
const SILENT_MS: u64 = 3000;
/// How long a command waits for a current size, or for eviction.
const WAIT_MS: u64 = 2000;
/// The data may exceed the limit by this fraction of it before commands wait.
const ALLOWANCE_PARTS: u64 = 64;

/// What the evictor publishes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Size {
    /// The id of the evictor.
    pub(super) evictor: u64,
    /// The timestamp at which the data had `bytes`; 0 if it was not measured yet.
    pub(super) at: u64,
    pub(super) bytes: u64,
    /// The evictor's `maxmemory`.
    pub(super) limit: u64,
    /// The bytes that were evicted after `at`.
    pub(super) freed: u64,
    /// The keys that were evicted since the last signal.
    pub(super) evicted: u64,
    /// The data exceeds the limit, and no key may be evicted.
    pub(super) is_full: bool,
    /// The feed has more changes, so `at` is not recent.
    pub(super) is_behind: bool,
}

impl Size {
    /// Returns the evictor's rank in an election. The one with the lowest rank stays.
    const fn rank(&self) -> (bool, u64) {
        (self.at == 0, self.evictor)
    }
}

/// The eviction settings. A `limit` of 0 bytes means none.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct MaxMemory {
    limit: u64,
    policy: Policy,
}

/// What a gateway knows of the size.
#[derive(Default)]
pub(super) struct Memory {
    /// `maxmemory` and its policy, as last seen.
    settings: MaxMemory,
    /// Whether the settings have changed since the last current size.
    is_outdated: bool,
    size: Size,
    /// When the last signal of an evictor was sent or heard, and when the size last advanced.
    signal_ms: Option<u64>,
    progress_ms: u64,
    advanced: Rc<Notify>,
    /// The total bytes that this gateway has admitted. `admitted_before` is that total when the last size
    /// arrived, and `included` is the part that the size includes.
    admitted: u64,
    admitted_before: u64,
    included: u64,
    /// The number of other gateways. Each is assumed to admit as much as this one.
    other_gateways: u64,
    /// Set while this gateway is the evictor.
    evictor: Option<Rc<Evictor>>,
}

impl Memory {
    fn adopt(&mut self, size: Size, now_ms: u64) {
        self.signal_ms = Some(now_ms);
        if size.at <= self.size.at {
            return;
        }
        self.size = size;
        self.progress_ms = now_ms;
        if !size.is_behind {
            // This size was taken after the previous one had been sent.
            self.included = self.included.max(self.admitted_before);
            self.admitted_before = self.admitted;
        }
        self.advanced.notify_waiters();
    }

    /// Returns whether a command must wait for a current size. `more` is the bytes of earlier commands that
    /// are not admitted yet.
    const fn must_wait(&self, more: u64, now_ms: u64) -> bool {
        let Size { bytes, freed, limit, is_full, .. } = self.size;
        let added = (self.admitted - self.included + more) * (self.other_gateways + 1);
        let estimate = bytes.saturating_sub(freed) + added;
        now_ms < self.progress_ms + SILENT_MS
            && (self.is_outdated || is_full || estimate > limit.saturating_add(limit / ALLOWANCE_PARTS))
    }
}

/// Returns whether a unit may add data.
const fn may_grow(unit: &Pending) -> bool {
    unit.writes() && !unit.is_retry && (unit.flags.has(Flags::GROWS) || unit.flags.has(Flags::SCRIPT))
}

impl Frontend {
    /// What this gateway knows of the size, while `maxmemory` is set.
    fn cluster_memory(&self) -> Option<RefMut<'_, Memory>> {
        Some(self.memory.borrow_mut()).filter(|memory| memory.settings.limit != 0)
    }

    /// The size of the cluster's data, if it is known.
    pub(crate) fn cluster_size(&self) -> Option<u64> {
        let size = self.memory.borrow().size;
        (size.at != 0).then(|| size.bytes.saturating_sub(size.freed))
    }

    pub(super) fn receive_size(&self, state: &mut State, size: Size) {
        state.diagnostics.counters.keys.evicted += size.evicted;
        let now_ms = self.router.now_ms();
        let Some(mut memory) = self.cluster_memory() else { return };
        if let Some(evictor) = &memory.evictor {
            evictor.wake.notify_one();
            if (Size { evictor: evictor.id, ..memory.size }).rank() < size.rank() {
                return;
            }
            memory.evictor = None;
        }
        memory.adopt(size, now_ms);
    }

    /// Makes this gateway measure now, if it is the evictor.
    pub(super) fn wake_evictor(&self) {
        if let Some(evictor) = self.cluster_memory().and_then(|memory| memory.evictor.clone()) {
            evictor.wake.notify_one();
        }
    }

    /// Counts what units may add, until a size includes it.
    pub(super) fn note_admitted(&self, units: &[Pending]) {
        if let Some(mut memory) = self.cluster_memory() {
            memory.admitted +=
                units.iter().filter(|unit| may_grow(unit)).map(|unit| unit.bytes as u64).sum::<u64>();
        }
    }

    /// Follows the settings, and starts or sustains this gateway's evictor.
    pub(super) fn maintain_evictor(&self, server: &mut Server) {
        let State { remote_status, config, run_id, .. } = &server.state;
        eviction::follow_uses(&mut server.keys, config, server.clock.unix_ms());
        let memory = &mut *self.memory.borrow_mut();
        let now_ms = self.router.now_ms();
        memory.other_gateways = remote_status.peers().len() as u64;

        let settings = MaxMemory { limit: config.eviction.bytes_max, policy: config.eviction.policy };
        if std::mem::replace(&mut memory.settings, settings) != settings {
            memory.is_outdated = true;
            memory.progress_ms = now_ms;
            if let Some(evictor) = &memory.evictor {
                evictor.wake.notify_one();
            }
        }

        if settings.limit == 0 {
            memory.size = Size::default();
            memory.signal_ms = None;
            memory.evictor = None;
            return;
        }

        let period_ms = if memory.evictor.is_some() { HEARTBEAT_MS } else { SILENT_MS };
        if memory.signal_ms.is_some_and(|last_ms| now_ms < last_ms + period_ms) {
            return;
        }

        let evictor = memory.evictor.get_or_insert_with(|| {
            let evictor = Rc::new(Evictor::new(run_id));
            let own = evictor.clone();
            self.spawn(|task| async move { task.run_evictor(&own).await });
            evictor
        });
        let heartbeat = Size { evictor: evictor.id, evicted: 0, ..memory.size };
        memory.signal_ms = Some(now_ms);
        self.signal(&Signal::Size(heartbeat));
    }
}

/// Refuses a unit that adds data. A script that has not declared its flags runs until it tries to.
fn refuse_growth(state: &State, unit: &mut Pending) -> Answer<()> {
    let grows = unit.unit.commands().iter().any(|args| {
        let entry = state.table.resolve(&borrowed(args));
        entry.is_ok_and(|entry| state.flags_of(entry.command, args).has(Flags::GROWS))
    });
    if grows {
        return Err(if unit.unit.multi.is_some() { NO_ROOM_FOR_ALL } else { NO_ROOM });
    }
    // A leader does not know the size.
    unit.lacks_room = true;
    unit.needs_transaction = true;
    Ok(())
}

impl Task {
    fn with_memory<T: Default>(&self, work: impl FnOnce(&mut Memory) -> T) -> T {
        self.cluster_memory().as_deref_mut().map(work).unwrap_or_default()
    }

    /// Waits at most `wait_ms` for a size that includes all writes acknowledged so far, unless none is to be
    /// expected.
    pub(super) async fn update_size(&self, wait_ms: u64) {
        if self.with_memory(|memory| self.router.now_ms() < memory.progress_ms + SILENT_MS) {
            self.router.within(wait_ms, self.current_size()).await;
        }
    }

    async fn current_size(&self) -> Answer<()> {
        let (admitted, advanced) = self.with_memory(|memory| (memory.admitted, memory.advanced.clone()));
        self.router.synchronize(self.deadline()).await?;
        let now = self.router.newest_timestamp();
        if self.with_memory(|memory| memory.evictor.is_some()) {
            self.wake_evictor();
        } else {
            self.signal(&Signal::Measure);
        }
        while self.with_memory(|memory| memory.size.at < now || memory.size.is_behind) {
            advanced.notified().await;
        }
        self.with_memory(|memory| {
            memory.included = memory.included.max(admitted);
            memory.is_outdated = false;
        });
        Ok(())
    }

    /// Returns how many of `units` may run now, at least one, or why the first one is refused. `is_full` is
    /// kept between calls, so that the refusals of a pipeline share one wait.
    pub(super) async fn admit_growth(&self, units: &mut [Pending], is_full: &mut bool) -> Answer<usize> {
        if may_grow(&units[0]) && !*is_full {
            let wait = async {
                // If the cluster is unavailable, the unit reports that.
                while self.with_memory(|memory| memory.must_wait(0, self.router.now_ms()))
                    && self.current_size().await.is_ok()
                    && !self.with_memory(|memory| memory.size.is_full)
                {}
            };
            self.router.within(WAIT_MS, wait).await;
            *is_full = self.with_memory(|memory| memory.size.is_full);
        }

        let state = &mut self.server().state;
        if may_grow(&units[0]) && *is_full {
            refuse_growth(state, &mut units[0])?;
        }

        // These units may free space.
        *is_full = false;

        let Some(memory) = self.cluster_memory() else { return Ok(units.len()) };
        let mut more = 0;
        let now_ms = self.router.now_ms();
        let fit = units.iter().take_while(|unit| {
            let fits = !may_grow(unit) || !(memory.size.is_full || memory.must_wait(more, now_ms));
            more += if may_grow(unit) { unit.bytes as u64 } else { 0 };
            fits
        });
        Ok(fit.count().max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admitted_bytes_count_until_a_later_size_includes_them() {
        let size = |at| Size { at, bytes: 6000, limit: 6400, ..Size::default() };
        let mut memory = Memory::default();
        memory.adopt(size(1), 0);
        memory.admitted = 500;
        assert!(!memory.must_wait(0, 0) && memory.must_wait(1, 0));
        assert!(!memory.must_wait(1, SILENT_MS), "no size is to be expected");
        for unhelpful in [size(2), size(2), Size { is_behind: true, ..size(3) }] {
            memory.adopt(unhelpful, 0);
            assert!(memory.must_wait(1, 0));
        }
        memory.adopt(size(4), 0);
        assert!(!memory.must_wait(500, 0));
        memory.other_gateways = 1;
        assert!(!memory.must_wait(250, 0) && memory.must_wait(251, 0));
    }
}
