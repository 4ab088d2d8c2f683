//! Removes what no moment of the retention period needs. It works in small steps, between which changes are
//! stored. No base may be uploaded meanwhile.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. list the pieces of the oldest base that stays, and read a sample; if one is lost, choose an older base | unchanged |
//! | b. remove the bases before it; sync the directory | files that no base needs, which the next prune removes |
//! | c. remove the changes before it, and the pieces that no base has | fewer of those |
//!
//! Until a full bucket has stored its lock, another process may be uploading a base. So step c then removes
//! only the pieces of the bases of step b.

use std::collections::{BTreeSet, HashMap, HashSet};

use nokv_core::vfs::{Vfs, join};
use nokv_db::{Error, Result};

use crate::catalog::plan_of;
use crate::files::{at_once, is_damage, list, remove, sync_dir};
use crate::format::{Archive, BaseName, ChangesName, is_piece_name, sample_of};
use crate::plan::{Part, Plan, Pruned, trusted_now_ms};

/// The files that one step removes.
const REMOVALS: usize = 8;

pub(crate) struct Prune {
    cutoff_ms: u64,
    bases: Vec<BaseName>,
    plan: Plan,
    /// The index of the oldest base that stays.
    kept: usize,
    stage: Stage,
    is_dry_run: bool,
    /// Paths to remove before the next stage.
    doomed: Vec<String>,
    /// The pieces of the removed bases. They are read only while the lock is not exclusive.
    released: HashSet<String>,
    pub(crate) pruned: Pruned,
    /// Why a base could not be the oldest.
    pub(crate) damage: Option<Error>,
}

enum Stage {
    Choose,
    Verify { database: u64, unread: Vec<String> },
    Bases,
    Sync,
    Changes { shards: Vec<u64> },
    Pieces,
    Done,
}

/// Which bases need which pieces. A base never changes, so successive prunes download each one once.
#[derive(Default)]
pub(crate) struct PieceUsers {
    read: BTreeSet<BaseName>,
    /// The last of those bases that names each piece.
    last_user: HashMap<String, BaseName>,
}

impl PieceUsers {
    /// `kept` is sorted, and not empty.
    fn keep_only(&mut self, kept: &[BaseName]) {
        self.read.retain(|base| *base >= kept[0]);
        self.last_user.retain(|_, base| *base >= kept[0]);
        // If a later base has gone, it is unknown whether an earlier one needs its pieces.
        if self.read.iter().any(|base| kept.binary_search(base).is_err()) {
            *self = Self::default();
        }
    }

    fn add(&mut self, archive: &Archive<impl Vfs>, name: BaseName) -> Result<()> {
        let (base, _) = archive.read_base(name)?;
        for piece in base.pieces() {
            let last = self.last_user.entry(piece.clone()).or_insert(name);
            *last = name.max(*last);
        }
        self.read.insert(name);
        Ok(())
    }
}

impl Prune {
    pub(crate) fn new(
        archive: &Archive<impl Vfs>,
        now_ms: u64,
        retention_ms: u64,
        is_dry_run: bool,
    ) -> Result<Self> {
        let bases = archive.base_names()?;
        let mut plan = plan_of(&bases, &[]);
        let stage = if bases.is_empty() { Stage::Done } else { Stage::Choose };

        // A base from a clock that was ahead, or had stepped back, counts as old as the next one.
        let mut high_ms = 0;
        let misdated = Vec::from_iter((0..bases.len()).filter(|index| {
            let is_in_order = (high_ms..=now_ms).contains(&bases[*index].unix_ms);
            high_ms = if is_in_order { bases[*index].unix_ms } else { high_ms };
            !is_in_order
        }));
        for index in misdated.into_iter().rev() {
            plan.bases[index].at = plan.bases.get(index + 1).map_or(now_ms, |next| next.at);
        }

        let cutoff_ms =
            trusted_now_ms(plan.bases.iter().map(|base| base.at), now_ms).saturating_sub(retention_ms);
        Ok(Self {
            cutoff_ms,
            bases,
            plan,
            kept: 0,
            stage,
            is_dry_run,
            doomed: Vec::new(),
            released: HashSet::new(),
            pruned: Pruned::default(),
            damage: None,
        })
    }

