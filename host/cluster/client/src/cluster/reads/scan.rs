//! Paginated range scans of a snapshot.
//!
//! 1. All pages of a scan use one timestamp. Unless the caller supplies one, it is obtained for the first
//!    page, so the scan sees every write acknowledged before it began.
//! 2. A page never crosses a region boundary. It may be empty even though more pages follow.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Pair, Pairs, Scan};

use super::point::is_visible;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::commit::lock_resolver::Reader;
use crate::cluster::routing::group::check_key;
use crate::cluster::routing::region_cache::Route;
use crate::cluster::routing::send::{AttemptError, TxnRefusal, protocol};
use crate::error::Result;
use crate::net::Net;

/// A key range and its scan options.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Span {
    /// Inclusive start key.
    pub start: Bytes,
    /// Exclusive end key; empty means the end of the key space.
    pub end: Bytes,
    /// Scan in descending key order.
    pub reverse: bool,
    /// Return keys without their values.
    pub keys_only: bool,
    /// Include expired pairs.
    pub with_expired: bool,
    /// Include the rows co-located with Redis keys (collection elements and expiry index entries). Implied if
    /// `end` is empty.
    pub with_attached: bool,
    /// Values committed at or below this timestamp may be returned empty. Incremental readers already have
    /// them.
    pub values_above: u64,
}

/// One page of a range scan.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// The snapshot timestamp. Pass it when requesting the next page.
    pub at: u64,
    /// The key-value pairs, in scan order.
    pub pairs: Vec<Pair>,
    /// The range that remains to be scanned; `None` after the last page.
    pub rest: Option<Span>,
}

impl Span {
    pub(in crate::cluster) const fn shows_attached(&self) -> bool {
        self.with_attached || self.end.is_empty()
    }

    pub(in crate::cluster) fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.end <= self.start
    }

    /// Returns the range that remains after scanning up to `boundary`, if any.
    pub(crate) fn beyond(&self, boundary: Bytes) -> Option<Self> {
        // An empty boundary key means the end of the key space.
        let at_the_end = boundary.is_empty();
        let rest = if self.reverse {
            Self { end: boundary, with_attached: self.shows_attached(), ..self.clone() }
        } else {
            Self { start: boundary, ..self.clone() }
        };
        (!at_the_end && !rest.is_empty()).then_some(rest)
    }

    /// Returns the intersection of this range with the route's region.
    pub(in crate::cluster) fn within(&self, route: &Route) -> Self {
        let start = self.start.clone().max(route.region.start.clone());
        let end = match (&self.end, &route.region.end) {
            (end, other) if end.is_empty() => other.clone(),
            (end, other) if other.is_empty() => end.clone(),
            (end, other) => end.clone().min(other.clone()),
        };
        Self { start, end, ..*self }
    }
}

impl<N: Net> Cluster<N> {
    /// Returns the first page of `span` at timestamp `at` (0: a new timestamp). The page has at most `limit`
    /// pairs; with 0, as many as fit in one response.
    ///
    /// # Errors
    /// See [`Cluster::get_many_at`].
    pub async fn scan(&self, at: u64, span: &Span, limit: u32) -> Result<Page> {
        self.join_page(span, self.scan_stored(at, span, limit).await?).await
    }

    /// As [`Cluster::scan`], but a chunked string of the Redis server appears as its head.
    #[doc(hidden)]
    pub async fn scan_stored(&self, at: u64, span: &Span, limit: u32) -> Result<Page> {
        let at = if at == 0 { self.get_timestamps(1, 0, &self.backoff()).await? } else { at };
        self.scan_page(&mut Reader::at(at), span, limit).await
    }

