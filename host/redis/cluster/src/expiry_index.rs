//! Maintains the expiry index. Its entries are ordered by time, and tell gateways when to check an expiry row
//! that is co-located with its key. The index serves only background deletion: no reply depends on it.
//!
//! A transaction writes its own index entries, as does a leader whose region holds them. Other leaders return
//! the entries to the gateway, which writes them here in batches, after replying to its client.
//!
//! | step | if the gateway dies after this step, or never gets the response |
//! |---|---|
//! | a. write the key and its co-located expiry row atomically | There is no index entry. Reads still hide and delete the expired key. Once the expiry is older than the GC lifetime, garbage collection reports the region, and any gateway writes the entry |
//! | b. write the index entry | Any gateway deletes the key on time |
//! | c. change or remove the expiry, and delete its row | The index entry is stale. The gateway that finds it deletes only the entry |
//! | d. delete the index entry | Nothing is left over |
//!
//! Index updates that are reordered, or dropped because the queue is full, leave the same state as after step
//! a or c.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_client::space::front::EXPIRIES;
use nokv_client::{Bytes, Cluster, ClusterError, Mutation, MutationKind, Net, Pair, Span, delete, put};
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
/// How long a gateway that is shutting down waits for queued index updates to be written.
const DRAIN_MS: u64 = 2000;

#[derive(Default)]
struct Queue {
    /// Pending updates: for each index key, whether the entry should exist. An update stays here until it is
    /// written.
    wanted: BTreeMap<Bytes, bool>,
    bytes: usize,
    is_writing: bool,
    is_searching: bool,
    /// For each Redis space, the earliest expiry among the index entries written since the server last asked.
    written: BTreeMap<u8, u64>,
}

impl Queue {
    /// Returns the next batch of updates. `None` tells the writer task to exit.
    fn next_write(&mut self) -> Option<Vec<Mutation>> {
        let mut bytes = 0;
        let fit = self.wanted.iter().take_while(|(key, _)| {
            let has_room = bytes < WRITE_BYTES;
            bytes += ENTRY_BYTES + key.len();
            has_room
        });
        let mutation =
            |(key, exists): (&Bytes, &bool)| if *exists { put(key.clone(), "") } else { delete(key.clone()) };
        self.is_writing = !self.wanted.is_empty();
        self.is_writing.then(|| fit.map(mutation).collect())
    }

    fn note_written(&mut self, entries: &[Mutation]) {
        for entry in entries {
            let exists = entry.kind() == MutationKind::Put;
            if self.wanted.get(&entry.key) == Some(&exists) {
                self.wanted.remove(&entry.key);
                self.bytes -= ENTRY_BYTES + entry.key.len();
            }
            if let Some(row) = EXPIRIES.strip(&entry.key)
                && exists
                && let Ok((time, _)) = split_expiry_key(row)
            {
                let first = self.written.entry(row[0]).or_insert(time);
                *first = time.min(*first);
            }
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
        if let Some(wanted) = queue.wanted.get_mut(key) {
            *wanted = exists;
        } else if queue.bytes < within_budget(QUEUE_BYTES_MAX) && attached::is_hint(key) {
            queue.bytes += ENTRY_BYTES + key.len();
            queue.wanted.insert(Bytes::copy_from_slice(key), exists);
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
    pub(crate) fn take_written(&self) -> Vec<(u8, u64)> {
        std::mem::take(&mut self.queue.lock().written).into_iter().collect()
    }

    /// Waits up to [`DRAIN_MS`] for all queued updates to be written.
    pub(crate) async fn drain(&self) {
        let net = self.cluster.net();
        let end_ms = net.now_ms() + DRAIN_MS;
        while !self.queue.lock().wanted.is_empty() && net.now_ms() < end_ms {
            net.sleep(GATHER_MS).await;
        }
    }

    async fn write(self) {
        loop {
            let Some(entries) = self.queue.lock().next_write() else { return };
            // Without its entry, a key would keep its space after it has expired.
            match self.cluster.on_reserve(true).write(entries.clone()).await {
                Ok(_) => self.queue.lock().note_written(&entries),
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

    /// Replaces the value of each index entry in a scanned page with the value of its expiry row. Entries
    /// without a row are removed from the page and queued for deletion.
    pub(crate) fn resolve(&self, pairs: &mut Vec<Pair>, read: Read<'_>) -> Result<()> {
        let entries: Vec<&mut Pair> = pairs.iter_mut().filter(|pair| attached::is_hint(&pair.key)).collect();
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

    /// Starts a background scan of the regions that report overdue expiries, and writes the missing index
    /// entries.
    pub(crate) fn find_lost(&self) {
        if std::mem::replace(&mut self.queue.lock().is_searching, true) {
            return;
        }
        let index = self.clone();
        self.cluster.net().spawn(Box::pin(async move {
            if let Err(error) = index.search().await {
                tracing::debug!(%error, "the scan for overdue expiries failed");
            }
            index.queue.lock().is_searching = false;
        }));
    }

    async fn search(&self) -> std::result::Result<(), ClusterError> {
        for heard in self.cluster.overview().await?.regions {
            let is_overdue = heard.report.is_some_and(|report| report.expires_at == attached::OVERDUE);
            if !is_overdue {
                continue;
            }

            let mut rest = heard.region.map(|region| Span {
                start: region.start,
                end: region.end,
                keys_only: true,
                with_attached: true,
                ..Span::default()
            });

            while let Some(span) = rest {
                let page = self.cluster.scan(0, &span, 0).await?;
                let is_over = |time| time <= nokv_client::unix_ms(page.at);
                let over = page.pairs.iter().filter(|pair| attached::expiry(&pair.key).is_some_and(is_over));
                for at in over.filter_map(|pair| Expiry::of_colocated(&pair.key)) {
                    self.want(&attached::hint(&at.separate), true);
                }
                rest = page.rest;
            }
        }
        Ok(())
    }
}
