//! Sorted sets: each member has an entry in `Elements` with its score, and one in `Scores` in the order of
//! scores.
//!
//! 1. Both tables have the same members. They are always updated together. A packed set derives `Scores` when
//!    read.
//! 2. A score is never NaN, and -0 is stored as 0.
//! 3. `Head::ends` bound the scores. A pop moves its bound, so the next pop does not scan the tombstones.

use nokv_core::Error;
use nokv_core::formats::redis::{score_from_bits, score_to_bits};

use super::elements::check_name;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};
use crate::store::keyspace::{Collection, Keyspace, part_of};

/// Bytes of a score in a key.
const SCORE_BYTES: usize = 8;
/// A range count scans up to this many members, and then switches to rank lookups.
const COUNT_BY_WALK: u64 = 128;
/// An offset into a range of up to so many members is always skipped by scanning.
const SKIP_BY_WALK: u64 = 256;
/// Building a rank index scans the whole set, so only an offset of one in so many members may cause that.
const SKIP_SHARE_FOR_INDEX: u64 = 8;

/// A member and its score.
pub type Scored = (Vec<u8>, f64);

const DAMAGED: Fail = Fail::of("ERR storage: a stored score is damaged");

/// Decodes the score from an element's value.
///
/// # Errors
/// The stored score is corrupt.
pub fn decode(value: &[u8]) -> Answer<f64> {
    value.try_into().map(f64::from_le_bytes).map_err(|_| DAMAGED)
}

/// Score and member of an entry in `Scores`.
///
/// # Errors
/// The stored key is too short.
pub fn split(key: &[u8]) -> Answer<(f64, &[u8])> {
    let (bits, member) = part_of(key).split_first_chunk::<SCORE_BYTES>().ok_or(DAMAGED)?;
    Ok((score_from_bits(u64::from_be_bytes(*bits)), member))
}

/// The score of a member.
///
/// # Errors
/// A storage operation failed, or the member is too long.
pub fn score(keys: &mut Keyspace, of: &Collection<'_>, member: &[u8]) -> Answer<Option<f64>> {
    check_name(member)?;
    let stored = keys.get_element(of, member)?;
    stored.map(|stored| decode(&stored.value)).transpose()
}

/// Adds a member or changes its score. `old` is its current score, if it exists.
pub fn set(keys: &mut Keyspace, of: &mut Collection<'_>, member: &[u8], old: Option<f64>, new: f64) {
    let new = new + 0.0;
    of.note_score(score_to_bits(new));
    let value = new.to_le_bytes();
    // Unpack first, so that the rows of both tables still have the old score.
    if of.is_outgrown_by(member, &value) {
        keys.unpack(of);
    }
    match old {
        Some(_) if of.is_packed() => {}
        Some(old) => keys.delete_entry(Table::Scores, &of.score(score_to_bits(old), member)),
        None => {
            of.head.count += 1;
            of.note_length(member.len());
        }
    }
    keys.put_element(of, member, &value, old.is_some());
    if !of.is_packed() {
        keys.put_entry(Table::Scores, &of.score(score_to_bits(new), member), Vec::new(), false);
    }
}

/// Removes a member that has this score.
pub fn remove(keys: &mut Keyspace, of: &mut Collection<'_>, member: &[u8], score: f64) {
    of.head.count = of.head.count.saturating_sub(1);
    keys.delete_element(of, member);
    if !of.is_packed() {
        keys.delete_entry(Table::Scores, &of.score(score_to_bits(score), member));
    }
}

/// Tightens the score bounds after all members below `score` (above it, if `reverse`) were removed.
pub fn note_end(of: &mut Collection<'_>, score: f64, reverse: bool) {
    let bits = score_to_bits(score);
    if let Some((first, last)) = &mut of.head.ends {
        *(if reverse { last } else { first }) = bits;
    }
}

