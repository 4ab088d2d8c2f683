//! The compaction picker.
//!
//! A pure function of a version, a busy set, a time and options.
//!
//! # Why the source invariant survives
//! For one key, seqs fall from each source to the next: level 0 (by seq), ingest 1, level 1, ingest 2, ... A
//! choice takes data of key range R from level set `from` to a deeper level set `to`. It keeps the invariant
//! if no source between the two, and none at `to`, is left with data of R older than what moves:
//! - *Within the source set* (level 0 or an ingest set): an input pulls in every overlapping table that may
//!   hold a lower seq, i.e. whose `seq_min` is below the input's `seq_max` ([`add_older_overlaps`]).
//! - *Between*: a target below another level is taken only if the levels between hold nothing of R
//!   ([`Picker::level0_target`]); from level n it is level n + 1, and between them stands ingest n + 1, whose
//!   overlapping tables come along, closed as above.
//! - *At the target*: every table of the level that overlaps the hull of all inputs is an input.
//! - *In flight*: an input of a running compaction is never an input, and [`BusySet::allows_move`] refuses a
//!   choice when a running one will put data of R between `from` and `to`, or into the same sorted level.
//!
//! Newer data that is not compacted (newer tables of the set, or ingest n above level n) remains above `to`.
//! The key range grows only through tables at `to`, and anything above them in the added part is newer.
//!
//! # Termination
//! Each choice moves data deeper, merges several tables of one set into one, splits a table into pieces
//! that need no split, or rewrites a table to drop entries that no lower level or snapshot needs. A rewrite
//! resets the table's scan skip count.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use nokv_formats::{KeyRef, Seq, TableMeta};

use super::busy::BusySet;
use super::choice::{Choice, Input, LevelSet, PickOptions, Reason};
use super::cuts::is_too_wide;
use super::garbage::{Garbage, stored_bytes};
use super::heat::LevelHeat;
use super::score::{Scores, scores};
use super::tiers::neighbours_to_merge;
use crate::level::{Source, TableInfo, Version, range_of};
use crate::limits::LEVELS;
use crate::sizes::sum;

pub(super) mod at_close;
mod reclaim;
mod small_tables;

const LAST: u8 = LEVELS as u8 - 1;
/// Level 0 is merged with itself while its compaction would read this many times its size from below.
const LEVEL0_OVERLAP_MAX: u64 = 8;

/// Runtime inputs to the picker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pressure {
    /// The time at which expiry is judged, in Unix milliseconds: the engine's, or that of the oldest
    /// snapshot.
    pub now_ms: u64,
    /// Seq of the oldest snapshot; [`Seq::MAX`] if there is none. Newer tombstones cannot be dropped yet.
    pub oldest_snapshot: Seq,
    /// Writes are stalled on level 0, so prefer a trivial move to a merge.
    pub writers_wait: bool,
    /// The distribution of hot keys.
    pub heat: LevelHeat,
}

/// Chooses the next compaction from metadata alone. The engine also samples tables, and splits the wide ones.
pub fn pick<T: TableInfo>(
    version: &Version<T>,
    busy: &BusySet,
    pressure: &Pressure,
    opts: &PickOptions,
) -> Choice {
    let picker = Picker { splits: false, ..Picker::new(version, busy, opts).heated(&pressure.heat) };
    let reclaim = || {
        let garbage = Garbage::guess(version, pressure.now_ms);
        picker.reclaim(pressure, opts.dead_percent, &garbage, &|_| true)
    };
    picker
        .most_urgent(pressure)
        .or_else(reclaim)
        .or_else(|| picker.for_scans(pressure))
        .unwrap_or(Choice::Idle)
}

/// Picks the next step of a manual compaction of `range` down to the deepest level in use. Returns
/// [`Choice::Idle`] when done or when blocked by running compactions. Tables entirely newer than `up_to` are
/// included only where overlap requires it, so it terminates under continuous writes.
pub fn pick_range<T: TableInfo>(
    version: &Version<T>,
    busy: &BusySet,
    range: &RangeInclusive<KeyRef<'_>>,
    up_to: Seq,
    opts: &PickOptions,
) -> Choice {
    Picker { splits: false, ..Picker::new(version, busy, opts) }.range(range, up_to)
}

