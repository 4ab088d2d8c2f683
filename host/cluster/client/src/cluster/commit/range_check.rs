//! Validates the key ranges that a transaction has read, which protects it from phantoms.
//!
//! After the prewrites, each range is scanned at the transaction's snapshot and at its commit timestamp, and
//! the results are compared. This needs only ordinary scans, so it works with stores of every release.
//!
//! 1. The second scan is a read: nothing can commit in the range at or below the commit timestamp afterwards.
//! 2. The transaction commits at exactly that timestamp. If a reader has pushed it higher, it validates
//!    again.
//! 3. A key that is created and deleted between the two timestamps is no conflict. Neither is expiry, unless
//!    the check asks for that.
//! 4. A serializable transaction also reads its checked keys at the commit timestamp. Their locks exclude
//!    writers only until the commit; without the read, an older store could then commit a delayed write below
//!    that timestamp.

use std::collections::VecDeque;

use futures_util::future::try_join;
use nokv_percolator::unix_ms;
use nokv_proto::attached;
use nokv_proto::v1::{MutationKind, Pair};

use super::lock_resolver::Reader;
use super::write::{Conditions, PendingWrite};
use crate::backoff::Backoff;
use crate::cluster::reads::point::is_visible;
use crate::cluster::routing::send::run_all;
use crate::cluster::{Cluster, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;

/// A range that must be the same at the commit timestamp as at `read_at`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cluster) struct RangeCheck {
    pub(in crate::cluster) span: Span,
    pub(in crate::cluster) read_at: u64,
    /// Whether a key that expires in between is a change. Otherwise the transaction has a deadline for that.
    pub(in crate::cluster) expiry_is_change: bool,
}

impl RangeCheck {
    /// Extends the range by `other`, if that has the same options and overlaps or touches it. Returns whether
    /// it did.
    pub(in crate::cluster) fn absorb(&mut self, other: &Span) -> bool {
        let own = &mut self.span;
        let options = |span: &Span| (span.keys_only, span.with_expired, span.with_attached);
        let reaches = |a: &Span, b: &Span| a.end.is_empty() || b.start <= a.end;
        if options(own) != options(other) || !reaches(own, other) || !reaches(other, own) {
            return false;
        }
        own.start = (&own.start).min(&other.start).clone();
        if !own.end.is_empty() && (other.end.is_empty() || other.end > own.end) {
            own.end = other.end.clone();
        }
        true
    }

    /// Returns whether a stored pair is part of the range as the transaction saw it. Both scans judge expiry
    /// at `read_at`.
    fn includes(&self, pair: &Pair) -> bool {
        let is_live = pair.value.as_ref().is_some_and(|value| is_visible(value, self.read_at));
        (is_live || self.span.with_expired)
            && (self.span.with_attached || attached::split(&pair.key).is_none())
    }

    fn is_unchanged(&self, old: &Pair, new: &Pair, now: u64) -> bool {
        if self.expiry_is_change && has_expired_by(old, unix_ms(now)) {
            return false;
        }
        let traits = |pair: &Pair| {
            let value = pair.value.as_ref()?;
            Some((value.expires_at, value.meta, if self.span.keys_only { 0 } else { value.version }))
        };
        old.key == new.key && traits(old) == traits(new)
    }
}

/// A scan of one range at one timestamp, which holds one page at a time.
struct Cursor {
    reader: Reader,
    pairs: VecDeque<Pair>,
    rest: Option<Span>,
    /// The transaction has judged expiry by this later time, or 0.
    ahead_ms: u64,
}

/// Returns whether a transaction that runs ahead to `ahead_ms` has seen `pair` as expired. It may be deleted
/// while that transaction waits for its time.
fn has_expired_by(pair: &Pair, ahead_ms: u64) -> bool {
    pair.value.as_ref().is_some_and(|value| (1..=ahead_ms).contains(&value.expires_at))
}

impl Cursor {
    /// Fetches pages until there is a pair or the range ends.
    async fn fill<N: Net>(&mut self, cluster: &Cluster<N>, check: &RangeCheck) -> Result<()> {
        while self.pairs.is_empty()
            && let Some(span) = self.rest.take()
        {
            let page = cluster.scan_page(&mut self.reader, &span, 0).await?;
            let matters = |pair: &Pair| check.includes(pair) && !has_expired_by(pair, self.ahead_ms);
            self.pairs.extend(page.pairs.into_iter().filter(matters));
            self.rest = page.rest;
        }
        Ok(())
    }
}

impl<N: Net> Cluster<N> {
    /// Checks that the prewritten transaction may commit at exactly `commit`.
    pub(super) async fn validate(
        &self,
        pending: &PendingWrite,
        commit: u64,
        backoff: &Backoff,
    ) -> Result<()> {
        // The leader checks the commit deadline only if it may choose the timestamp.
        if (1..=unix_ms(commit)).contains(&pending.conditions.deadline_ms) {
            return Err(ClusterError::RolledBack);
        }
        let net = &self.inner.net;
        let cluster = self.until(net.now_ms().saturating_add(backoff.left_ms(net)));
        let reader = Reader::validating(commit, pending.start);
        let Conditions { ranges, earliest_ms, .. } = &pending.conditions;
        let checks: Vec<_> =
            ranges.iter().map(|check| cluster.compare(check, &reader, *earliest_ms)).collect();
        let ranges = async { run_all(checks).await.into_iter().collect::<Result<()>>() };
        try_join(ranges, cluster.read_checked_keys(pending, commit)).await.map(drop)
    }

    async fn read_checked_keys(&self, pending: &PendingWrite, commit: u64) -> Result<()> {
        let checked = pending.mutations.iter().filter(|mutation| mutation.kind() == MutationKind::Check);
        let keys: Vec<_> = checked.map(|mutation| mutation.key.clone()).collect();
        if pending.conditions.reads_checks && !keys.is_empty() {
            self.read(&keys, &mut Reader::validating(commit, pending.start), &mut self.backoff()).await?;
        }
        Ok(())
    }

    /// Scans the range at `check.read_at` and with the new reader `now`, and fails with a conflict at the first key
    /// that differs. See [`Cursor`] for `ahead_ms`.
    pub(in crate::cluster) async fn compare(
        &self,
        check: &RangeCheck,
        now: &Reader,
        ahead_ms: u64,
    ) -> Result<()> {
        let span = Span { reverse: false, keys_only: true, with_expired: true, ..check.span.clone() };
        let cursor = |reader| Cursor { reader, pairs: VecDeque::new(), rest: Some(span.clone()), ahead_ms };
        let mut old = cursor(now.clone());
        old.reader.at = check.read_at;
        let mut new = cursor(now.clone());
        loop {
            try_join(old.fill(self, check), new.fill(self, check)).await?;
            let key = match (old.pairs.pop_front(), new.pairs.pop_front()) {
                (None, None) => return Ok(()),
                (Some(old), Some(new)) if check.is_unchanged(&old, &new, now.at) => continue,
                (Some(old), Some(new)) => old.key.min(new.key),
                (Some(pair), None) | (None, Some(pair)) => pair.key,
            };
            return Err(ClusterError::Conflict { key });
        }
    }
}