/// The 0-based rank of a member.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn rank(keys: &mut Keyspace, of: &Collection<'_>, member: &[u8], score: f64) -> Answer<u64> {
    let key = of.score(score_to_bits(score), member);
    keys.rank_of(of, Table::Scores, part_of(&key))
}

/// An end of a range of scores.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ScoreBound {
    /// The score.
    pub score: f64,
    /// Whether the bound is exclusive.
    pub is_open: bool,
}

/// A bound of a lexicographic range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LexBound<'c> {
    /// Before all members.
    First,
    /// After all members.
    Last,
    /// Inclusive bound.
    Closed(&'c [u8]),
    /// Exclusive bound.
    Open(&'c [u8]),
}

/// A range of members.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Which<'c> {
    /// By rank, both included, negative from the end.
    Ranks(i64, i64),
    /// By score.
    Scores(ScoreBound, ScoreBound),
    /// By name.
    Names(LexBound<'c>, LexBound<'c>),
}

/// The half-open key range `lower..upper` of a table.
#[derive(Debug)]
pub struct Span {
    /// The table that the keys belong to.
    pub table: Table,
    /// Inclusive lower bound.
    pub lower: Vec<u8>,
    /// Exclusive upper bound.
    pub upper: Vec<u8>,
}

impl Span {
    /// The members between two scores.
    pub fn of_scores(of: &Collection<'_>, min: ScoreBound, max: ScoreBound) -> Self {
        let lower = score_to_bits(min.score) + u64::from(min.is_open);
        let upper = score_to_bits(max.score) + u64::from(!max.is_open);
        Self { table: Table::Scores, lower: of.score(lower, &[]), upper: of.score(upper, &[]) }
    }

    /// The members between two names.
    pub fn of_names(of: &Collection<'_>, min: LexBound<'_>, max: LexBound<'_>) -> Self {
        let behind = |name: &[u8]| of.element(&[name, &[0]].concat());
        let at = |bound: LexBound<'_>, is_lower: bool| match bound {
            LexBound::First => of.element(&[]),
            LexBound::Last => of.end(),
            LexBound::Closed(name) if is_lower => of.element(name),
            LexBound::Closed(name) => behind(name),
            LexBound::Open(name) if is_lower => behind(name),
            LexBound::Open(name) => of.element(name),
        };
        Self { table: Table::Elements, lower: at(min, true), upper: at(max, false) }
    }

    /// Counts the members in the range.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn count(&self, keys: &mut Keyspace, of: &Collection<'_>) -> Answer<u64> {
        if self.lower >= self.upper {
            return Ok(0);
        }
        let mut cursor = keys.scan_elements(of, self.table, (&self.lower, &self.upper), false)?;
        let mut count = 0;
        while cursor.advance()? {
            count += 1;
            if count == COUNT_BY_WALK {
                drop(cursor);
                let behind = self.rank_behind(keys, of)?;
                return Ok(behind - keys.rank_of(of, self.table, part_of(&self.lower))?);
            }
        }
        Ok(count)
    }

    /// Leaves out the first `skip` members, or the last ones if `reverse` is set, by their ranks. The range
    /// must not be empty.
    fn skip(&mut self, keys: &mut Keyspace, of: &Collection<'_>, skip: u64, reverse: bool) -> Answer<()> {
        let rank = if reverse {
            self.rank_behind(keys, of)?.checked_sub(skip.saturating_add(1))
        } else {
            keys.rank_of(of, self.table, part_of(&self.lower))?.checked_add(skip)
        };

        let mut cursor = keys.seek_rank(of, self.table, rank.unwrap_or(u64::MAX), false)?;
        if !cursor.advance()? {
            self.lower.clone_from(&self.upper);
        } else if reverse {
            self.upper = [cursor.key(), &[0]].concat();
        } else {
            self.lower = cursor.key().to_vec();
        }
        Ok(())
    }

    /// The rank of the first member after the range.
    fn rank_behind(&self, keys: &mut Keyspace, of: &Collection<'_>) -> Answer<u64> {
        let (_, end) = of.bounds(self.table);
        if self.upper < end { keys.rank_of(of, self.table, part_of(&self.upper)) } else { Ok(of.head.count) }
    }
}

