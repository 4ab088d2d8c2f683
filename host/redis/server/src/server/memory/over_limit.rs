//! Reports data above `maxmemory`, and the first eviction.
//!
//! A full cache exceeds its limit a little after many writes. That is not reported as a health condition
//! while eviction keeps up.

use std::sync::atomic::Ordering;

use nokv_db::internal::conditions::{Condition, Severity};

use crate::eviction::Policy;
use crate::server::state::Server;
use crate::server::state::State;

/// A small excess is reported after this many ticks without an eviction. A condition also outlasts its cause
/// by as many, so that data near the limit does not flood the log.
const SETTLE_TICKS: u32 = 20;
/// An excess above `maxmemory / LARGE_PARTS` is reported at once.
const LARGE_PARTS: u64 = 8;

/// The state of the health condition for data above `maxmemory`.
#[derive(Default)]
pub(in crate::server) struct Excess {
    cause: String,
    /// The ticks for which the condition still holds.
    ticks_left: u32,
    /// Consecutive ticks above the limit without an eviction.
    stuck_ticks: u32,
    /// `evicted_keys` at the last tick.
    evicted: u64,
    has_logged_eviction: bool,
}

impl Excess {
    pub(in crate::server) fn condition(&self) -> Option<Condition> {
        let action = "raise maxmemory above used_memory of INFO, or set it to 0";
        (self.ticks_left > 0)
            .then(|| Condition::new("maxmemory", Severity::Warning, self.cause.as_str(), action).measured())
    }
}

impl Server {
    /// The size of the data, if it is limited and known. During a load, the bytes read so far are a low
    /// estimate.
    pub(in crate::server) fn limited_size(&mut self) -> Option<u64> {
        if self.state.config.eviction.bytes_max == 0 {
            return None;
        }
        match (self.state.remote_statistics(), &self.state.persistence.loading) {
            (Some(remote), _) => remote.data_bytes,
            (None, Some(loading)) => Some(loading.bytes.load(Ordering::Relaxed)),
            (None, None) => self.keys.size(),
        }
    }
}

impl State {
    /// Compares `size` with `maxmemory`, and reports all conditions. Called on each tick, and at the end of a
    /// load.
    pub(crate) fn report_with_size(&mut self, size: Option<u64>) {
        let limit = self.config.eviction.bytes_max;
        let size = size.unwrap_or(0);
        let evicts = self.config.eviction.policy != Policy::NoEviction;
        let postponed = if self.is_replica() {
            Some(" once this replica is a master")
        } else {
            self.persistence.loading.is_some().then_some(" after the load")
        };

        let excess = &mut self.diagnostics.health.excess;
        let evicted = self.diagnostics.counters.keys.evicted;
        let is_over = limit != 0 && size > limit;
        let has_evicted = excess.evicted < evicted;
        excess.evicted = evicted;
        excess.stuck_ticks = if is_over && !has_evicted { excess.stuck_ticks.saturating_add(1) } else { 0 };
        excess.ticks_left = excess.ticks_left.saturating_sub(1);

        let is_lasting = !evicts || postponed.is_some() || excess.stuck_ticks >= SETTLE_TICKS;
        if is_over && (is_lasting || size - limit > limit / LARGE_PARTS) {
            let effect = if evicts { "keys are evicted" } else { "new data is refused" };
            let when = postponed.unwrap_or_default();
            excess.cause = format!("{size} bytes of data exceed maxmemory {limit}, so {effect}{when}");
            excess.ticks_left = SETTLE_TICKS;
        }

        if has_evicted && !excess.has_logged_eviction {
            excess.has_logged_eviction = true;
            tracing::warn!(maxmemory = limit, "the first keys were evicted");
        }
        self.report_conditions();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn cache() -> State {
        let mut config = Config::default();
        crate::conf_file::read("maxmemory 1000\nmaxmemory-policy allkeys-lru", &mut config)
            .expect("settings");
        State::new(config).expect("a state")
    }

    fn cause_after(state: &mut State, ticks: u32, size: u64) -> String {
        (0..ticks).for_each(|_| state.report_with_size(Some(size)));
        state.diagnostics.health.excess.condition().map(|condition| condition.cause).unwrap_or_default()
    }

    #[test]
    fn any_excess_is_reported_at_once_during_a_load_and_on_a_replica() {
        let mut state = cache();
        state.persistence.loading = Some(Default::default());
        assert_eq!(cause_after(&mut state, 1, 1000), "");
        assert!(cause_after(&mut state, 1, 1001).contains("evicted after the load"));
        state.config.replicated.master = Some(("master".to_owned(), 1));
        assert!(cause_after(&mut state, 1, 1001).contains("evicted once this replica is a master"));
        assert_eq!(cause_after(&mut state, SETTLE_TICKS, 1000), "");
    }

    #[test]
    fn full_cache_is_reported_only_if_eviction_does_not_keep_up() {
        let mut state = cache();
        for _ in 0..3 {
            state.diagnostics.counters.keys.evicted += 1;
            assert_eq!(cause_after(&mut state, SETTLE_TICKS, 1001), "");
        }
        assert!(state.diagnostics.health.excess.has_logged_eviction);
        assert_ne!(cause_after(&mut state, 1, 1001), "");
        assert_ne!(cause_after(&mut cache(), 1, 2000), "");
    }
}
