//! The sources that a scan merges: the memtables of its view, then the sorted runs that overlap its range.
//!
//! A run names its tables by their place in the view, so a scan takes no reference to any table. It holds no
//! generic type either, so the next scan can reuse its memory.

use alloc::vec::Vec;
use core::ops::Range;

use nokv_formats::{EntryRef, KeyRef, Seq, Version};

use super::ScanRange;
use crate::access::budget::ReadTier;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::index::MemIndex;
use crate::planted::{self, Bug};
use crate::read::merge::{Direction, Move, Sources};
use crate::read::run::RunPosition;
use crate::read::view::View;
use crate::sync::Arc;
use crate::table::{Block, CursorOptions, SeekStep, Table};
use crate::vfs::Vfs;

/// Some tables of a level that form a sorted run.
struct RunTables {
    level: usize,
    is_ingest: bool,
    numbers: Range<usize>,
}

impl RunTables {
    #[inline]
    fn of<'v, V: Vfs, I>(&self, view: &'v View<V, I>) -> &'v [Arc<Table<V>>] {
        let level = &view.tables.levels()[self.level];
        let set = if self.is_ingest { &level.ingest } else { &*level.tables };
        &set[self.numbers.clone()]
    }
}

/// A sorted run of a view, and a position in it.
pub(crate) struct ViewRun {
    position: RunPosition,
    tables: RunTables,
}

impl ViewRun {
    /// Bytes of its buffers.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.position.walk.memory_bytes()
    }
}

/// A source's key and current entry, with the block that holds them, unless the source is a memtable.
pub(super) struct Row<'a> {
    pub(super) key: KeyRef<'a>,
    pub(super) entry: EntryRef<'a>,
    pub(super) block: Option<&'a Arc<Block>>,
}

pub(super) struct ViewSources<V: Vfs, I: MemIndex> {
    /// The cursors of the memtables. Empty until [`ViewSources::open`].
    memtables: Vec<I::Cursor>,
    /// The sorted runs. Before `open`, it holds those of an earlier scan, for their buffers.
    runs: Vec<ViewRun>,
    pub(super) options: CursorOptions,
    tier: ReadTier,
    pub(super) view: Arc<View<V, I>>,
}

impl<V: Vfs, I: MemIndex> ViewSources<V, I> {
    pub(super) const fn new(view: Arc<View<V, I>>, options: CursorOptions, tier: ReadTier) -> Self {
        Self { memtables: Vec::new(), runs: Vec::new(), options, tier, view }
    }

    /// Finds the sources of `range`, unless that was done. Call it before each seek.
    pub(super) fn open(&mut self, range: &ScanRange) {
        if !self.memtables.is_empty() {
            return;
        }
        self.memtables = self.view.memtables().map(|memtable| memtable.index().cursor()).collect();
        if planted::is(Bug::IteratorSkipsSealed) {
            self.memtables.truncate(1);
        }

        let mut count = 0;
        for_each_run(&self.view, range, |tables| {
            match self.runs.get_mut(count) {
                Some(run) => {
                    run.position.walk.configure(self.options, self.tier);
                    run.tables = tables;
                }
                None => {
                    self.runs.push(ViewRun { position: RunPosition::new(self.options, self.tier), tables })
                }
            }
            count += 1;
        });
        self.runs.truncate(count);
    }

    /// Closes the sources, and exchanges the memory of the runs.
    #[inline]
    pub(super) fn replace_runs(&mut self, runs: Vec<ViewRun>) -> Vec<ViewRun> {
        self.memtables.clear();
        self.runs.iter_mut().for_each(|run| run.position.reset());
        core::mem::replace(&mut self.runs, runs)
    }

    #[inline(always)]
    fn run(&self, n: usize) -> Option<&ViewRun> {
        self.runs.get(n.wrapping_sub(self.memtables.len()))
    }