    pub(in crate::cluster) async fn scan_page(
        &self,
        reader: &mut Reader,
        span: &Span,
        limit: u32,
    ) -> Result<Page> {
        if span.is_empty() {
            return Ok(Page { at: reader.at, pairs: Vec::new(), rest: None });
        }
        check_key(&span.start)?;
        self.check_shared_version()?;

        let mut backoff = self.backoff();
        loop {
            let route = if span.reverse {
                self.locate_last(span, &mut backoff).await?
            } else {
                self.locate(&span.start, &mut backoff).await?
            };

            let part = span.within(&route);
            let scan = Command::Scan(Scan {
                start: part.start.clone(),
                end: part.end.clone(),
                limit,
                at: reader.at,
                reverse: span.reverse,
                keys_only: span.keys_only,
                values_above: span.values_above,
                with_attached: Some(span.shows_attached()),
                pushed: reader.bypassed(),
                ..Scan::default()
            });

            match self.try_command(&route, scan, 0, &backoff).await {
                Ok(Answer::Pairs(pairs)) => {
                    let boundary = boundary(&part, &pairs).ok_or_else(|| {
                        protocol(&route.address, "the scan result is out of range or makes no progress")
                    })?;
                    let mut pairs = pairs.pairs;
                    if !span.with_expired {
                        pairs.retain(|pair| {
                            pair.value.as_ref().is_some_and(|value| is_visible(value, reader.at))
                        });
                    }
                    return Ok(Page { at: reader.at, pairs, rest: span.beyond(boundary) });
                }
                Ok(_) => return Err(protocol(&route.address, "expected a scan result")),
                Err(AttemptError::Fatal(error)) => return Err(error),
                Err(AttemptError::Retry(retry)) => self.prepare_retry(retry, &mut backoff).await?,
                Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => {
                    self.resolve_for_read(vec![lock], reader, &backoff).await?;
                }
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
            }
        }
    }

    /// Returns the route to the region that holds the last keys of `span`. The exclusive end key has no
    /// immediate predecessor to look up, so the search starts slightly below it and walks forward region by
    /// region.
    async fn locate_last(&self, span: &Span, backoff: &mut Backoff) -> Result<Route> {
        let mut key = just_below(&span.end).max(span.start.clone());
        loop {
            let route = self.locate(&key, backoff).await?;
            let end = &route.region.end;
            if end.is_empty() || (!span.end.is_empty() && *end >= span.end) {
                return Ok(route);
            }
            key = end.clone();
        }
    }
}

/// Returns a key slightly less than `end`. An empty `end` means the end of the key space.
fn just_below(end: &[u8]) -> Bytes {
    let mut key = end.to_vec();
    match key.pop() {
        // Dropping a trailing zero byte gives the immediate predecessor: "k" for "k\0".
        Some(0) => {}
        Some(last) => key.extend([last - 1, 0xff, 0xff, 0xff, 0xff]),
        None => key.extend([0xff; 8]),
    }
    key.into()
}

/// Validates a response and returns the key up to which it covers `part`, in scan direction; `None` if it
/// does not match the request.
fn boundary(part: &Span, pairs: &Pairs) -> Option<Bytes> {
    let inside = |key: &Bytes| *key >= part.start && (part.end.is_empty() || *key < part.end);
    let in_order = pairs.pairs.is_sorted_by(|a, b| if part.reverse { a.key > b.key } else { a.key < b.key });
    if !in_order || !pairs.pairs.iter().all(|pair| inside(&pair.key)) {
        return None;
    }
    if !pairs.more {
        return Some(if part.reverse { part.start.clone() } else { part.end.clone() });
    }
    // The resume key must lie beyond the returned pairs, and must make progress.
    let next = &pairs.next;
    let last = pairs.pairs.last().map(|pair| &pair.key);
    let fits = if part.reverse {
        let goes_on = part.end.is_empty() || *next < part.end;
        goes_on && *next >= part.start && last.is_none_or(|last| next <= last)
    } else {
        let is_within = part.end.is_empty() || *next <= part.end;
        *next > part.start && is_within && last.is_none_or(|last| next > last)
    };
    fits.then(|| next.clone())
}