pub(crate) struct Picker<'a, T> {
    version: &'a Version<T>,
    busy: &'a BusySet,
    opts: &'a PickOptions,
    scores: Scores,
    /// Whether the caller cuts its outputs at [`super::cuts::overlap_cuts`], so that a rewrite splits a wide
    /// table.
    splits: bool,
}

fn overlap(meta: &TableMeta, smallest: KeyRef<'_>, largest: KeyRef<'_>) -> bool {
    meta.props.smallest.as_ref() <= largest && smallest <= meta.props.largest.as_ref()
}

fn tables_overlap(a: &TableMeta, b: &TableMeta) -> bool {
    overlap(a, b.props.smallest.as_ref(), b.props.largest.as_ref())
}

/// The key range that spans all `tables`; `None` if there are none.
fn key_span<'a>(tables: &[&'a TableMeta]) -> Option<(KeyRef<'a>, KeyRef<'a>)> {
    let smallest = tables.iter().map(|meta| meta.props.smallest.as_ref()).min()?;
    let largest = tables.iter().map(|meta| meta.props.largest.as_ref()).max()?;
    Some((smallest, largest))
}

/// Adds to `taken` every table of `set` that overlaps one of them and may hold a lower seq, until there is
/// none.
fn add_older_overlaps<'a>(set: &[&'a TableMeta], taken: &mut Vec<&'a TableMeta>) {
    let mut at = 0;
    while let Some(table) = taken.get(at).copied() {
        for other in set {
            let older = other.props.seq_min < table.props.seq_max;
            if older && tables_overlap(other, table) && !taken.iter().any(|meta| meta.id == other.id) {
                taken.push(other);
            }
        }
        at += 1;
    }
}

impl<'a, T: TableInfo> Picker<'a, T> {
    pub(crate) fn new(version: &'a Version<T>, busy: &'a BusySet, opts: &'a PickOptions) -> Self {
        Self { version, busy, opts, scores: scores(version, busy, opts), splits: true }
    }

    pub(crate) fn heated(self, heat: &LevelHeat) -> Self {
        Self { scores: self.scores.heated(heat), ..self }
    }

    /// See [`pick_range`].
    pub(crate) fn range(&self, range: &RangeInclusive<KeyRef<'_>>, up_to: Seq) -> Choice {
        let in_use = |n: &u8| self.version.levels()[usize::from(*n)].file_bytes() > 0;
        let bottom = (1..=LAST).rev().find(in_use).unwrap_or(self.scores.base_level);
        let hits =
            |meta: &TableMeta| meta.props.seq_min <= up_to && overlap(meta, *range.start(), *range.end());

        for n in 0..=bottom {
            let level = &self.version.levels()[usize::from(n)];
            for ingest in [true, false] {
                let level_set = LevelSet { level: n, ingest };
                let set = if ingest { &level.ingest } else { &level.tables };
                if !set.iter().any(|table| hits(table.meta())) || (n == bottom && !ingest) {
                    continue;
                }
                let choice = match (n, ingest) {
                    (0, _) | (_, true) => self.drain(level_set, Reason::Manual, hits),
                    _ => set
                        .iter()
                        .filter(|table| hits(table.meta()))
                        .find_map(|table| self.push_down(n, table.meta(), Reason::Manual)),
                };
                // Finish upper levels first, or the lower ones would need a second compaction.
                return choice.unwrap_or(Choice::Idle);
            }
        }
        Choice::Idle
    }

    /// A compaction for the level or ingest set that is furthest over its limit.
    pub(crate) fn most_urgent(&self, pressure: &Pressure) -> Option<Choice> {
        self.urgent(pressure).next()
    }