    /// The row of source `n`, which must be valid. `None` after its key's last entry.
    #[inline(always)]
    pub(super) fn row(&self, n: usize) -> Option<Row<'_>> {
        Some(match self.run(n) {
            Some(ViewRun { position: RunPosition { walk, .. }, .. }) => {
                Row { key: walk.key(), entry: walk.entry()?, block: walk.block() }
            }
            None => Row { key: self.memtables[n].key(), entry: self.memtables[n].entry()?, block: None },
        })
    }

    /// Moves source `n` to an older entry of its key. It may skip those that sort before `version` and `seq`.
    pub(super) fn next_entry(&mut self, n: usize, version: Version, seq: Seq) -> Result<()> {
        if let Some(cursor) = self.memtables.get_mut(n) {
            cursor.next_entry()?;
            cursor.skip_entries(version, seq);
            return Ok(());
        }
        let run = &mut self.runs[n - self.memtables.len()];
        run.position.next_entry(run.tables.of(&self.view))
    }

    /// The table that source `n` is in; `None` for a memtable.
    pub(super) fn table(&self, n: usize) -> Option<&Arc<Table<V>>> {
        let run = self.run(n)?;
        run.position.table(run.tables.of(&self.view))
    }

    /// The tables that the runs are in, newest first.
    pub(super) fn current_tables(&self) -> impl DoubleEndedIterator<Item = &Arc<Table<V>>> + Clone {
        let valid = self.runs.iter().filter(|run| run.position.walk.is_valid());
        valid.filter_map(|run| run.position.table(run.tables.of(&self.view)))
    }

    pub(super) fn has_missed_cache(&self) -> bool {
        self.runs.iter().any(|run| run.position.walk.has_missed_cache())
    }

    #[inline(always)]
    fn seek_runs(&mut self, direction: Direction, key: KeyRef<'_>, step: SeekStep) -> Result<()> {
        for run in &mut self.runs {
            run.position.seek_step(run.tables.of(&self.view), direction, key, step)?;
        }
        Ok(())
    }
}

impl<V: Vfs, I: MemIndex> Sources for ViewSources<V, I> {
    #[inline]
    fn count(&self) -> usize {
        self.memtables.len() + self.runs.len()
    }

    #[inline(always)]
    fn key(&self, n: usize) -> Option<KeyRef<'_>> {
        match self.run(n) {
            Some(run) => run.position.walk.is_valid().then(|| run.position.walk.key()),
            None => self.memtables.key(n),
        }
    }

    #[inline(always)]
    fn go(&mut self, n: usize, direction: Direction, to: Move<'_>) -> Result<()> {
        let Some(run) = self.runs.get_mut(n.wrapping_sub(self.memtables.len())) else {
            return self.memtables.go(n, direction, to);
        };
        if matches!(to, Move::Step) && run.position.step_in_block(direction) {
            return Ok(());
        }
        run.position.go(run.tables.of(&self.view), direction, to)
    }

    /// Takes each step in all runs before the next one, and searches the memtables while the first blocks
    /// arrive.
    fn seek_all(&mut self, direction: Direction, key: KeyRef<'_>) -> Result<()> {
        self.seek_runs(direction, key, SeekStep::EnterIndex)?;
        self.seek_runs(direction, key, SeekStep::FindBlock)?;
        self.seek_runs(direction, key, SeekStep::FindSlot)?;
        self.memtables.iter_mut().try_for_each(|cursor| Move::Key(key).apply(cursor, direction))?;
        self.seek_runs(direction, key, SeekStep::LoadBlock)?;
        self.seek_runs(direction, key, SeekStep::FindRestart)?;
        self.seek_runs(direction, key, SeekStep::FindKey)
    }
}

/// Visits the sorted runs of `view` that overlap `range`, newest first.
fn for_each_run<V: Vfs, I>(view: &View<V, I>, range: &ScanRange, mut visit: impl FnMut(RunTables)) {
    let is_before = |table: &Arc<Table<V>>| table.meta().props.largest < range.lower;
    let is_after = |table: &Arc<Table<V>>| {
        range.upper.as_ref().is_some_and(|upper| table.meta().props.smallest >= *upper)
    };

    for (number, level) in view.tables.occupied_levels() {
        // The tables of level 0 and of an ingest set may overlap, so each is a run of its own.
        let is_ingest = number > 0;
        let single = if is_ingest { &level.ingest } else { &*level.tables };
        for (n, table) in single.iter().enumerate() {
            if !is_before(table) && !is_after(table) {
                visit(RunTables { level: number, is_ingest, numbers: n..n + 1 });
            }
        }

        if number > 0 {
            let first = level.tables.partition_point(is_before);
            let end = level.tables.partition_point(|table| !is_after(table));
            if first < end {
                visit(RunTables { level: number, is_ingest: false, numbers: first..end });
            }
        }
    }
}
