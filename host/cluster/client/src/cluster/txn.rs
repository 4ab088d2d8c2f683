//! Optimistic transactions, with snapshot isolation or serializable.
//!
//! 1. A transaction sees all writes acknowledged before [`Cluster::begin`] was called, and no later commits.
//! 2. Of two concurrent transactions that write the same key, the second to commit fails. Keys that were only
//!    read are not validated unless requested: see [`Txn::check`], [`Txn::check_reads`] and
//!    [`Txn::check_range`].
//! 3. Writes are buffered until the commit, so dropping a transaction writes nothing.
//! 4. If a transaction reads a value with a TTL and writes or checks that key, it must commit before the
//!    value expires. Other clients may already have seen the key as expired.
//! 5. A serializable transaction checks every key and every range that it reads, and must commit before any
//!    value that it read expires. See [`Cluster::begin_serializable`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use nokv_percolator::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::v1::{Mutation, MutationKind, Pair, Value};

use super::commit::lock_resolver::Reader;
use super::commit::range_check::RangeCheck;
use super::commit::write::Conditions;
use super::reads::point::is_visible;
use super::{Cluster, Page, SnapshotPin, Span};
use crate::chunked::Chunks;
use crate::error::{ClusterError, Result};
use crate::net::Net;

/// Maximum number of keys whose expiry a transaction tracks individually. The expiry of any further key
/// becomes a commit deadline, even if the key is only read.
const EXPIRING_MAX: usize = 65_536;

/// Maximum number of separate ranges that a serializable transaction scans. The commit scans each of them
/// twice.
const SCANNED_RANGES_MAX: usize = 4096;

/// An optimistic transaction on [cluster keys](crate::space). Start one with [`Cluster::begin`] or [`Cluster::begin_serializable`].
pub struct Txn<N: Net> {
    cluster: Cluster<N>,
    reader: Reader,
    _pin: SnapshotPin<N>,
    begun_ms: u64,
    writes: BTreeMap<Bytes, Mutation>,
    checks: BTreeSet<Bytes>,
    checks_reads: bool,
    is_serializable: bool,
    ranges: Vec<RangeCheck>,
    /// See [`Txn::use_lease`]; 0 if none.
    lease: u64,
    /// The Redis spaces that the commit flushes, one bit each. See [`Txn::flush_spaces`].
    flushed: u32,
    /// Expiry times of the values that the transaction has read, by key.
    expiring: BTreeMap<Bytes, u64>,
    /// The commit deadline in milliseconds of cluster time, if any. See [`Txn::commit_before`].
    deadline_ms: Option<u64>,
    /// See [`Txn::commit_not_before`].
    earliest_ms: u64,
}

impl<N: Net> Cluster<N> {
    /// Begins a transaction with snapshot isolation.
    ///
    /// # Errors
    /// [`ClusterError::NoTime`] if the timestamp oracle is unavailable.
    pub async fn begin(&self) -> Result<Txn<N>> {
        let begun_ms = self.inner.net.now_ms();
        Ok(self.txn_at(self.timestamps(2).await?, begun_ms))
    }

    /// Begins a serializable transaction. Its commit fails if a key or a scanned page that it read has
    /// changed, also by a new key, or if a value that it read has expired. The guarantee is the same with
    /// stores of every release.
    ///
    /// The commit has two phases and one more round of reads, unless the transaction writes every key that it
    /// read, scans nothing, and reads no value that expires.
    ///
    /// # Errors
    /// See [`Cluster::begin`].
    pub async fn begin_serializable(&self) -> Result<Txn<N>> {
        Ok(Txn { checks_reads: true, is_serializable: true, ..self.begin().await? })
    }

