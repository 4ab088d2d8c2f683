//! The transfers that a store is sending: at most one for each replica, and only while it is a member and
//! its leader's term lasts.
//!
//! A replica keeps one partial file. Two transfers to it would replace each other's file, and each failure
//! would start a new one, without end.

use std::collections::BTreeMap;

use tokio::task::AbortHandle;

struct Task {
    term: Option<u64>,
    handle: AbortHandle,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// The outgoing snapshot transfers, by region id and receiving peer id.
#[derive(Default)]
pub struct Running(BTreeMap<(u64, u64), Task>);

impl Running {
    /// Registers a transfer, and cancels an earlier one to the same replica.
    pub fn add(&mut self, region: u64, peer: u64, term: Option<u64>, handle: AbortHandle) {
        self.0.insert((region, peer), Task { term, handle });
    }

    /// Cancels the transfers of past terms and to former members. `term_of` gives the term in which this store
    /// leads a region that has the given peer.
    pub fn cancel_stale(&mut self, term_of: impl Fn(u64, u64) -> Option<u64>) {
        self.0.retain(|(region, peer), task| {
            !task.handle.is_finished() && term_of(*region, *peer) == task.term
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_transfer_or_another_term_cancels_only_the_stale_transfer() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let mut running = Running::default();
        let tasks = [(1, 7), (1, 7), (1, 8), (2, 9), (3, 10)].map(|(region, peer)| {
            let task = runtime.spawn(async {});
            running.add(region, peer, Some(5), task.abort_handle());
            task
        });
        running.cancel_stale(|region, _| [Some(5), Some(6), None][region as usize - 1]);
        assert_eq!(tasks.map(|task| runtime.block_on(task).is_ok()), [false, true, true, false, false]);
    }
}
