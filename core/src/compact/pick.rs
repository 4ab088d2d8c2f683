//! The compaction picker.
//!
//! A pure function of a version, a busy set, a time and options.
//!
//! # Why the source invariant survives
//! For one key, seqs fall from each source to the next: level 0 (by seq), ingest 1, level 1, ingest 2, ... A choice takes
//! data of key range R from level set `from` to a deeper level set `to`. It keeps the invariant if no source between the two, and
//! none at `to`, is left with data of R older than what moves:
//! - *Within the source set* (level 0 or an ingest set): an input pulls in every overlapping table that may hold a
//!   lower seq, i.e. whose `seq_min` is below the input's `seq_max` ([`close`]).
//! - *Between*: a target below another level is taken only if the levels between hold nothing of R
//!   ([`Picker::level0_target`]); from level n it is level n + 1, and between them stands ingest n + 1, whose
//!   overlapping tables come along, closed as above.
//! - *At the target*: every table of the level that overlaps the hull of all inputs is an input.
//! - *In flight*: an input of a running compaction is never an input, and [`BusySet::allows_move`] refuses a choice when
//!   a running one will put data of R between `from` and `to`, or into the same sorted level.
//!
//! Newer data that is not compacted (newer tables of the set, or ingest n above level n) remains above `to`. The
//! key range grows only through tables at `to`, and anything above them in the added part is newer.
//!
//! # Termination
//! Each choice moves data deeper, merges several tables of an ingest set into one, or rewrites a table to drop
//! expired entries or tombstones that no lower level or snapshot needs. A rewrite resets the table's scan skip
//! count.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use nokv_formats::{KeyRef, Seq, TableMeta};

use super::busy::BusySet;
use super::choice::{Choice, Input, LevelSet, PickOptions, Reason};
use super::heat::LevelHeat;
use super::score::{Scores, scores};
use crate::level::{Source, TableInfo, Version};
use crate::limits::LEVELS;

pub(super) mod at_close;

const LAST: u8 = LEVELS as u8 - 1;
/// Minimum number of dead keys that scans must skip in a table to trigger its compaction: about a millisecond of
/// work.
const SKIPPED_MIN: u64 = 16 << 10;
/// A scan's seek in one more cached table costs about as much as compacting this many bytes.
const SEEK_BYTES: u64 = 256;
/// Minimum number of such seeks to trigger a compaction, which also has a fixed cost.
const EXTRA_SEEKS_MIN: u64 = 16 << 10;

/// Runtime inputs to the picker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pressure {
    /// The time at which expiry is judged, in Unix milliseconds: the engine's, or that of the oldest snapshot.
    pub now_ms: u64,
    /// Seq of the oldest snapshot; [`Seq::MAX`] if there is none. Newer deletes cannot go yet.
    pub oldest_snapshot: Seq,
    /// Writes are stalled on level 0, so prefer a trivial move to a merge.
    pub writers_wait: bool,
    /// The distribution of hot keys.
    pub heat: LevelHeat,
}

/// Chooses the next compaction.
pub fn pick<T: TableInfo>(
    version: &Version<T>,
    busy: &BusySet,
    pressure: &Pressure,
    opts: &PickOptions,
) -> Choice {
    let scores = scores(version, busy, opts).heated(&pressure.heat);
    let picker = Picker { version, busy, opts, scores };
    picker.most_urgent(pressure).or_else(|| picker.reclaim(pressure)).unwrap_or(Choice::Idle)
}

/// Picks the next step of a manual compaction of `range` down to the deepest level in use. Returns [`Choice::Idle`]
/// when done or when blocked by running compactions. Tables entirely newer than `up_to` are included only where
/// overlap requires it, so it terminates under continuous writes.
pub fn pick_range<T: TableInfo>(
    version: &Version<T>,
    busy: &BusySet,
    range: &RangeInclusive<KeyRef<'_>>,
    up_to: Seq,
    opts: &PickOptions,
) -> Choice {
    let picker = Picker { version, busy, opts, scores: scores(version, busy, opts) };
    let in_use = |n: &u8| version.levels()[usize::from(*n)].file_bytes() > 0;
    let bottom = (1..=LAST).rev().find(in_use).unwrap_or(picker.scores.base_level);
    let hits = |meta: &TableMeta| meta.props.seq_min <= up_to && overlap(meta, *range.start(), *range.end());
    for n in 0..=bottom {
        let level = &version.levels()[usize::from(n)];
        for ingest in [true, false] {
            let level_set = LevelSet { level: n, ingest };
            let set = if ingest { &level.ingest } else { &level.tables };
            if !set.iter().any(|table| hits(table.meta())) || (n == bottom && !ingest) {
                continue;
            }
            let choice = match (n, ingest) {
                (0, _) | (_, true) => picker.drain(level_set, Reason::Manual, hits),
                _ => set
                    .iter()
                    .filter(|table| hits(table.meta()))
                    .find_map(|table| picker.push_down(n, table.meta(), Reason::Manual)),
            };
            // Finish upper levels first, or the lower ones would need a second compaction.
            return choice.unwrap_or(Choice::Idle);
        }
    }
    Choice::Idle
}

