//! The reads of one transaction. Rows are cached, so that none is fetched twice.
//!
//! A blocking reader waits for the cluster. A non-blocking one fails with [`Error::WouldBlock`] and remembers what was
//! missing, so that [`Reader::fetch_missing`] can fetch all of it in one round.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::{join, join_all};
use nokv_client::{BlockingNet, Bytes, Client, Cluster, ClusterError, Net, Page, Span, Value};
use nokv_db::{Error, Result};
use parking_lot::Mutex;

use crate::loader::part_of_page;

type ClusterResult<T> = std::result::Result<T, ClusterError>;

/// A blocking reader forgets its rows when they take this much memory.
const CACHE_BYTES_MAX: usize = 64 << 20;
const ROW_BYTES: usize = 128;
/// The rows of a page that later scans of its collection may share.
const SHARED_PAGE_ROWS: u32 = 128;

/// One page of a scan: timestamp, range and row limit.
type PageId = (u64, Span, u32);

#[derive(Default)]
struct Cache {
    rows: HashMap<(u64, Bytes), ClusterResult<Value>>,
    bytes: usize,
    pages: Vec<(PageId, ClusterResult<Page>)>,
    missing_rows: BTreeMap<u64, Vec<Bytes>>,
    missing_pages: Vec<PageId>,
    /// The ranges of Redis keys that were scanned, with the timestamp of each scan.
    scanned: Vec<(Span, u64)>,
}

/// See the module.
pub(crate) struct Reader<N: Net> {
    client: Client<N>,
    /// The client's cluster, under the transaction's version of the shared state.
    pub(crate) cluster: Cluster<N>,
    is_blocking: AtomicBool,
    cache: Mutex<Cache>,
}

impl<N: BlockingNet> Reader<N> {
    pub(crate) fn new(client: Client<N>, version: Option<u64>, is_blocking: bool) -> Arc<Self> {
        let cluster =
            version.map_or_else(|| client.cluster().clone(), |version| client.cluster().under(version));
        Arc::new(Self { client, cluster, is_blocking: is_blocking.into(), cache: Mutex::default() })
    }

    pub(crate) fn is_blocking(&self) -> bool {
        self.is_blocking.load(Ordering::Relaxed)
    }

    pub(crate) fn allow_blocking(&self) {
        self.is_blocking.store(true, Ordering::Relaxed);
    }

    /// Blocks on a cluster operation.
    pub(crate) fn wait<T>(&self, operation: impl Future<Output = ClusterResult<T>>) -> ClusterResult<T> {
        debug_assert!(self.is_blocking(), "the connection thread must not wait");
        self.client.wait(operation)
    }

