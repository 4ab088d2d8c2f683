//! Reads of single keys: the newest value, or that of a snapshot.
//!
//! 1. The newest value is read without a timestamp. Several requests have no common moment without one: then, and when a lock of
//!    a living transaction is met, the read takes a timestamp and goes on as a snapshot.
//! 2. What a snapshot saw stays: a transaction that is met on the way can no longer commit at or below its timestamp.
//! 3. Expiry is judged by the milliseconds of a timestamp, never by a clock of this machine.
//! 4. A newest value that has expired is read again at that timestamp: after that read, no renewal from before can commit.

use nokv_percolator::unix_ms;
use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Value, Values};

use super::Cluster;
use super::group::Group;
use super::lock_resolver::Reader;
use super::send::{AttemptError, TxnRefusal, protocol, run_all};
use crate::backoff::Backoff;
use crate::error::Result;
use crate::net::Net;

/// A key, and its place among those that were asked for.
type IndexedKey = (Bytes, usize);

/// What is known so far.
struct Found {
    values: Vec<Value>,
    /// The control region has to pass this timestamp before the values are shown.
    pass: u64,
}

impl<N: Net> Cluster<N> {
    /// The newest value of `key`.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn get(&self, key: Bytes) -> Result<Option<Value>> {
        Ok(self.get_many(&[key]).await?.pop().flatten())
    }

    /// The values of `keys`, in their order, all as of one moment after the call began.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        self.read(keys, &mut Reader::default(), &mut self.backoff()).await
    }

    /// The values of `keys`, in their order, at a timestamp that [`Cluster::timestamps`] or a transaction gave.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn get_many_at(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        self.read(keys, &mut Reader::at(at), &mut self.backoff()).await
    }

    /// What is stored under `keys`, in their order, at a timestamp (0: as of now): also what is deleted, or expired. A key that
    /// nobody wrote has version 0.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn stored(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Value>> {
        let mut backoff = self.backoff();
        let found = self.find(keys, &mut Reader::at(at), &mut backoff).await?;
        self.advance_tso(found.pass, &backoff).await?;
        Ok(found.values)
    }

    pub(super) async fn read(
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
        let all = || -> Vec<IndexedKey> { keys.iter().cloned().zip(0..).collect() };
        let mut remaining = all();
        while !remaining.is_empty() {
            remaining.sort_unstable();
            let groups = self.group(remaining, 0, backoff).await?;
            if groups.len() > 1 {
                self.ensure_timestamp(reader, backoff).await?;
            }
            let at_before = reader.at;
            remaining = self.read_groups(groups, &mut found, reader, backoff).await?;
            if at_before == 0 && reader.at != 0 && !remaining.is_empty() {
                // What was read without a timestamp is of another moment.
                remaining = all();
            }
        }
        Ok(found)
    }

    /// From now on the reader sees one moment.
    async fn ensure_timestamp(&self, reader: &mut Reader, backoff: &Backoff) -> Result<()> {
        if reader.at == 0 {
            reader.at = self.get_timestamps(1, 0, backoff).await?;
        }
        Ok(())
    }

    /// One try for each group: gives the keys that are still to be read.
    async fn read_groups(
        &self,
        groups: Vec<Group<IndexedKey>>,
        found: &mut Found,
        reader: &mut Reader,
        backoff: &mut Backoff,
    ) -> Result<Vec<IndexedKey>> {
        let (mut remaining, mut retry, mut locks) = (Vec::new(), None, Vec::new());
        for (mut group, answer) in self.ask_groups(groups, reader, backoff).await {
            match answer {
                Ok(values) => {
                    let rest = group.split_off(values.values.len());
                    if !rest.is_empty() {
                        self.ensure_timestamp(reader, backoff).await?;
                    }
                    found.pass = found.pass.max(values.pass);
                    group
                        .into_iter()
                        .zip(values.values)
                        .for_each(|((_, at), value)| found.values[at] = value);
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
        for lock in locks {
            self.resolve_for_read(lock, reader, backoff).await?;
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
                // A store may answer the first keys only, if their values are large.
                Ok(Answer::Values(values)) if (1..=items.len()).contains(&values.values.len()) => Ok(values),
                Ok(_) => {
                    Err(AttemptError::Fatal(protocol(&route.address, "other values than were asked for")))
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

/// Is the value there for a reader at `now`?
pub(super) const fn is_visible(value: &Value, now: u64) -> bool {
    value.version != 0 && !value.deleted && !is_expired(value, now)
}