    /// Returns whether more steps follow. After an error, start a new prune.
    pub(crate) fn step(&mut self, archive: &Archive<impl Vfs>, users: &mut PieceUsers) -> Result<bool> {
        // ORDER: a stage's files are removed before the next stage runs, so the sync follows the last base.
        if !self.doomed.is_empty() {
            let paths = self.doomed.split_off(self.doomed.len().saturating_sub(REMOVALS));
            at_once(&paths, |path| remove(&archive.fs, path))?;
            return Ok(true);
        }

        self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Choose => {
                self.kept = self.plan.first_kept(self.cutoff_ms).unwrap_or(0);
                if self.kept == 0 { Stage::Bases } else { self.unless_damaged(self.sample(archive))? }
            }
            Stage::Verify { database, mut unread } => match unread.pop() {
                Some(name) => self.unless_damaged(
                    archive.read_piece(database, &name).map(|_| Stage::Verify { database, unread }),
                )?,
                None => Stage::Bases,
            },
            Stage::Bases => {
                if !archive.has_exclusive_lock()? {
                    self.read_released(archive)?;
                }
                let kept = self.bases[self.kept];
                self.pruned.bases = self.kept as u64;
                self.doom(archive, &archive.dir, |name| Some(BaseName::parse(name)? < kept))?;
                Stage::Sync
            }
            Stage::Sync => {
                if !self.is_dry_run {
                    // ORDER: no base outlasts the files that it needs.
                    sync_dir(&archive.fs, &archive.dir)?;
                }
                Stage::Changes { shards: archive.shards()? }
            }
            Stage::Changes { mut shards } => match shards.pop() {
                Some(shard) => {
                    let BaseName { chain, first_changes, .. } = self.bases[self.kept];
                    let is_old = |name: ChangesName| (name.chain, name.number) < (chain, first_changes);
                    self.doom(archive, &archive.shard_dir(shard), |name| {
                        ChangesName::parse(name).map(is_old)
                    })?;
                    Stage::Changes { shards }
                }
                None => {
                    users.keep_only(&self.bases[self.kept..]);
                    Stage::Pieces
                }
            },
            Stage::Pieces => match self.bases[self.kept..].iter().find(|base| !users.read.contains(base)) {
                Some(unread) => {
                    // A damaged base fails the prune: a good copy of it would need its pieces.
                    users.add(archive, *unread)?;
                    Stage::Pieces
                }
                None => {
                    let is_exclusive = archive.has_exclusive_lock()?;
                    let released = std::mem::take(&mut self.released);
                    self.doom(archive, &archive.pieces_dir(), |name| {
                        let may_go = is_exclusive || released.contains(name);
                        is_piece_name(name).then(|| may_go && !users.last_user.contains_key(name))
                    })?;
                    Stage::Done
                }
            },
            Stage::Done => return Ok(false),
        };
        Ok(true)
    }

    /// The oldest base that stays, if any before it is removed.
    pub(crate) fn first_kept(&self) -> Option<BaseName> {
        (self.pruned.bases > 0).then(|| self.bases[self.kept])
    }

    /// Only a piece that the base before lacks could make that one the better choice.
    fn sample(&self, archive: &Archive<impl Vfs>) -> Result<Stage> {
        let (base, _) = archive.read_whole_base(self.bases[self.kept])?;
        let older: HashSet<String> = match archive.read_base(self.bases[self.kept - 1]) {
            Err(error) if is_damage(&error) => HashSet::new(),
            older => older?.0.pieces().cloned().collect(),
        };
        Ok(Stage::Verify {
            database: base.database,
            unread: sample_of(
                base.pieces().filter(|name| !older.contains(*name)),
                self.bases[self.kept].unix_ms,
            ),
        })
    }

    fn read_released(&mut self, archive: &Archive<impl Vfs>) -> Result<()> {
        for name in &self.bases[..self.kept] {
            match archive.read_base(*name) {
                Err(error) if is_damage(&error) => {}
                base => self.released.extend(base?.0.pieces().cloned()),
            }
        }
        Ok(())
    }

    fn unless_damaged(&mut self, next: Result<Stage>) -> Result<Stage> {
        match next {
            Err(error) if is_damage(&error) => {
                self.damage = Some(error);
                self.plan.mark_damaged(Part::Base(self.kept));
                Ok(Stage::Choose)
            }
            next => next,
        }
    }

    /// `is_obsolete` returns `None` for a name that is not of the backup. Temporary files of interrupted
    /// writes go too.
    fn doom(
        &mut self,
        archive: &Archive<impl Vfs>,
        dir: &str,
        is_obsolete: impl Fn(&str) -> Option<bool>,
    ) -> Result<()> {
        for entry in list(&archive.fs, dir)? {
            if is_obsolete(&entry.name) == Some(true)
                || entry.name.strip_suffix(".tmp").and_then(&is_obsolete).is_some()
            {
                self.pruned.files += 1;
                self.pruned.bytes += entry.size;
                if !self.is_dry_run {
                    self.doomed.push(join(dir, &entry.name));
                }
            }
        }
        Ok(())
    }
}

impl<D: Vfs> Archive<D> {
    /// A bucket reports no free space exactly while it cannot store its lock.
    fn has_exclusive_lock(&self) -> Result<bool> {
        if self.fs.capabilities().directory_sync {
            return Ok(true);
        }
        let dir = self.pieces_dir();
        Ok(self.fs.free_space(&dir).map_err(|e| Error::io("lock", &dir, e))? > 0)
    }

    /// What a prune would remove at the time `now_ms`.
    pub fn prunable(&self, now_ms: u64, retention_ms: u64) -> Result<Pruned> {
        let mut prune = Prune::new(self, now_ms, retention_ms, true)?;
        let mut users = PieceUsers::default();
        while prune.step(self, &mut users)? {}
        Ok(prune.pruned)
    }
}