    /// Like [`Cluster::begin`], with a start timestamp that the caller has allocated. The transaction owns
    /// `start` and `start` + 1. `begun_ms` is the time of [`Net::now_ms`] before they were requested.
    #[doc(hidden)]
    pub fn txn_at(&self, start: u64, begun_ms: u64) -> Txn<N> {
        Txn {
            cluster: self.clone(),
            reader: Reader::at(start),
            _pin: self.pin_snapshot(start),
            begun_ms,
            writes: BTreeMap::new(),
            checks: BTreeSet::new(),
            checks_reads: false,
            is_serializable: false,
            ranges: Vec::new(),
            lease: 0,
            flushed: 0,
            expiring: BTreeMap::new(),
            deadline_ms: None,
            earliest_ms: 0,
        }
    }
}

impl<N: Net> Txn<N> {
    /// Returns the start timestamp, which is the transaction's snapshot and its id.
    pub const fn start(&self) -> u64 {
        self.reader.at
    }

    /// Estimates the cluster time in milliseconds, from the start timestamp and the time since its request. It
    /// is never early, so a TTL that counts from it is never cut short.
    #[cfg(feature = "wire")]
    pub(crate) fn now_ms(&self) -> u64 {
        unix_ms(self.start()) + self.cluster.net().now_ms().saturating_sub(self.begun_ms)
    }

    /// Like [`Txn::commit`]. Fails if it writes to the family `default`, and `SWAPDB` has replaced that.
    #[cfg(feature = "wire")]
    pub(crate) async fn commit_plain(self) -> Result<u64> {
        let cf = nokv_formats::CfId::DEFAULT;
        let family = crate::space::family_span(cf, &[], &[], None)?;
        if self.writes.range(family.start..family.end).next().is_some() {
            self.cluster.check_family(cf).await?;
        }
        self.commit().await
    }

    /// Applies [`Txn::check`] to every key that later point reads access. Scans are not checked: see
    /// [`Cluster::begin_serializable`].
    pub const fn check_reads(&mut self) {
        self.checks_reads = true;
    }

    /// Makes the commit fail if another transaction has written `key` since this one began.
    pub fn check(&mut self, key: Bytes) {
        self.checks.insert(key);
    }

    /// Makes the commit fail with a conflict if another transaction has changed `span` since this one began,
    /// also by adding a key. With [`Span::keys_only`], a new value counts only if it changes the key's expiry
    /// time or meta byte. Co-located rows count only with [`Span::with_attached`].
    ///
    /// The commit then always has two phases, and scans the keys of the range twice while it holds its locks.
    pub fn check_range(&mut self, span: Span) {
        self.check_range_at(span, self.start());
    }

    /// Makes the commit fail unless its timestamp is before `deadline_ms`, in cluster time. Use it for the
    /// expiry of a value that was read outside the transaction.
    pub fn commit_before(&mut self, deadline_ms: u64) {
        self.deadline_ms = Some(self.deadline_ms.unwrap_or(u64::MAX).min(deadline_ms.max(1)));
    }

    pub(super) fn add_range_check(&mut self, check: RangeCheck) {
        if !check.span.is_empty() && !self.ranges.contains(&check) {
            self.ranges.push(check);
        }
    }

    /// Checks the range that a page of `span` has covered. A page that continues an earlier one extends its
    /// range.
    fn check_page(&mut self, span: &Span, start: &Bytes, end: &Bytes) -> Result<()> {
        let start = start.clone();
        let end = end.clone();
        let with_attached = span.shows_attached();
        let page = Span { start, end, with_attached, reverse: false, values_above: 0, ..*span };
        if page.is_empty() {
            return Ok(());
        }
        let read_at = self.start();
        let mut earlier = self.ranges.iter_mut().rev().filter(|check| check.read_at == read_at);
        if earlier.any(|check| check.absorb(&page)) {
            return Ok(());
        }
        if self.ranges.len() >= SCANNED_RANGES_MAX {
            let what =
                format!("a serializable transaction can scan at most {SCANNED_RANGES_MAX} separate ranges");
            return Err(ClusterError::Invalid(what));
        }
        self.ranges.push(RangeCheck { span: page, read_at, expiry_is_change: false });
        Ok(())
    }

