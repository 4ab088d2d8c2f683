//! The reads of one transaction. Rows are cached, so that none is fetched twice.
//!
//! A blocking reader waits for the cluster. A non-blocking one fails with [`Error::WouldBlock`] and remembers
//! what was missing, so that [`Reader::fetch_missing`] can fetch all of it in one round. A blocking one can
//! do the same by [speculation].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::{join, join_all};
use nokv_client::{BlockingNet, Bytes, Client, Cluster, ClusterError, Net, Page, Span, Value};
use nokv_db::{Error, Result};
use nokv_redis::internal::gateway::CACHE_BYTES_MAX;
use parking_lot::Mutex;

use self::ranges::Ranges;
use self::speculation::Trial;

mod ranges;
mod speculation;

type ClusterResult<T> = std::result::Result<T, ClusterError>;

const ROW_BYTES: usize = 128;
/// A page of a collection has this many times the rows that were scanned before it, up to the maximum.
const PAGE_GROWTH: usize = 4;
const PAGE_ROWS_MAX: usize = 4096;
/// A read of this many rows, or after as many scanned ones, is not guessed.
const LARGE_READ_ROWS: usize = 128;
/// The first round of a fetch for guesses has this many rows and pages, because their sizes are unknown.
/// Later rounds are larger by the factor that the cache has room for, up to the maximum.
const ROUND_ROWS: usize = 256;
const ROUND_PAGES: usize = 128;
const ROUND_FACTOR_MAX: usize = 16;

/// One page of a scan: timestamp, range and row limit.
type PageId = (u64, Span, u32);

#[derive(Default)]
struct Cache {
    rows: HashMap<(u64, Bytes), ClusterResult<Value>>,
    bytes: usize,
    pages: Vec<(PageId, ClusterResult<Page>)>,
    /// By read timestamp.
    ranges: BTreeMap<u64, Ranges>,
    missing: Missing,
    trial: Trial,
    /// The ranges of Redis keys that were scanned, with the timestamp of each scan.
    scanned: Vec<(Span, u64)>,
}

impl Cache {
    fn row(&self, at: u64, key: &Bytes) -> Option<ClusterResult<Value>> {
        let scanned = || Some(Ok(self.ranges.get(&at)?.get(key)?.cloned().unwrap_or_default()));
        self.rows.get(&(at, key.clone())).cloned().or_else(scanned)
    }

    fn add_range(&mut self, span: Span, page: Page) {
        let bytes = page.pairs.iter().map(|pair| ROW_BYTES + nokv_proto::Message::encoded_len(pair));
        self.bytes += ROW_BYTES + span.start.len() + span.end.len() + bytes.sum::<usize>();
        self.ranges.entry(page.at).or_default().add(span, page);
    }

    fn forget_if_full(&mut self) {
        if self.bytes > CACHE_BYTES_MAX {
            self.rows = Default::default();
            self.pages = Default::default();
            self.ranges = Default::default();
            self.bytes = 0;
            self.trial = Default::default();
        }
    }
}

/// What reads have missed.
#[derive(Default)]
struct Missing {
    rows: BTreeMap<u64, BTreeSet<Bytes>>,
    pages: Vec<PageId>,
    /// Pages of collections, by direction and first key.
    ranges: BTreeMap<(bool, Bytes), PageId>,
}

impl Missing {
    fn len(&self) -> usize {
        self.rows.values().map(BTreeSet::len).sum::<usize>() + self.pages.len() + self.ranges.len()
    }
}

/// The row cache and read path of one transaction. See the module.
pub(crate) struct Reader<N: Net> {
    client: Client<N>,
    /// The client's cluster, under the transaction's version of the shared state, and with its meter.
    pub(crate) cluster: Cluster<N>,
    is_blocking: AtomicBool,
    cache: Mutex<Cache>,
}

