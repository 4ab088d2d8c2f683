//! Point reads of the latest value or of a snapshot.
//!
//! 1. Reading the latest value needs no timestamp. If the read takes several requests, or finds the lock of a
//!    live transaction, it obtains a timestamp and continues as a snapshot read.
//! 2. Snapshot reads are repeatable: a live transaction whose lock is found is pushed to commit above the
//!    read timestamp.
//! 3. Expiry is evaluated against the physical part of a timestamp, never against the local clock.
//! 4. If the latest value has expired, it is read again at that timestamp. This prevents an in-flight TTL
//!    renewal from committing in the past.

use nokv_percolator::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Value, Values};

use crate::backoff::Backoff;
use crate::chunked::Chunks;
use crate::cluster::Cluster;
use crate::cluster::commit::lock_resolver::Reader;
use crate::cluster::routing::group::{Group, check_key};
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
    /// Returns the latest value of `key`. The read is not ordered against snapshots: an earlier snapshot may
    /// see a concurrent write that this read misses.
    ///
    /// # Errors
    /// Fails if the key is invalid, access is denied, or its region is unavailable until the deadline.
    pub async fn get(&self, key: Bytes) -> Result<Option<Value>> {
        match self.get_latest(key.clone()).await? {
            Some(head) if Chunks::of(&key, &head).is_some() => {
                Ok(Box::pin(self.get_many_at(0, &[key])).await?.pop().flatten())
            }
            found => Ok(found),
        }
    }

    async fn get_latest(&self, key: Bytes) -> Result<Option<Value>> {
        let mut reader = Reader::default();
        let mut backoff = self.backoff();
        if let Some((value, pass)) = self.find_one(&key, &mut reader, &mut backoff).await? {
            if value.expires_at == 0 {
                self.advance_tso(pass, &backoff).await?;
                return Ok(is_visible(&value, 0).then_some(value));
            }
            let now = self.get_timestamps(1, pass, &backoff).await?;
            if !is_expired(&value, now) {
                return Ok(is_visible(&value, now).then_some(value));
            }
            reader.at = now;
        }
        Ok(Box::pin(self.read(&[key], &mut reader, &mut backoff)).await?.pop().flatten())
    }

    /// Makes one attempt to read the latest version of one key, without the bookkeeping of [`Cluster::find`].
    /// Returns it with the timestamp to wait for, or `None` if the read needs the general path.
    async fn find_one(
        &self,
        key: &Bytes,
        reader: &mut Reader,
        backoff: &mut Backoff,
    ) -> Result<Option<(Value, u64)>> {
        // A read that depends on a shared-state version needs a timestamp, which the general path obtains.
        if self.under.is_some() {
            return Ok(None);
        }

        check_key(key)?;
        let route = self.locate(key, backoff).await?;
        let get = Command::Get(Get { keys: vec![key.clone()], ..Get::default() });

        match self.try_command(&route, get, 0, backoff).await {
            Ok(Answer::Values(mut found)) if found.values.len() == 1 => {
                Ok(found.values.pop().map(|value| (value, found.pass)))
            }
            Ok(_) => Err(protocol(&route.address, "the values do not match the request")),
            Err(AttemptError::Retry(retry)) => {
                Box::pin(self.prepare_retry(retry, backoff)).await?;
                Ok(None)
            }
            Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => {
                Box::pin(self.resolve_for_read(vec![lock], reader, backoff)).await?;
                Ok(None)
            }
            Err(AttemptError::Refused(refused)) => Err(refused.into_error()),
            Err(AttemptError::Fatal(error)) => Err(error),
        }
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
        let mut reader = Reader::at(at);
        let mut values = self.read(keys, &mut reader, &mut self.backoff()).await?;
        if !Chunks::are_among(keys, &values) {
            return Ok(values);
        }

        // A head and its chunks must come from one snapshot.
        if reader.at == 0 {
            reader.at = self.timestamps(1).await?;
            values = Box::pin(self.read(keys, &mut reader, &mut self.backoff())).await?;
        }
        Box::pin(self.join_values(reader.at, keys, values)).await
    }

    /// Returns the stored versions of `keys` at timestamp `at` (0: latest), including tombstones and expired
    /// values. A key without any version is returned with version 0.
    ///
    /// # Errors
    /// See [`Cluster::get_many_at`].
    pub async fn stored(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Value>> {
        let mut backoff = self.backoff();
        let found = self.find(keys, &mut Reader::at(at), &mut backoff).await?;
        self.advance_tso(found.pass, &backoff).await?;
        Ok(found.values)
    }

    pub(in crate::cluster) async fn read(
        &self,
        keys: &[Bytes],
        reader: &mut Reader,
        backoff: &mut Backoff,
    ) -> Result<Vec<Option<Value>>> {
        let mut found = self.find(keys, reader, backoff).await?;
        let mut now = reader.at;
        if now == 0 && found.values.iter().any(|value| value.expires_at != 0) {
            now = self.get_timestamps(1, found.pass, backoff).await?;
            if found.values.iter().any(|value| is_expired(value, now)) {
                reader.at = now;
                found = self.find(keys, reader, backoff).await?;
            }
        }
        self.advance_tso(found.pass, backoff).await?;
        Ok(found.values.into_iter().map(|value| is_visible(&value, now).then_some(value)).collect())
    }

    async fn find(&self, keys: &[Bytes], reader: &mut Reader, backoff: &mut Backoff) -> Result<Found> {
        let mut found = Found { values: vec![Value::default(); keys.len()], pass: 0 };
        if self.under.is_some() {
            // The latest values may have been written under a higher shared-state version. Those of a
            // snapshot cannot.
            self.ensure_timestamp(reader, backoff).await?;
            self.check_shared_version()?;
        }

        let all = || -> Vec<IndexedKey> { keys.iter().cloned().zip(0..).collect() };
        let mut remaining = all();
        while !remaining.is_empty() {
            remaining.sort_unstable();
            let groups = self.group(remaining, 0, backoff).await?;
            // Several requests see one snapshot only if they share a timestamp.
            if groups.len() > 1 {
                self.ensure_timestamp(reader, backoff).await?;
            }

            let at_before = reader.at;
            remaining = self.read_groups(groups, &mut found, reader, backoff).await?;
            if at_before == 0 && reader.at != 0 && !remaining.is_empty() {
                // The read has just obtained a timestamp and become a snapshot read. Values fetched before
                // that may be from a different snapshot, so read all keys again.
                remaining = all();
            }
        }
        Ok(found)
    }

    /// Turns a read of the latest values into a snapshot read, by giving it a timestamp.
    async fn ensure_timestamp(&self, reader: &mut Reader, backoff: &Backoff) -> Result<()> {
        if reader.at == 0 {
            reader.at = self.get_timestamps(1, 0, backoff).await?;
        }
        Ok(())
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
                    if !rest.is_empty() {
                        self.ensure_timestamp(reader, backoff).await?;
                    }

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
            let get = Command::Get(Get { keys, at: reader.at, pushed: reader.bypassed() });
            let answer = match self.try_command(&route, get, 0, backoff).await {
                // To limit the response size, a store may return values for only the first few requested
                // keys.
                Ok(Answer::Values(values)) if (1..=items.len()).contains(&values.values.len()) => Ok(values),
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

const fn is_expired(value: &Value, now: u64) -> bool {
    value.expires_at != 0 && value.expires_at <= unix_ms(now)
}

/// Returns whether the value exists, is no tombstone and has not expired at timestamp `now`.
pub(in crate::cluster) const fn is_visible(value: &Value, now: u64) -> bool {
    value.version != 0 && !value.deleted && !is_expired(value, now)
}
