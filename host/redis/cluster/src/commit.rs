//! The commit of a gateway's transaction.
//!
//! 1. Keys that were read are checked for writes since the snapshot, and so are the ranges of keys that were scanned.
//! 2. A transaction must commit before the earliest expiry among the live keys that it read. Otherwise it is retried.
//! 3. `FLUSHDB` and `FLUSHALL` delete the first [`PIECE_BYTES`] of keys atomically with the rest of the command. The
//!    remaining keys are deleted afterwards, then their elements and expiries. If the gateway dies in between, the next
//!    flush deletes what is left. [`crate::flush`] replaces either step with range tombstones if there is much to delete.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use nokv_client::{BlockingNet, Bytes, Cluster, ClusterError, Mutation, Span, Txn};
use nokv_db::core::formats::redis::{SYSTEM_BUILDING, collection_prefix, split_building};
use nokv_db::{Error, Result};
use nokv_proto::attached;
use nokv_redis::planted::{self, Bug};
use nokv_redis::store::backend::{Backend, CommitError, Conditions, Table};
use nokv_redis::store::changes::{Changes, DeletedRange};

use crate::flush::{LargeFlush, is_flush};
use crate::gateway::Gateway;
use crate::layout::key_of;

/// `FLUSHDB` and `FLUSHALL` delete about this many bytes of keys in their first, atomic commit.
const PIECE_BYTES: usize = 4 << 20;
/// After a commit fails because disks are full, collections are not relocated next to their keys for this long.
const FULL_MS: u64 = 60_000;

/// A key range that `FLUSHDB` or `FLUSHALL` deletes after its first commit.
struct DeferredRange {
    span: Span,
    /// Delete only co-located rows. The Redis keys in the range are already deleted, and other clients may have
    /// recreated them.
    colocated_only: bool,
}

/// Returns whether the rows of a table are reachable only through a Redis key in another table.
const fn is_hidden(table: Table) -> bool {
    matches!(table, Table::Elements | Table::Scores | Table::Expiries)
}

impl<N: BlockingNet> Gateway<N> {
    /// See [`Backend::commit`]. It blocks.
    pub(crate) fn commit_changes(
        &self,
        changes: &Changes,
        unchanged: &Conditions,
    ) -> std::result::Result<u64, CommitError> {
        let at = self.at().map_err(store_error)?;
        let fenced = self.fenced(unchanged).map_err(store_error)?;
        let unchanged = fenced.as_ref().unwrap_or(unchanged);
        let large = self.large_flush(changes, at).map_err(store_error)?;
        if let Some(flush) = large.filter(|flush| flush.has_many_keys)
            && changes.tables().all(|(_, writes)| writes.is_empty())
            && unchanged.iter().next().is_none()
            && self.reader.scanned().is_empty()
        {
            return self.flush_by_tombstones(changes, flush);
        }
        let (mutations, left) = self.mutations(changes, at).map_err(store_error)?;
        let defers =
            changes.ranges().iter().any(|range| is_flush(range) || matches!(range.table, Table::Keys(_)));
        let own: HashSet<Bytes> =
            mutations.iter().filter(|_| defers).map(|mutation| mutation.key.clone()).collect();
        let expiry_index = &self.shared.expiry_index;
        let entries = expiry_index.waiting(&mutations);
        // Rows that are written ahead belong to no key yet, so they do not depend on what was scanned.
        let changes_keys = changes.ranges().iter().any(|range| matches!(range.table, Table::Keys(_)));
        let depends_on_scan = changes_keys && !self.reader.scanned().is_empty();
        let cluster = self.reader.cluster.on_reserve(changes.uses_reserve());
        let commit = if depends_on_scan || unchanged.iter().next().is_some() {
            self.commit_after(&cluster, mutations, unchanged)?
        } else {
            self.reader.wait(cluster.write(mutations)).map_err(failed)?
        };
        entries.iter().for_each(|(key, exists)| expiry_index.want(key, *exists));
        if defers {
            // The flush has committed, so it goes on whatever becomes of the shared state.
            // Each step starts at the snapshot `at`, which a fenced delete moves.
            self.unversioned().delete_deferred(at, left, &own, &[]).map_err(unfinished)?;
            self.unversioned().delete_flushed_rows(changes, at, large, &own).map_err(unfinished)?;
        }
        self.advance(commit);
        Ok(commit)
    }

