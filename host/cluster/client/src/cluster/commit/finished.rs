//! A bounded cache of finished transactions. A lock of such a transaction needs no timestamp and no status
//! check.

use std::collections::{BTreeMap, VecDeque};

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Commit, Lock, Rollback};
use parking_lot::Mutex;

use crate::options::FINISHED_TXNS_MAX;

/// The final status of a transaction, to be applied to its remaining locks.
#[derive(Debug, Clone)]
pub(in crate::cluster) struct Resolution {
    pub(in crate::cluster) start: u64,
    pub(in crate::cluster) primary: Bytes,
    /// The commit timestamp; `None` for a rollback.
    pub(in crate::cluster) commit: Option<u64>,
    /// True if this client ran the transaction, and so is already resolving its locks. After a rollback they
    /// may include the primary lock.
    pub(in crate::cluster) is_own: bool,
}

impl Resolution {
    /// Returns the command that resolves the locks on `keys`.
    pub(in crate::cluster) fn command(&self, keys: Vec<Bytes>) -> Command {
        let start = self.start;
        let primary = self.primary.clone();
        match self.commit {
            Some(commit) => Command::Commit(Commit { start, primary, keys, commit, ..Commit::default() }),
            None => Command::Rollback(Rollback { start, primary, keys }),
        }
    }
}

struct Entry {
    resolution: Resolution,
    /// The number of the transaction's locks that this client has met.
    met: usize,
    /// The key of the last lock that was met.
    last_key: Vec<u8>,
}

#[derive(Default)]
pub(in crate::cluster) struct FinishedTxns(Mutex<State>);

#[derive(Default)]
struct State {
    by_start: BTreeMap<u64, Entry>,
    /// Start timestamps in order of insertion.
    order: VecDeque<u64>,
}

impl FinishedTxns {
    pub(in crate::cluster) fn insert(&self, resolution: &Resolution) {
        let mut state = self.0.lock();
        if state.by_start.contains_key(&resolution.start) {
            return;
        }
        if state.order.len() >= FINISHED_TXNS_MAX
            && let Some(oldest) = state.order.pop_front()
        {
            state.by_start.remove(&oldest);
        }
        // Copy the key, so that it does not keep a large buffer alive.
        let resolution = Resolution { primary: Bytes::copy_from_slice(&resolution.primary), ..*resolution };
        state.order.push_back(resolution.start);
        state.by_start.insert(resolution.start, Entry { resolution, met: 0, last_key: Vec::new() });
    }

    /// Returns the status of the transaction that holds `lock`, if it is known to have finished.
    pub(in crate::cluster) fn get(&self, lock: &Lock) -> Option<Resolution> {
        let state = self.0.lock();
        let resolution = &state.by_start.get(&lock.start)?.resolution;
        (resolution.primary == lock.primary).then(|| resolution.clone())
    }

    /// Records that locks on `keys` were met, and returns the transaction's total. Readers that meet the same
    /// lock one after another count once.
    pub(super) fn count_locks(&self, start: u64, keys: &[Bytes]) -> usize {
        let mut state = self.0.lock();
        let Some(entry) = state.by_start.get_mut(&start) else { return keys.len() };
        for key in keys {
            if entry.last_key != key[..] {
                entry.met += 1;
                entry.last_key = key.to_vec();
            }
        }
        entry.met
    }

    /// Restarts the count of [`FinishedTxns::count_locks`].
    pub(super) fn reset_count(&self, start: u64) {
        if let Some(entry) = self.0.lock().by_start.get_mut(&start) {
            entry.met = 0;
        }
    }
}
