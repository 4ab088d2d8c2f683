//! A position in a sorted run: tables that are sorted by key and share none, or a single table.
//!
//! It is given the run's tables with each move, and must always be given the same ones. After an error it is
//! invalid.

use nokv_formats::KeyRef;

use crate::access::budget::ReadTier;
use crate::error::Result;
use crate::read::merge::{Direction, Move};
use crate::sync::Arc;
use crate::table::{CursorOptions, SeekStep, Table, Walk};
use crate::vfs::Vfs;

pub(crate) struct RunPosition {
    /// The table that `walk` is in. `None` past either end of the run.
    table: Option<usize>,
    pub(crate) walk: Walk,
}

impl RunPosition {
    /// Creates an invalid position that reads only from `tier`.
    pub(crate) const fn new(options: CursorOptions, tier: ReadTier) -> Self {
        Self { table: None, walk: Walk::new(options, tier) }
    }

    /// Releases the run, and keeps the buffers.
    #[inline]
    pub(crate) fn reset(&mut self) {
        self.table = None;
        self.walk.reset();
    }

    /// The current table.
    pub(crate) fn table<'t, V: Vfs>(&self, tables: &'t [Arc<Table<V>>]) -> Option<&'t Arc<Table<V>>> {
        tables.get(self.table?)
    }

    /// The common case of [`Move::Step`], which needs no tables. If it returns false, that move must follow.
    #[inline(always)]
    pub(crate) fn step_in_block(&mut self, direction: Direction) -> bool {
        match direction {
            Direction::Forward => self.walk.next_in_block(),
            Direction::Backward => self.walk.prev_in_block(),
        }
    }

    #[inline(never)]
    pub(crate) fn go<V: Vfs>(
        &mut self,
        tables: &[Arc<Table<V>>],
        direction: Direction,
        to: Move<'_>,
    ) -> Result<()> {
        let moved = match (to, direction) {
            (Move::Key(key), _) => {
                return SeekStep::ALL
                    .into_iter()
                    .try_for_each(|step| self.seek_step(tables, direction, key, step));
            }
            (Move::Start, Direction::Forward) => self.start_table(tables, Some(0), direction),
            (Move::Start, Direction::Backward) => {
                self.start_table(tables, tables.len().checked_sub(1), direction)
            }
            (Move::Step | Move::Living { .. }, _) => match (self.table(tables), direction) {
                (None, _) => Ok(()),
                (Some(table), Direction::Forward) => self.walk.next_key(table),
                (Some(table), Direction::Backward) => self.walk.prev_key(table),
            },
        };
        self.finish(tables, direction, moved)
    }

    /// Takes one step of [`Move::Key`].
    #[inline(always)]
    pub(crate) fn seek_step<V: Vfs>(
        &mut self,
        tables: &[Arc<Table<V>>],
        direction: Direction,
        key: KeyRef<'_>,
        step: SeekStep,
    ) -> Result<()> {
        if step == SeekStep::EnterIndex {
            self.enter(tables, table_of(tables, direction, key));
        }

        let Some(table) = self.table(tables) else { return Ok(()) };
        if let Err(error) = self.walk.seek_step(table, key, step) {
            return self.finish(tables, direction, Err(error));
        }

        match (step, direction) {
            (SeekStep::FindKey, Direction::Forward) if !self.walk.is_valid() => {
                self.finish(tables, direction, Ok(()))
            }
            (SeekStep::FindKey, Direction::Backward) => {
                let moved = self.walk.back_to(table, key);
                self.finish(tables, direction, moved)
            }
            _ => Ok(()),
        }
    }

    /// Moves to the key's next older entry, which is in the same table.
    pub(crate) fn next_entry<V: Vfs>(&mut self, tables: &[Arc<Table<V>>]) -> Result<()> {
        self.table(tables).map_or(Ok(()), |table| self.walk.next_entry(table))
    }

    /// Makes table `n` the current one, or none if the run has no such table.
    #[inline]
    fn enter<V: Vfs>(&mut self, tables: &[Arc<Table<V>>], n: Option<usize>) {
        let n = n.filter(|n| *n < tables.len());
        if self.table != n {
            self.walk.reset();
            self.table = n;
        }
    }

    /// Moves to the key of table `n` that a walk in `direction` meets first.
    fn start_table<V: Vfs>(
        &mut self,
        tables: &[Arc<Table<V>>],
        n: Option<usize>,
        direction: Direction,
    ) -> Result<()> {
        self.enter(tables, n);
        match (self.table(tables), direction) {
            (None, _) => Ok(()),
            (Some(table), Direction::Forward) => self.walk.seek_first(table),
            (Some(table), Direction::Backward) => self.walk.seek_last(table),
        }
    }

    /// Ends a move within a table, by going on to further tables until one has a key.
    fn finish<V: Vfs>(
        &mut self,
        tables: &[Arc<Table<V>>],
        direction: Direction,
        mut moved: Result<()>,
    ) -> Result<()> {
        while moved.is_ok()
            && !self.walk.is_valid()
            && let Some(n) = self.table
        {
            let next = match direction {
                Direction::Forward => Some(n + 1),
                Direction::Backward => n.checked_sub(1),
            };
            moved = self.start_table(tables, next, direction);
        }
        moved.inspect_err(|_| self.reset())
    }
}

/// The table in which a seek to `key` begins.
#[inline]
fn table_of<V: Vfs>(tables: &[Arc<Table<V>>], direction: Direction, key: KeyRef<'_>) -> Option<usize> {
    match direction {
        Direction::Forward => Some(tables.partition_point(|t| t.meta().props.largest.as_ref() < key)),
        Direction::Backward => {
            tables.partition_point(|t| t.meta().props.smallest.as_ref() <= key).checked_sub(1)
        }
    }
}
