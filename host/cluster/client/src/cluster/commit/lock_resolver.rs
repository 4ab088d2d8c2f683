//! Resolves other transactions' locks, by checking the transaction status at the primary key.
//!
//! Reads and writes call this module after a lock has blocked them.
//!
//! | the lock's transaction | a reader | a writer |
//! |---|---|---|
//! | is in progress | pushes its commit above the read timestamp, and ignores the lock | backs off |
//! | rolled back, or committed above the read timestamp | ignores the lock, and resolves it in the background | resolves the lock |
//! | committed at or below the read timestamp | commits the locked key, and reads again | commits the locked key |
//!
//! Each transaction costs at most one status check, and different transactions are resolved concurrently. The
//! locks of a large transaction are resolved by region.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{CheckTxn, Lock, Scan, TxnStatus};

use super::finished::Resolution;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::region_cache::Route;
use crate::cluster::routing::send::{TxnRefusal, protocol, run_all};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::{BYPASSED_TXNS_MAX, DEADLOCK_WAIT_MS, LOCKS_RESOLVED_BY_KEY};

/// A read's timestamp, and the locks that it may ignore.
#[derive(Debug, Clone)]
pub(in crate::cluster) struct Reader {
    /// The read timestamp.
    pub(in crate::cluster) at: u64,
    /// Start timestamps of the transactions whose locks the read ignores, because they can no longer commit
    /// at or below the read timestamp.
    bypassed: Vec<u64>,
    /// The start timestamp of the transaction that this read validates, if any. The read ignores its locks.
    validates: Option<u64>,
    /// Whether to ask the leaders if later reads may go without a timestamp.
    pub(in crate::cluster) asks_for_untimed: bool,
    /// Whether point reads may leave out the values.
    pub(in crate::cluster) keys_only: bool,
}

impl Reader {
    pub(in crate::cluster) const fn at(at: u64) -> Self {
        Self { at, bypassed: Vec::new(), validates: None, asks_for_untimed: false, keys_only: false }
    }

    /// Creates a reader for the prewritten transaction `start`. It waits for older transactions instead of
    /// pushing them, so that two validating transactions cannot push each other forever.
    pub(super) const fn validating(at: u64, start: u64) -> Self {
        Self { at, bypassed: Vec::new(), validates: Some(start), asks_for_untimed: false, keys_only: false }
    }

    /// Returns the start timestamps of all transactions whose locks the read ignores, including the one that
    /// it validates.
    pub(in crate::cluster) fn bypassed(&self) -> Vec<u64> {
        self.bypassed.iter().copied().chain(self.validates).collect()
    }

    fn bypass(&mut self, start: u64) {
        if self.bypassed.len() >= BYPASSED_TXNS_MAX {
            self.bypassed.remove(0);
        }
        self.bypassed.push(start);
    }
}

/// Parameters of a transaction status check.
#[derive(Debug, Clone, Copy)]
pub(in crate::cluster) struct StatusQuery {
    /// The timestamp that decides whether the lock has expired. An old one only makes the lock appear alive.
    pub(in crate::cluster) now: u64,
    /// The status check pushes the checked transaction's minimum commit timestamp above this timestamp; 0
    /// means no push.
    pub(in crate::cluster) push: u64,
    /// TTL in milliseconds of the lock that the caller found. With 0 (no lock found), a transaction without a
    /// primary lock is rolled back immediately.
    pub(in crate::cluster) ttl_ms: u64,
}

/// The locks of one transaction that an operation has met.
struct Blocker {
    /// One of the locks.
    lock: Lock,
    /// The keys of all of them, sorted.
    keys: Vec<Bytes>,
    /// The transaction's status, if it is cached.
    known: Option<Resolution>,
}

/// Returns the error to report if an operation stops waiting for `lock`.
pub(in crate::cluster) fn locked(lock: Lock) -> ClusterError {
    ClusterError::Locked { key: lock.key, start: lock.start }
}

impl<N: Net> Cluster<N> {
    /// Unblocks a read: resolves the locks, or records in `reader` that they can be ignored.
    pub(in crate::cluster) async fn resolve_for_read(
        &self,
        locks: Vec<Lock>,
        reader: &mut Reader,
        backoff: &Backoff,
    ) -> Result<()> {
        if let Some(own) = reader.validates {
            for lock in locks.iter().filter(|lock| lock.start < own) {
                self.wait_for_older(lock, backoff).await?;
            }
        }

        let blockers = self.blockers(locks);
        // A snapshot read gets past a live lock by pushing it, so it can judge expiry by an earlier
        // timestamp.
        let mut now = self.last_timestamp();
        if reader.at > now && blockers.iter().any(|blocker| blocker.known.is_none()) {
            now = self.get_timestamps(1, 0, backoff).await?;
        }

        // Each step removes the locks of a commit that the reader must see, or gives the start timestamp of a
        // transaction whose locks it may pass.
        let at = reader.at;
        let steps = blockers.into_iter().map(|blocker| async move {
            let resolution = self.status_of(&blocker, now, Some(at), backoff).await?;
            match resolution {
                Some(resolution) if resolution.commit.is_some_and(|commit| commit <= at) => {
                    return self.finish_locks(&resolution, blocker.keys, backoff).await.map(|()| None);
                }
                Some(resolution) => self.finish_locks_in_background(resolution, blocker.keys),
                None => {}
            }
            Ok(Some(blocker.lock.start))
        });

        for step in run_all(steps.collect()).await {
            if let Some(start) = step? {
                reader.bypass(start);
            }
        }
        Ok(())
    }