/// An iterator over a range of members.
pub struct Members {
    cursor: Box<dyn Cursor>,
    table: Table,
    left: u64,
}

impl Members {
    /// Iterates over `which`, backwards if `reverse` is set. Ranks count from the starting end. `skip` and
    /// `limit` apply only to score and name ranges.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn of(
        keys: &mut Keyspace,
        of: &Collection<'_>,
        which: Which<'_>,
        reverse: bool,
        (mut skip, limit): (u64, u64),
    ) -> Answer<Self> {
        let mut span = match which {
            Which::Ranks(start, stop) => {
                let count = of.head.count;
                let Some((first, last)) = crate::commands::args::range(start, stop, count) else {
                    return Self::none(keys, of);
                };
                let rank = if reverse { count - 1 - first } else { first };
                let cursor = keys.seek_rank(of, Table::Scores, rank, reverse)?;
                return Ok(Self { cursor, table: Table::Scores, left: last - first + 1 });
            }
            Which::Scores(min, max) => Span::of_scores(of, min, max),
            Which::Names(min, max) => Span::of_names(of, min, max),
        };

        let is_rank_cheaper = skip > SKIP_BY_WALK
            && (skip >= of.head.count / SKIP_SHARE_FOR_INDEX || keys.has_rank_index(of, span.table));
        if is_rank_cheaper && span.lower < span.upper {
            span.skip(keys, of, skip, reverse)?;
            skip = 0;
        }
        if span.lower >= span.upper {
            return Self::none(keys, of);
        }

        let mut cursor = keys.scan_elements(of, span.table, (&span.lower, &span.upper), reverse)?;
        for _ in 0..skip {
            if !cursor.advance()? {
                return Self::none(keys, of);
            }
        }
        Ok(Self { cursor, table: span.table, left: limit })
    }

    fn none(keys: &mut Keyspace, of: &Collection<'_>) -> Answer<Self> {
        let end = of.end();
        Ok(Self {
            cursor: keys.scan_elements(of, Table::Scores, (&end, &end), false)?,
            table: Table::Scores,
            left: 0,
        })
    }

    /// An upper bound on the number of remaining members.
    pub fn left_max(&self, of: &Collection<'_>) -> u64 {
        self.left.min(of.head.count)
    }

    /// Moves to the next member. Returns false at the end.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn advance(&mut self) -> Answer<bool> {
        if self.left == 0 {
            return Ok(false);
        }
        self.left -= 1;
        Ok(self.cursor.advance()?)
    }

    /// The current member and its score.
    ///
    /// # Errors
    /// The stored score is corrupt.
    pub fn member(&self) -> Answer<(&[u8], f64)> {
        if self.table == Table::Scores {
            let (score, member) = split(self.cursor.key())?;
            return Ok((member, score));
        }
        Ok((part_of(self.cursor.key()), decode(&self.cursor.entry()?.value)?))
    }
}

/// The members at these ranks, which ascend and may repeat.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn pick(keys: &mut Keyspace, of: &Collection<'_>, ranks: &[u64]) -> Answer<Vec<Scored>> {
    /// Approximate cost of a seek by rank, in cursor steps.
    const STEPS_OF_A_SEEK: u64 = 128;
    let mut picked: Vec<Scored> = Vec::with_capacity(ranks.len());
    // The open cursor, and the rank of its next entry.
    let mut walk: Option<(Box<dyn Cursor>, u64)> = None;
    for rank in ranks {
        if let Some((_, next)) = &walk
            && rank + 1 == *next
            && let Some(same) = picked.last().cloned()
        {
            keys.budget().reply_item(same.0.len())?;
            picked.push(same);
            continue;
        }

        let (mut cursor, mut next) = match walk.take() {
            Some((cursor, next)) if rank - next < STEPS_OF_A_SEEK => (cursor, next),
            _ => (keys.seek_rank(of, Table::Scores, *rank, false)?, *rank),
        };
        while next <= *rank {
            if !cursor.advance()? {
                return Err(Error::InvalidArgument(
                    "a sorted set has fewer members than its head says".to_owned(),
                )
                .into());
            }
            next += 1;
        }

        let (score, member) = split(cursor.key())?;
        keys.budget().reply_item(member.len())?;
        picked.push((member.to_vec(), score));
        walk = Some((cursor, next));
    }
    Ok(picked)
}

