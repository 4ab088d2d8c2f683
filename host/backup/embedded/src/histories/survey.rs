//! Which history a restore takes without being told. It takes one only if all others are outranked.
//!
//! | a history | is outranked by |
//! |---|---|
//! | of a known copy | its parent, or the chosen history of that time, if that has stored something since the copy began |
//! | that has stored nothing since a take-over, or was an outranked copy then | the history that took over |
//! | that its writer has closed | the history of that writer's master |
//!
//! A history that has stored nothing does not count. The copy may have become the production server all the
//! same, so its original stops being chosen once the copy has outlived it by an hour.

use nokv_db::{Result, Vfs};

use super::{Cause, Extent, Fork, History, Lineage};
use crate::format::Archive;

const OUTLIVED_MS: u64 = 3_600_000;

/// All histories at an address.
pub struct Survey<D> {
    histories: Vec<History<D>>,
}

/// Says that a restore without a flag would not give a writer's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rivalry {
    /// The name of the writer's history.
    pub own: String,
    /// The history that such a restore takes. `None` if it asks.
    pub chosen: Option<String>,
}

impl<D: Vfs> Archive<D> {
    /// Reads the records of the histories at this address, unless there is only the first.
    pub fn survey(&self) -> Result<Survey<D>> {
        if self.separate_names()?.is_empty() {
            return Ok(Survey { histories: vec![History::unread(self.clone())] });
        }
        Survey::of(self.histories()?)
    }
}

impl<D: Vfs> History<D> {
    fn outranks(&self, other: &Self) -> bool {
        if other.closed_for() == Some(self.name()) {
            return true;
        }
        if self.closed_for() == Some(other.name()) {
            return false;
        }

        let is_replaced = self.lineage.rank > other.lineage.rank
            && (self.has_replaced(other) || self.lineage.copies.contains(other.name()));
        let has_gone_on =
            |fork: &Fork| fork.originals.get(self.name()).is_some_and(|extent| self.extent > *extent);
        is_replaced || (other.is_of_copy() && other.fork().is_some_and(has_gone_on))
    }

    fn has_replaced(&self, other: &Self) -> bool {
        self.lineage.replaces.get(other.name()) == Some(&other.extent)
    }

    fn has_outlived(&self, other: &Self) -> bool {
        self.is_of_copy()
            && !other.has_replaced(self)
            && self.last_ms > other.last_ms.map(|ms| ms.saturating_add(OUTLIVED_MS))
    }
}

impl<D: Vfs> Survey<D> {
    pub(crate) fn of(mut histories: Vec<History<D>>) -> Result<Self> {
        for history in &mut histories {
            if history.is_denied {
                history.extent.files = 1;
                continue;
            }
            let base = history.archive.base_names()?.pop();
            let changes = history.archive.changes_after(base)?;
            history.extent = Extent { base, files: changes.len() };
            history.last_ms = changes.iter().max().map(|last| last.to_ms).or(base.map(|base| base.unix_ms));
        }
        Ok(Self { histories })
    }

    /// Oldest first.
    pub fn histories(&self) -> &[History<D>] {
        &self.histories
    }

    /// The history with that name.
    pub fn find(&self, name: &str) -> Option<&History<D>> {
        self.histories.iter().find(|history| history.name() == name)
    }

    /// The files that `--history` selects. `NAME.N` is a history as it was when its chain `N` ended.
    pub fn select(&self, text: &str) -> Option<Archive<D>> {
        let (name, last_chain) = match text.split_once('.') {
            Some((name, count)) => (name, count.parse().ok()?),
            None => (text, u32::MAX),
        };
        Some(Archive { last_chain, ..self.find(name)?.archive.clone() })
    }

    fn contenders(&self) -> Vec<&History<D>> {
        let stored = || self.histories.iter().filter(|history| history.extent != Extent::default());
        stored().filter(|history| !stored().any(|other| other.outranks(history))).collect()
    }

    /// The history that a restore takes without being told. `None` if there are rivals.
    pub fn chosen(&self) -> Option<&History<D>> {
        if let [only] = &self.histories[..] {
            return Some(only);
        }
        let [only] = self.contenders()[..] else { return None };
        (!self.histories.iter().any(|other| other.has_outlived(only))).then_some(only)
    }

    /// The chosen history, and then its ancestors. Each has the moments before the fork of the one before it.
    pub fn line(&self) -> impl Iterator<Item = &History<D>> {
        // The parent of an overtaken server has the data of another server, which continued that history.
        let is_descent = |fork: &&Fork| !matches!(fork.cause, Cause::Overtaken | Cause::Stranger);
        std::iter::successors(self.chosen(), move |child| self.find(&child.fork().filter(is_descent)?.parent))
            .take(self.histories.len())
    }

    /// The record of a history that begins now.
    pub(crate) fn fork(&self, parent: &str, cause: Cause, unix_ms: u64) -> Lineage {
        let originals = self.find(parent).into_iter().chain(self.chosen());
        let originals = originals.map(|original| (original.name().to_owned(), original.extent)).collect();
        let fork = Fork { parent: parent.to_owned(), cause, unix_ms, originals };
        // A promoted replica goes on for its master, and so replaces what that has replaced.
        let master = if cause == Cause::Promoted { self.find(parent) } else { None };
        Lineage {
            fork: Some(fork),
            closed: None,
            ..master.map(|master| master.lineage.clone()).unwrap_or_default()
        }
    }

    /// Adds a take-over to `lineage`, which is that of the history `own`.
    pub(crate) fn take_over(&self, own: &str, lineage: Lineage) -> Lineage {
        let contenders = self.contenders();
        let others = || self.histories.iter().filter(|other| other.name() != own);
        let copies = others().filter(|other| {
            other.is_of_copy()
                && other.extent != Extent::default()
                && contenders.iter().all(|contender| contender.name() != other.name())
        });
        let rank = self.histories.iter().map(|history| history.lineage.rank).max().unwrap_or(0);
        Lineage {
            rank: rank.saturating_add(1),
            replaces: others().map(|other| (other.name().to_owned(), other.extent)).collect(),
            copies: copies.map(|copy| copy.name().to_owned()).collect(),
            ..lineage
        }
    }

    /// For the writer of `own`, which is about to store more. With `takes_over`, it first records that.
    pub(crate) fn review(
        mut self,
        own: &Archive<D>,
        now_ms: u64,
        takes_over: bool,
    ) -> Result<Option<Rivalry>> {
        let Some(at) = self.histories.iter().position(|history| history.name() == own.history) else {
            return Ok(None);
        };
        self.histories[at].extent.files += 1;
        self.histories[at].last_ms = Some(now_ms);
        if takes_over {
            let lineage = self.take_over(&own.history, self.histories[at].lineage.clone());
            own.set_lineage(&lineage)?;
            self.histories[at].lineage = lineage;
        }

        let chosen = self.chosen().map(|history| history.name().to_owned());
        Ok((chosen.as_ref() != Some(&own.history)).then(|| Rivalry { own: own.history.clone(), chosen }))
    }
}
