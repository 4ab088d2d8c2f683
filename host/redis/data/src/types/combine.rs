//! Unions, intersections and differences of sets and sorted sets.
//!
//! Both types store members in byte order, so the inputs are merge-joined. If the driving input is much
//! smaller, its members are looked up in the others instead.

use nokv_core::formats::redis::Kind;

use super::join::{Merge, STEPS_OF_A_LOOK, Walk};
use super::zset::decode;
use crate::fail::Answer;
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

/// An input that exists.
#[derive(Clone, Copy)]
struct Input<'a, 'k> {
    set: &'a Collection<'k>,
    weight: f64,
}

impl Input<'_, '_> {
    /// Does a member's row hold its score? The members of a plain set have the score 1.
    fn has_scores(&self) -> bool {
        self.set.kind == Kind::SortedSet
    }

    /// The weighted score of the member that `walk` is on. NaN if an infinite score has weight 0.
    fn score_at(&self, walk: &Walk<'_, '_>) -> Answer<f64> {
        let row = if self.has_scores() { walk.entry()? } else { None };
        let score = row.map_or(Ok(1.0), |row| decode(&row.value))?;
        Ok(score * self.weight)
    }

    /// Looks up the weighted score of `member`.
    fn score_of(&self, keys: &mut Keyspace, member: &[u8]) -> Answer<Option<f64>> {
        let Some(row) = keys.get_element(self.set, member)? else { return Ok(None) };
        let score = if self.has_scores() { decode(&row.value)? } else { 1.0 };
        Ok(Some(score * self.weight))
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
    sources: Vec<Source<'_>>,
    mut each: impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let inputs =
        sources.iter().map(|source| Some(Input { set: source.set.as_ref()?, weight: source.weight }));
    join(keys, how, aggregate, inputs.collect(), &mut each)
}

/// As [`combine`], without scores. `None` is an empty set.
///
/// # Errors
/// A storage operation or `each` failed.
pub fn combine_members(
    keys: &mut Keyspace,
    how: Combine,
    sets: &[Option<Collection<'_>>],
    mut each: impl FnMut(&mut Keyspace, &[u8]) -> Answer<bool>,
) -> Answer<()> {
    let inputs = sets.iter().map(|set| Some(Input { set: set.as_ref()?, weight: 1.0 }));
    join(keys, how, Aggregate::Sum, inputs.collect(), &mut |keys, member, _| each(keys, member))
}

/// Chooses the cheapest way to the result. `None` stands for a missing key.
fn join(
    keys: &mut Keyspace,
    how: Combine,
    aggregate: Aggregate,
    inputs: Vec<Option<Input<'_, '_>>>,
    each: &mut impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let is_empty = match how {
        Combine::Inter => inputs.iter().any(Option::is_none),
        Combine::Diff => inputs.first().is_none_or(Option::is_none),
        Combine::Union => false,
    };
    if is_empty {
        return Ok(());
    }

    let mut inputs: Vec<_> = inputs.into_iter().flatten().collect();
    if how != Combine::Diff {
        // Smallest input first. This also determines the order in which scores are summed.
        inputs.sort_by_key(|input| input.set.head.count);
    }
    keys.charge_walks(inputs.iter().map(|input| input.set))?;
    let Some((first, others)) = inputs.split_first() else { return Ok(()) };

    let total: u64 = inputs.iter().map(|input| input.set.head.count).sum();
    let looks = first.set.head.count.saturating_mul(others.len() as u64);
    if how == Combine::Union {
        keys.budget().expect_rows(total)?;
        union(keys, aggregate, &inputs, each)
    } else if looks.saturating_mul(STEPS_OF_A_LOOK) <= total {
        by_lookups(keys, how, aggregate, first, others, each)
    } else if how == Combine::Inter {
        intersection(keys, aggregate, first, others, each)
    } else {
        difference(keys, first, others, each)
    }
}

/// Walks the first input and looks each member up in the others, for an intersection or a difference.
fn by_lookups(
    keys: &mut Keyspace,
    how: Combine,
    aggregate: Aggregate,
    first: &Input<'_, '_>,
    others: &[Input<'_, '_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let mut leader = Walk::new(keys, first.set)?;
    'members: while let Some(member) = leader.member() {
        let mut score = number(first.score_at(&leader)?);
        for other in others {
            match (how, other.score_of(keys, member)?) {
                (Combine::Inter, Some(found)) => score = aggregate.of(score, found),
                (Combine::Diff, None) => {}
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

fn intersection(
    keys: &mut Keyspace,
    aggregate: Aggregate,
    first: &Input<'_, '_>,
    others: &[Input<'_, '_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let mut leader = Walk::new(keys, first.set)?;
    let mut walks = open_walks(keys, others)?;
    'members: while let Some(member) = leader.member() {
        for walk in &mut walks {
            if !walk.seek(keys, member)? {
                leader.catch_up_with(keys, walk)?;
                continue 'members;
            }
        }

        let mut score = number(first.score_at(&leader)?);
        for (input, walk) in others.iter().zip(&walks) {
            score = aggregate.of(score, input.score_at(walk)?);
        }
        if !each(keys, member, score)? {
            break;
        }
        leader.advance()?;
    }
    Ok(())
}

fn difference(
    keys: &mut Keyspace,
    first: &Input<'_, '_>,
    others: &[Input<'_, '_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let mut leader = Walk::new(keys, first.set)?;
    let mut others = Merge::new(open_walks(keys, others)?);
    while let Some(member) = leader.member() {
        if !others.seek(keys, member)? && !each(keys, member, number(first.score_at(&leader)?))? {
            break;
        }
        leader.advance()?;
    }
    Ok(())
}

fn union(
    keys: &mut Keyspace,
    aggregate: Aggregate,
    inputs: &[Input<'_, '_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8], f64) -> Answer<bool>,
) -> Answer<()> {
    let mut all = Merge::new(open_walks(keys, inputs)?);
    let mut least = Vec::new();
    while let Some((member, ..)) = all.first() {
        member.clone_into(&mut least);
        let mut score: Option<f64> = None;
        while let Some((_, at, walk)) = all.first().filter(|(member, ..)| *member == least) {
            let found = number(inputs[at].score_at(walk)?);
            score = Some(score.map_or(found, |score| aggregate.of(score, found)));
            all.move_first(Walk::advance)?;
        }

        if !each(keys, &least, score.unwrap_or_default())? {
            break;
        }
    }
    Ok(())
}

fn open_walks<'a, 'k>(keys: &mut Keyspace, inputs: &[Input<'a, 'k>]) -> Answer<Vec<Walk<'a, 'k>>> {
    inputs.iter().map(|input| Walk::new(keys, input.set)).collect()
}
