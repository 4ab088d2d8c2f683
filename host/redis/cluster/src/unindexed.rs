//! Finds co-located expiries without the [expiry index](crate::expiry_index), which may lack them or be
//! unavailable.
//!
//! | cause | how the rows are found | delay |
//! |---|---|---|
//! | a gateway died before it wrote its entries | the change feed of its last seconds | until it is missed |
//! | that search failed, or a write's response was lost | garbage collection reports the region, which is then scanned | the GC lifetime |
//! | the index's region is unavailable | a scan of the other regions | the time of that scan |
//!
//! An entry too many does no harm, so the first two write the entries of all rows that they find.

use std::sync::Arc;

use futures_util::future::join_all;
use nokv_client::internal::first_timestamp_of;
use nokv_client::space::FIRST_KEY;
use nokv_client::space::front::{EXPIRIES, KEYS};
use nokv_client::{Bytes, Cluster, Net, NextStep, Page, Position, Result, Span, unix_ms};
use nokv_proto::attached;
use nokv_redis::internal::gateway::{DueKey, region_timeout_ms};
use parking_lot::Mutex;

use crate::expiry_index::ExpiryIndex;
use crate::rows::{Expiry, name_of};

/// How often a change feed is resumed after an unavailable region has failed it.
const FEED_RETRIES: u32 = 10;

#[derive(Default)]
struct Searches {
    is_scanning: bool,
    is_reading_feed: bool,
    /// The local time from which the feed has yet to be read.
    feed_from_ms: Option<i64>,
}

pub(crate) struct Unindexed<N: Net> {
    cluster: Cluster<N>,
    index: ExpiryIndex<N>,
    searches: Mutex<Searches>,
}

/// The rows of the Redis keys of all databases, from `start` on.
fn rows_from(start: Bytes) -> Span {
    let end = KEYS.span(b"", b"", None).end;
    Span { start: start.max(FIRST_KEY), end, keys_only: true, with_attached: true, ..Span::default() }
}

/// The expiry rows of a page that are due at its timestamp.
fn due_rows(page: &Page) -> impl Iterator<Item = &Bytes> {
    let keys = page.pairs.iter().map(|pair| &pair.key);
    keys.filter(|key| attached::expiry(key).is_some_and(|time| time <= unix_ms(page.at)))
}

fn due_key(row: &[u8]) -> Option<DueKey> {
    let (space, name) = name_of(attached::owner(row))?;
    Some(DueKey { time: attached::expiry(row)?, space, name: name.to_vec() })
}

impl<N: Net> Unindexed<N> {
    pub(crate) fn new(cluster: Cluster<N>, index: ExpiryIndex<N>) -> Arc<Self> {
        Arc::new(Self { cluster, index, searches: Mutex::default() })
    }

    fn add_entry(&self, row: &[u8]) {
        if let Some(expiry) = Expiry::of_colocated(row) {
            self.index.want(&attached::index_entry(&expiry.separate), true);
        }
    }

    /// Indexes the expiries that were set in the last `ms` milliseconds, in the background.
    pub(crate) fn index_recent(self: &Arc<Self>, ms: u64) {
        let from_ms = self.cluster.net().now_ms().cast_signed() - ms.cast_signed();
        let searches = &mut *self.searches.lock();
        searches.feed_from_ms = Some(searches.feed_from_ms.map_or(from_ms, |earlier| earlier.min(from_ms)));
        if std::mem::replace(&mut searches.is_reading_feed, true) {
            return;
        }

        let this = self.clone();
        self.cluster.net().spawn(Box::pin(async move {
            while let Some(from_ms) = this.next_feed() {
                if let Err(error) = this.read_feed(from_ms).await {
                    tracing::debug!(%error, "the search for recent expiries failed");
                }
            }
        }));
    }

    fn next_feed(&self) -> Option<i64> {
        let searches = &mut *self.searches.lock();
        searches.is_reading_feed = searches.feed_from_ms.is_some();
        searches.feed_from_ms.take()
    }