/// Ranges of up to this many members are removed directly. Larger ones are counted first, to choose a
/// strategy.
const LISTED_MAX: usize = 4096;
/// To remove more members than this, the remaining ones are copied to a new collection instead.
const REMOVED_MAX: u64 = 250_000;

/// Removes a range of members and saves the head. Returns the number removed.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn remove_which(keys: &mut Keyspace, of: &mut Collection<'_>, which: Which<'_>) -> Answer<u64> {
    let mut listed = Vec::new();
    let mut walk = Members::of(keys, of, which, false, (0, u64::MAX))?;
    while listed.len() <= LISTED_MAX && walk.advance()? {
        let (member, score) = walk.member()?;
        listed.push((member.to_vec(), score));
    }
    drop(walk);

    let whole = of.head.count;
    let mut removed = listed.len() as u64;
    if listed.len() <= LISTED_MAX {
        for (member, score) in &listed {
            remove(keys, of, member, *score);
        }
    } else {
        let span = span_of(keys, of, which)?;
        removed = span.count(keys, of)?;
        if removed == whole {
            of.head.count = 0;
        } else if removed > REMOVED_MAX || removed > whole / 2 {
            // Copy the members that remain instead of deleting so many.
            keep_others(keys, of, &span)?;
            return Ok(removed);
        } else {
            let mut walk = Members::of(keys, of, which, false, (0, u64::MAX))?;
            while walk.advance()? {
                let (member, score) = walk.member()?;
                remove(keys, of, member, score);
            }
        }
    }

    if removed > 0 {
        keys.save(of)?;
    }
    Ok(removed)
}

/// The key range of `which`, which must select at least one member.
fn span_of(keys: &mut Keyspace, of: &Collection<'_>, which: Which<'_>) -> Answer<Span> {
    Ok(match which {
        Which::Scores(min, max) => Span::of_scores(of, min, max),
        Which::Names(min, max) => Span::of_names(of, min, max),
        Which::Ranks(start, stop) => {
            let (first, last) = crate::commands::args::range(start, stop, of.head.count).unwrap_or_default();
            let mut key_at = |rank| -> Answer<Vec<u8>> {
                let mut cursor = keys.seek_rank(of, Table::Scores, rank, false)?;
                cursor.advance()?;
                Ok(cursor.key().to_vec())
            };
            let (lower, mut upper) = (key_at(first)?, key_at(last)?);
            upper.push(0);
            Span { table: Table::Scores, lower, upper }
        }
    })
}

/// Replaces the collection with a copy that omits the members in `span`.
fn keep_others(keys: &mut Keyspace, of: &mut Collection<'_>, span: &Span) -> Answer<()> {
    let mut build = keys.build(of.db, of.key, of.kind);
    build.collection.expires_at = of.expires_at;
    for (lower, upper) in [(of.element(&[]), span.lower.clone()), (span.upper.clone(), of.end())] {
        let cursor = keys.scan_elements(of, span.table, (&lower, &upper), false)?;
        let mut walk = Members { cursor, table: span.table, left: u64::MAX };
        while walk.advance()? {
            let (member, score) = walk.member()?;
            build.scored(keys, member, score)?;
        }
    }
    let slot = keys.slot(of.db, of.key)?;
    keys.replace(&slot)?;
    of.head.count = build.finish(keys)?.head.count;
    Ok(())
}
