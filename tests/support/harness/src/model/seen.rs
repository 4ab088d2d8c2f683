//! Coverage counters of a model run. A run that never flushed or compacted would prove little.

use std::collections::BTreeMap;

use nokv_db::{Db, MemIndex};
use nokv_testkit::AnyFs;

const ENGINE_COUNTERS: [&str; 4] = ["flushes", "compactions", "dropped_entries", "gc_segments"];

/// How often each kind of event happened, over all opens.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen(BTreeMap<&'static str, u64>);

impl Seen {
    pub(super) fn count(&mut self, event: &'static str) {
        *self.0.entry(event).or_default() += 1;
    }

    pub(super) fn of(&self, event: &str) -> u64 {
        self.0.get(event).copied().unwrap_or(0)
    }

    /// Adds the counters of a database that is about to be closed.
    pub(super) fn add<I: MemIndex>(&mut self, db: &Db<AnyFs, I>) {
        let stats = db.stats();
        self.merge(&Self(ENGINE_COUNTERS.map(|name| (name, stats.counter(name))).into()));
        self.look(db);
    }

    pub(super) fn look<I: MemIndex>(&mut self, db: &Db<AnyFs, I>) {
        if db.stats().lsm.levels.iter().filter(|level| level.table_count + level.ingest_tables > 0).count()
            > 1
        {
            self.count("several levels");
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(event, count)| *self.0.entry(event).or_default() += count);
    }

    /// Asserts that `events` and all kinds of background work have happened.
    pub(super) fn assert_has(&self, events: &[&str]) {
        for event in events.iter().chain(&ENGINE_COUNTERS).chain(&["several levels"]) {
            assert!(self.of(event) > 0, "no {event}: {self:?}");
        }
    }
}