    async fn read_feed(&self, from_ms: i64) -> Result<()> {
        // A leader that also holds the index writes the entries itself.
        let regions = self.cluster.overview().await?.regions;
        let mut regions = regions.iter().filter_map(|heard| heard.region.as_ref());
        if regions.any(|region| region.start <= FIRST_KEY && region.end.is_empty()) {
            return Ok(());
        }

        let now = self.cluster.timestamps(1).await?;
        let age_ms = (self.cluster.net().now_ms().cast_signed() - from_ms).unsigned_abs();
        let from = Position::after(first_timestamp_of(unix_ms(now).saturating_sub(age_ms)));
        let mut feed =
            self.cluster.changes_since(&rows_from(FIRST_KEY), from.in_cluster(self.cluster.id())).await?;

        let mut retries = 0;
        while feed.position().timestamp() < now {
            match feed.next().await {
                Ok(changes) => {
                    for change in changes.iter().filter(|change| !change.deleted) {
                        self.add_entry(&change.key);
                    }
                }
                Err(error) if error.next_step() == NextStep::TryAgain && retries < FEED_RETRIES => {
                    retries += 1
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Indexes the due expiries of the regions that report overdue ones, in the background.
    pub(crate) fn index_overdue(self: &Arc<Self>) {
        if std::mem::replace(&mut self.searches.lock().is_scanning, true) {
            return;
        }
        let this = self.clone();
        self.cluster.net().spawn(Box::pin(async move {
            if let Err(error) = this.scan_overdue_regions().await {
                tracing::debug!(%error, "the scan for overdue expiries failed");
            }
            this.searches.lock().is_scanning = false;
        }));
    }

    async fn scan_overdue_regions(&self) -> Result<()> {
        for heard in self.cluster.overview().await?.regions {
            if heard.report.is_none_or(|report| report.expires_at != attached::OVERDUE) {
                continue;
            }
            let mut rest = heard.region.map(|region| Span { end: region.end, ..rows_from(region.start) });
            while let Some(span) = rest {
                let page = self.cluster.scan_stored(0, &span, 0).await?;
                due_rows(&page).for_each(|row| self.add_entry(row));
                rest = page.rest;
            }
        }
        Ok(())
    }

    /// A client that gives up on a region as early as the cleanup does.
    fn hurried(&self) -> Cluster<N> {
        self.cluster.until(self.cluster.net().now_ms() + region_timeout_ms(0))
    }

    /// Returns whether the cluster issues timestamps, but the index cannot be read at one of `positions`.
    pub(crate) async fn is_index_unavailable(&self, positions: &[Vec<u8>]) -> bool {
        let Ok(at) = self.hurried().timestamps(1).await else { return false };
        let probes = positions.iter().map(async |position| {
            let span = Span { keys_only: true, with_attached: true, ..EXPIRIES.span(b"", position, None) };
            let read = self.hurried().scan_stored(at, &span, 1).await;
            read.is_err_and(|error| error.next_step() == NextStep::TryAgain)
        });
        join_all(probes).await.contains(&true)
    }

    /// Scans one page of rows from the cluster key `from`. Returns its due keys, and where the scan goes on.
    /// It skips a region that does not answer.
    pub(crate) async fn scan_due(&self, from: Bytes) -> (Vec<DueKey>, Option<Bytes>) {
        let span = rows_from(from);
        match self.hurried().scan_stored(0, &span, 0).await {
            Ok(page) => {
                let due = due_rows(&page).filter_map(|row| due_key(row)).collect();
                (due, page.rest.map(|rest| rest.start))
            }
            Err(error) => {
                tracing::debug!(%error, "the scan for expired keys skips a region");
                let next = self.cluster.known_region(&span.start).map(|region| region.end.clone());
                (Vec::new(), next.filter(|next| span.start < *next && *next < span.end))
            }
        }
    }
}