impl<N: BlockingNet> Reader<N> {
    pub(crate) fn new(client: Client<N>, cluster: Cluster<N>, is_blocking: bool) -> Arc<Self> {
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

    /// Blocks like [`Reader::wait`], on an operation with many responses. It runs as a task, so this thread
    /// is woken only once.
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
            let mut cache = self.cache.lock();
            keys.iter().map(|key| cache.row(at, key).inspect(|_| cache.trial.hit(key))).collect()
        };
        let missing: Vec<Bytes> =
            keys.iter().zip(&cached).filter(|(_, row)| row.is_none()).map(|(key, _)| key.clone()).collect();
        let mut fetched = self.read_missing(at, missing)?.into_iter().map(Ok);
        cached
            .into_iter()
            .map(|row| Ok(row.or_else(|| fetched.next()).unwrap_or(Err(ClusterError::Closed))?))
            .collect()
    }

    fn read_missing(&self, at: u64, keys: Vec<Bytes>) -> Result<Vec<Value>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let mut cache = self.cache.lock();
        let count = keys.len();
        if !self.is_blocking() || cache.trial.guesses(&keys, count >= LARGE_READ_ROWS)? {
            cache.missing.rows.entry(at).or_default().extend(keys);
            return if self.is_blocking() {
                Ok(vec![Value::default(); count])
            } else {
                Err(Error::WouldBlock)
            };
        }
        cache.forget_if_full();
        drop(cache);
        let fetched = self.wait(self.cluster.stored(at, &keys))?;
        self.remember(at, keys.into_iter().zip(fetched.iter().cloned().map(Ok)));
        Ok(fetched)
    }

    /// Returns whether the cache knows that `key` has no live row.
    pub(crate) fn lacks(&self, at: u64, key: &Bytes) -> bool {
        matches!(self.cache.lock().row(at, key), Some(Ok(row)) if row.version == 0 || row.deleted)
    }

    /// Reads keys like [`Reader::stored`], but returns `None` for tombstones and absent keys.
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

    /// The cached rows, each with its version.
    pub(crate) fn versions(&self) -> Vec<(Bytes, u64)> {
        let cache = self.cache.lock();
        cache
            .rows
            .iter()
            .filter_map(|((_, key), row)| Some((key.clone(), row.as_ref().ok()?.version)))
            .collect()
    }

    /// One page of a scan at `at`.
    pub(crate) fn scan(&self, at: u64, span: &Span, limit: u32) -> Result<Page> {
        let id = (at, span.clone(), limit);
        let mut cache = self.cache.lock();
        if let Some((_, page)) = cache.pages.iter().find(|(known, _)| *known == id) {
            return Ok(page.clone()?);
        }
        if !self.is_blocking() {
            if !cache.missing.pages.contains(&id) {
                cache.missing.pages.push(id);
            }
            return Err(Error::WouldBlock);
        }
        if cache.trial.has_guessed() {
            return Err(Error::WouldBlock);
        }
        drop(cache);
        Ok(self.wait(self.cluster.scan_stored(at, span, limit))?)
    }

    /// Up to `limit` rows of `span`, for a blocking reader. It reads at least `ahead` rows at a time, as far
    /// as the end of the collection `whole`, so that successive pops of a queue share a round.
    pub(crate) fn scan_collection(
        &self,
        at: u64,
        span: &Span,
        whole: &Span,
        limit: u32,
        ahead: usize,
    ) -> Result<Page> {
        let first = if span.reverse { &span.end } else { &span.start };
        loop {
            let mut cache = self.cache.lock();
            let ranges = cache.ranges.entry(at).or_default();
            if let Some(page) = ranges.page(at, span, PAGE_ROWS_MAX.min(limit as usize)) {
                cache.trial.hit_span(span);
                return Ok(page);
            }

            let before = ranges.rows_before(span);
            let rows = (PAGE_GROWTH * before).clamp(ahead, PAGE_ROWS_MAX) as u32;
            let wide = if span.reverse {
                Span { start: whole.start.clone(), ..span.clone() }
            } else {
                Span { end: whole.end.clone(), ..span.clone() }
            };

            if cache.trial.guesses(std::slice::from_ref(first), before >= LARGE_READ_ROWS)? {
                cache.missing.ranges.insert((span.reverse, first.clone()), (at, wide, rows));
                return Ok(Page { at, pairs: Vec::new(), rest: None });
            }

            cache.forget_if_full();
            drop(cache);
            let page = self.wait(self.cluster.scan_stored(at, &wide, rows))?;
            self.cache.lock().add_range(wide, page);
        }
    }

    /// Fetches what a trial has guessed, until the cache is full. Each round may take `wait_ms`.
    async fn fetch_guessed(&self, missing: Missing, wait_ms: u64) -> ClusterResult<()> {
        let mut rows = missing.rows;
        let mut ranges = missing.ranges.into_values();
        let mut factor = 1;
        let mut cached_bytes = self.cache.lock().bytes;
        while (!rows.is_empty() || ranges.len() > 0) && cached_bytes <= CACHE_BYTES_MAX {
            let keys = rows.first_entry().map(|mut entry| {
                let keys = std::iter::from_fn(|| entry.get_mut().pop_first()).take(factor * ROUND_ROWS);
                let keys = Vec::from_iter(keys);
                (*entry.key(), keys)
            });
            rows.retain(|_, keys| !keys.is_empty());

            let cluster = self.cluster.until(self.cluster.net().now_ms() + wait_ms);
            let rows = keys.map(async |(at, keys)| {
                let values = cluster.stored(at, &keys).await;
                values.map(|values| self.remember(at, keys.into_iter().zip(values.into_iter().map(Ok))))
            });
            let pages = ranges.by_ref().take(factor * ROUND_PAGES).map(async |(at, span, limit)| {
                cluster
                    .scan_stored(at, &span, limit)
                    .await
                    .map(|page| self.cache.lock().add_range(span, page))
            });
            let (rows, pages) = join(join_all(rows), join_all(pages)).await;
            rows.into_iter().chain(pages).collect::<ClusterResult<()>>()?;

            let before = std::mem::replace(&mut cached_bytes, self.cache.lock().bytes);
            let round_bytes = (cached_bytes.saturating_sub(before) / factor).max(1);
            factor = (CACHE_BYTES_MAX.saturating_sub(cached_bytes) / round_bytes).clamp(1, ROUND_FACTOR_MAX);
        }
        Ok(())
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
        let Missing { rows, pages, .. } = std::mem::take(&mut self.cache.lock().missing);
        let reader = self.clone();
        let cluster = self.cluster.until(deadline_ms);
        (!rows.is_empty() || !pages.is_empty()).then_some(async move {
            let rows = rows.into_iter().map(async |(at, keys)| {
                let keys = Vec::from_iter(keys);
                match cluster.stored(at, &keys).await {
                    Ok(values) => reader.remember(at, keys.into_iter().zip(values.into_iter().map(Ok))),
                    Err(error) => reader.remember(at, keys.into_iter().map(|key| (key, Err(error.clone())))),
                }
            });
            let pages = pages.into_iter().map(async |id| {
                let page = cluster.scan_stored(id.0, &id.1, id.2).await;
                reader.cache.lock().pages.push((id, page));
            });
            join(join_all(rows), join_all(pages)).await;
        })
    }
}
