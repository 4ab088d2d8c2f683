//! Transactions: reads at one snapshot, writes that all happen at once or not at all.
//!
//! 1. What was acknowledged before [`Cluster::begin`] was called is seen; what others commit later is not.
//! 2. Of two transactions that write the same key, the one that commits later fails. What a transaction only read may change
//!    meanwhile, unless it is checked: see [`Txn::check`] and [`Txn::check_reads`].
//! 3. Nothing is sent before the commit but reads. Dropping a transaction writes nothing.
//! 4. If it read a value that expires, and writes or checks that key, it commits before the expiry or fails. Others may have seen
//!    the key gone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use nokv_percolator::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::v1::{Mutation, MutationKind, Pair, Value};

use super::lock_resolver::Reader;
use super::read::is_visible;
use super::{Cluster, Page, SnapshotPin, Span};
use crate::error::Result;
use crate::net::Net;

/// Keys whose expiry a transaction remembers. The expiries of further keys count even if it does not write them.
const EXPIRING_MAX: usize = 65_536;

/// A transaction.
pub struct Txn<N: Net> {
    cluster: Cluster<N>,
    reader: Reader,
    _pin: SnapshotPin<N>,
    begun_ms: u64,
    writes: BTreeMap<Bytes, Mutation>,
    checks: BTreeSet<Bytes>,
    checks_reads: bool,
    /// The expiries of the values that it has read.
    expiring: BTreeMap<Bytes, u64>,
    /// See [`Txn::commit_before`].
    deadline_ms: Option<u64>,
}

impl<N: Net> Cluster<N> {
    /// Begins a transaction.
    ///
    /// # Errors
    /// [`ClusterError::NoTime`](crate::ClusterError::NoTime).
    pub async fn begin(&self) -> Result<Txn<N>> {
        let begun_ms = self.inner.net.now_ms();
        let at = self.get_timestamps(2, 0, &self.backoff()).await?;
        Ok(Txn {
            cluster: self.clone(),
            reader: Reader::at(at),
            _pin: self.pin_snapshot(at),
            begun_ms,
            writes: BTreeMap::new(),
            checks: BTreeSet::new(),
            checks_reads: false,
            expiring: BTreeMap::new(),
            deadline_ms: None,
        })
    }
}

impl<N: Net> Txn<N> {
    /// Its snapshot, which is also its id.
    pub const fn start(&self) -> u64 {
        self.reader.at
    }

    /// From now on, the commit depends on every key that is read by itself: it fails if somebody wrote one since the beginning.
    /// Keys that a scan shows are not among them.
    pub const fn check_reads(&mut self) {
        self.checks_reads = true;
    }

    /// The commit fails if somebody wrote `key` since the beginning.
    pub fn check(&mut self, key: Bytes) {
        self.checks.insert(key);
    }

    /// The commit fails unless its timestamp is before this cluster time. For an expiry that was read past the transaction.
    pub fn commit_before(&mut self, deadline_ms: u64) {
        self.deadline_ms = Some(self.deadline_ms.unwrap_or(u64::MAX).min(deadline_ms.max(1)));
    }

    fn note_expiry(&mut self, key: &Bytes, value: Option<&Value>) {
        match value.map(|value| value.expires_at).filter(|at| *at > unix_ms(self.reader.at)) {
            // The key may be a part of a large answer.
            Some(at) if self.expiring.len() < EXPIRING_MAX => {
                self.expiring.insert(Bytes::copy_from_slice(key), at);
            }
            Some(at) => self.commit_before(at),
            None => {}
        }
    }

    /// The value of `key`, own writes included.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn get(&mut self, key: Bytes) -> Result<Option<Value>> {
        Ok(self.get_many(&[key]).await?.pop().flatten())
    }

    /// The values of `keys`, in their order.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn get_many(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        if self.checks_reads {
            self.checks.extend(keys.iter().cloned());
        }
        let others: Vec<Bytes> = keys.iter().filter(|key| !self.writes.contains_key(*key)).cloned().collect();
        let mut backoff = self.cluster.backoff();
        let read = self.cluster.read(&others, &mut self.reader, &mut backoff).await?;
        others.iter().zip(&read).for_each(|(key, value)| self.note_expiry(key, value.as_ref()));
        let mut read = read.into_iter();
        let own_or_read = |key| match self.writes.get(key) {
            Some(own) => own_value(own, self.reader.at),
            None => read.next().flatten(),
        };
        Ok(keys.iter().map(own_or_read).collect())
    }

    /// The next pairs of a range, own writes included. With `limit`, the cluster is asked for so many; own writes come on top.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn scan(&mut self, span: &Span, limit: u32) -> Result<Page> {
        let mut page = self.cluster.scan_page(&mut self.reader, span, limit).await?;
        page.pairs.iter().for_each(|pair| self.note_expiry(&pair.key, pair.value.as_ref()));
        // The part of the range that this page covers.
        let boundary = page.rest.as_ref().map(|rest| if span.reverse { &rest.end } else { &rest.start });
        let (start, end) = match (boundary, span.reverse) {
            (Some(boundary), true) => (boundary, &span.end),
            (Some(boundary), false) => (&span.start, boundary),
            (None, _) => (&span.start, &span.end),
        };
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

    /// Writes a key when the transaction commits. The last write of a key counts.
    pub fn write(&mut self, mutation: Mutation) {
        if mutation.kind() == MutationKind::Check {
            self.check(mutation.key);
        } else {
            self.writes.insert(mutation.key.clone(), mutation);
        }
    }

    /// Commits: the commit timestamp. Without writes nothing is sent, because all reads were of one snapshot.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError). If its [next step](crate::NextStep) is to try or begin again, nothing was written:
    /// begin a new transaction, and read again.
    pub async fn commit(self) -> Result<u64> {
        let Self { cluster, reader, begun_ms, writes, mut checks, expiring, deadline_ms, .. } = self;
        if writes.is_empty() {
            return Ok(reader.at);
        }
        let relied_on =
            expiring.into_iter().filter(|(key, _)| writes.contains_key(key) || checks.contains(key));
        let deadline_ms = relied_on.map(|(_, at)| at).chain(deadline_ms).min().unwrap_or(0);
        // A write checks its key by itself.
        checks.retain(|key| !writes.contains_key(key));
        let checks = checks.into_iter().map(|key| Mutation {
            kind: MutationKind::Check.into(),
            key,
            ..Mutation::default()
        });
        let mutations = writes.into_values().chain(checks).collect();
        cluster.commit_txn((reader.at, begun_ms), mutations, deadline_ms).await
    }
}

/// What an own write shows to its transaction.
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