    /// Waits until the transaction that holds `lock` has finished. It may be waiting for the caller's locks,
    /// so the caller fails with a conflict after [`DEADLOCK_WAIT_MS`].
    async fn wait_for_older(&self, lock: &Lock, backoff: &Backoff) -> Result<()> {
        let net = &self.inner.net;
        let mut pauses = Backoff::new(net, DEADLOCK_WAIT_MS);
        while !self.resolve_finished(vec![lock.clone()], backoff).await?.is_empty() {
            pauses.wait(net, 0, ClusterError::Conflict { key: lock.key.clone() }).await?;
        }
        Ok(())
    }

    /// Resolves a lock if its transaction has finished or expired.
    ///
    /// # Errors
    /// [`ClusterError::Locked`] if the transaction is still in progress; other errors if a region is
    /// unavailable.
    pub async fn resolve_lock(&self, lock: Lock) -> Result<()> {
        let alive = self.resolve_finished(vec![lock], &self.backoff()).await?.pop();
        alive.map_or(Ok(()), |lock| Err(locked(lock)))
    }

    /// Resolves the locks of transactions that have finished or expired. Returns one lock of each other
    /// transaction.
    pub(in crate::cluster) async fn resolve_finished(
        &self,
        locks: Vec<Lock>,
        backoff: &Backoff,
    ) -> Result<Vec<Lock>> {
        let blockers = self.blockers(locks);
        let are_known = blockers.iter().all(|blocker| blocker.known.is_some());
        let now = if are_known { 0 } else { self.get_timestamps(1, 0, backoff).await? };
        let steps = blockers.into_iter().map(|blocker| async move {
            match self.status_of(&blocker, now, None, backoff).await? {
                Some(resolution) => {
                    self.finish_locks(&resolution, blocker.keys, backoff).await.map(|()| None)
                }
                None => Ok(Some(blocker.lock)),
            }
        });
        run_all(steps.collect()).await.into_iter().filter_map(Result::transpose).collect()
    }

    /// Groups locks by transaction.
    fn blockers(&self, mut locks: Vec<Lock>) -> Vec<Blocker> {
        locks.sort_unstable_by(|a, b| (a.start, &a.primary, &a.key).cmp(&(b.start, &b.primary, &b.key)));
        let blocker = |locks: &[Lock]| Blocker {
            lock: locks[0].clone(),
            keys: locks.iter().map(|lock| lock.key.clone()).collect(),
            known: self.inner.finished.get(&locks[0]),
        };
        locks.chunk_by(|a, b| (a.start, &a.primary) == (b.start, &b.primary)).map(blocker).collect()
    }

    /// Returns the final status of a blocking transaction; `None` if it is in progress. A reader gives the
    /// `push` of a [`StatusQuery`], and waits until there is a primary lock to push. A writer must not wait for
    /// that lock, because its own may be in the way.
    async fn status_of(
        &self,
        Blocker { lock, known, .. }: &Blocker,
        now: u64,
        push: Option<u64>,
        backoff: &Backoff,
    ) -> Result<Option<Resolution>> {
        if known.is_some() {
            return Ok(known.clone());
        }

        let query = StatusQuery { now, push: push.unwrap_or(0), ttl_ms: lock.ttl_ms };
        let backoff = &mut backoff.clone();
        let status = match push {
            Some(_) => self.check_txn(&lock.primary, lock.start, query, backoff).await?,
            None => self.check_txn_once(&lock.primary, lock.start, &query, backoff).await?,
        };
        let commit = match status {
            Status::Committed(commit) => Some(commit),
            Status::RolledBack(_) => None,
            Status::AliveMs(_) | Status::NotLockedYet(_) => return Ok(None),
        };
        let resolution =
            Resolution { start: lock.start, primary: lock.primary.clone(), commit, is_own: false };
        self.inner.finished.insert(&resolution);
        Ok(Some(resolution))
    }

