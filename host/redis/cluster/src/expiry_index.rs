//! Maintains the expiry index. Its entries are ordered by time, and tell gateways when to check an expiry row
//! that is co-located with its key. The index serves only background deletion: no reply depends on it.
//!
//! A transaction writes its own index entries, as does a leader whose region holds them. Other leaders return
//! the entries to the gateway, which writes them here in batches, after replying to its client.
//!
//! | step | if the gateway dies after this step, or never gets the response |
//! |---|---|
//! | a. write the key and its co-located expiry row atomically | There is no index entry. Reads still hide and delete the expired key. The other gateways [find the row](crate::unindexed), and write the entry |
//! | b. write the index entry | Any gateway deletes the key on time |
//! | c. change or remove the expiry, and delete its row | The index entry is stale. The gateway that finds it deletes only the entry |
//! | d. delete the index entry | Nothing is left over |
//! | e. read the expiry row as of step d, and go back to b if it exists | The gateway's death before this step leaves the state after a, if the row exists |
//!
//! Step e is needed because a key can get the same expiry again, at any gateway, and step d can overtake the
//! new entry. A row that is written after step d gets an entry that is later still.
//!
//! Index updates that are dropped because the queue is full leave the same state as after step a or c.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_client::space::front::EXPIRIES;
use nokv_client::{Bytes, Cluster, Mutation, MutationKind, Net, Pair, delete, put};
use nokv_db::Result;
use nokv_db::core::formats::redis::split_expiry_key;
use nokv_db::internal::within_budget;
use nokv_proto::attached;
use parking_lot::Mutex;

use crate::layout::Read;
use crate::rows::Expiry;

/// The memory limit for queued index updates. Each update counts as its key plus `ENTRY_BYTES`.
const QUEUE_BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 64;
/// A batch of index updates is closed once it reaches this size.
const WRITE_BYTES: usize = 512 << 10;
/// The delay for collecting more updates when less than a full batch is queued. `RETRY_MS` is the backoff
/// after a failed write.
const GATHER_MS: u64 = 20;
const RETRY_MS: u64 = 1000;
/// How long a gateway that is shutting down waits for the next batch of index updates. It outlasts an
/// election.
const DRAIN_MS: u64 = 5000;

struct Update {
    /// Whether the entry should exist.
    exists: bool,
    /// Whether the batch in flight was taken after this update was last queued. If not, that batch may have
    /// been applied before another gateway's delete.
    is_sent: bool,
}

#[derive(Default)]
struct Queue {
    /// Pending updates by index key. An update stays here until it is written.
    wanted: BTreeMap<Bytes, Update>,
    bytes: usize,
    /// The number of batches written so far.
    batches: u64,
    /// The number of batches whose deletes have yet to pass step e.
    unverified: usize,
    is_writing: bool,
    /// For each Redis space, the earliest expiry among the entries that were queued or written since the
    /// server last asked. The queued ones count because the index may be unavailable.
    earliest: BTreeMap<u8, u64>,
}

impl Queue {
    /// Returns the next batch of updates. `None` tells the writer task to exit.
    fn next_write(&mut self) -> Option<Vec<Mutation>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (key, update) in &mut self.wanted {
            if bytes >= WRITE_BYTES {
                break;
            }
            bytes += ENTRY_BYTES + key.len();
            update.is_sent = true;
            batch.push(if update.exists { put(key.clone(), "") } else { delete(key.clone()) });
        }
        self.is_writing = !batch.is_empty();
        self.is_writing.then_some(batch)
    }

    fn is_drained(&self) -> bool {
        self.wanted.is_empty() && self.unverified == 0
    }

    fn note_written(&mut self, entries: &[Mutation]) {
        self.batches += 1;
        for entry in entries {
            if self.wanted.get(&entry.key).is_some_and(|update| update.is_sent) {
                self.wanted.remove(&entry.key);
                self.bytes -= ENTRY_BYTES + entry.key.len();
            }
            if entry.kind() == MutationKind::Put {
                self.note_expiry(&entry.key);
            }
        }
    }

    fn note_expiry(&mut self, entry: &[u8]) {
        if let Some(row) = EXPIRIES.strip(entry)
            && let Ok((time, _)) = split_expiry_key(row)
        {
            let first = self.earliest.entry(row[0]).or_insert(time);
            *first = time.min(*first);
        }
    }
}

/// The gateway's asynchronous writer of expiry index entries.
pub(crate) struct ExpiryIndex<N: Net> {
    cluster: Cluster<N>,
    queue: Arc<Mutex<Queue>>,
}

impl<N: Net> Clone for ExpiryIndex<N> {
    fn clone(&self) -> Self {
        Self { cluster: self.cluster.clone(), queue: self.queue.clone() }
    }
}

impl<N: Net> ExpiryIndex<N> {
    pub(crate) fn new(cluster: Cluster<N>) -> Self {
        Self { cluster, queue: Arc::default() }
    }

    /// Queues a write (`exists`) or delete of an index entry. The update is dropped if the queue is full.
    pub(crate) fn want(&self, key: &[u8], exists: bool) {
        let queue = &mut *self.queue.lock();
        if exists {
            queue.note_expiry(key);
        }

        let update = Update { exists, is_sent: false };
        if let Some(wanted) = queue.wanted.get_mut(key) {
            *wanted = update;
        } else if queue.bytes < within_budget(QUEUE_BYTES_MAX) && attached::is_index_entry(key) {
            queue.bytes += ENTRY_BYTES + key.len();
            queue.wanted.insert(Bytes::copy_from_slice(key), update);
            if !std::mem::replace(&mut queue.is_writing, true) {
                self.cluster.net().spawn(Box::pin(self.clone().write()));
            }
        }
    }

