//! The planner. Listing, verifying, restoring and pruning all ask it, so they agree.
//!
//! It reads no file. A caller describes what is stored, and reports each part that turns out to be damaged.
//! Times are in any one unit.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

/// A change file of a server that spans more milliseconds holds a downtime.
const DOWNTIME_MIN: u64 = 120_000;
/// Two chains can share up to this many milliseconds without a step of the clock.
const OVERLAP_MAX: u64 = 1000;

/// A backup of all data at one time.
#[derive(Debug, Clone, Copy)]
pub struct Base {
    pub chain: u64,
    pub at: u64,
    /// The number of the first change file that it may lack.
    pub first_changes: Option<u64>,
    /// It needs the base before it.
    pub is_incremental: bool,
    pub is_damaged: bool,
}

/// A change file. It continues the one with the previous number in its chain.
#[derive(Debug, Clone, Copy)]
pub struct Changes {
    pub chain: u64,
    pub number: u64,
    /// The changes are complete up to `from` without it, and up to `to` with it.
    pub from: u64,
    pub to: u64,
    /// It never had a predecessor.
    pub is_first: bool,
    pub is_damaged: bool,
}

/// An index into a [`Plan`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Base(usize),
    Changes(usize),
}

/// The parts that make up one moment, as indexes into a [`Plan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub base: usize,
    pub changes: Range<usize>,
}

/// Why a route has failed.
pub struct RouteError<E> {
    /// `None` if no other route would do better.
    pub damaged: Option<Part>,
    pub error: E,
}

impl<E> From<E> for RouteError<E> {
    fn from(error: E) -> Self {
        Self { damaged: None, error }
    }
}

/// What a prune has removed, or would remove.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pruned {
    pub bases: u64,
    pub files: u64,
    pub bytes: u64,
}

/// Everything at one address, in the order of writing.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    pub bases: Vec<Base>,
    pub changes: Vec<Changes>,
}

impl Changes {
    pub(crate) fn follows(&self, previous: &Self) -> bool {
        self.chain == previous.chain && self.number.checked_sub(1) == Some(previous.number)
    }
}

impl Plan {
    pub fn mark_damaged(&mut self, part: Part) {
        match part {
            Part::Base(index) => self.bases[index].is_damaged = true,
            Part::Changes(index) => self.changes[index].is_damaged = true,
        }
    }

    /// Whether a base and all that it needs are undamaged.
    pub fn is_usable(&self, base: usize) -> bool {
        self.bases[..=base]
            .iter()
            .rfind(|base| base.is_damaged || !base.is_incremental)
            .is_some_and(|base| !base.is_damaged)
    }

    /// The undamaged change files that follow a base without a gap.
    fn linked(&self, base: &Base) -> Range<usize> {
        let first = self
            .changes
            .binary_search_by_key(&(base.chain, base.first_changes), |file| (file.chain, Some(file.number)));
        let Ok(first) = first else { return 0..0 };
        let is_linked = |at: &usize| {
            !self.changes[*at].is_damaged
                && (*at == first || self.changes[*at].follows(&self.changes[at - 1]))
        };
        first..first + (first..self.changes.len()).take_while(is_linked).count()
    }

    fn usable_bases(&self) -> impl DoubleEndedIterator<Item = (usize, &Base)> {
        self.bases.iter().enumerate().filter(|(index, _)| self.is_usable(*index))
    }

    /// The last moment that was stored in the chain of `base`, from that base on.
    fn end_from(&self, base: &Base) -> u64 {
        let last = self.changes[..self.changes.partition_point(|file| file.chain <= base.chain)].last();
        last.filter(|file| file.chain == base.chain).map_or(base.at, |file| file.to.max(base.at))
    }

    /// The route to `at` from the newest base that has one. If a clock has stepped back, only the later
    /// chain counts.
    pub fn route(&self, at: u64) -> Option<Route> {
        let chain = self.bases.iter().rfind(|base| (base.at..=self.end_from(base)).contains(&at))?.chain;
        if self.chains_overlap() && self.is_false_downtime(chain, at) {
            return None;
        }
        self.usable_bases().rev().filter(|(_, base)| base.chain == chain && base.at <= at).find_map(
            |(index, base)| {
                let linked = self.linked(base);
                let changes = linked
                    .clone()
                    .find(|file| self.changes[*file].to >= at)
                    .map(|last| linked.start..last + 1);
                Some(Route { base: index, changes: changes.or((base.at == at).then_some(0..0))? })
            },
        )
    }

    /// A start with the clock ahead looks like a long downtime. It shows once a later chain begins in that time,
    /// and nothing is known of the rest of it.
    fn is_false_downtime(&self, chain: u64, at: u64) -> bool {
        let next = self.changes.partition_point(|file| (file.chain, file.to) <= (chain, at));
        self.changes.get(next).is_some_and(|file| {
            file.chain == chain
                && file.to.saturating_sub(file.from) > DOWNTIME_MIN
                && self.bases.iter().any(|base| base.chain > chain && (file.from..=at).contains(&base.at))
        })
    }

