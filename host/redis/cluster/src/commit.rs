//! The commit of a gateway's transaction.
//!
//! 1. Keys that were read are checked for writes since the snapshot, and so are the ranges of keys that were
//!    scanned.
//! 2. A transaction must commit before the first expiry among the keys that it has seen alive. One that
//!    [runs ahead](nokv_redis::internal::gateway::Transaction::run_ahead) must not commit before its own time either.

use std::sync::atomic::Ordering;

use nokv_client::{BlockingNet, Cluster, ClusterError, Mutation, Span, Txn};
use nokv_db::{Error, ErrorKind, Result};
use nokv_redis::planted::{self, Bug};
use nokv_redis::store::backend::{CommitError, Conditions, Table};
use nokv_redis::store::changes::Changes;

use crate::flush::{flushed_spaces, is_flush};
use crate::gateway::Gateway;
use crate::layout::key_of;

/// After a commit fails because disks are full, collections are not relocated next to their keys for this
/// long.
const FULL_MS: u64 = 60_000;

impl<N: BlockingNet> Gateway<N> {
    /// See [`Backend::commit`](nokv_redis::store::backend::Backend::commit). It blocks.
    pub(crate) fn commit_changes(
        &self,
        changes: &Changes,
        unchanged: &Conditions,
    ) -> std::result::Result<u64, CommitError> {
        let at = self.at().map_err(store_error)?;
        let fenced = self.fenced(unchanged).map_err(store_error)?;
        let unchanged = fenced.as_ref().unwrap_or(unchanged);
        let mutations = self.mutations(changes, at).map_err(store_error)?;

        let commit = if !changes.ranges().iter().any(is_flush) {
            self.commit_mutations(changes, mutations, unchanged, 0)?
        } else if let Some(spaces) = flushed_spaces(changes)
            && !planted::is(Bug::FlushesMissNewKeys)
        {
            match self.commit_mutations(changes, mutations.clone(), unchanged, spaces) {
                // The cluster's version or the token does not allow it. Nothing was written.
                Err(CommitError::Store(error))
                    if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::PermissionDenied) =>
                {
                    self.flush_by_rows(changes, mutations, unchanged)?
                }
                committed => committed?,
            }
        } else {
            self.flush_by_rows(changes, mutations, unchanged)?
        };