    fn note_expiry(&mut self, key: &Bytes, value: Option<&Value>) {
        match value.map(|value| value.expires_at).filter(|at| *at > unix_ms(self.reader.at)) {
            // Copy the key, so that it does not keep a large response buffer alive.
            Some(at) if !self.is_serializable && self.expiring.len() < EXPIRING_MAX => {
                self.expiring.insert(Bytes::copy_from_slice(key), at);
            }
            Some(at) => self.commit_before(at),
            None => {}
        }
    }

    /// Returns the value of `key` in the snapshot, or the transaction's own buffered write.
    ///
    /// # Errors
    /// See [`Cluster::get_many_at`].
    pub async fn get(&mut self, key: Bytes) -> Result<Option<Value>> {
        Ok(self.get_many(&[key]).await?.pop().flatten())
    }

    /// Like [`Txn::get`] for several keys. The values are in the order of `keys`.
    ///
    /// # Errors
    /// See [`Cluster::get_many_at`].
    pub async fn get_many(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        if self.checks_reads {
            self.checks.extend(keys.iter().cloned());
        }
        let others: Vec<Bytes> = keys.iter().filter(|key| !self.writes.contains_key(*key)).cloned().collect();
        let mut backoff = self.cluster.backoff();
        let mut read = self.cluster.read(&others, &mut self.reader, &mut backoff).await?;
        // Every write of a chunk also writes the head, so the commit need not check the chunks.
        if Chunks::are_among(&others, &read) {
            read = Box::pin(self.cluster.join_values(self.reader.at, &others, read)).await?;
        }
        for (key, value) in others.iter().zip(&read) {
            self.note_expiry(key, value.as_ref());
        }
        let mut read = read.into_iter();
        let own_or_read = |key| match self.writes.get(key) {
            Some(own) => own_value(own, self.reader.at),
            None => read.next().flatten(),
        };
        Ok(keys.iter().map(own_or_read).collect())
    }

    /// Returns the first page of `span`, merged with the transaction's buffered writes. `limit` applies only
    /// to the pairs read from the cluster, so the page may be larger. A serializable transaction checks the
    /// range up to [`Page::rest`].
    ///
    /// # Errors
    /// See [`Cluster::get_many_at`]. [`ClusterError::Invalid`] if a serializable transaction scans more than
    /// 4,096 separate ranges.
    pub async fn scan(&mut self, span: &Span, limit: u32) -> Result<Page> {
        let page = self.cluster.scan_page(&mut self.reader, span, limit).await?;
        let mut page = self.cluster.join_page(span, page).await?;
        for pair in &page.pairs {
            self.note_expiry(&pair.key, pair.value.as_ref());
        }

        // Compute the key range that this scan page covers.
        let boundary = page.rest.as_ref().map(|rest| if span.reverse { &rest.end } else { &rest.start });
        let (start, end) = match (boundary, span.reverse) {
            (Some(boundary), true) => (boundary, &span.end),
            (Some(boundary), false) => (&span.start, boundary),
            (None, _) => (&span.start, &span.end),
        };
        if span.is_empty() {
            return Ok(page);
        }

        if self.is_serializable {
            self.check_page(span, start, end)?;
        }

        let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
        let mut own = self.writes.range::<Bytes, _>((Bound::Included(start), end)).peekable();
        if own.peek().is_some() {
            let mut pairs: BTreeMap<Bytes, Option<Value>> =
                page.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
            for (key, write) in own {
                match own_value(write, self.reader.at) {
                    Some(value) if span.keys_only => {
                        pairs.insert(key.clone(), Some(Value { value: Bytes::new(), ..value }));
                    }
                    Some(value) => {
                        pairs.insert(key.clone(), Some(value));
                    }
                    None => {
                        pairs.remove(key);
                    }
                }
            }

            page.pairs = pairs.into_iter().map(|(key, value)| Pair { key, value }).collect();
            if span.reverse {
                page.pairs.reverse();
            }
        }
        Ok(page)
    }

