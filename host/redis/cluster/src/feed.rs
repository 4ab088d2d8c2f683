//! The changes of Redis keys, from the cluster's change feed, and the size of the data.
//!
//! 1. A batch holds whole transactions, so the sizes before and after it are those of two snapshots.
//! 2. The size counts what [`sizes`] counts on an embedded database, including expired keys that are still
//!    stored.

use std::collections::BTreeMap;
use std::pin::Pin;

use nokv_client::space::front;
use nokv_client::{Bytes, Cluster, ClusterError, Feed, Net, Position, Span, Value};
use nokv_db::{Error, Result};
use nokv_proto::v1::Change;
use nokv_redis::internal::gateway::{KeyChanges, KeyFeed, NextChanges};
use nokv_redis::store::backend::Table;
use nokv_redis_data::store::sizes;

use crate::layout::Layout;
use crate::rows::name_of;

/// The keys whose values one request fetches.
const READ_KEYS: usize = 256;
/// A feed that does not measure gives up on a commit with more changes, such as a large flush.
const COMMIT_CHANGES_MAX: usize = 1 << 17;

/// The ranges of the Redis keys of space 0, and of the other spaces.
fn spans() -> Result<[Span; 2]> {
    let (first, _) = Layout::default().span(Table::Keys(0), &[], None)?;
    Ok([first, Span { with_expired: true, ..front::KEYS.span(b"", b"", None) }])
}

/// Returns the bytes that a stored key counts toward `maxmemory`.
fn weight(key: &[u8], value: Value) -> u64 {
    if value.version == 0 || value.deleted {
        return 0;
    }
    let Some((space, name)) = name_of(key) else { return 0 };
    sizes::of_entry(name, &Layout::default().open(Table::Keys(space), name, value, false))
}

/// Scans all Redis keys. Returns the timestamp of the snapshot, and its size.
pub(crate) async fn measure<N: Net>(cluster: Cluster<N>) -> Result<(u64, u64)> {
    let at = cluster.timestamps(1).await?;
    let mut bytes = 0;
    let _pin = cluster.pin_snapshot(at);
    for span in spans()? {
        let mut rest = Some(span);
        while let Some(span) = rest {
            let page = cluster.scan_stored(at, &span, 0).await?;
            let weights = page.pairs.into_iter().filter_map(|pair| Some(weight(&pair.key, pair.value?)));
            bytes += weights.sum::<u64>();
            rest = page.rest;
        }
    }
    Ok((at, bytes))
}

/// Converts a feed error. Garbage-collected history becomes `Conflict`: see [`KeyFeed::next`].
fn failed(error: ClusterError) -> Error {
    if matches!(error, ClusterError::HistoryGone(_)) { Error::Conflict } else { error.into() }
}

/// A change feed of Redis keys that returns whole transactions. See the module.
pub(crate) struct RedisFeed<N: Net> {
    cluster: Cluster<N>,
    feed: Feed<N>,
    /// All commits up to this timestamp have been returned.
    until: u64,
    /// The first changes of a transaction whose other changes have not arrived yet.
    partial: Vec<Change>,
    /// Whether each batch also reports the change of the data size.
    measures: bool,
}

impl<N: Net> RedisFeed<N> {
    pub(crate) async fn open(cluster: Cluster<N>, after: u64, measures: bool) -> Result<Self> {
        // One feed polls half as often as two. It skips the other column families, which lie between the two
        // ranges.
        let [first, last] = spans()?;
        let span = Span { end: last.end, ..first };
        let feed = cluster
            .changes_since(&span, Position::after(after).in_cluster(cluster.id()))
            .await
            .map_err(failed)?;
        Ok(Self { cluster, feed, until: after, partial: Vec::new(), measures })
    }

    async fn next_batch(&mut self) -> Result<KeyChanges> {
        let mut changes = std::mem::take(&mut self.partial);
        changes.extend(
            self.feed
                .next()
                .await
                .map_err(failed)?
                .into_iter()
                .filter(|change| name_of(&change.key).is_some()),
        );
        let until = self.feed.position().timestamp();
        self.partial = changes.split_off(changes.partition_point(|change| change.commit <= until));
        if !self.measures && self.partial.len() > COMMIT_CHANGES_MAX {
            return Err(Error::Conflict);
        }
        let growth = if self.measures { self.growth(&changes, until).await? } else { 0 };
        self.until = until;
        let keys = changes.iter().filter_map(|change| {
            name_of(&change.key).map(|(space, key)| (change.commit, (space, key.to_vec())))
        });
        Ok(KeyChanges { keys: keys.collect(), until, is_caught_up: self.feed.is_caught_up(), growth })
    }

    /// Returns the change of the data size that `changes` cause. They end at the timestamp `until`.
    async fn growth(&self, changes: &[Change], until: u64) -> Result<i64> {
        let last: BTreeMap<&Bytes, &Change> = changes.iter().map(|change| (&change.key, change)).collect();
        let mut after = 0;
        let mut unknown = Vec::new();
        for change in last.values().copied().cloned() {
            let Change { key, commit, deleted, value, meta, expires_at, collection } = change;
            // The feed has no value of a collection.
            if collection {
                unknown.push(key);
            } else if !deleted {
                after += weight(&key, Value { value, version: commit, meta, expires_at, deleted });
            }
        }
        after += self.size_at(until, &unknown).await?;
        let before = self.size_at(self.until, &last.into_keys().cloned().collect::<Vec<_>>()).await?;
        Ok(after as i64 - before as i64)
    }

    async fn size_at(&self, at: u64, keys: &[Bytes]) -> Result<u64> {
        let mut bytes = 0;
        for keys in keys.chunks(READ_KEYS) {
            let values = self.cluster.stored(at, keys).await?;
            bytes += keys.iter().zip(values).map(|(key, value)| weight(key, value)).sum::<u64>();
        }
        Ok(bytes)
    }
}

impl<N: Net> KeyFeed for RedisFeed<N> {
    fn next(&mut self) -> NextChanges<'_> {
        Box::pin(self.next_batch())
    }

    fn wait(&mut self, ms_max: u64) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(self.feed.wait(ms_max))
    }
}