    /// Returns a transaction's status. The check rolls back a transaction whose primary lock has expired.
    pub(in crate::cluster) async fn check_txn(
        &self,
        primary: &Bytes,
        start: u64,
        mut query: StatusQuery,
        backoff: &mut Backoff,
    ) -> Result<Status> {
        loop {
            let status = self.check_txn_once(primary, start, &query, backoff).await?;
            if !matches!(status, Status::NotLockedYet(_)) {
                return Ok(status);
            }

            // The primary's prewrite may still be on its way. Ask again with a newer timestamp, so that the
            // transaction can expire.
            backoff.wait(&self.inner.net, 0, ClusterError::Locked { key: primary.clone(), start }).await?;
            query.now = self.get_timestamps(1, 0, backoff).await?;
        }
    }

    /// Like [`Cluster::check_txn`], but does not wait for a primary key that is not locked yet.
    async fn check_txn_once(
        &self,
        primary: &Bytes,
        start: u64,
        &StatusQuery { now, push, ttl_ms }: &StatusQuery,
        backoff: &mut Backoff,
    ) -> Result<Status> {
        let command = Command::CheckTxn(CheckTxn { primary: primary.clone(), start, now, push, ttl_ms });
        match self.send(primary, &command, backoff).await? {
            Ok(Answer::TxnStatus(TxnStatus { status: Some(status) })) => Ok(status),
            Ok(_) => Err(protocol("a leader", "expected a transaction status")),
            // The transaction's status record was garbage-collected, which happens only after all its locks
            // are resolved. No lock is left to roll back, so it is safe to report a rollback.
            Err(TxnRefusal::Forgotten(_)) if ttl_ms != 0 => Ok(Status::RolledBack(true)),
            Err(refused) => Err(refused.into_error()),
        }
    }

    /// Commits or rolls back the sorted `keys` of a finished transaction. If many of its locks have been met,
    /// also resolves its other locks in the regions of `keys`.
    async fn finish_locks(
        &self,
        resolution: &Resolution,
        mut keys: Vec<Bytes>,
        backoff: &Backoff,
    ) -> Result<()> {
        // The primary lock was removed when the status was recorded.
        if resolution.commit.is_some() || !resolution.is_own {
            keys.retain(|key| *key != resolution.primary);
        }

        if self.inner.finished.count_locks(resolution.start, &keys) > LOCKS_RESOLVED_BY_KEY {
            let groups = self.group(keys.clone(), 0, &mut backoff.clone()).await?;
            let regions = groups.iter().map(|group| self.finish_region(resolution, &group.route, backoff));
            for resolved in run_all(regions.collect()).await {
                match resolved {
                    Some(resolved) => keys.retain(|key| !resolved.contains(key)),
                    None => self.inner.finished.reset_count(resolution.start),
                }
            }
        }

        let steps = keys.iter().map(|key| async move {
            match self.send(key, &resolution.command(vec![key.clone()]), &mut backoff.clone()).await? {
                Ok(_) | Err(TxnRefusal::Forgotten(_)) => Ok(()),
                Err(refused) => Err(refused.into_error()),
            }
        });
        run_all(steps.collect()).await.into_iter().collect()
    }

    /// Makes one attempt to list a finished transaction's locks in a region and to resolve them with one
    /// command. Returns their keys, or `None` if the attempt fails, the store is too old or the token does
    /// not cover all keys. The caller then resolves by key, which reports any lasting error.
    async fn finish_region(
        &self,
        resolution: &Resolution,
        route: &Route,
        backoff: &Backoff,
    ) -> Option<Vec<Bytes>> {
        let list = Command::Scan(Scan {
            start: route.region.start.clone(),
            end: route.region.end.clone(),
            locks_of: resolution.start,
            locks_primary: resolution.primary.clone(),
            with_attached: Some(true),
            // An older store runs an ordinary scan. Keep that cheap.
            limit: 1,
            keys_only: true,
            ..Scan::default()
        });
        let Ok(Answer::Pairs(page)) = self.detached().try_command(route, list, 0, backoff).await else {
            return None;
        };

        let keys: Vec<Bytes> =
            page.pairs.into_iter().filter(|pair| pair.value.is_none()).map(|pair| pair.key).collect();
        if keys.is_empty() {
            return None;
        }
        self.try_command(route, resolution.command(keys.clone()), 0, backoff).await.ok().map(|_| keys)
    }

    /// Resolves locks in the background. If too many tasks are running, they are left for the next client
    /// that finds them.
    fn finish_locks_in_background(&self, resolution: Resolution, keys: Vec<Bytes>) {
        if resolution.is_own || keys.iter().all(|key| *key == resolution.primary) {
            return;
        }
        let cluster = self.detached();
        let _ = self.try_spawn(async move {
            let _ = cluster.finish_locks(&resolution, keys, &cluster.backoff()).await;
        });
    }
}
