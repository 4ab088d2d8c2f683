//! The input tables and output key ranges reserved by running compactions.
//!
//! The engine updates the set under its `install` lock; the picker reads it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use nokv_formats::{KeyBuf, KeyRef, TableId};

use super::choice::{Choice, LevelSet};
use crate::level::{TableInfo, Version};

/// A handle for releasing a claim.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "an unreleased claim blocks compaction of its tables forever"]
pub struct Ticket(u64);

/// The input tables and output key ranges reserved by running compactions.
#[derive(Debug, Default)]
pub struct BusySet {
    tables: BTreeSet<TableId>,
    claims: Vec<Claim>,
    next: u64,
}

#[derive(Debug)]
struct Claim {
    ticket: u64,
    tables: Vec<TableId>,
    to: LevelSet,
    smallest: KeyBuf,
    largest: KeyBuf,
}

impl BusySet {
    /// An empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Claims the tables and the output range of `choice`; `None` for [`Choice::Idle`].
    pub fn claim<T: TableInfo>(&mut self, version: &Version<T>, choice: &Choice) -> Option<Ticket> {
        let (Choice::Move { to, .. } | Choice::Merge { to, .. }) = *choice else { return None };
        let tables = choice.tables();
        let metas = || tables.iter().filter_map(|id| version.find(*id)).map(|source| source.table.meta());
        let smallest = metas().map(|meta| &meta.props.smallest).min()?.clone();
        let largest = metas().map(|meta| &meta.props.largest).max()?.clone();
        Some(self.add(tables, to, smallest, largest))
    }

    /// Reserves a key range of a sorted level for a new table, unless a table or a compaction is in the way.
    pub(crate) fn reserve<T: TableInfo>(
        &mut self,
        version: &Version<T>,
        level: u8,
        smallest: KeyRef<'_>,
        largest: KeyRef<'_>,
    ) -> Option<Ticket> {
        let to = LevelSet { level, ingest: false };
        let is_free = self.allows_move(to, to, smallest, largest)
            && version.sources_in(smallest..=largest).all(|source| source.level != level);
        is_free.then(|| self.add(Vec::new(), to, smallest.to_buf(), largest.to_buf()))
    }

    fn add(&mut self, tables: Vec<TableId>, to: LevelSet, smallest: KeyBuf, largest: KeyBuf) -> Ticket {
        let ticket = self.next;
        self.next += 1;
        self.tables.extend(&tables);
        self.claims.push(Claim { ticket, tables, to, smallest, largest });
        Ticket(ticket)
    }

    /// Releases the claim of a finished or aborted compaction.
    pub fn release(&mut self, ticket: Ticket) {
        if let Some(at) = self.claims.iter().position(|claim| claim.ticket == ticket.0) {
            for id in self.claims.swap_remove(at).tables {
                self.tables.remove(&id);
            }
        }
    }

    /// Is the table an input of a running compaction?
    pub fn holds(&self, id: TableId) -> bool {
        self.tables.contains(&id)
    }

    /// How many compactions run.
    pub fn running(&self) -> usize {
        self.claims.len()
    }

    /// The number of running compactions with inputs in the ingest set `level_set`.
    pub(super) fn running_in<T: TableInfo>(&self, version: &Version<T>, level_set: LevelSet) -> usize {
        if self.claims.is_empty() {
            return 0;
        }
        let Some(level) = version.levels().get(usize::from(level_set.level)) else { return 0 };
        let takes = |claim: &&Claim| level.ingest.iter().any(|t| claim.tables.contains(&t.meta().id));
        self.claims.iter().filter(takes).count()
    }

    /// Whether `smallest..=largest` may move from `from` to `to`. False if a running compaction writes an
    /// overlapping range between the two, which would put older data above newer, or into the same sorted
    /// level.
    pub(super) fn allows_move(
        &self,
        from: LevelSet,
        to: LevelSet,
        smallest: KeyRef<'_>,
        largest: KeyRef<'_>,
    ) -> bool {
        self.claims.iter().all(|claim| {
            let overlaps = claim.smallest.as_ref() <= largest && smallest <= claim.largest.as_ref();
            // A merge within level 0 yields one table, which also spans the gaps between its inputs.
            let between = (claim.to > from || (claim.to == from && from.level == 0)) && claim.to < to;
            !overlaps || !(between || (claim.to == to && !to.ingest))
        })
    }
}