    /// A compaction for each level and ingest set that is over its limit, the most urgent first.
    pub(crate) fn urgent(&self, pressure: &Pressure) -> impl Iterator<Item = Choice> {
        let mut wants: Vec<(u64, LevelSet)> = Vec::new();
        for n in 0..=LAST {
            let at = usize::from(n);
            wants.push((self.scores.level[at], LevelSet { level: n, ingest: false }));
            wants.push((self.scores.ingest[at], LevelSet { level: n, ingest: true }));
        }
        // Scores are thousandths of the limit.
        wants.retain(|(score, _)| *score >= 1000);
        // Highest score first. Ties go to the upper level, which is the one that stalls writers.
        wants.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(&b.1)));
        wants
            .into_iter()
            .filter_map(move |(score, level_set)| self.pick_for_level(level_set, score, pressure))
    }

    /// Picks a compaction of the oldest tables of level 0, whatever the level's score.
    pub(crate) fn drain_level0(&self) -> Option<Choice> {
        self.drain(LevelSet { level: 0, ingest: false }, Reason::LevelZero, |_| true)
    }

    fn set(&self, level_set: LevelSet) -> Vec<&'a TableMeta> {
        let level = &self.version.levels()[usize::from(level_set.level)];
        let set = if level_set.ingest { &level.ingest } else { &level.tables };
        set.iter().map(TableInfo::meta).collect()
    }

    /// Picks a compaction that lowers the score of `level_set`.
    fn pick_for_level(&self, level_set: LevelSet, score: u64, pressure: &Pressure) -> Option<Choice> {
        match level_set {
            LevelSet { level: 0, .. } => {
                let merge = || self.drain(level_set, Reason::LevelZero, |_| true);
                // A move costs nothing, so it comes first when writers wait.
                if pressure.writers_wait {
                    self.move_to_ingest().or_else(merge)
                } else {
                    self.merge_level0().or_else(merge).or_else(|| self.move_to_ingest())
                }
            }
            LevelSet { ingest: true, .. } => {
                self.drain(level_set, Reason::IngestFull, |_| true).or_else(|| {
                    if score >= self.opts.ingest_merge_score { self.merge_ingest(level_set) } else { None }
                })
            }
            LevelSet { level, .. } => {
                let mut seeds = self.set(level_set);
                seeds.retain(|meta| !self.busy.holds(meta.id));
                // Prefer the table that rewrites the fewest bytes below it for each byte that it moves down.
                seeds.sort_by_cached_key(|meta| (self.overlap_per_mille(level + 1, meta), meta.id));
                let push = seeds.iter().find_map(|meta| self.push_down(level, meta, Reason::LevelFull));
                // The excess may be entirely in the ingest set.
                push.or_else(|| self.drain(LevelSet { level, ingest: true }, Reason::LevelFull, |_| true))
            }
        }
    }

    /// Merges small tables of level 0 with each other. Early flushes leave such tables, and each few of them
    /// would otherwise rewrite the whole base level. The inputs are neighbours by age, so the output takes
    /// their place.
    fn merge_level0(&self) -> Option<Choice> {
        let level0 = LevelSet { level: 0, ingest: false };
        let set = self.set(level0);
        // Ingested tables can share a seq, and a merged table may not.
        let is_free = set.iter().all(|meta| !self.busy.holds(meta.id) && meta.global_seq.is_none());
        if !is_free || set.len() < self.opts.l0_tables {
            return None;
        }

        let (smallest, largest) = key_span(&set)?;
        let target = self.level0_target(smallest, largest);
        let range = smallest..=largest;
        let below = || self.version.levels()[usize::from(target)].overlapping(target, &range);
        let limit =
            sum(below().map(|table| table.meta().file_bytes)).min(self.opts.base_bytes) / LEVEL0_OVERLAP_MAX;
        let bytes = self.scores.level_bytes[0];
        let values = self.scores.value_bytes[0];

        // Level 0 is no longer small beside the data below it, so a merge into that data is worth its cost.
        if bytes > limit || bytes.saturating_add(values) > sum(below().map(stored_bytes)) / LEVEL0_OVERLAP_MAX
        {
            return None;
        }

        let sizes: Vec<u64> = set.iter().map(|meta| meta.file_bytes).collect();
        let inputs = set.get(neighbours_to_merge(&sizes, limit)?)?;
        Some(merge(inputs.iter().map(|meta| (level0, *meta)).collect(), level0, Reason::LevelZero))
    }

    /// Bytes of level `n` that a merge of `meta` into it rewrites, in thousandths of its own.
    fn overlap_per_mille(&self, n: u8, meta: &TableMeta) -> u64 {
        let Some(level) = self.version.levels().get(usize::from(n)) else { return u64::MAX };
        let range = meta.props.smallest.as_ref()..=meta.props.largest.as_ref();
        let below = level.overlapping(n, &range).chain(level.overlapping_ingest(&range));
        let bytes: u64 = below.map(|table| table.meta().file_bytes).sum();
        bytes.saturating_mul(1000) / meta.file_bytes.max(1)
    }

    /// The level that data of this range goes to from level 0: the base level, or one above it that holds
    /// some of the range.
    fn level0_target(&self, smallest: KeyRef<'_>, largest: KeyRef<'_>) -> u8 {
        let holds = |n: &u8| {
            let level = &self.version.levels()[usize::from(*n)];
            level.ingest.iter().chain(&*level.tables).any(|t| overlap(t.meta(), smallest, largest))
        };
        (1..self.scores.base_level).find(holds).unwrap_or(self.scores.base_level)
    }

    /// Picks tables of level 0 or an ingest set that match `wanted` for compaction, oldest first.
    fn drain(&self, from: LevelSet, reason: Reason, wanted: impl Fn(&TableMeta) -> bool) -> Option<Choice> {
        // Ingest sets have a concurrency limit. Level 0 is limited only by key overlap.
        if from.ingest && self.busy.running_in(self.version, from) >= self.opts.ingest_parallel.max(1) {
            return None;
        }
        let set = self.set(from);
        (0..set.len()).rev().find_map(|seed| {
            let meta = set.get(seed)?;
            if !wanted(meta) {
                return None;
            }
            let taken = self.expand_seed(&set, seed)?;
            let (smallest, largest) = key_span(&taken)?;
            let level = if from.level == 0 { self.level0_target(smallest, largest) } else { from.level };
            self.merge_into(from, taken, level, reason)
        })
    }

    /// Expands `seed` with the older tables it requires, then with newer overlapping ones up to
    /// `input_bytes`. `set` is ordered newest first. `None` if a required table is busy.
    fn expand_seed(&self, set: &[&'a TableMeta], seed: usize) -> Option<Vec<&'a TableMeta>> {
        let mut taken = Vec::from([*set.get(seed)?]);
        add_older_overlaps(set, &mut taken);
        if taken.iter().any(|meta| self.busy.holds(meta.id)) {
            return None;
        }

        // Oldest first, so that an excluded table also excludes the newer ones that depend on it.
        for meta in set.iter().take(seed).rev() {
            let bytes: u64 = taken.iter().map(|t| t.file_bytes).sum();
            let (smallest, largest) = key_span(&taken)?;
            if bytes >= self.opts.input_bytes {
                break;
            }
            if !overlap(meta, smallest, largest) || taken.iter().any(|t| t.id == meta.id) {
                continue;
            }
            let mut more = taken.clone();
            more.push(meta);
            add_older_overlaps(set, &mut more);
            if !more.iter().any(|t| self.busy.holds(t.id)) {
                taken = more;
            }
        }

        Some(taken)
    }

    /// Picks a compaction of a table from level `n` >= 1 into level `n + 1`, or the split that must come
    /// first.
    fn push_down(&self, n: u8, meta: &'a TableMeta, reason: Reason) -> Option<Choice> {
        if n >= LAST || self.busy.holds(meta.id) {
            return None;
        }
        let from = LevelSet { level: n, ingest: false };
        if self.splits && is_too_wide(self.version, n, range_of(meta), self.opts) {
            return self.rewrite(from, meta, reason);
        }
        let taken = if reason == Reason::LevelFull { self.with_enclosed(n, meta) } else { Vec::from([meta]) };
        self.merge_into(from, taken, n + 1, reason)
    }

    /// `seed`, and other tables of level `n` that lie within the tables below it, up to the size of those.
    /// Sorted input leaves many small tables above one large one, and each would otherwise rewrite it.
    fn with_enclosed(&self, n: u8, seed: &'a TableMeta) -> Vec<&'a TableMeta> {
        let mut taken = Vec::from([seed]);
        let next = &self.version.levels()[usize::from(n) + 1];
        let below = Vec::from_iter(next.overlapping(n + 1, &range_of(seed)).map(TableInfo::meta));
        let Some((smallest, largest)) = key_span(&below) else { return taken };

        let bytes_max = sum(below.iter().map(|meta| meta.file_bytes)).min(self.opts.input_bytes);
        let mut bytes = seed.file_bytes;
        let level = &self.version.levels()[usize::from(n)];
        for meta in level.overlapping(n, &(smallest..=largest)).map(TableInfo::meta) {
            let is_enclosed =
                smallest <= meta.props.smallest.as_ref() && meta.props.largest.as_ref() <= largest;
            let fits = bytes.saturating_add(meta.file_bytes) <= bytes_max;
            if is_enclosed && fits && meta.id != seed.id && !self.busy.holds(meta.id) {
                bytes += meta.file_bytes;
                taken.push(meta);
            }
        }
        taken
    }

    /// Builds a compaction of `taken` from `from` into level `to`, adding the overlapping tables there.
    fn merge_into(
        &self,
        from: LevelSet,
        taken: Vec<&'a TableMeta>,
        to: u8,
        reason: Reason,
    ) -> Option<Choice> {
        let to_set = LevelSet { level: to, ingest: false };
        let mut inputs: Vec<(LevelSet, &TableMeta)> = taken.iter().map(|meta| (from, *meta)).collect();
        let mut all = taken;
        let ingest_set = LevelSet { level: to, ingest: true };

        // The target's ingest set is read before the target. Older entries left there would hide the output.
        if from != ingest_set {
            let set = self.set(ingest_set);
            let (smallest, largest) = key_span(&all)?;
            let mut along: Vec<_> = set.iter().copied().filter(|m| overlap(m, smallest, largest)).collect();
            add_older_overlaps(&set, &mut along);
            inputs.extend(along.iter().map(|meta| (ingest_set, *meta)));
            all.extend(along);
        }

        let (smallest, largest) = key_span(&all)?;
        let level = &self.version.levels()[usize::from(to)];
        let below: Vec<_> = level.overlapping(to, &(smallest..=largest)).map(TableInfo::meta).collect();
        inputs.extend(below.iter().map(|meta| (to_set, *meta)));
        all.extend(below);

        let (smallest, largest) = key_span(&all)?;
        if all.iter().any(|meta| self.busy.holds(meta.id))
            || !self.busy.allows_move(from, to_set, smallest, largest)
        {
            return None;
        }

        Some(match inputs.as_slice() {
            // Nothing at the target overlaps the table, so a manifest edit is enough.
            [(_, only)] => Choice::Move { tables: Vec::from([only.id]), from, to: to_set },
            _ => merge(inputs, to_set, reason),
        })
    }

    /// Trivially moves the oldest level-0 tables into an ingest set.
    fn move_to_ingest(&self) -> Option<Choice> {
        if !self.opts.use_ingest {
            return None;
        }

        let from = LevelSet { level: 0, ingest: false };
        let set = self.set(from);
        let seed = set.iter().rposition(|meta| !self.busy.holds(meta.id))?;
        let mut taken = Vec::from([*set.get(seed)?]);
        add_older_overlaps(&set, &mut taken);
        let to = self.ingest_target(from, &taken)?;

        // More of them, the oldest first, as long as they go to the same level set.
        for meta in set.iter().take(seed).rev() {
            if taken.len() >= self.opts.ingest_batch {
                break;
            }
            if taken.iter().any(|t| t.id == meta.id) {
                continue;
            }
            let mut more = taken.clone();
            more.push(meta);
            add_older_overlaps(&set, &mut more);
            if more.len() > self.opts.ingest_batch || self.ingest_target(from, &more) != Some(to) {
                break;
            }
            taken = more;
        }

        Some(Choice::Move { tables: taken.iter().map(|meta| meta.id).collect(), from, to })
    }

    /// The ingest set that `taken`, a closed part of level 0, may move into now.
    fn ingest_target(&self, from: LevelSet, taken: &[&TableMeta]) -> Option<LevelSet> {
        let (smallest, largest) = key_span(taken)?;
        let to = LevelSet { level: self.level0_target(smallest, largest), ingest: true };
        // Cap the set's size, or reads would probe as many tables as in level 0.
        let set = self.set(to);
        let waiting = set.iter().filter(|meta| !self.busy.holds(meta.id)).count();
        let full = waiting >= self.opts.ingest_tables.max(1).saturating_mul(4);
        let free = !full
            && !taken.iter().any(|meta| self.busy.holds(meta.id))
            && self.busy.allows_move(from, to, smallest, largest);
        free.then_some(to)
    }

    /// Merges adjacent tables of an ingest set, oldest first. The run stops at a busy table, because the
    /// output's seqs must not straddle those of an overlapping table. Nor may they straddle a table of level
    /// 0, which can still join the set, and would be read after the output.
    fn merge_ingest(&self, level_set: LevelSet) -> Option<Choice> {
        if self.busy.running_in(self.version, level_set) >= self.opts.ingest_parallel.max(1) {
            return None;
        }
        let set = self.set(level_set);
        let level0 =
            self.version.levels()[0].tables.last().map_or(Seq::MAX, |oldest| oldest.meta().props.seq_max);
        let mut bytes = 0u64;
        let free = set.iter().rev().skip_while(|meta| self.busy.holds(meta.id));
        let within = free.take_while(|meta| {
            bytes = bytes.saturating_add(meta.file_bytes);
            bytes <= self.opts.input_bytes && !self.busy.holds(meta.id) && meta.props.seq_max < level0
        });
        let mut inputs: Vec<_> = within.map(|meta| (level_set, *meta)).collect();
        let end = set.iter().rposition(|meta| !self.busy.holds(meta.id))? + 1;
        while !inputs.is_empty() && !may_start_run(&set, end - inputs.len()) {
            inputs.pop();
        }
        // Rewriting a single table would not reduce the number that a read probes.
        if inputs.len() < 2 {
            return None;
        }
        Some(merge(inputs, level_set, Reason::IngestMerge))
    }

    /// Takes a table one step down, or rewrites it if nothing is below it.
    fn push_down_or_rewrite(&self, source: &Source<'a, T>, reason: Reason) -> Option<Choice> {
        let meta = source.table.meta();
        let level_set = LevelSet { level: source.level, ingest: source.ingest };
        if source.level == 0 || source.ingest {
            self.drain(level_set, reason, |other| tables_overlap(other, meta))
        } else if self.is_lowest(source.level, meta) {
            self.rewrite(level_set, meta, reason)
        } else {
            self.push_down(source.level, meta, reason)
        }
    }

    /// Whether no deeper level overlaps the table.
    fn is_lowest(&self, level: u8, meta: &TableMeta) -> bool {
        self.version.sources_in(range_of(meta)).all(|source| source.level <= level)
    }

    fn rewrite(&self, level_set: LevelSet, meta: &TableMeta, reason: Reason) -> Option<Choice> {
        let smallest = meta.props.smallest.as_ref();
        let largest = meta.props.largest.as_ref();
        if !self.busy.allows_move(level_set, level_set, smallest, largest) {
            return None;
        }
        Some(merge(Vec::from([(level_set, meta)]), level_set, reason))
    }
}

/// Whether `set[start]` may be the newest input of a merge within an ingest set. The output takes its place, so
/// it must not share seqs with a table before it: that one could hide keys of the older inputs.
fn may_start_run(set: &[&TableMeta], start: usize) -> bool {
    set[..start].iter().all(|newer| newer.props.seq_min > set[start].props.seq_max)
}

fn merge(mut inputs: Vec<(LevelSet, &TableMeta)>, to: LevelSet, reason: Reason) -> Choice {
    inputs.sort_by(|(a, x), (b, y)| {
        let sorted = a.level > 0 && !a.ingest;
        let newest = (y.props.seq_max, y.id).cmp(&(x.props.seq_max, x.id));
        a.cmp(b).then(if sorted { x.props.smallest.cmp(&y.props.smallest) } else { newest })
    });
    let inputs =
        inputs.iter().map(|(p, meta)| Input { level: p.level, ingest: p.ingest, id: meta.id }).collect();
    Choice::Merge { inputs, to, reason }
}