struct Picker<'a, T> {
    version: &'a Version<T>,
    busy: &'a BusySet,
    opts: &'a PickOptions,
    scores: Scores,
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

/// Adds to `taken` every table of `set` that overlaps one of them and may hold a lower seq, until there is none.
fn close<'a>(set: &[&'a TableMeta], taken: &mut Vec<&'a TableMeta>) {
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
    /// A compaction for the level or ingest set that is furthest over its limit.
    fn most_urgent(&self, pressure: &Pressure) -> Option<Choice> {
        let mut wants: Vec<(u64, LevelSet)> = Vec::new();
        for n in 0..=LAST {
            let at = usize::from(n);
            wants.push((self.scores.level[at], LevelSet { level: n, ingest: false }));
            wants.push((self.scores.ingest[at], LevelSet { level: n, ingest: true }));
        }
        wants.retain(|(score, _)| *score >= 1000);
        // Highest score first. Ties go to the upper level, which is the one that stalls writers.
        wants.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(&b.1)));
        wants.iter().find_map(|(score, level_set)| self.pick_for_level(*level_set, *score, pressure))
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
                    merge().or_else(|| self.move_to_ingest())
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
                seeds.sort_by_key(|meta| (self.overlap_per_mille(level + 1, meta), meta.id));
                let push = seeds.iter().find_map(|meta| self.push_down(level, meta, Reason::LevelFull));
                // The excess may be entirely in the ingest set.
                push.or_else(|| self.drain(LevelSet { level, ingest: true }, Reason::LevelFull, |_| true))
            }
        }
    }

    /// Bytes of level `n` that a merge of `meta` into it rewrites, in thousandths of its own.
    fn overlap_per_mille(&self, n: u8, meta: &TableMeta) -> u64 {
        let Some(level) = self.version.levels().get(usize::from(n)) else { return u64::MAX };
        let range = meta.props.smallest.as_ref()..=meta.props.largest.as_ref();
        let below = level.overlapping(n, &range).chain(level.overlapping_ingest(&range));
        let bytes: u64 = below.map(|table| table.meta().file_bytes).sum();
        bytes.saturating_mul(1000) / meta.file_bytes.max(1)
    }

    /// The level that data of this range goes to from level 0: the base level, or one above it that holds some of
    /// the range.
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
            let taken = self.take(&set, seed)?;
            let (smallest, largest) = key_span(&taken)?;
            let level = if from.level == 0 { self.level0_target(smallest, largest) } else { from.level };
            self.merge_into(from, taken, level, reason)
        })
    }

    /// Expands `seed` with the older tables it requires, then with newer overlapping ones up to `input_bytes`.
    /// `set` is ordered newest first. `None` if a required table is busy.
    fn take(&self, set: &[&'a TableMeta], seed: usize) -> Option<Vec<&'a TableMeta>> {
        let mut taken = Vec::from([*set.get(seed)?]);
        close(set, &mut taken);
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
            close(set, &mut more);
            if !more.iter().any(|t| self.busy.holds(t.id)) {
                taken = more;
            }
        }
        Some(taken)
    }

    /// Picks a compaction of a table from level `n` >= 1 into level `n + 1`.
    fn push_down(&self, n: u8, meta: &'a TableMeta, reason: Reason) -> Option<Choice> {
        if n >= LAST || self.busy.holds(meta.id) {
            return None;
        }
        self.merge_into(LevelSet { level: n, ingest: false }, Vec::from([meta]), n + 1, reason)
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
        if from != ingest_set {
            let set = self.set(ingest_set);
            let (smallest, largest) = key_span(&all)?;
            let mut along: Vec<_> = set.iter().copied().filter(|m| overlap(m, smallest, largest)).collect();
            close(&set, &mut along);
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
        close(&set, &mut taken);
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
            close(&set, &mut more);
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

    /// Merges adjacent tables of an ingest set, oldest first. The run stops at a busy table, because the output's
    /// seqs must not straddle those of an overlapping table.
    fn merge_ingest(&self, level_set: LevelSet) -> Option<Choice> {
        if self.busy.running_in(self.version, level_set) >= self.opts.ingest_parallel.max(1) {
            return None;
        }
        let set = self.set(level_set);
        let mut bytes = 0u64;
        let free = set.iter().rev().skip_while(|meta| self.busy.holds(meta.id));
        let within = free.take_while(|meta| {
            bytes = bytes.saturating_add(meta.file_bytes);
            bytes <= self.opts.input_bytes && !self.busy.holds(meta.id)
        });
        let inputs: Vec<_> = within.map(|meta| (level_set, *meta)).collect();
        if inputs.len() < 2 {
            return None;
        }
        Some(merge(inputs, level_set, Reason::IngestMerge))
    }

    /// Picks a compaction to reclaim expired and deleted entries, even in tables that no score selects.
    fn reclaim(&self, pressure: &Pressure) -> Option<Choice> {
        for source in self.version.sources() {
            let reason = self.reclaim_reason(source.level, source.table, pressure);
            let Some(reason) = reason.or_else(|| self.scan_reason(&source)) else { continue };
            let choice = self.push_down_or_rewrite(&source, reason);
            if choice.is_some() {
                return choice;
            }
        }
        None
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

    fn reclaim_reason(&self, level: u8, table: &T, pressure: &Pressure) -> Option<Reason> {
        let meta = table.meta();
        let props = &meta.props;
        // What a snapshot still sees would be written out again, and chosen again.
        if self.busy.holds(meta.id) || props.seq_max > pressure.oldest_snapshot {
            return None;
        }
        // Halfway through the expiry span, about half of evenly spread entries have expired. Each rewrite shortens
        // the span, which bounds the number of rewrites.
        let half = props.expiry_min + (props.expiry_max.saturating_sub(props.expiry_min)) / 2;
        if props.expiry_min != 0 && half <= pressure.now_ms {
            return Some(Reason::Expired);
        }
        // Ignore purges: one is kept while an expiring value needs it, so its table would be picked forever.
        let dead = props.deletes + props.range_deletes;
        let all = props.entries().saturating_add(props.range_deletes).max(1);
        let share = dead.saturating_mul(100) / all;
        if dead > 0 && share >= self.opts.dead_percent {
            return Some(Reason::Dead);
        }
        // Even a few clustered tombstones slow scans. Compact once scans have skipped as many entries as the
        // compaction would read.
        let expired = props.expiry_min != 0 && props.expiry_min <= pressure.now_ms;
        let steps = table.skipped();
        if steps < SKIPPED_MIN || (dead == 0 && !expired) {
            return None;
        }
        let reason = if dead > 0 { Reason::Dead } else { Reason::Expired };
        (u128::from(steps) >= self.with_those_below(all, level + 1, meta)).then_some(reason)
    }

    /// Takes a table down once scans have spent as much on seeks in it as its compaction would cost. A range that is
    /// scanned often thus becomes one sorted run, for at most twice the cost of the best choice.
    fn scan_reason(&self, source: &Source<'a, T>) -> Option<Reason> {
        let (meta, seeks) = (source.table.meta(), source.table.extra_seeks());
        if seeks < EXTRA_SEEKS_MIN || self.busy.holds(meta.id) {
            return None;
        }
        let (reason, below) = match (source.level, source.ingest) {
            (0, _) => (Reason::LevelZero, 1),
            (level, true) => (Reason::IngestFull, level),
            (level, false) if self.is_lowest(level, meta) => return None,
            (level, false) => (Reason::LevelFull, level + 1),
        };
        let spent = u128::from(seeks) * u128::from(SEEK_BYTES);
        (spent >= self.with_those_below(meta.file_bytes, below, meta)).then_some(reason)
    }

    /// Scales an `amount` of a table up to a merge with the first level from `level` on that overlaps it.
    fn with_those_below(&self, amount: u64, level: u8, meta: &TableMeta) -> u128 {
        let below = (level..=LAST).map(|n| self.overlap_per_mille(n, meta)).find(|overlap| *overlap > 0);
        u128::from(amount) * u128::from(below.unwrap_or(0).saturating_add(1000)) / 1000
    }

    /// Whether no deeper level overlaps the table.
    fn is_lowest(&self, level: u8, meta: &TableMeta) -> bool {
        let below = self.version.levels().iter().skip(usize::from(level) + 1);
        below.flat_map(|l| l.ingest.iter().chain(&*l.tables)).all(|other| !tables_overlap(other.meta(), meta))
    }

    fn rewrite(&self, level_set: LevelSet, meta: &TableMeta, reason: Reason) -> Option<Choice> {
        let (smallest, largest) = (meta.props.smallest.as_ref(), meta.props.largest.as_ref());
        if !self.busy.allows_move(level_set, level_set, smallest, largest) {
            return None;
        }
        Some(merge(Vec::from([(level_set, meta)]), level_set, reason))
    }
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
