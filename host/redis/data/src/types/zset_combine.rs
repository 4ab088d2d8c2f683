//! `ZUNION`, `ZINTER` and `ZDIFF` over sets and sorted sets.
//!
//! Both types store members in byte order, so the inputs are merge-joined. If the driving input is much
//! smaller, its members are looked up in the others instead.

use nokv_core::formats::redis::Kind;

use super::join::{STEPS_OF_A_LOOK, Walk};
use super::zset::decode;
use crate::fail::Answer;
use crate::store::backend::Stored;
use crate::store::keyspace::{Collection, Keyspace};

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

impl<'k> Source<'k> {
    fn count(&self) -> u64 {
        self.set.as_ref().map_or(0, |set| set.head.count)
    }

    /// The weighted score. NaN if an infinite score has weight 0.
    fn score(&self, stored: &Stored) -> Answer<f64> {
        let is_sorted = self.set.as_ref().is_some_and(|set| set.kind == Kind::SortedSet);
        let score = if is_sorted { decode(&stored.value)? } else { 1.0 };
        Ok(score * self.weight)
    }

    fn walk(&self, keys: &mut Keyspace) -> Answer<Walk<'_, 'k>> {
        Walk::new(keys, self.set.as_ref())
    }

    /// The weighted score of the member that `walk` is on.
    fn score_at(&self, walk: &Walk<'_, '_>) -> Answer<Option<f64>> {
        walk.entry()?.map(|stored| self.score(&stored)).transpose()
    }

    /// As [`Source::score_of`], by advancing `walk`.
    fn seek_score(&self, keys: &mut Keyspace, walk: &mut Walk<'_, '_>, member: &[u8]) -> Answer<Option<f64>> {
        if walk.seek(keys, member)? { self.score_at(walk) } else { Ok(None) }
    }

    fn score_of(&self, keys: &mut Keyspace, member: &[u8]) -> Answer<Option<f64>> {
        let Some(set) = &self.set else { return Ok(None) };
        let stored = keys.get_element(set, member)?;
        stored.map(|stored| self.score(&stored)).transpose()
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
    let mut leader = first.walk(keys)?;
    let mut walks = if by_lookups { Vec::new() } else { open_walks(keys, others)? };

    'members: while let Some(member) = leader.member() {
        let mut score = number(first.score_at(&leader)?.unwrap_or_default());
        for (at, other) in others.iter().enumerate() {
            let found = match walks.get_mut(at) {
                Some(walk) => other.seek_score(keys, walk, member)?,
                None => other.score_of(keys, member)?,
            };
            match (how, found, walks.get(at)) {
                (Combine::Inter, Some(found), _) => score = aggregate.of(score, found),
                (Combine::Diff, None, _) => {}
                (Combine::Inter, None, Some(walk)) => {
                    leader.catch_up_with(keys, walk)?;
                    continue 'members;
                }
                _ => {
                    leader.advance()?;
                    continue 'members;
                }
            }
        }

        if !each(keys, member, score)? {
            break;
        }
        leader.advance()?;
    }
    Ok(())
}

fn open_walks<'a, 'k>(keys: &mut Keyspace, sources: &'a [Source<'k>]) -> Answer<Vec<Walk<'a, 'k>>> {
    sources.iter().map(|source| source.walk(keys)).collect()
}

fn union(
    keys: &mut Keyspace,
    aggregate: Aggregate,
    sources: &[Source<'_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let mut walks = open_walks(keys, sources)?;
    while let Some(member) = walks.iter().filter_map(Walk::member).min() {
        let member = member.to_vec();
        let mut score: Option<f64> = None;
        for (walk, source) in walks.iter_mut().zip(sources) {
            if walk.member() == Some(&member)
                && let Some(found) = source.score_at(walk)?
            {
                walk.advance()?;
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