    /// Tries the routes to `at` until one has no damage. Returns `None` if there is no route at all.
    ///
    /// # Errors
    /// That of the last route.
    pub fn try_routes<T, E: std::fmt::Display>(
        &mut self,
        at: u64,
        mut follow: impl FnMut(Route) -> Result<T, RouteError<E>>,
    ) -> Result<Option<T>, E> {
        let mut damage = None;
        while let Some(route) = self.route(at) {
            if let Some(error) = &damage {
                tracing::warn!(%error, "a file of the backup is damaged; trying without it");
            }
            match follow(route) {
                Ok(done) => return Ok(Some(done)),
                Err(RouteError { damaged: None, error }) => return Err(error),
                Err(RouteError { damaged: Some(part), error }) => {
                    self.mark_damaged(part);
                    damage = Some(error);
                }
            }
        }
        damage.map_or(Ok(None), Err)
    }

    /// The times of the usable bases that can be restored. A later chain can hide one, even where it is
    /// damaged.
    pub fn base_times(&self) -> impl Iterator<Item = u64> {
        // A route walks the change files, so look for one only if a base can lack it.
        let all_have_routes = !self.chains_overlap();
        let times = self.usable_bases().map(|(_, base)| base.at);
        times.filter(move |at| all_have_routes || self.route(*at).is_some())
    }

    fn chains_overlap(&self) -> bool {
        !self.bases.is_sorted_by(|a, b| a.chain == b.chain || self.end_from(a) < b.at)
    }

    /// The times that change files lead to. Besides those, the [`Plan::base_times`] have a route.
    pub fn periods(&self) -> Vec<RangeInclusive<u64>> {
        let mut periods: Vec<RangeInclusive<u64>> = Vec::new();
        let mut chain = None;
        for (_, base) in self.usable_bases() {
            // Its files are the rest of those of the previous base.
            if chain.replace(base.chain) == Some(base.chain)
                && periods.last().is_some_and(|last| (*last.start()..*last.end()).contains(&base.at))
            {
                continue;
            }
            let Some(end) =
                self.changes[self.linked(base)].last().map(|file| file.to).filter(|end| *end >= base.at)
            else {
                continue;
            };
            match periods.last_mut() {
                Some(last) if last.contains(&base.at) => *last = *last.start()..=end.max(*last.end()),
                _ => periods.push(base.at..=end),
            }
        }
        self.without_hidden(periods)
    }

    /// A later chain hides the times that it shares with an earlier one, also where it is damaged.
    fn without_hidden(&self, periods: Vec<RangeInclusive<u64>>) -> Vec<RangeInclusive<u64>> {
        if !self.chains_overlap() {
            return periods;
        }
        // Between two of these times, all moments have a route or none has.
        let mut edges = BTreeSet::from_iter(self.bases.iter().flat_map(|base| {
            let linked = self.changes[self.linked(base)].last().map_or(base.at, |file| file.to.max(base.at));
            [base.at, linked.saturating_add(1), self.end_from(base).saturating_add(1)]
        }));
        let downtimes = self.changes.iter().filter(|file| file.to.saturating_sub(file.from) > DOWNTIME_MIN);
        edges.extend(downtimes.flat_map(|file| [file.from, file.to]));

        let mut visible = Vec::new();
        for period in periods {
            let mut start = None;
            for &at in [period.start()].into_iter().chain(edges.range(period.clone())) {
                if self.route(at).is_some() {
                    start.get_or_insert(at);
                } else {
                    visible.extend(start.take().map(|start| start..=at - 1));
                }
            }
            visible.extend(start.map(|start| start..=*period.end()));
        }
        visible
    }

    /// The times of each chain that a later one has too, because the clock has stepped back. Only a plan without the
    /// later chains has a route to them.
    pub fn repeated(&self) -> Vec<(u64, RangeInclusive<u64>)> {
        if !self.chains_overlap() {
            return Vec::new();
        }

        let mut repeated = Vec::new();
        for bases in self.bases.chunk_by(|a, b| a.chain == b.chain) {
            let chain = bases[0].chain;
            let changes = self.changes.iter().filter(|file| file.chain == chain).copied().collect();
            let alone = Self { bases: bases.to_vec(), changes };
            for times in alone.periods_and_lone_bases() {
                repeated.extend(self.shared_with_later(chain, &times).map(|shared| (chain, shared)));
            }
        }
        repeated
    }

