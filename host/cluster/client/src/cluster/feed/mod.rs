//! The change feed: all committed changes in a key range, ordered by commit timestamp and then by key.
//!
//! The feed reads in rounds, and [waits](waiting) for a change between them. Each round takes a new timestamp and reads every part (subrange) up to it, slowest
//! parts first. A part lies within one region; it is split when a store's response covers only some of its
//! keys. Parts whose regions are [unchanged](super::reads::poll) are not read.
//!
//! 1. A change is emitted only after every part has been read up to its position.
//! 2. After a part has been read at a timestamp, nothing can commit there at or below it. So no change
//!    appears before a position that was already returned.
//! 3. The feed is cancel-safe: after an error or a dropped future, the next call resumes at the same
//!    position.
//! 4. Returned positions carry the cluster id. A position without one cannot resume across a restore, because
//!    it may come from the cluster that was backed up.
//! 5. A round never ends during a restore or a full sync: the fence refuses its timestamp.

pub(super) mod position;
pub(super) mod shared;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Change, ChangeList, Changes, FeedHint, FeedPosition, Poll, RegionMark};

use super::commit::lock_resolver::Reader;
use super::routing::group::check_key;
use super::routing::send::{AttemptError, TxnRefusal, protocol, run_all};
use super::{Cluster, Position, SnapshotPin, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::space::{FIRST_KEY, RESTORE_MARK};

/// Size limit in bytes of the first page that a polling round fetches from each subrange of the feed.
const FIRST_PAGE_BYTES: usize = 64 << 10;
/// Size limit in bytes of a page of changes, for each page after the first that a polling round fetches from
/// a subrange of the change feed.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Total size budget in bytes for pages of changes, divided evenly among the change feed's subranges. The
/// first page of a subrange in each polling round has its own limit.
const PAGES_BYTES: usize = 64 << 20;

/// A subrange of the feed that is fetched with one request.
#[derive(Debug, Clone)]
struct Part {
    start: Bytes,
    end: Bytes,
    /// All changes of this subrange before this position have been read.
    next: Position,
    hint: FeedHint,
    /// The address of the store that has served the last read.
    address: Option<Arc<str>>,
    /// The state of the region at the last read. While the region stays in it, the subrange has no further
    /// changes.
    mark: Option<RegionMark>,
    /// True once a store has returned a page of changes for this subrange in the feed's current polling
    /// round.
    has_answered: bool,
    with_attached: bool,
    /// The cluster id of the change feed's starting position; 0 if unknown.
    origin: u64,
    /// How many times the request timeout for this subrange has been doubled in the feed's current polling
    /// round.
    timeout_doublings: u32,
}

impl Part {
    /// Validates a store's page of changes for this subrange of the feed. Returns the position at which the
    /// subrange continues, or `None` if the page does not match the request.
    fn next_after(&self, list: &ChangeList, at: u64) -> Option<Position> {
        let next =
            list.next.clone().map(|FeedPosition { after, key, cluster }| Position { after, key, cluster })?;
        let is_below = |key: &Bytes, end: &Bytes| end.is_empty() || key < end;
        let ends_within = list.end == self.end || (list.end > self.start && is_below(&list.end, &self.end));
        let is_within = |change: &Change| {
            let in_range = change.key >= self.start && is_below(&change.key, &list.end);
            in_range && (&self.next..&next).contains(&&Position::before(change))
        };
        let advances = self.next < next && next <= Position::after(at);
        (ends_within && advances && list.changes.iter().all(is_within)).then_some(next)
    }
}

/// A change feed over a range of [cluster keys](crate::space). Open one with [`Cluster::changes_since`].
pub struct Feed<N: Net> {
    cluster: Cluster<N>,
    position: Position,
    /// The timestamp up to which the current polling round reads.
    at: u64,
    /// The contiguous subranges into which the change feed's key range is divided, in key order.
    parts: Vec<Part>,
    /// Changes that were fetched but cannot be emitted until the feed's slower subranges have been read up to
    /// them.
    buffered: BTreeMap<Position, Change>,
    pin: SnapshotPin<N>,
    /// The size budget for pages, as in [`PAGES_BYTES`].
    pages_bytes: usize,
    waits: waiting::Waits,
}

impl<N: Net> Cluster<N> {
    /// Opens a change feed over `span.start..span.end`, starting at `from`. While the feed exists, it holds
    /// back garbage collection at its position, like [`Cluster::pin_snapshot`].
    ///
    /// A feed reads the regions of its range that have changed, and buffers about 64 MiB. A
    /// new export is faster than catching up on many GiB.
    ///
    /// For a Redis collection or chunked string, `Span::with_attached` delivers the stored rows.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the position is in the future. [`ClusterError::HistoryGone`] if it
    /// belongs to another cluster, or has no cluster id and precedes a restore. A position older than the GC
    /// safe point fails later, in [`Feed::next`].
    pub async fn changes_since(&self, span: &Span, from: Position) -> Result<Feed<N>> {
        let at = self.timestamps(1).await?;
        let origin = self.origin_of(&from).await?;
        if from.after >= at {
            return Err(ClusterError::Invalid(format!("position {from} is ahead of this cluster's time")));
        }
        let start = span.start.clone().max(FIRST_KEY);
        let end = span.end.clone();
        check_key(&start)?;
        let all = Part {
            start,
            end,
            next: from.clone(),
            hint: FeedHint::default(),
            address: None,
            mark: None,
            has_answered: false,
            with_attached: span.shows_attached(),
            origin,
            timeout_doublings: 0,
        };
        let parts = if all.end.is_empty() || all.start < all.end { vec![all] } else { Vec::new() };
        let pin = self.pin_snapshot(from.after);
        Ok(Feed {
            cluster: self.clone(),
            position: from,
            at,
            parts,
            buffered: BTreeMap::new(),
            pin,
            pages_bytes: PAGES_BYTES,
            waits: waiting::Waits::default(),
        })
    }

    /// Rejects a change feed position that comes from another cluster. Returns this cluster's id if the
    /// position is certainly valid here, or 0 if its origin is unknown.
    async fn origin_of(&self, position: &Position) -> Result<u64> {
        let is_foreign = match position.cluster() {
            Some(cluster) => cluster != self.id(),
            // The position at the very beginning of the change feed is valid in any cluster, because a
            // consumer that starts there has no state yet.
            None if *position == Position::after(0) => return Ok(self.id()),
            None => match self.stored(0, &[RESTORE_MARK]).await {
                Ok(marks) => marks.iter().any(|mark| position.after < mark.version),
                // An access token restricted to a key range cannot read the marker key that records a restore
                // from backup. Accept the feed position anyway: the stores also check it against that marker.
                Err(ClusterError::Denied { .. }) => false,
                Err(error) => return Err(error),
            },
        };
        if is_foreign { Err(ClusterError::HistoryGone(position.after)) } else { Ok(position.cluster) }
    }

    /// Fetches one page of changes for `part`, a subrange of the change feed. Returns the changes, and the
    /// subrange with its new end key and feed position.
    async fn changes_of(&self, part: &Part, at: u64, mut bytes: usize) -> Result<(Vec<Change>, Part)> {
        let mut backoff = self.backoff();
        let mut reader = Reader::at(at);
        // Reuse the doubled request timeout that this subrange's earlier pages needed. Fetching any page
        // scans all keys of the subrange. If every page started with the short timeout, it would time out and
        // be halved again, and reading a backlog of changes would take quadratic time.
        let mut timeout_doublings = part.timeout_doublings;
        for _ in 0..timeout_doublings {
            backoff.double_timeout();
        }

        loop {
            let route = self.locate(&part.start, &mut backoff).await?;
            let changes = Command::Changes(Changes {
                start: part.start.clone(),
                end: part.end.clone(),
                from: Some(FeedPosition {
                    after: part.next.after,
                    key: part.next.key.clone(),
                    cluster: part.origin,
                }),
                at,
                pushed: reader.bypassed(),
                bytes: bytes as u32,
                hint: Some(part.hint),
                with_attached: Some(part.with_attached),
            });

            let mismatch = || protocol(&route.address, "the changes do not match the request");
            match self.try_command(&route, changes, 0, &backoff).await {
                Ok(Answer::ChangeList(list)) => {
                    let next = part.next_after(&list, at).ok_or_else(mismatch)?;
                    let hint = list.hint.unwrap_or_default();
                    let read = Part {
                        end: list.end,
                        next,
                        hint,
                        address: Some(route.address.clone()),
                        mark: list.mark,
                        has_answered: true,
                        timeout_doublings,
                        ..part.clone()
                    };
                    return Ok((list.changes, read));
                }
                Ok(_) => return Err(mismatch()),
                Err(AttemptError::Fatal(error)) => return Err(error),
                Err(AttemptError::Retry(retry)) => {
                    if retry.lost {
                        // A slow store may always time out on this page size, so halve the page and double
                        // the timeout.
                        bytes = FIRST_PAGE_BYTES.max(bytes / 2);
                        timeout_doublings += 1;
                        backoff.double_timeout();
                    }
                    self.prepare_retry(retry, &mut backoff).await?;
                }
                Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => {
                    self.resolve_for_read(vec![lock], &mut reader, &backoff).await?;
                }
                Err(AttemptError::Refused(TxnRefusal::RolledBack)) => {
                    return Err(ClusterError::HistoryGone(part.next.after));
                }
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
            }
        }
    }
}

impl<N: Net> Feed<N> {
    /// Returns the position after all changes emitted so far. It advances even when there are no changes.
    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Returns the position immediately after a change that this feed emitted.
    pub fn position_behind(&self, change: &Change) -> Position {
        Position::behind(change).in_cluster(self.cluster.id())
    }

    /// Returns whether all changes up to the last polled timestamp have been emitted. The next call to
    /// [`Feed::next`] then starts a new round, so call [`Feed::wait`] first.
    pub const fn is_caught_up(&self) -> bool {
        self.position.after >= self.at
    }

    /// Returns the next changes without waiting for new commits. The result is empty only if the feed [is
    /// caught up](Feed::is_caught_up).
    ///
    /// # Errors
    /// [`ClusterError::HistoryGone`] if the changes have been garbage-collected. After any other error, such as
    /// [`ClusterError::Restoring`], the call can be retried.
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        // Advance the feed's snapshot pin, which holds back GC, only when the consumer requests the next
        // batch of changes. Until then, the consumer might fail to store the previous batch and reopen the
        // feed at the earlier position.
        self.pin = self.cluster.pin_snapshot(self.position.after);
        if self.is_caught_up() {
            self.at = self.cluster.timestamps(1).await?;
            self.join_parts();
            self.skip_unchanged_parts().await;
        }
        loop {
            match self.read_slowest_parts().await {
                // The round's timestamp may be from a restore or a sync that has ended since.
                Err(error) if error.is_of_fence() => {
                    self.at = self.cluster.timestamps(1).await?;
                    self.read_slowest_parts().await?;
                }
                read => read?,
            }

            let slowest = self.parts.iter().map(|part| &part.next).min();
            self.position =
                slowest.cloned().unwrap_or(Position::after(self.at)).in_cluster(self.cluster.id());
            let later = self.buffered.split_off(&self.position);
            let ready = std::mem::replace(&mut self.buffered, later);
            if !ready.is_empty() || self.is_caught_up() {
                return Ok(ready.into_values().collect());
            }
        }
    }

    /// Merges adjacent subranges of the feed that the same replica served. Called between polling rounds,
    /// when all subranges have the same position.
    fn join_parts(&mut self) {
        self.parts.dedup_by(|right, left| {
            let is_one = (left.hint.peer, left.hint.term) == (right.hint.peer, right.hint.term);
            if is_one {
                left.end = right.end.clone();
                if left.mark != right.mark {
                    left.mark = None;
                }
                left.hint.seq = left.hint.seq.min(right.hint.seq);
            }
            is_one
        });
        self.parts.iter_mut().for_each(|part| (part.has_answered, part.timeout_doublings) = (false, 0));
    }

    /// Advances the subranges whose regions have not changed to the end of this round.
    async fn skip_unchanged_parts(&mut self) {
        let (Some(first), Some(last)) = (self.parts.first(), self.parts.last()) else { return };
        let poll = Poll { start: first.start.clone(), end: last.end.clone(), at: self.at, ..Poll::default() };
        let marks: Vec<_> = self.parts.iter().filter_map(|part| part.mark.as_ref()).collect();
        let unchanged = self.cluster.unchanged(poll, &marks).await;
        for (part, is_unchanged) in self.parts.iter_mut().filter(|part| part.mark.is_some()).zip(unchanged) {
            if is_unchanged {
                part.next = Position::after(self.at).in_cluster(self.cluster.id());
            }
        }
    }

    /// Reads one page from each subrange that has not advanced beyond the feed's position.
    async fn read_slowest_parts(&mut self) -> Result<()> {
        let cluster = &self.cluster;
        let at = self.at;
        let share = (self.pages_bytes / self.parts.len().max(1)).clamp(FIRST_PAGE_BYTES, PAGE_BYTES_MAX);
        let mut reads = Vec::new();
        for (index, part) in self.parts.iter().enumerate() {
            if part.next == self.position {
                let bytes = if part.has_answered { share } else { FIRST_PAGE_BYTES };
                reads.push(async move { Ok((index, cluster.changes_of(part, at, bytes).await?)) });
            }
        }

        let pages = run_all(reads).await.into_iter().collect::<Result<Vec<_>>>();
        // Reset the timeouts after a failure: an attempt that lasts the whole deadline could never fail over
        // from a hung store.
        let pages =
            pages.inspect_err(|_| self.parts.iter_mut().for_each(|part| part.timeout_doublings = 0))?;

        for (index, (changes, read)) in pages {
            let start = read.end.clone();
            let timeout_doublings = read.timeout_doublings;
            let part = std::mem::replace(&mut self.parts[index], read);
            // The response covered only the first keys of the subrange. The rest becomes a subrange of its
            // own.
            if start != part.end {
                self.parts.push(Part { start, timeout_doublings, mark: None, ..part });
            }
            self.buffered.extend(changes.into_iter().map(|change| (Position::before(&change), change)));
        }
        self.parts.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(())
    }
}