    fn flush_by_tombstones(
        &self,
        changes: &Changes,
        flush: LargeFlush,
    ) -> std::result::Result<u64, CommitError> {
        // Under the transaction's version of the shared state: after a `SWAPDB`, the spaces belong to other databases.
        let (rows_up_to, last) =
            self.reader.wait(self.reader.cluster.clear_keys(flush.spaces)).map_err(failed)?;
        let rest = self.unversioned();
        rest.advance(rows_up_to);
        rest.delete_flushed_rows(changes, rows_up_to, Some(flush), &HashSet::new()).map_err(unfinished)?;
        self.advance(last);
        Ok(last)
    }

    /// Converts a commit error. Full disks may have rejected only the relocation of a collection, so the first such
    /// error is reported as a conflict, and the command is retried without relocation.
    fn refused(&self, error: ClusterError) -> CommitError {
        let now_ms = self.shared.now_ms();
        let is_first = matches!(error, ClusterError::DisksFull(_))
            && self.shared.full_until_ms.swap(now_ms + FULL_MS, Ordering::Relaxed) <= now_ms;
        if is_first { CommitError::Conflict } else { failed(error) }
    }

    /// Adds a delete to `mutations` for each key in `range` at timestamp `at`. For a flush, returns the part of the
    /// range that is deferred until after the commit.
    fn delete_range(
        &self,
        range: &DeletedRange,
        at: u64,
        mutations: &mut Vec<Mutation>,
    ) -> Result<Option<Span>> {
        let (span, _) = self.layout.span(range.table, &range.lower, range.upper.as_deref())?;
        let (mut rest, mut bytes) = (Some(Span { keys_only: true, ..span }), 0);
        while let Some(span) = rest {
            if is_flush(range) && bytes >= PIECE_BYTES {
                return Ok(Some(span));
            }
            let page = self.reader.wait(self.shared.cluster().scan(at, &span, 0))?;
            for pair in page.pairs {
                bytes += pair.key.len();
                mutations.push(nokv_client::delete(pair.key));
            }
            rest = page.rest;
        }
        Ok(None)
    }

    /// Deletes the elements and expiries of flushed keys as of `at`, which is this backend's snapshot. Skips the rows of
    /// collections that other clients are still building, which a range tombstone could not.
    fn delete_flushed_rows(
        &self,
        changes: &Changes,
        at: u64,
        large: Option<LargeFlush>,
        own: &HashSet<Bytes>,
    ) -> Result<()> {
        let mut ahead = Vec::new();
        let mut records = self.scan(Table::System, SYSTEM_BUILDING, None, false)?;
        while records.advance()? && records.key().starts_with(SYSTEM_BUILDING) {
            let malformed = |m| Error::malformed("the record of a collection under construction", 0, m);
            let (space, number) =
                split_building(records.key(), &records.entry()?.value).map_err(malformed)?;
            for table in [Table::Elements, Table::Scores] {
                ahead.push(self.layout.key(table, &collection_prefix(space, number))?);
            }
        }
        if let Some(flush) = large.filter(|_| ahead.is_empty()) {
            return Ok(self.reader.wait(self.shared.cluster().clear_rows(flush.spaces, at))?);
        }
        let mut left = Vec::new();
        for range in changes.ranges() {
            let colocated_only = matches!(range.table, Table::Keys(_));
            if colocated_only || (is_hidden(range.table) && is_flush(range)) {
                let (span, _) = self.layout.span(range.table, &range.lower, range.upper.as_deref())?;
                left.push(DeferredRange {
                    span: Span { keys_only: true, with_attached: true, ..span },
                    colocated_only,
                });
            }
        }
        self.delete_deferred(at, left, own, &ahead)
    }

    /// Deletes rows one by one, as of `at`. Skips those that the same command wrote (`own`), and those with a prefix in
    /// `ahead`.
    fn delete_deferred(
        &self,
        at: u64,
        left: Vec<DeferredRange>,
        own: &HashSet<Bytes>,
        ahead: &[Bytes],
    ) -> Result<()> {
        for DeferredRange { span, colocated_only } in left {
            let mut rest = Some(span);
            while let Some(span) = rest {
                let page = self.reader.wait(self.shared.cluster().scan(at, &span, 0))?;
                let keys = page.pairs.into_iter().map(|pair| pair.key);
                let keys = keys.filter(|key| !colocated_only || attached::split(key).is_some());
                let keys = keys.filter(|key| !own.contains(key) && !ahead.iter().any(|a| key.starts_with(a)));
                let deletes: Vec<Mutation> = keys.map(nokv_client::delete).collect();
                if !deletes.is_empty() {
                    self.delete_flushed(deletes)?;
                }
                rest = page.rest;
            }
        }
        Ok(())
    }

