//! `ZUNION`, `ZINTER` and `ZDIFF` over sets and sorted sets.
//!
//! Both types store members in byte order, so the inputs are merge-joined. If the driving input is much
//! smaller, its members are looked up in the others instead.

use nokv_core::formats::redis::Kind;

use super::zset::decode;
use crate::fail::Answer;
use crate::store::backend::{Cursor, Stored};
use crate::store::keyspace::{Collection, Keyspace, part_of};

/// Approximate cost of a point lookup, in cursor steps.
const STEPS_OF_A_LOOK: u64 = 8;

/// A set operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Combine {
    /// Union.
    Union,
    /// Intersection.
    Inter,
    /// Members of the first that no other has.
    Diff,
}

/// How a member's scores are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Aggregate {
    /// Their sum.
    Sum,
    /// The lowest.
    Min,
    /// The highest.
    Max,
}

impl Aggregate {
    fn of(self, a: f64, b: f64) -> f64 {
        match self {
            // Opposite infinities sum to NaN, which becomes 0 as in Redis.
            Self::Sum => number(a + b),
            Self::Min => {
                if b < a {
                    b
                } else {
                    a
                }
            }
            Self::Max => {
                if b > a {
                    b
                } else {
                    a
                }
            }
        }
    }
}

/// Returns `score`, or 0 if it is NaN.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A weighted input.
pub struct Source<'k> {
    /// The set or sorted set. `None`, for a missing key, counts as empty.
    pub set: Option<Collection<'k>>,
    /// The multiplier for its scores.
    pub weight: f64,
}

impl Source<'_> {
    fn count(&self) -> u64 {
        self.set.as_ref().map_or(0, |set| set.head.count)
    }

    /// The weighted score. NaN if an infinite score has weight 0.
    fn score(&self, stored: &Stored) -> Answer<f64> {
        let is_sorted = self.set.as_ref().is_some_and(|set| set.kind == Kind::SortedSet);
        let score = if is_sorted { decode(&stored.value)? } else { 1.0 };
        Ok(score * self.weight)
    }

    fn score_of(&self, keys: &mut Keyspace, member: &[u8]) -> Answer<Option<f64>> {
        let Some(set) = &self.set else { return Ok(None) };
        let stored = keys.get_element(set, member)?;
        stored.map(|stored| self.score(&stored)).transpose()
    }
}

/// A cursor over an input, always positioned on a member until it is exhausted.
struct Walk {
    cursor: Option<Box<dyn Cursor>>,
}

impl Walk {
    fn new(keys: &mut Keyspace, source: &Source<'_>) -> Answer<Self> {
        let Some(set) = &source.set else { return Ok(Self { cursor: None }) };
        let cursor = super::elements::walk(keys, set, &[])?;
        let mut walk = Self { cursor: Some(cursor) };
        walk.advance()?;
        Ok(walk)
    }

    fn advance(&mut self) -> Answer<()> {
        if let Some(cursor) = &mut self.cursor
            && !cursor.advance()?
        {
            self.cursor = None;
        }
        Ok(())
    }

    fn member(&self) -> Option<&[u8]> {
        self.cursor.as_ref().map(|cursor| part_of(cursor.key()))
    }

    /// If the cursor is on `member`, returns its score and advances.
    fn take(&mut self, source: &Source<'_>, member: &[u8]) -> Answer<Option<f64>> {
        let Some(cursor) = &self.cursor else { return Ok(None) };
        if part_of(cursor.key()) != member {
            return Ok(None);
        }
        let score = source.score(&cursor.entry()?)?;
        self.advance()?;
        Ok(Some(score))
    }

    /// Advances to the first member that is not below `member`.
    fn seek(&mut self, member: &[u8]) -> Answer<()> {
        while self.member().is_some_and(|at| at < member) {
            self.advance()?;
        }
        Ok(())
    }
}

/// Calls `each` for every member and score of the result, in byte order, until it returns `false`.
///
/// # Errors
/// A storage operation or `each` failed.
pub fn combine(
    keys: &mut Keyspace,
    how: Combine,
    aggregate: Aggregate,
    mut sources: Vec<Source<'_>>,
    mut each: impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    if how != Combine::Diff {
        // Smallest input first. This also determines the order in which scores are summed.
        sources.sort_by_key(Source::count);
    }
    keys.charge_walks(sources.iter().filter_map(|source| source.set.as_ref()))?;
    let Some((first, others)) = sources.split_first() else { return Ok(()) };
    let largest = others.iter().map(Source::count).max().unwrap_or(0);

    if how == Combine::Union {
        keys.budget().expect_rows(sources.iter().map(Source::count).sum())?;
        return union(keys, aggregate, &sources, &mut each);
    }
    if how == Combine::Inter && first.count() == 0 {
        return Ok(());
    }

    let by_lookups = first.count().saturating_mul(STEPS_OF_A_LOOK) < largest;
    let mut leader = Walk::new(keys, first)?;
    let mut walks = Vec::new();
    if !by_lookups {
        for other in others {
            walks.push(Walk::new(keys, other)?);
        }
    }

    while let Some(member) = leader.member() {
        let member = member.to_vec();
        let mut score = number(leader.take(first, &member)?.unwrap_or_default());
        let mut is_in = true;
        for (at, other) in others.iter().enumerate() {
            let found = match walks.get_mut(at) {
                Some(walk) => {
                    walk.seek(&member)?;
                    walk.take(other, &member)?
                }
                None => other.score_of(keys, &member)?,
            };
            is_in = found.is_some() == (how == Combine::Inter);
            if !is_in {
                break;
            }
            if let Some(found) = found {
                score = aggregate.of(score, found);
            }
        }

        if is_in && !each(keys, &member, score)? {
            return Ok(());
        }
    }
    Ok(())
}

fn union(
    keys: &mut Keyspace,
    aggregate: Aggregate,
    sources: &[Source<'_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let mut walks = Vec::with_capacity(sources.len());
    for source in sources {
        walks.push(Walk::new(keys, source)?);
    }

    while let Some(member) = walks.iter().filter_map(Walk::member).min() {
        let member = member.to_vec();
        let mut score: Option<f64> = None;
        for (walk, source) in walks.iter_mut().zip(sources) {
            if let Some(found) = walk.take(source, &member)? {
                let found = number(found);
                score = Some(score.map_or(found, |score| aggregate.of(score, found)));
            }
        }
        if !each(keys, &member, score.unwrap_or_default())? {
            return Ok(());
        }
    }
    Ok(())
}