    /// The periods, and then the time of each base that lies in none.
    fn periods_and_lone_bases(&self) -> Vec<RangeInclusive<u64>> {
        let periods = self.periods();
        let lone = self.base_times().filter(|at| !periods.iter().any(|period| period.contains(at)));
        periods.iter().cloned().chain(lone.map(|at| at..=at)).collect()
    }

    /// The part of `times` from the first to the last moment that a chain after `chain` has too.
    fn shared_with_later(&self, chain: u64, times: &RangeInclusive<u64>) -> Option<RangeInclusive<u64>> {
        let overlaps = |base: &&Base| {
            let starts_before_end = base.at.saturating_add(OVERLAP_MAX) < *times.end();
            base.chain > chain && starts_before_end && self.end_from(base) >= *times.start()
        };
        let first = self.bases.iter().filter(overlaps).map(|base| base.at).min()?;
        let last = self.bases.iter().filter(overlaps).map(|base| self.end_from(base)).max()?;
        Some(first.max(*times.start())..=last.min(*times.end()))
    }

    /// The last moment that was stored. After damage it may have no route.
    pub fn latest(&self) -> Option<u64> {
        self.bases.last().map(|base| self.end_from(base))
    }

    /// The change files whose predecessor is lost, although a base needs it.
    pub fn after_losses(&self) -> impl Iterator<Item = usize> {
        (0..self.changes.len()).filter(|&index| self.follows_loss(index))
    }

    fn follows_loss(&self, index: usize) -> bool {
        let file = &self.changes[index];
        let previous = self.changes[..index].last().filter(|previous| previous.chain == file.chain);
        if file.is_first || previous.is_some_and(|previous| file.follows(previous)) {
            return false;
        }

        // A file is missing before this one. If a base begins with this one and no earlier file is left, an
        // operator has deleted the old changes on purpose.
        let bases = || self.bases.iter().filter(|base| base.chain == file.chain);
        let was_pruned = previous.is_none() && bases().any(|base| base.first_changes == Some(file.number));
        bases().any(|base| match base.first_changes {
            Some(first) => first < file.number,
            // This base does not say which files it needs, so its time decides.
            None => !was_pruned && base.at < file.from,
        })
    }

    /// The oldest base that the moments from `cutoff` on need, if it is known. The caller verifies it before
    /// it prunes the bases before it, and the changes before its first.
    pub fn first_kept(&self, cutoff: u64) -> Option<usize> {
        // A base from a clock that was ahead does not stop pruning.
        let newest = self.bases.last()?.at;
        let old = self
            .bases
            .iter()
            .take_while(|base| base.at <= cutoff || (cutoff < newest && newest < base.at))
            .count();
        self.bases[..old]
            .iter()
            .rposition(|base| base.at <= cutoff && !base.is_incremental && !base.is_damaged)
    }
}

/// The time from which a retention period counts back, given the times of the bases in the order of writing.
/// A jump of more than two days may be a wrong clock, so it counts only after bases have gone on from there
/// for a day.
pub fn trusted_now_ms(bases_ms: impl Iterator<Item = u64>, now_ms: u64) -> u64 {
    const DAY_MS: u64 = 86_400_000;
    let times = Vec::from_iter(bases_ms.chain([now_ms]));
    let mut trusted = now_ms;
    let mut end = now_ms;
    for pair in times.windows(2).rev().filter(|pair| pair[1].saturating_sub(pair[0]) > 2 * DAY_MS) {
        // Weekly or monthly backups are all jumps, and must be pruned too.
        if end.abs_diff(pair[1]) >= DAY_MS || (trusted < now_ms && pair[1] - pair[0] < 100 * DAY_MS) {
            break;
        }
        trusted = trusted.saturating_sub(pair[1] - pair[0]);
        end = pair[0];
    }
    trusted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_chains_list_exactly_the_times_with_a_route() {
        for (second, damage) in (0..50).flat_map(|second| (0..64_u64).map(move |damage| (second, damage))) {
            let mut plan = Plan::default();
            for (chain, at, step) in [(0, 20, 10), (1, second, 3)] {
                let is_damaged = |part: u64| (damage >> (3 * chain + part)) & 1 == 1;
                plan.bases.push(Base {
                    chain,
                    at,
                    first_changes: Some(0),
                    is_incremental: false,
                    is_damaged: is_damaged(2),
                });
                plan.changes.extend((0..2).map(|number| {
                    let from = at + number * step;
                    Changes {
                        chain,
                        number,
                        from,
                        to: from + step,
                        is_first: number == 0,
                        is_damaged: is_damaged(number),
                    }
                }));
            }
            let periods = plan.periods();
            for at in 0..60 {
                let is_listed = periods.iter().any(|period| period.contains(&at))
                    || plan.base_times().any(|listed| listed == at);
                assert_eq!(is_listed, plan.route(at).is_some(), "{at}: {plan:?}");
            }
        }
    }
}