    /// One step of a flush. A loader that has lost its fence must not delete what its successor has written.
    fn delete_flushed(&self, deletes: Vec<Mutation>) -> Result<()> {
        if self.fence.is_some() {
            self.catch_up();
        }
        let Some(fence) = self.fenced(&Conditions::NONE)? else {
            return Ok(self.reader.wait(self.shared.cluster().write(deletes)).map(drop)?);
        };
        self.commit_after(&self.reader.cluster, deletes, &fence).map(drop).map_err(|error| match error {
            CommitError::Conflict => Error::Conflict,
            CommitError::Store(error) => error,
        })
    }

    /// Returns the mutations of a commit, and the ranges of keys that a flush defers until after it.
    fn mutations(&self, changes: &Changes, at: u64) -> Result<(Vec<Mutation>, Vec<DeferredRange>)> {
        let (mut mutations, mut keys) = (Vec::new(), Vec::new());
        for range in changes.ranges().iter().filter(|range| !(is_hidden(range.table) && is_flush(range))) {
            let left = self.delete_range(range, at, &mut mutations)?;
            keys.extend(left.map(|span| DeferredRange { span, colocated_only: false }));
        }
        mutations.extend(self.layout.writes(changes, &mut |keys| self.read(keys))?);
        Ok((mutations, keys))
    }

    fn commit_after(
        &self,
        cluster: &Cluster<N>,
        mutations: Vec<Mutation>,
        unchanged: &Conditions,
    ) -> std::result::Result<u64, CommitError> {
        let newest = unchanged.iter().map(|(.., since)| since).max().unwrap_or_default();
        let begun = self.snapshot.lock().unused.take();
        let mut txn = match begun.filter(|(start, _)| *start >= newest) {
            Some((start, begun_ms)) => cluster.txn_at(start, begun_ms),
            None => self.reader.wait(cluster.begin()).map_err(failed)?,
        };
        let mut earlier = Vec::new();
        for (table, key, since) in unchanged.iter().filter(|_| !planted::is(Bug::ReadsAreNotValidated)) {
            let key = key_of(table, key).map_err(CommitError::Store)?;
            if since < txn.start() {
                earlier.push((key.clone(), since));
            }
            txn.check(key);
        }
        let holds = |txn: &mut Txn<N>| {
            Ok(self.are_unchanged(txn.start().max(self.at()?), &earlier)? && self.check_ranges(txn)?)
        };
        if !holds(&mut txn).map_err(store_error)? {
            return Err(CommitError::Conflict);
        }
        mutations.into_iter().for_each(|mutation| txn.write(mutation));
        let (deadline_ms, lease) = {
            let snapshot = self.snapshot.lock();
            (snapshot.deadline_ms, snapshot.lease)
        };
        txn.commit_before(deadline_ms);
        txn.use_lease(lease);
        self.reader.wait_in_background(txn.commit()).map_err(|error| self.refused(error))
    }

    /// Makes `txn` depend on the ranges that were scanned. Returns false if one has changed before `txn` began.
    fn check_ranges(&self, txn: &mut Txn<N>) -> Result<bool> {
        for (span, at) in
            self.reader.scanned().into_iter().filter(|_| !planted::is(Bug::ScansAreNotValidated))
        {
            if at >= txn.start() {
                txn.check_range_at(span, at);
            } else if self.keys_in(&span, at)? == self.keys_in(&span, txn.start())? {
                txn.check_range(span);
            } else {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A hash of the names, types and expiries of the keys in a range.
    fn keys_in(&self, span: &Span, at: u64) -> Result<u64> {
        use std::hash::{DefaultHasher, Hash, Hasher};
        let (mut hasher, mut rest) = (DefaultHasher::new(), Some(span.clone()));
        while let Some(span) = rest {
            let page = self.reader.scan(at, &span, 0)?;
            for pair in page.pairs {
                (pair.key, pair.value.map(|value| (value.meta, value.expires_at))).hash(&mut hasher);
            }
            rest = page.rest;
        }
        Ok(hasher.finish())
    }
}

/// A part of the flush may have committed, so the error must not claim that it had no effect.
fn unfinished(error: Error) -> CommitError {
    CommitError::Store(Error::OutcomeUnknown(format!(
        "the flush has begun, but deleting the remaining keys failed: {error}"
    )))
}

fn store_error(error: Error) -> CommitError {
    if error == Error::Conflict { CommitError::Conflict } else { CommitError::Store(error) }
}

fn failed(error: ClusterError) -> CommitError {
    match error {
        // This transaction was the victim of a deadlock. Like a write conflict, it can be retried.
        ClusterError::Locked { .. } => CommitError::Conflict,
        error => store_error(error.into()),
    }
}