    /// As [`Reader::wait`], for an operation with many responses. It runs as a task, so this thread is woken once.
    pub(crate) fn wait_in_background<T: Send + 'static>(
        &self,
        operation: impl Future<Output = ClusterResult<T>> + Send + 'static,
    ) -> ClusterResult<T> {
        self.wait(async {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            self.cluster.net().spawn(Box::pin(async { drop(sender.send(operation.await)) }));
            let closed = || ClusterError::OutcomeUnknown { start: 0, why: Box::new(ClusterError::Closed) };
            receiver.await.unwrap_or_else(|_| Err(closed()))
        })
    }

    /// Adds rows that were read at `at`.
    pub(crate) fn remember(&self, at: u64, rows: impl IntoIterator<Item = (Bytes, ClusterResult<Value>)>) {
        let cache = &mut *self.cache.lock();
        for (key, row) in rows {
            cache.bytes += ROW_BYTES + key.len() + row.as_ref().map_or(0, |value| value.value.len());
            cache.rows.insert((at, key), row);
        }
    }

    /// Forgets all rows, because the next transaction has another snapshot.
    pub(crate) fn clear(&self) {
        *self.cache.lock() = Cache::default();
    }

    /// The stored versions of `keys` at `at`, including tombstones and expired values.
    pub(crate) fn stored(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Value>> {
        let cached: Vec<_> = {
            let cache = self.cache.lock();
            keys.iter().map(|key| cache.rows.get(&(at, key.clone())).cloned()).collect()
        };
        let missing: Vec<Bytes> =
            keys.iter().zip(&cached).filter(|(_, row)| row.is_none()).map(|(key, _)| key.clone()).collect();
        let mut fetched = Vec::new();
        if !missing.is_empty() {
            if !self.is_blocking() {
                self.cache.lock().missing_rows.entry(at).or_default().extend(missing);
                return Err(Error::WouldBlock);
            }
            fetched = self.wait(self.cluster.stored(at, &missing))?;
            let mut cache = self.cache.lock();
            if cache.bytes > CACHE_BYTES_MAX {
                (cache.rows, cache.pages, cache.bytes) = (HashMap::new(), Vec::new(), 0);
            }
            drop(cache);
            self.remember(at, missing.into_iter().zip(fetched.iter().cloned().map(Ok)));
        }
        let mut fetched = fetched.into_iter().map(Ok);
        cached
            .into_iter()
            .map(|row| Ok(row.or_else(|| fetched.next()).unwrap_or(Err(ClusterError::Closed))?))
            .collect()
    }

    /// As [`Reader::stored`], without tombstones.
    pub(crate) fn live(&self, at: u64, keys: &[Bytes]) -> Result<Vec<Option<Value>>> {
        Ok(self
            .stored(at, keys)?
            .into_iter()
            .map(|value| (value.version != 0 && !value.deleted).then_some(value))
            .collect())
    }

    /// The cached rows that have an expiry, each with that time.
    pub(crate) fn expiring(&self) -> Vec<(Bytes, u64)> {
        let cache = self.cache.lock();
        let rows = cache.rows.iter().filter_map(|((_, key), row)| Some((key, row.as_ref().ok()?)));
        let expiring = rows.filter(|(_, value)| value.expires_at != 0 && !value.deleted);
        expiring.map(|(key, value)| (key.clone(), value.expires_at)).collect()
    }

    /// One page of a scan at `at`.
    pub(crate) fn scan(&self, at: u64, span: &Span, limit: u32) -> Result<Page> {
        let (id, mut cache) = ((at, span.clone(), limit), self.cache.lock());
        if let Some((_, page)) = cache.pages.iter().find(|(known, _)| *known == id) {
            return Ok(page.clone()?);
        }
        if !self.is_blocking() {
            if !cache.missing_pages.contains(&id) {
                cache.missing_pages.push(id);
            }
            return Err(Error::WouldBlock);
        }
        drop(cache);
        Ok(self.wait(self.cluster.scan(at, span, limit))?)
    }

    /// The first page of `span`, cut from a cached page that may reach as far as the collection `whole`.
    pub(crate) fn scan_within(&self, at: u64, span: &Span, whole: &Span) -> Result<Page> {
        let cached = self.cache.lock().pages.iter().rev().find_map(|((page_at, scanned, _), page)| {
            part_of_page(scanned, page.as_ref().ok().filter(|_| *page_at == at)?, span)
        });
        if let Some(page) = cached {
            return Ok(page);
        }
        let wide = match span.reverse {
            true => Span { start: whole.start.clone(), ..span.clone() },
            false => Span { end: whole.end.clone(), ..span.clone() },
        };
        let page = self.scan(at, &wide, SHARED_PAGE_ROWS)?;
        let part = part_of_page(&wide, &page, span);
        let mut cache = self.cache.lock();
        if cache.bytes <= CACHE_BYTES_MAX {
            cache.bytes += page.pairs.iter().map(nokv_proto::Message::encoded_len).sum::<usize>();
            cache.pages.push(((at, wide, SHARED_PAGE_ROWS), Ok(page)));
        }
        drop(cache);
        part.map_or_else(|| self.scan(at, span, SHARED_PAGE_ROWS), Ok)
    }

    /// Records that a page has shown which keys exist in `span`, up to `rest`.
    pub(crate) fn note_scanned(&self, at: u64, span: &Span, rest: Option<&Span>) {
        let mut covered = Span { keys_only: true, reverse: false, ..span.clone() };
        match rest {
            Some(rest) if span.reverse => covered.start = rest.end.clone(),
            Some(rest) => covered.end = rest.start.clone(),
            None => {}
        }
        let scanned = &mut self.cache.lock().scanned;
        let continues = |(known, known_at): &&mut (Span, u64)| {
            *known_at == at && known.start <= covered.start && covered.start <= known.end
        };
        match scanned.iter_mut().rev().find(continues) {
            Some((known, _)) => known.end = known.end.clone().max(covered.end),
            None => scanned.push((covered, at)),
        }
    }

    pub(crate) fn scanned(&self) -> Vec<(Span, u64)> {
        self.cache.lock().scanned.clone()
    }

    /// Fetches all that reads have missed. An error is cached like a row, for the read that needs it.
    pub(crate) fn fetch_missing(
        self: &Arc<Self>,
        deadline_ms: u64,
    ) -> Option<impl Future<Output = ()> + use<N>> {
        let (rows, pages) = {
            let cache = &mut *self.cache.lock();
            (std::mem::take(&mut cache.missing_rows), std::mem::take(&mut cache.missing_pages))
        };
        let (reader, cluster) = (self.clone(), self.cluster.until(deadline_ms));
        (!rows.is_empty() || !pages.is_empty()).then_some(async move {
            let rows = rows.into_iter().map(async |(at, mut keys)| {
                keys.sort_unstable();
                keys.dedup();
                match cluster.stored(at, &keys).await {
                    Ok(values) => reader.remember(at, keys.into_iter().zip(values.into_iter().map(Ok))),
                    Err(error) => reader.remember(at, keys.into_iter().map(|key| (key, Err(error.clone())))),
                }
            });
            let pages = pages.into_iter().map(async |id| {
                let page = cluster.scan(id.0, &id.1, id.2).await;
                reader.cache.lock().pages.push((id, page));
            });
            join(join_all(rows), join_all(pages)).await;
        })
    }
}