        self.advance(commit);
        Ok(commit)
    }

    /// Commits the `mutations` of `changes`, on top of a flush of the spaces `flushed`.
    pub(crate) fn commit_mutations(
        &self,
        changes: &Changes,
        mutations: Vec<Mutation>,
        unchanged: &Conditions,
        flushed: u32,
    ) -> std::result::Result<u64, CommitError> {
        let expiry_index = &self.shared.expiry_index;
        let entries = expiry_index.waiting(&mutations);
        // Rows that are written ahead belong to no key yet, so they do not depend on what was scanned.
        let changes_keys = changes.ranges().iter().any(|range| matches!(range.table, Table::Keys(_)));
        let depends_on_scan = changes_keys && !self.reader.scanned().is_empty();
        let cluster = self.reader.cluster.on_reserve(changes.uses_reserve()).metered(None);
        let cluster = self.shared.batcher.watched.guard(cluster, self.clients.lock().clone());
        let has_conditions = unchanged.iter().next().is_some() || unchanged.deadline.is_some();
        let commit = if flushed != 0 || depends_on_scan || has_conditions {
            self.commit_after(&cluster, mutations, unchanged, flushed)?
        } else {
            self.reader.wait(cluster.write(mutations)).map_err(failed)?
        };
        for (key, exists) in entries.iter() {
            expiry_index.want(key, *exists);
        }
        Ok(commit)
    }

    /// Converts a commit error. Full disks may have rejected only the relocation of a collection, so the
    /// first such error is reported as a conflict, and the command is retried without relocation.
    fn refused(&self, error: ClusterError) -> CommitError {
        let now_ms = self.shared.now_ms();
        let is_first = matches!(error, ClusterError::DisksFull(_))
            && self.shared.full_until_ms.swap(now_ms + FULL_MS, Ordering::Relaxed) <= now_ms;
        if is_first { CommitError::Conflict } else { failed(error) }
    }

    /// Adds a delete for each key in `span` at timestamp `at`, until their names exceed `bytes_max`. Returns
    /// the rest of the span.
    pub(crate) fn delete_range(
        &self,
        span: Span,
        at: u64,
        bytes_max: usize,
        mutations: &mut Vec<Mutation>,
    ) -> Result<Option<Span>> {
        let mut rest = Some(Span { keys_only: true, ..span });
        let mut bytes = 0;
        while let Some(span) = rest.take_if(|_| bytes < bytes_max) {
            let page = self.reader.wait(self.shared.cluster().scan_stored(at, &span, 0))?;
            for pair in page.pairs {
                bytes += pair.key.len();
                mutations.push(nokv_client::delete(pair.key));
            }
            rest = page.rest;
        }
        Ok(rest)
    }

    /// The mutations of a commit, without those of a flush.
    fn mutations(&self, changes: &Changes, at: u64) -> Result<Vec<Mutation>> {
        let mut mutations = Vec::new();
        for range in changes.ranges().iter().filter(|range| !is_flush(range)) {
            let (span, _) = self.layout.span(range.table, &range.lower, range.upper.as_deref())?;
            self.delete_range(span, at, usize::MAX, &mut mutations)?;
        }
        mutations.extend(self.layout.writes(changes, &mut |keys| self.read(keys))?);
        Ok(mutations)
    }

    /// Commits `mutations` if the keys in `unchanged` and the scanned ranges have not changed. Otherwise
    /// returns a conflict.
    pub(crate) fn commit_after(
        &self,
        cluster: &Cluster<N>,
        mutations: Vec<Mutation>,
        unchanged: &Conditions,
        flushed: u32,
    ) -> std::result::Result<u64, CommitError> {
        let newest = unchanged.iter().map(|(.., since)| since).max().unwrap_or_default();
        let begun = self.snapshot.lock().unused.take();
        // Reuse the timestamp of the snapshot, unless a condition refers to a later one.
        let mut txn = match begun.filter(|(start, _)| *start >= newest) {
            Some((start, begun_ms)) => cluster.txn_at(start, begun_ms),
            None => self.reader.wait(cluster.begin()).map_err(failed)?,
        };

        let mut earlier = Vec::new();
        for (table, key, since) in unchanged.iter() {
            if planted::is(Bug::ReadsAreNotValidated) {
                continue;
            }
            let key = key_of(table, key).map_err(CommitError::Store)?;
            // The commit detects only writes after its own start. Earlier ones need a separate check.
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

        for mutation in mutations {
            txn.write(mutation);
        }

        // A loader replaces keys whether or not they have expired.
        if let Some(deadline) = unchanged.deadline
            && !self.is_loader
            && !planted::is(Bug::CommitsIgnoreExpiries)
        {
            txn.commit_before(deadline);
        }
        {
            let snapshot = self.snapshot.lock();
            if snapshot.is_ahead {
                txn.commit_not_before(snapshot.unix_ms);
            }
            txn.use_lease(snapshot.lease);
        }
        txn.flush_spaces(flushed);
        self.reader.wait_in_background(txn.commit()).map_err(|error| self.refused(error))
    }

    /// Makes `txn` depend on the ranges that were scanned. Returns false if one has changed before `txn`
    /// began.
    fn check_ranges(&self, txn: &mut Txn<N>) -> Result<bool> {
        if planted::is(Bug::ScansAreNotValidated) {
            return Ok(true);
        }
        for (span, at) in self.reader.scanned() {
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
        let mut hasher = DefaultHasher::new();
        let mut rest = Some(span.clone());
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

pub(crate) fn store_error(error: Error) -> CommitError {
    if error == Error::Conflict { CommitError::Conflict } else { CommitError::Store(error) }
}

fn failed(error: ClusterError) -> CommitError {
    match error {
        // This transaction was the victim of a deadlock. Like a write conflict, it can be retried.
        ClusterError::Locked { .. } => CommitError::Conflict,
        error => store_error(error.into()),
    }
}
