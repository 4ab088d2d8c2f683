//! Records which state the database had at which time, because the log has no times. It never waits for the destination,
//! so the moments of an outage can be restored too.

use std::collections::VecDeque;
use std::sync::Arc;

use nokv_core::engine::Families;
use nokv_core::sync::Mutex;
use nokv_db::{Db, Vfs};

/// With this many states waiting, one is recorded each second.
const DENSE_STATES_MAX: usize = 600;
/// More end the history.
const STATES_MAX: usize = 100_000;
/// A larger step back of the clock ends the history.
const CLOCK_STEP_MS_MAX: u64 = 1000;

#[derive(Clone)]
pub(super) struct State {
    pub(super) ms: u64,
    pub(super) seq: u64,
    pub(super) families: Arc<Families>,
}

#[derive(Default)]
pub(super) struct States {
    /// Those that are not stored yet. Their times increase strictly.
    pub(super) waiting: VecDeque<State>,
    pub(super) last: Option<State>,
    /// The time of the last sample.
    pub(super) seen_ms: u64,
    pub(super) is_broken: bool,
}

/// A handle that any thread can use.
#[derive(Clone, Default)]
pub struct Timeline(pub(super) Arc<Mutex<States>>);

impl Timeline {
    /// A restore is as exact as these calls are frequent.
    pub fn sample<V: Vfs>(&self, db: &Db<V>) {
        let (states, now) = (&mut *self.0.lock(), db.engine().now_ms());
        states.is_broken |= states.waiting.len() >= STATES_MAX || now + CLOCK_STEP_MS_MAX < states.seen_ms;
        let pause_ms = if states.waiting.len() < DENSE_STATES_MAX { 1 } else { 1000 };
        if !states.is_broken && now >= states.seen_ms + pause_ms {
            states.sample(db);
        }
    }
}

impl States {
    /// Returns the time of the sample.
    pub(super) fn sample<V: Vfs>(&mut self, db: &Db<V>) -> u64 {
        let engine = db.engine();
        let (families, seq) = loop {
            let (families, seq) = (engine.families(), engine.published().0);
            if Arc::ptr_eq(&families, &engine.families()) {
                break (families, seq);
            }
        };
        // ORDER: the time is read last, so that a restore never has a write from after its moment.
        self.seen_ms = engine.now_ms().max(self.seen_ms + 1);
        if self.last.as_ref().is_none_or(|last| last.seq != seq || !Arc::ptr_eq(&last.families, &families)) {
            self.waiting.push_back(self.last.insert(State { ms: self.seen_ms, seq, families }).clone());
        }
        self.seen_ms
    }
}
