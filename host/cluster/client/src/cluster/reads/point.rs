//! Point reads of the latest value or of a snapshot.
//!
//! 1. A write that a read of the latest values has missed commits above every earlier snapshot: see `latest`.
//! 2. Snapshot reads are repeatable: a live transaction whose lock is found is pushed to commit above the
//!    read timestamp.
//! 3. Expiry is evaluated against the physical part of a timestamp, never against the local clock.

use nokv_percolator::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Value, Values};

use crate::backoff::Backoff;
use crate::chunked::Chunks;
use crate::cluster::Cluster;
use crate::cluster::commit::lock_resolver::Reader;
use crate::cluster::routing::group::Group;
use crate::cluster::routing::send::{AttemptError, TxnRefusal, protocol, run_all};
use crate::error::Result;
use crate::net::Net;

/// A key and its index in the caller's list.
type IndexedKey = (Bytes, usize);

/// The results that a multi-key read has collected so far.
struct Found {
    values: Vec<Value>,
    /// The highest timestamp that a store's reply asked the client to wait for. The client advances the
    /// timestamp oracle beyond it before returning the values.
    pass: u64,
}

impl<N: Net> Cluster<N> {
    /// Returns the latest value of `key`.
    ///
    /// # Errors
    /// Fails if the key is invalid, access is denied, or its region is unavailable until the deadline.
    pub async fn get(&self, key: Bytes) -> Result<Option<Value>> {
        Ok(self.get_many(&[key]).await?.pop().flatten())
    }

    /// Returns the latest values of `keys`, in the same order, from one snapshot taken after the call began.
    ///
    /// # Errors
    /// See [`Cluster::get`].
    pub async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        self.get_many_at(0, keys).await
    }

    /// Returns the values of `keys`, in the same order, at a timestamp from [`Cluster::timestamps`] or from a
    /// transaction.
    ///
    /// # Errors
    /// [`ClusterError::RolledBack`](crate::ClusterError::RolledBack) if `at` is below the GC safe point. See
    /// also [`Cluster::get`].
    pub async fn get_many_at(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        let (at, stored) = self.stored_at(at, keys).await?;
        let values = visible(stored, at);
        if Chunks::are_among(keys, &values) {
            return Box::pin(self.join_values(at, keys, values)).await;
        }
        Ok(values)
    }

    /// Returns the stored versions of `keys` at timestamp `at` (0: latest), including tombstones and expired
    /// values. A key without any version is returned with version 0.
    ///
    /// # Errors
    /// See [`Cluster::get_many_at`].
    pub async fn stored(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Value>> {
        Ok(self.stored_at(at, keys).await?.1)
    }

    /// As [`Cluster::stored`], and also returns the timestamp of the read.
    async fn stored_at(&self, at: u64, keys: &[Bytes]) -> Result<(u64, Vec<Value>)> {
        let mut backoff = self.backoff();
        let mut reader = Reader::at(at);
        let mut stored = None;
        if at == 0 && !keys.is_empty() {
            (reader.at, stored) = self.start_latest(keys, &backoff).await?;
            reader.asks_for_untimed = self.reads_at_leader();
        }

        let stored = match stored {
            Some(stored) => stored,
            None => Box::pin(self.find(keys, &mut reader, &mut backoff)).await?,
        };
        Ok((reader.at, stored))
    }

    pub(in crate::cluster) async fn read(
        &self,
        keys: &[Bytes],
        reader: &mut Reader,
        backoff: &mut Backoff,
    ) -> Result<Vec<Option<Value>>> {
        Ok(visible(self.find(keys, reader, backoff).await?, reader.at))
    }

    /// Returns the stored versions of `keys` in the reader's snapshot.
    pub(in crate::cluster) async fn find(
        &self,
        keys: &[Bytes],
        reader: &mut Reader,
        backoff: &mut Backoff,
    ) -> Result<Vec<Value>> {
        self.check_shared_version()?;
        let mut found = Found { values: vec![Value::default(); keys.len()], pass: 0 };
        let mut remaining: Vec<IndexedKey> = keys.iter().cloned().zip(0..).collect();
        while !remaining.is_empty() {
            remaining.sort_unstable();
            let groups = self.group(remaining, 0, backoff).await?;
            remaining = self.read_groups(groups, &mut found, reader, backoff).await?;
        }

        self.advance_tso(found.pass, backoff).await?;
        Ok(found.values)
    }

    /// Sends one read attempt for each per-region group of keys. Returns the keys that remain to be read.
    async fn read_groups(
        &self,
        groups: Vec<Group<IndexedKey>>,
        found: &mut Found,
        reader: &mut Reader,
        backoff: &mut Backoff,
    ) -> Result<Vec<IndexedKey>> {
        let mut remaining = Vec::new();
        let mut retry = None;
        let mut locks = Vec::new();
        for (mut group, answer) in self.ask_groups(groups, reader, backoff).await {
            match answer {
                Ok(values) => {
                    let rest = group.split_off(values.values.len());
                    found.pass = found.pass.max(values.pass);
                    for ((_, at), value) in group.into_iter().zip(values.values) {
                        found.values[at] = value;
                    }
                    remaining.extend(rest);
                    continue;
                }
                Err(AttemptError::Fatal(error)) => return Err(error),
                Err(AttemptError::Retry(other)) => retry = Some(other.max_delay(retry)),
                Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => locks.push(lock),
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
            }
            remaining.extend(group);
        }

        if !locks.is_empty() {
            self.resolve_for_read(locks, reader, backoff).await?;
        }
        if let Some(retry) = retry {
            self.prepare_retry(retry, backoff).await?;
        }
        Ok(remaining)
    }

    async fn ask_groups(
        &self,
        groups: Vec<Group<IndexedKey>>,
        reader: &Reader,
        backoff: &Backoff,
    ) -> Vec<(Vec<IndexedKey>, std::result::Result<Values, AttemptError>)> {
        let tries = groups.into_iter().map(|Group { route, items }| async move {
            let keys = items.iter().map(|(key, _)| key.clone()).collect();
            let get = Command::Get(Get {
                keys,
                at: reader.at,
                pushed: reader.bypassed(),
                ordered: reader.asks_for_untimed,
                keys_only: reader.keys_only,
            });
            let answer = match self.try_command(&route, get, 0, backoff).await {
                // To limit the response size, a store may return values for only the first few requested
                // keys.
                Ok(Answer::Values(values)) if (1..=items.len()).contains(&values.values.len()) => {
                    if reader.asks_for_untimed {
                        self.note_untimed_gets(&route, values.admits_untimed);
                    }
                    Ok(values)
                }
                Ok(_) => {
                    Err(AttemptError::Fatal(protocol(&route.address, "the values do not match the request")))
                }
                Err(miss) => Err(miss),
            };
            (items, answer)
        });
        run_all(tries.collect()).await
    }
}

fn visible(stored: Vec<Value>, at: u64) -> Vec<Option<Value>> {
    stored.into_iter().map(|value| is_visible(&value, at).then_some(value)).collect()
}

pub(super) const fn is_expired(value: &Value, now: u64) -> bool {
    value.expires_at != 0 && value.expires_at <= unix_ms(now)
}

/// Returns whether the value exists, is no tombstone and has not expired at timestamp `now`.
pub(in crate::cluster) const fn is_visible(value: &Value, now: u64) -> bool {
    value.version != 0 && !value.deleted && !is_expired(value, now)
}
