//! The commit of a transaction that flushes Redis spaces. It is a two-phase commit with one range lock per
//! region, so it is atomic, and its cost does not depend on the number of keys.
//!
//! ```text
//! a. lock the primary key    one key for each set of spaces, so equal flushes take turns
//! b. prepare                 each region locks its rows of the spaces, and waits for the locks of other transactions
//!                            all later timestamps are then above every version of these rows
//! c. abort builders          their pieces are about to vanish, so they must not commit
//! d. prewrite                the transaction's other writes and checks
//! e. commit the primary key  the commit point
//! f. resolve                 in the background: each region turns its lock into range tombstones
//! ```
//! If the client dies, the locks are resolved like any others: rolled back before e, and committed after it.

use nokv_formats::redis::SYSTEM_BUILDING;
use nokv_proto::Bytes;
use nokv_proto::spaces::Selection;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Lock, Mutation, PrepareFlush};

use super::spaces::Gathered;
use crate::backoff::Backoff;
use crate::cluster::commit::finished::Resolution;
use crate::cluster::commit::lock_resolver::{Reader, locked};
use crate::cluster::commit::two_phase::LockedKey;
use crate::cluster::commit::write::{Conditions, PendingWrite};
use crate::cluster::routing::send::protocol;
use crate::cluster::{Cluster, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::DEADLOCK_WAIT_MS;
use crate::space::front::SYSTEM;

/// The prefix of the name of a flush's primary key, which the set of spaces follows. The key is only ever
/// deleted.
const PRIMARY: &[u8] = b"flush";
/// How far a commit can be ahead of the timestamp oracle: one millisecond of timestamps. A one-phase commit
/// that is not yet acknowledged may be ahead, but by no more than the number of writes in flight.
const AHEAD_MAX: u64 = 1 << 18;

impl<N: Net> Cluster<N> {
    /// Deletes all rows of `spaces`, and applies `mutations` on top of that.
    pub(in crate::cluster) async fn commit_flush(
        &self,
        start: u64,
        begun_ms: u64,
        spaces: u32,
        mut mutations: Vec<Mutation>,
        conditions: Conditions,
    ) -> Result<u64> {
        let primary = SYSTEM.key(&[PRIMARY, &spaces.to_be_bytes()].concat())?;
        let only_flushes =
            mutations.is_empty() && !conditions.need_validation() && conditions.deadline_ms == 0;
        mutations.push(crate::delete(primary.clone()));
        let mut pending = self.pending_txn(start, begun_ms, mutations, conditions)?;
        pending.lead_with(&primary);

        let backoff = &mut self.backoff();
        let decided = self.decide_flush(&pending, spaces, backoff).await;
        if only_flushes && matches!(&decided, Err(ClusterError::Conflict { key }) if *key == primary) {
            // An equal flush has committed since this one began, and nothing is locked. This one takes effect
            // right after it, when there is nothing to delete. The timestamp shows that the databases still
            // have these spaces.
            let other =
                self.stored(0, std::slice::from_ref(&primary)).await?.pop().unwrap_or_default().version;
            if other > pending.start {
                self.advance_tso(other, backoff).await?;
                return self.checked_timestamps(1, backoff).await.map(|_| other);
            }
        }

        // Release the range locks, unless the outcome is unknown: then only the primary key can tell how to
        // resolve them.
        if !matches!(decided, Err(ClusterError::OutcomeUnknown { .. })) {
            let commit = decided.as_ref().ok().map(|(commit, _)| *commit);
            let resolution = Resolution { start: pending.start, primary, commit, is_own: true };
            self.finish(resolution, self.key_per_region(spaces, backoff).await, backoff).await;
        }
        self.finish_two_phase(&pending, decided, backoff).await
    }

    /// Runs steps a to e. Returns the commit timestamp, and the keys that are still locked.
    async fn decide_flush(
        &self,
        pending: &PendingWrite,
        spaces: u32,
        backoff: &mut Backoff,
    ) -> Result<(u64, Vec<LockedKey>)> {
        // Step b may have to wait until the locks of a dead client expire.
        let ttl_ms = self.lock_ttl_ms(pending, backoff).saturating_add(self.inner.options.lock_ms);
        let (primary, others) = pending.mutations.split_at(1);
        self.prewrite(pending, primary, ttl_ms, backoff).await?;
        let prepare =
            PrepareFlush { start: pending.start, primary: pending.primary().clone(), ttl_ms, spaces };
        let newest = self.prepare_flush(prepare, backoff).await?;
        let issued = self.get_timestamps(1, 0, backoff).await?;
        self.advance_tso(newest.max(issued.saturating_add(AHEAD_MAX)), backoff).await?;
        self.on_reserve(true).abort_builders(pending, spaces, backoff).await?;
        let prewritten = self.prewrite(pending, others, ttl_ms, backoff).await?;
        let commit = self.commit_timestamp(pending, backoff).await?;
        self.commit_primary_batch(pending, commit, prewritten, backoff).await
    }

    /// Takes the range locks in all regions (step b). Returns the highest timestamp that a region has seen.
    async fn prepare_flush(&self, prepare: PrepareFlush, backoff: &Backoff) -> Result<u64> {
        let mut gather = self.begin_gather(Selection::rows(prepare.spaces), backoff.clone());
        let net = &self.inner.net;
        let start = prepare.start;
        let mut yield_at = None;
        let command = Command::PrepareFlush(prepare);

        let answers = loop {
            let locks = match self.gather(&mut gather, &command).await? {
                Gathered::All(answers) => break answers,
                Gathered::Locked(locks) => locks,
                Gathered::Counting(route) => return Err(protocol(&route.address, "expected a timestamp")),
            };

            // Of two flushes, the younger one yields. Any other transaction yields to a flush, or gets a
            // conflict.
            let alive = self.resolve_finished(locks, &gather.backoff).await?;
            let is_flush =
                |lock: &Lock| SYSTEM.strip(&lock.primary).is_some_and(|name| name.starts_with(PRIMARY));
            let meets_older = alive.iter().any(|lock| lock.start < start && is_flush(lock));
            if let Some(lock) = alive.into_iter().next() {
                if meets_older && net.now_ms() >= *yield_at.get_or_insert(net.now_ms() + DEADLOCK_WAIT_MS) {
                    return Err(locked(lock));
                }
                gather.backoff.wait(net, 0, locked(lock)).await?;
            }
        };

        answers.into_iter().try_fold(0, |newest, (route, answer)| match answer {
            Answer::Written(written) => Ok(written.commit.max(newest)),
            _ => Err(protocol(&route.address, "expected a timestamp")),
        })
    }

    /// Rewrites the records of the collections in `spaces` that other transactions are writing in pieces.
    /// Such a transaction commits only if its record is unchanged. No new record can appear, because it comes
    /// with a piece.
    async fn abort_builders(&self, flush: &PendingWrite, spaces: u32, backoff: &mut Backoff) -> Result<()> {
        loop {
            let begun_ms = self.inner.net.now_ms();
            let start = self.checked_timestamps(2, backoff).await?;
            let mut reader = Reader::at(start);
            let mut rewrites = Vec::new();

            let mut rest = Some(Span { with_expired: true, ..SYSTEM.span(SYSTEM_BUILDING, &[], None) });
            while let Some(span) = rest {
                let page = self.scan_page(&mut reader, &span, 0).await?;
                for (key, record) in page.pairs.into_iter().filter_map(|pair| Some((pair.key, pair.value?))) {
                    // A record ends with its space.
                    if record.value.last().is_some_and(|space| Selection::rows(spaces).has_space(*space))
                        && flush.mutations.iter().all(|own| own.key != key)
                    {
                        // Exhausted disks accept a small value only beside a delete.
                        rewrites.push(crate::delete([&key[..], &[0]].concat()));
                        rewrites.push(Mutation { meta: record.meta, ..crate::put(key, record.value) });
                    }
                }
                rest = page.rest;
            }

            if rewrites.is_empty() {
                return Ok(());
            }
            match self.commit_txn(start, begun_ms, rewrites, Conditions::default()).await {
                Err(error) if error.is_contention() => backoff.wait(&self.inner.net, 0, error).await?,
                // The flush itself has not committed.
                Err(ClusterError::OutcomeUnknown { why, .. }) => return Err(*why),
                result => return result.map(drop),
            }
        }
    }

    /// Returns one locked key in each region, with which its range lock is resolved. A region that is missed
    /// here stays locked until another client resolves it.
    async fn key_per_region(&self, spaces: u32, backoff: &Backoff) -> Vec<LockedKey> {
        let rows = Selection::rows(spaces);
        let routes = self.routes_of(rows, &mut backoff.clone()).await.unwrap_or_default();
        let ranges =
            routes.iter().filter_map(|route| rows.ranges(&route.region.start, &route.region.end).pop());
        ranges.map(|(key, _)| LockedKey { key: Bytes::from(key), bytes: 0 }).collect()
    }
}
