//! Hints: they tell servers when to look at an attached expiry. No reply depends on them.
//!
//! A transaction writes its hints itself, and so does a leader whose region holds them. Other leaders report them, and the server
//! writes them here, many at a time, after its reply.
//!
//! | step | if the server dies after it, or never gets the answer |
//! |---|---|
//! | a. the key and its attached expiry, in one write | No hint. Reads hide the key in time, and remove it. Once the expiry is older than the history, the sweep reports its region, and any server writes the hint |
//! | b. the hint | Any server removes the key in time |
//! | c. the key loses this expiry, with its row | A hint without a row. The server that meets it deletes it, and nothing else |
//! | d. the hint is deleted | Nothing is left |
//!
//! Hints that overtake each other, or find the queue full, leave the state after a or c.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_client::space::front::EXPIRIES;
use nokv_client::{Bytes, Cluster, ClusterError, Mutation, MutationKind, Net, Pair, Span, delete, put};
use nokv_db::Result;
use nokv_db::core::formats::redis::split_expiry_key;
use nokv_proto::attached;
use parking_lot::Mutex;

use super::layout::Read;
use crate::cluster::redis_rows::Expiry;

/// Bytes of the hints that wait, and what each takes beside its key.
const QUEUE_BYTES_MAX: usize = 32 << 20;
const ENTRY_BYTES: usize = 64;
/// A write takes no further hint from this size on.
const WRITE_BYTES: usize = 512 << 10;
/// The pause after a write that had room for more, and after one that failed.
const GATHER_MS: u64 = 20;
const RETRY_MS: u64 = 1000;
/// How long a server that stops waits for its hints.
const DRAIN_MS: u64 = 2000;

#[derive(Default)]
struct Queue {
    /// Whether each hint is to exist. It stays here until that is written.
    wanted: BTreeMap<Bytes, bool>,
    bytes: usize,
    is_writing: bool,
    is_searching: bool,
    /// The earliest time of each space that got a hint since the server last asked.
    written: BTreeMap<u8, u64>,
}

impl Queue {
    /// The next write; `None` ends the task that asks.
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
            if let Some(row) = EXPIRIES.strip(&entry.key).filter(|_| exists)
                && let Ok((time, _)) = split_expiry_key(row)
            {
                let first = self.written.entry(row[0]).or_insert(time);
                *first = time.min(*first);
            }
        }
    }
}

/// See the module.
pub(super) struct ExpiryIndex<N: Net> {
    cluster: Cluster<N>,
    queue: Arc<Mutex<Queue>>,
}

impl<N: Net> Clone for ExpiryIndex<N> {
    fn clone(&self) -> Self {
        Self { cluster: self.cluster.clone(), queue: self.queue.clone() }
    }
}

impl<N: Net> ExpiryIndex<N> {
    pub(super) fn new(cluster: Cluster<N>) -> Self {
        Self { cluster, queue: Arc::default() }
    }

    /// Has a hint written or deleted soon.
    pub(super) fn want(&self, key: &[u8], exists: bool) {
        let queue = &mut *self.queue.lock();
        if let Some(wanted) = queue.wanted.get_mut(key) {
            *wanted = exists;
        } else if queue.bytes < QUEUE_BYTES_MAX && attached::is_hint(key) {
            queue.bytes += ENTRY_BYTES + key.len();
            queue.wanted.insert(Bytes::copy_from_slice(key), exists);
            if !std::mem::replace(&mut queue.is_writing, true) {
                self.cluster.net().spawn(Box::pin(self.clone().write()));
            }
        }
    }

    /// The hints of a transaction for which an older write waits. It may come later, so they are to be wanted after the commit.
    pub(super) fn waiting(&self, mutations: &[Mutation]) -> Vec<(Bytes, bool)> {
        let wanted = &self.queue.lock().wanted;
        let entries = mutations.iter().filter(|entry| wanted.contains_key(&entry.key));
        entries.map(|entry| (entry.key.clone(), entry.kind() == MutationKind::Put)).collect()
    }

    /// The spaces that got hints since the last call, each with the earliest time.
    pub(super) fn take_written(&self) -> Vec<(u8, u64)> {
        std::mem::take(&mut self.queue.lock().written).into_iter().collect()
    }

    /// Waits until all hints are written, for [`DRAIN_MS`] at most.
    pub(super) async fn drain(&self) {
        let net = self.cluster.net();
        let end_ms = net.now_ms() + DRAIN_MS;
        while !self.queue.lock().wanted.is_empty() && net.now_ms() < end_ms {
            net.sleep(GATHER_MS).await;
        }
    }

    async fn write(self) {
        loop {
            let Some(entries) = self.queue.lock().next_write() else { return };
            match self.cluster.write(entries.clone()).await {
                Ok(_) => self.queue.lock().note_written(&entries),
                // The server is gone.
                Err(_) if Arc::strong_count(&self.queue) == 1 => return,
                Err(error) => {
                    tracing::debug!(%error, "hints of expiries wait");
                    self.cluster.net().sleep(RETRY_MS).await;
                }
            }
            if self.queue.lock().bytes < WRITE_BYTES {
                self.cluster.net().sleep(GATHER_MS).await;
            }
        }
    }

    /// Gives each hint in a page of the order of expiry the value of its row. One without a row is left out, and deleted.
    pub(super) fn resolve(&self, pairs: &mut Vec<Pair>, read: Read<'_>) -> Result<()> {
        let entries: Vec<&mut Pair> = pairs.iter_mut().filter(|pair| attached::is_hint(&pair.key)).collect();
        let rows = entries.iter().map(|entry| Ok(Expiry::of(&attached::owner(&entry.key)[1..])?.colocated));
        let rows = read(&rows.collect::<Result<Vec<_>>>()?)?;
        for (entry, row) in entries.into_iter().zip(rows) {
            // What waits is newer than this page.
            if row.is_none() && !self.queue.lock().wanted.contains_key(&entry.key) {
                self.want(&entry.key, false);
            }
            entry.value = row;
        }
        pairs.retain(|pair| pair.value.is_some());
        Ok(())
    }

    /// Writes the hints of expiries that are over in the regions that report one, in the background.
    pub(super) fn find_lost(&self) {
        if std::mem::replace(&mut self.queue.lock().is_searching, true) {
            return;
        }
        let index = self.clone();
        self.cluster.net().spawn(Box::pin(async move {
            if let Err(error) = index.search().await {
                tracing::debug!(%error, "the search for overdue expiries ends early");
            }
            index.queue.lock().is_searching = false;
        }));
    }

    async fn search(&self) -> std::result::Result<(), ClusterError> {
        for heard in self.cluster.overview().await?.regions {
            let is_overdue = heard.report.is_some_and(|report| report.expires_at == attached::OVERDUE);
            let mut rest = heard.region.filter(|_| is_overdue).map(|region| Span {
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
                over.filter_map(|pair| Expiry::of_colocated(&pair.key))
                    .for_each(|at| self.want(&attached::hint(&at.separate), true));
                rest = page.rest;
            }
        }
        Ok(())
    }
}
