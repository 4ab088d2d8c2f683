//! What these clients are told and the store's answers leave out: every lock with its kind, and who wrote a key last.
//!
//! Who may call it: a request that the store has just answered as the leader. Its database then holds all that was acknowledged
//! before. Nothing is written here.

use nokv_client::space::default_key;
use nokv_net::Caller;
use nokv_percolator::{Lock, Outcome};
use nokv_proto::Bytes;
use nokv_proto::pb::KeyError;
use nokv_proto::v1;
use nokv_raftstore::data::Data;

use super::errors::{self, Answered};
use crate::{CfId, Db, Version};

/// Rollbacks that are passed over on the way to the last commit of a key.
const ROLLBACKS_MAX: usize = 4096;

/// The rows of the node's own store.
pub struct Rows(pub Db);

/// The lock as a reader at `at` is told of it. NoKV 0.7 tells of all that began by then, also of those that cannot change the answer.
fn met(caller: &Caller, key: Bytes, lock: &Lock, at: u64) -> Option<KeyError> {
    let told = v1::Lock { key, primary: lock.primary.clone().into(), start: lock.start, ttl_ms: lock.ttl_ms };
    let can_ask = default_key(&lock.primary).is_some() && caller.may_resolve(&told.key, &lock.primary);
    (lock.start <= at && can_ask).then(|| errors::locked(&told, Some(lock)))
}

impl Rows {
    /// The lock that a transaction has on a key.
    pub fn lock_of(&self, key: &[u8], start: u64) -> Answered<Option<Lock>> {
        Ok(self.0.lock(key)?.filter(|lock| lock.start == start))
    }

    /// A lock that the store told of.
    pub fn locked(&self, lock: &v1::Lock) -> Answered<KeyError> {
        Ok(errors::locked(lock, self.lock_of(&lock.key, lock.start)?.as_ref()))
    }

    /// The lock that a reader of this key meets.
    pub fn met_at(&self, caller: &Caller, key: Bytes, at: u64) -> Answered<Option<KeyError>> {
        Ok(self.0.lock(&key)?.and_then(|lock| met(caller, key, &lock, at)))
    }

    /// Start and commit of the last transaction that committed at this key and left its outcome there. Other clients leave one only
    /// under their first key.
    pub fn last_commit(&self, key: &[u8]) -> Answered<Option<(u64, u64)>> {
        let mut below = Version::MAX;
        for _ in 0..ROLLBACKS_MAX {
            let Some(entry) = self.0.get_versioned_entry(CfId::WRITE, key, below)? else { break };
            let start = entry.version.0;
            if let Some(Outcome::Committed(commit)) = self.0.outcome(key, start)? {
                return Ok(Some((start, commit)));
            }
            below = Version(start.saturating_sub(1));
        }
        Ok(None)
    }
}
