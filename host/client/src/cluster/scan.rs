//! Ranges of a snapshot, page by page.
//!
//! 1. All pages of a scan have one timestamp, so they show one moment however long it takes. Without a timestamp of the caller's
//!    that is the moment at which the first page was asked for: what was acknowledged before is in it.
//! 2. A page ends where its region ends, or earlier. It may be empty though more follows.

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Pair, Pairs, Scan};

use super::Cluster;
use super::group::check_key;
use super::lock_resolver::Reader;
use super::read::is_visible;
use super::region_cache::Route;
use super::send::{AttemptError, TxnRefusal, protocol};
use crate::backoff::Backoff;
use crate::error::Result;
use crate::net::Net;

/// A range of keys, and how to go through it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Span {
    /// First key.
    pub start: Bytes,
    /// Behind the last key; empty: to the end of the key space.
    pub end: Bytes,
    /// From the last key to the first.
    pub reverse: bool,
    /// Without values.
    pub keys_only: bool,
    /// With pairs that expired.
    pub with_expired: bool,
    /// With the elements and expiries that are attached to Redis keys. A range to the end of the key space always has them.
    pub with_attached: bool,
    /// Values that were committed up to this timestamp may come empty: the caller has them.
    pub values_above: u64,
}

/// A piece of a range.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// The timestamp that it shows. The next page needs it.
    pub at: u64,
    /// In the order of the scan.
    pub pairs: Vec<Pair>,
    /// What is left of the range.
    pub rest: Option<Span>,
}

impl Span {
    pub(super) const fn shows_attached(&self) -> bool {
        self.with_attached || self.end.is_empty()
    }

    fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.end <= self.start
    }

    /// What is left of it when everything up to `boundary` is done.
    fn beyond(&self, boundary: Bytes) -> Option<Self> {
        // Only the end of the key space is empty as a border.
        let at_the_end = boundary.is_empty();
        let rest = if self.reverse {
            Self { end: boundary, with_attached: self.shows_attached(), ..self.clone() }
        } else {
            Self { start: boundary, ..self.clone() }
        };
        (!at_the_end && !rest.is_empty()).then_some(rest)
    }

    /// The part that lies in a region.
    fn within(&self, route: &Route) -> Self {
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
    /// The next pairs of a range at the timestamp `at` (0: as of now): at most `limit`, or as many as fit an answer if it is 0.
    ///
    /// # Errors
    /// [`ClusterError`](crate::ClusterError).
    pub async fn scan(&self, at: u64, span: &Span, limit: u32) -> Result<Page> {
        let at = if at == 0 { self.get_timestamps(1, 0, &self.backoff()).await? } else { at };
        self.scan_page(&mut Reader::at(at), span, limit).await
    }

    pub(super) async fn scan_page(&self, reader: &mut Reader, span: &Span, limit: u32) -> Result<Page> {
        if span.is_empty() {
            return Ok(Page { at: reader.at, pairs: Vec::new(), rest: None });
        }
        check_key(&span.start)?;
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
            });
            match self.try_command(&route, scan, 0, &backoff).await {
                Ok(Answer::Pairs(pairs)) => {
                    let boundary = boundary(&part, &pairs).ok_or_else(|| {
                        protocol(
                            &route.address,
                            "pairs that are not in the range, or a scan that does not go on",
                        )
                    })?;
                    let mut pairs = pairs.pairs;
                    if !span.with_expired {
                        pairs.retain(|pair| {
                            pair.value.as_ref().is_some_and(|value| is_visible(value, reader.at))
                        });
                    }
                    return Ok(Page { at: reader.at, pairs, rest: span.beyond(boundary) });
                }
                Ok(_) => return Err(protocol(&route.address, "no pairs when asked for some")),
                Err(AttemptError::Fatal(error)) => return Err(error),
                Err(AttemptError::Retry(retry)) => self.prepare_retry(retry, &mut backoff).await?,
                Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => {
                    self.resolve_for_read(lock, reader, &mut backoff).await?;
                }
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
            }
        }
    }

    /// The way to the region that holds the last keys of a range. There is no key "just before the end" to ask for: the search
    /// begins a little lower, and goes up region by region.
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

/// A key below `end` (empty: below no key) that has few others between.
fn just_below(end: &[u8]) -> Bytes {
    let mut key = end.to_vec();
    match key.pop() {
        // Nothing is between "k" and "k\0".
        Some(0) => {}
        Some(last) => key.extend([last - 1, 0xff, 0xff, 0xff, 0xff]),
        None => key.extend([0xff; 8]),
    }
    key.into()
}

/// Up to where the answer covers `part`, in the direction of the scan. `None` if it does not fit the question.
fn boundary(part: &Span, pairs: &Pairs) -> Option<Bytes> {
    let inside = |key: &Bytes| *key >= part.start && (part.end.is_empty() || *key < part.end);
    let in_order = pairs.pairs.is_sorted_by(|a, b| if part.reverse { a.key > b.key } else { a.key < b.key });
    if !in_order || !pairs.pairs.iter().all(|pair| inside(&pair.key)) {
        return None;
    }
    if !pairs.more {
        return Some(if part.reverse { part.start.clone() } else { part.end.clone() });
    }
    // The next page begins behind the pairs of this one, and the scan goes on.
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