    /// Returns a transaction's index updates whose keys also have an older queued update. The older update
    /// may be applied later, so the caller must queue these again after the commit.
    pub(crate) fn waiting(&self, mutations: &[Mutation]) -> Vec<(Bytes, bool)> {
        let wanted = &self.queue.lock().wanted;
        let entries = mutations.iter().filter(|entry| wanted.contains_key(&entry.key));
        entries.map(|entry| (entry.key.clone(), entry.kind() == MutationKind::Put)).collect()
    }

    /// Returns the Redis spaces that got index entries since the last call, each with its earliest expiry.
    pub(crate) fn take_earliest(&self) -> Vec<(u8, u64)> {
        std::mem::take(&mut self.queue.lock().earliest).into_iter().collect()
    }

    /// Waits until all queued updates are written, unless [`DRAIN_MS`] pass without a written batch.
    pub(crate) async fn drain(&self) {
        let net = self.cluster.net();
        let mut batches = self.queue.lock().batches;
        let mut end_ms = net.now_ms() + DRAIN_MS;
        while !self.queue.lock().is_drained() {
            if net.now_ms() >= end_ms {
                tracing::warn!("the expiry index lacks some updates: their keys will be deleted late");
                return;
            }
            net.sleep(GATHER_MS).await;

            let written = self.queue.lock().batches;
            if written != batches {
                batches = written;
                end_ms = net.now_ms() + DRAIN_MS;
            }
        }
    }

    async fn write(self) {
        loop {
            let Some(entries) = self.queue.lock().next_write() else { return };
            // Without its entry, a key would keep its space after it has expired.
            match self.cluster.on_reserve(true).write(entries.clone()).await {
                Ok(commit) => self.finish_write(&entries, commit),
                // The gateway has been dropped, so stop retrying.
                Err(_) if Arc::strong_count(&self.queue) == 1 => return,
                Err(error) => {
                    tracing::debug!(%error, "cannot write expiry index entries; retrying");
                    self.cluster.net().sleep(RETRY_MS).await;
                }
            }
            if self.queue.lock().bytes < WRITE_BYTES {
                self.cluster.net().sleep(GATHER_MS).await;
            }
        }
    }

    /// Records a batch that was committed at `commit`. Its deletes are verified in a task of their own, so
    /// that a slow region delays no other update.
    fn finish_write(&self, entries: &[Mutation], commit: u64) {
        let deletes = entries.iter().filter(|entry| entry.kind() != MutationKind::Put);
        let deleted: Vec<Bytes> = deletes.map(|entry| entry.key.clone()).collect();
        {
            let mut queue = self.queue.lock();
            queue.note_written(entries);
            queue.unverified += usize::from(!deleted.is_empty());
        }
        if !deleted.is_empty() {
            self.cluster.net().spawn(Box::pin(self.clone().verify(deleted, commit)));
        }
    }

    /// Step e: restores the entries that were deleted at `commit`, although their expiry rows existed then.
    async fn verify(self, deleted: Vec<Bytes>, commit: u64) {
        let mut entries = Vec::new();
        let mut rows = Vec::new();
        for entry in deleted {
            if let Ok(expiry) = Expiry::of(&attached::owner(&entry)[1..]) {
                rows.push(expiry.colocated);
                entries.push(entry);
            }
        }

        // If the rows cannot be read, all entries return: a stale one does no harm.
        let stored = self.cluster.stored(commit, &rows).await.unwrap_or_default();
        for (at, entry) in entries.iter().enumerate() {
            let is_needed = stored.get(at).is_none_or(|row| row.version != 0 && !row.deleted);
            // A queued update is newer than this read, and a queued delete is verified in its turn.
            if is_needed && !self.queue.lock().wanted.contains_key(entry) {
                self.want(entry, true);
            }
        }
        self.queue.lock().unverified -= 1;
    }

    /// Replaces the value of each index entry in a scanned page with the value of its expiry row. Entries
    /// without a row are removed from the page and queued for deletion.
    pub(crate) fn resolve(&self, pairs: &mut Vec<Pair>, read: Read<'_>) -> Result<()> {
        let entries: Vec<&mut Pair> =
            pairs.iter_mut().filter(|pair| attached::is_index_entry(&pair.key)).collect();
        let rows = entries.iter().map(|entry| Ok(Expiry::of(&attached::owner(&entry.key)[1..])?.colocated));
        let rows = read(&rows.collect::<Result<Vec<_>>>()?)?;
        for (entry, row) in entries.into_iter().zip(rows) {
            // A queued update is newer than this page, so do not override it.
            if row.is_none() && !self.queue.lock().wanted.contains_key(&entry.key) {
                self.want(&entry.key, false);
            }
            entry.value = row;
        }
        pairs.retain(|pair| pair.value.is_some());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_that_is_queued_again_during_its_write_is_written_again() {
        let key = Bytes::from_static(b"entry");
        let mut queue = Queue { bytes: ENTRY_BYTES + key.len(), ..Queue::default() };
        queue.wanted.insert(key.clone(), Update { exists: true, is_sent: false });
        let first = queue.next_write().expect("a batch");
        queue.wanted.insert(key, Update { exists: true, is_sent: false });
        queue.note_written(&first);

        let second = queue.next_write().expect("the same update");
        queue.note_written(&second);
        assert!(queue.is_drained());
    }
}
