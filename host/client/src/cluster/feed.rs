//! The change feed: all committed changes of a key range, ordered by commit timestamp and then by key.
//!
//! A feed works in rounds. A round takes a timestamp and reads every part of the range up to it, always the parts that are
//! furthest behind. A part lies in one region: a store that answers for fewer keys cuts it in two.
//!
//! 1. A change is given out when no part is behind it.
//! 2. Once a part was read at a timestamp, nothing commits there at or below it. So no change appears behind a position.
//! 3. An error or a dropped future loses nothing: the next call goes on at the same position.
//! 4. Positions that a feed gives out name its cluster. A feed from a position without a cluster never crosses a restore: that
//!    position may come from the cluster that was backed up.

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Change, ChangeList, Changes, FeedHint, FeedPosition};

use super::group::check_key;
use super::lock_resolver::Reader;
use super::send::{AttemptError, TxnRefusal, protocol, run_all};
use super::{Cluster, Position, SnapshotPin, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::space::{FIRST_KEY, RESTORE_MARK};

/// The first page of each part in a round.
const FIRST_PAGE_BYTES: usize = 64 << 10;
/// Each later page.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Later pages of all parts together.
const PAGES_BYTES: usize = 64 << 20;

/// Keys that are asked for together.
#[derive(Debug, Clone)]
struct Part {
    start: Bytes,
    end: Bytes,
    /// Its changes before this position were read.
    next: Position,
    hint: FeedHint,
    /// It has answered in this round.
    has_answered: bool,
    with_attached: bool,
    /// The cluster of the position that the feed was opened with; 0 if unknown.
    origin: u64,
    /// How often the time for a try was doubled in this round.
    timeout_doublings: u32,
}

impl Part {
    /// Where the part goes on after an answer. `None` if that does not fit the question.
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

/// See [`Cluster::changes_since`].
pub struct Feed<N: Net> {
    cluster: Cluster<N>,
    position: Position,
    /// The timestamp of the round.
    at: u64,
    /// In the order of their keys, without gaps.
    parts: Vec<Part>,
    /// Read, but some part is still behind them.
    buffered: BTreeMap<Position, Change>,
    pin: SnapshotPin<N>,
}

impl<N: Net> Cluster<N> {
    /// The changes of the keys from `span.start` to `span.end`, from a position on. While the feed lives, the cluster keeps its
    /// history back to the feed's position, as for [`Cluster::pin_snapshot`].
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] for a position in the future. [`ClusterError::HistoryGone`] for one of another cluster, and for
    /// one without a cluster from before a restore. One that is too old fails in [`Feed::next`].
    pub async fn changes_since(&self, span: &Span, from: Position) -> Result<Feed<N>> {
        let at = self.timestamps(1).await?;
        let origin = self.origin_of(&from).await?;
        if from.after >= at {
            return Err(ClusterError::Invalid(format!("position {from} is ahead of this cluster's time")));
        }
        let (start, end) = (span.start.clone().max(FIRST_KEY), span.end.clone());
        check_key(&start)?;
        let all = Part {
            start,
            end,
            next: from.clone(),
            hint: FeedHint::default(),
            has_answered: false,
            with_attached: span.shows_attached(),
            origin,
            timeout_doublings: 0,
        };
        let parts = if all.end.is_empty() || all.start < all.end { vec![all] } else { Vec::new() };
        let pin = self.pin_snapshot(from.after);
        Ok(Feed { cluster: self.clone(), position: from, at, parts, buffered: BTreeMap::new(), pin })
    }

    /// Checks that a position can belong to this cluster. Gives the cluster's id if it is known to, else 0.
    async fn origin_of(&self, position: &Position) -> Result<u64> {
        let is_foreign = match position.cluster() {
            Some(cluster) => cluster != self.id(),
            // An empty copy fits every cluster.
            None if *position == Position::after(0) => return Ok(self.id()),
            None => match self.stored(0, &[RESTORE_MARK]).await {
                Ok(marks) => marks.iter().any(|mark| position.after < mark.version),
                // A token for a key range cannot read the mark. The stores check it, too.
                Err(ClusterError::Denied { .. }) => false,
                Err(error) => return Err(error),
            },
        };
        if is_foreign { Err(ClusterError::HistoryGone(position.after)) } else { Ok(position.cluster) }
    }

    /// A page, and the part that it covers as that is afterwards.
    async fn changes_of(&self, part: &Part, at: u64, mut bytes: usize) -> Result<(Vec<Change>, Part)> {
        let (mut backoff, mut reader) = (self.backoff(), Reader::at(at));
        // Each page walks all keys of its part. If each had to lose tries again, all would be small, and a backlog quadratic.
        let mut timeout_doublings = part.timeout_doublings;
        (0..timeout_doublings).for_each(|_| backoff.double_timeout());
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
            let mismatch = || protocol(&route.address, "other changes than were asked for");
            match self.try_command(&route, changes, 0, &backoff).await {
                Ok(Answer::ChangeList(list)) => {
                    let (next, hint) =
                        (part.next_after(&list, at).ok_or_else(mismatch)?, list.hint.unwrap_or_default());
                    let read = Part {
                        end: list.end,
                        next,
                        hint,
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
                        // The page may be too much for a slow store. The same try would then fail for ever.
                        bytes = FIRST_PAGE_BYTES.max(bytes / 2);
                        timeout_doublings += 1;
                        backoff.double_timeout();
                    }
                    self.prepare_retry(retry, &mut backoff).await?;
                }
                Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => {
                    self.resolve_for_read(lock, &mut reader, &mut backoff).await?;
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
    /// Behind all changes that were given out. It also moves on while nothing changes.
    pub const fn position(&self) -> &Position {
        &self.position
    }

    /// Right behind a change that this feed gave out.
    pub fn position_behind(&self, change: &Change) -> Position {
        Position::behind(change).in_cluster(self.cluster.id())
    }

    /// Has it given out all changes of its round? The next call starts another round: pause before it.
    pub const fn is_caught_up(&self) -> bool {
        self.position.after >= self.at
    }

    /// The next changes. It does not wait for new ones: there are none only if the feed [is caught up](Feed::is_caught_up).
    ///
    /// # Errors
    /// [`ClusterError::HistoryGone`]. After any other error, call again.
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        // Not earlier: the caller may still fail to store the last changes, and open a new feed before them.
        self.pin = self.cluster.pin_snapshot(self.position.after);
        if self.is_caught_up() {
            self.at = self.cluster.timestamps(1).await?;
            self.join_parts();
        }
        loop {
            self.read_slowest_parts().await?;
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

    /// Between rounds all parts have one position. Neighbours that one replica answered for become one part again.
    fn join_parts(&mut self) {
        self.parts.dedup_by(|right, left| {
            let is_one = (left.hint.peer, left.hint.term) == (right.hint.peer, right.hint.term);
            if is_one {
                left.end = right.end.clone();
                left.hint.seq = left.hint.seq.min(right.hint.seq);
            }
            is_one
        });
        self.parts.iter_mut().for_each(|part| (part.has_answered, part.timeout_doublings) = (false, 0));
    }

    /// Reads a page of each part that stands at the feed's position.
    async fn read_slowest_parts(&mut self) -> Result<()> {
        let (cluster, at) = (&self.cluster, self.at);
        let share = (PAGES_BYTES / self.parts.len().max(1)).clamp(FIRST_PAGE_BYTES, PAGE_BYTES_MAX);
        let mut reads = Vec::new();
        for (index, part) in self.parts.iter().enumerate() {
            if part.next == self.position {
                let bytes = if part.has_answered { share } else { FIRST_PAGE_BYTES };
                reads.push(async move { Ok((index, cluster.changes_of(part, at, bytes).await?)) });
            }
        }
        let pages = run_all(reads).await.into_iter().collect::<Result<Vec<_>>>();
        // A try as long as the deadline would never get past a store that hangs.
        let pages =
            pages.inspect_err(|_| self.parts.iter_mut().for_each(|part| part.timeout_doublings = 0))?;
        for (index, (changes, read)) in pages {
            let (start, timeout_doublings) = (read.end.clone(), read.timeout_doublings);
            let part = std::mem::replace(&mut self.parts[index], read);
            if start != part.end {
                self.parts.push(Part { start, timeout_doublings, ..part });
            }
            self.buffered.extend(changes.into_iter().map(|change| (Position::before(&change), change)));
        }
        self.parts.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(())
    }
}