    /// Sets a key when the transaction commits.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.write(crate::put(key, value));
    }

    /// Removes a key when the transaction commits.
    pub fn delete(&mut self, key: Bytes) {
        self.write(crate::delete(key));
    }

    /// Buffers a mutation until the commit. It replaces any earlier write of the same key.
    pub fn write(&mut self, mutation: Mutation) {
        if mutation.kind() == MutationKind::Check {
            self.check(mutation.key);
        } else {
            self.writes.insert(mutation.key.clone(), mutation);
        }
    }

    /// Commits the transaction and returns the commit timestamp. A read-only transaction sends nothing and
    /// returns its start timestamp.
    ///
    /// # Errors
    /// [`ClusterError::OutcomeUnknown`] if the transaction may have committed.
    /// After an error whose [next step](crate::NextStep) is `TryAgain` or `BeginAgain`, nothing was written:
    /// begin a new transaction and repeat the reads.
    pub async fn commit(self) -> Result<u64> {
        let Self {
            cluster,
            reader,
            begun_ms,
            writes,
            mut checks,
            ranges,
            lease,
            flushed,
            expiring,
            deadline_ms,
            earliest_ms,
            ..
        } = self;

        if writes.is_empty() && flushed == 0 {
            return Ok(reader.at);
        }

        // The commit must precede the expiry of every value that was read and is also written or checked.
        let relied_on =
            expiring.into_iter().filter(|(key, _)| writes.contains_key(key) || checks.contains(key));
        let deadline_ms = relied_on.map(|(_, at)| at).chain(deadline_ms).min().unwrap_or(0);

        // Drop the checks of written keys: the write itself detects conflicts on them.
        checks.retain(|key| !writes.contains_key(key));
        let reads_checks = self.is_serializable && (!checks.is_empty() || deadline_ms != 0);
        let checks = checks.into_iter().map(|key| Mutation {
            kind: MutationKind::Check.into(),
            key,
            ..Mutation::default()
        });
        let mutations = writes.into_values().chain(checks).collect();

        let start = reader.at;
        let conditions = Conditions { deadline_ms, earliest_ms, ranges, reads_checks, lease };
        if flushed == 0 {
            cluster.commit_txn(start, begun_ms, mutations, conditions).await
        } else {
            Box::pin(cluster.commit_flush(start, begun_ms, flushed, mutations, conditions)).await
        }
    }
}

#[doc(hidden)]
impl<N: Net> Txn<N> {
    /// Like [`Txn::check_range`], for a range that the caller read at the timestamp `read_at`. That must have
    /// been issued before the commit begins, and must not be below the start timestamp.
    pub fn check_range_at(&mut self, span: Span, read_at: u64) {
        self.add_range_check(RangeCheck { span, read_at, expiry_is_change: false });
    }

    /// Makes the commit wait with its keys locked, and take effect at the cluster time `time_ms`. If that has
    /// passed by the time the keys are locked, it commits as usual. With this, a caller can judge expiry by the
    /// time of its commit.
    pub const fn commit_not_before(&mut self, time_ms: u64) {
        self.earliest_ms = time_ms;
    }

    /// Makes this transaction the owner of the lease `id`, which then does not delay its writes. See
    /// [`Cluster::lease_ranges`].
    pub const fn use_lease(&mut self, id: u64) {
        self.lease = id;
    }

    /// Makes the commit delete all rows of the Redis `spaces`, which has a bit for each. The transaction's
    /// other writes apply on top of that. Below cluster version 8 the commit fails with
    /// [`ClusterError::Invalid`].
    pub const fn flush_spaces(&mut self, spaces: u32) {
        self.flushed |= spaces;
    }
}

/// Returns the value that a buffered write shows to its own transaction.
fn own_value(write: &Mutation, at: u64) -> Option<Value> {
    let value = Value {
        value: write.value.clone(),
        version: at,
        meta: write.meta,
        expires_at: write.expires_at,
        deleted: write.kind() == MutationKind::Delete,
    };
    is_visible(&value, at).then_some(value)
}
