//! Lists and verifies the backups of an embedded database, and describes them to the planner.

use std::collections::{BTreeMap, BTreeSet};

use nokv_core::vfs::{Vfs, join};
use nokv_db::{Error, Result};

use crate::Progress;
use crate::files::{is_damage, list, missing, read_ahead};
use crate::format::{Archive, BaseName, ChangesName};
use crate::plan::{self, Part, Plan};

/// What an archive holds. Times are Unix milliseconds.
pub struct Catalog {
    /// What can be restored.
    pub plan: Plan,
    /// The files that are known to be corrupt or missing.
    pub damage: Vec<Error>,
    /// The size of the database in each base.
    pub base_bytes: Vec<u64>,
    /// Who wrote each base; empty if that is unknown.
    pub base_hosts: Vec<String>,
    /// Each host that took over the writing, with its first moment. Empty in a [listing](Archive::listing).
    pub hosts: Vec<(String, u64)>,
    /// The last moment that was stored, even if it is lost.
    pub latest: Option<u64>,
    /// Later changes are stored, but the first base of their chain is unfinished.
    pub has_unfinished_base: bool,
    pub(crate) bases: Vec<BaseName>,
    /// With their sizes.
    pub(crate) changes: Vec<(ChangesName, u64)>,
    /// The pieces that are there and needed, by database and name.
    pieces: BTreeMap<(u64, String), Piece>,
}

struct Piece {
    bytes: u64,
    bases: Vec<usize>,
}

pub(crate) fn plan_of(bases: &[BaseName], changes: &[(ChangesName, u64)]) -> Plan {
    let bases = bases.iter().map(|&BaseName { chain, first_changes, unix_ms }| plan::Base {
        chain,
        at: unix_ms,
        first_changes: Some(first_changes),
        is_incremental: false,
        is_damaged: false,
    });
    let changes = changes.iter().map(|&(ChangesName { chain, number, from_ms, to_ms, .. }, _)| {
        plan::Changes { chain, number, from: from_ms, to: to_ms, is_first: number == 0, is_damaged: false }
    });
    let mut changes = Vec::from_iter(changes);
    for at in 1..changes.len() {
        // A late upload of a displaced writer can have the right number.
        changes[at].is_damaged =
            changes[at].follows(&changes[at - 1]) && changes[at].from != changes[at - 1].to;
    }
    Plan { bases: bases.collect(), changes }
}

/// A machine that is reverted with its memory repeats numbers until it notices. Keeps the files that lead to
/// the last one.
pub(crate) fn longest_branches(changes: &[(ChangesName, u64)]) -> Vec<(ChangesName, u64)> {
    let mut kept: Vec<(ChangesName, u64)> = Vec::with_capacity(changes.len());
    for rivals in changes.chunk_by(|(a, _), (b, _)| (a.chain, a.number) == (b.chain, b.number)).rev() {
        let next_from = kept.last().map(|(next, _)| (next.chain, next.from_ms));
        kept.extend(
            rivals.iter().max_by_key(|(name, _)| (Some((name.chain, name.to_ms)) == next_from, name.to_ms)),
        );
    }
    kept.reverse();
    kept
}

impl Catalog {
    /// Records that `parts` are damaged, unless the error has another cause.
    fn note(&mut self, error: Error, parts: impl IntoIterator<Item = Part>) -> Result<()> {
        if !is_damage(&error) {
            return Err(error);
        }
        for part in parts {
            self.plan.mark_damaged(part);
        }
        self.damage.push(error);
        Ok(())
    }
}

impl<D: Vfs> Archive<D> {
    /// Returns whether a base was ever finished.
    pub(crate) fn has_base(&self) -> Result<bool> {
        Ok(!self.base_names()?.is_empty())
    }

    /// Returns whether the address holds such backups, even unfinished ones.
    pub fn exists(&self) -> Result<bool> {
        Ok(self.has_any_base()? || !list(&self.fs, &self.pieces_dir())?.is_empty())
    }

    /// Finds missing files, but reads only the descriptions of the bases, and one change file for each host.
    pub fn catalog(&self) -> Result<Catalog> {
        let mut catalog = self.without_races(|| self.list_once(true))?;
        catalog.hosts = self.turns(&catalog)?;
        Ok(catalog)
    }

    /// As [`Archive::catalog`], from listings alone. A restore finds a damaged base when it tries it.
    pub fn listing(&self) -> Result<Catalog> {
        self.without_races(|| self.list_once(false))
    }

    /// As [`Archive::catalog`], and reads every file that a restore can need.
    pub fn verify(&self, progress: Progress<'_>) -> Result<Catalog> {
        self.without_races(|| self.read_all(self.catalog()?, progress))
    }

    /// A writer adds and prunes files meanwhile, which can look like damage.
    fn without_races(&self, mut read_catalog: impl FnMut() -> Result<Catalog>) -> Result<Catalog> {
        let mut catalog = read_catalog()?;
        for _ in 0..3 {
            let has_losses = catalog.plan.after_losses().next().is_some();
            if catalog.damage.is_empty() || (!has_losses && self.base_names()?.starts_with(&catalog.bases)) {
                break;
            }
            if std::mem::replace(&mut catalog, read_catalog()?).damage == catalog.damage {
                break;
            }
        }
        Ok(catalog)
    }

    fn list_once(&self, reads_bases: bool) -> Result<Catalog> {
        // ORDER: a file is listed before those that it needs, which were written earlier.
        let mut all = longest_branches(&self.changes_in(self.shards()?)?);
        let is_shown = |chain: u64| chain >> 32 <= self.last_chain.into();
        all.retain(|(name, _)| is_shown(name.chain));
        let changes = Vec::from_iter(all.chunk_by(|(a, _), (b, _)| a.chain == b.chain).flat_map(|chain| {
            // The last uploads may have arrived in any order.
            let end = chain.iter().rposition(|(name, _)| name.from_ms < name.to_ms);
            chain[..end.map_or(0, |last| last + 1)].iter().copied()
        }));
        drop(all);
        let mut bases = self.base_names()?;
        bases.retain(|base| is_shown(base.chain));
        let sizes = BTreeMap::from_iter(
            list(&self.fs, &self.pieces_dir())?.into_iter().map(|entry| (entry.name, entry.size)),
        );

        let plan = plan_of(&bases, &changes);
        let lacks =
            |name: ChangesName, what| missing(what, join(&self.shard_dir(name.shard()), &name.file()));
        let mut damage =
            Vec::from_iter(plan.after_losses().map(|at| lacks(changes[at].0, "find the change file before")));

        let ends =
            changes.chunk_by(|(a, _), (b, _)| a.chain == b.chain).filter_map(|chain| Some(chain.last()?.0));
        // An interrupted prune leaves changes before the first base.
        let baseless = ends.filter(|end| {
            bases.iter().all(|base| base.chain != end.chain)
                && bases.first().is_none_or(|first| first.chain < end.chain)
        });
        let (orphans, unfinished): (Vec<_>, Vec<_>) = baseless.partition(|end| end.has_base);
        damage.extend(orphans.iter().map(|end| lacks(*end, "find the base backup of")));

        // A chain without a base counts for the latest moment only if it began after that of the last base.
        let is_later =
            |end: &&ChangesName| bases.last().is_none_or(|base| base.chain >> 32 < end.chain >> 32);
        let mut catalog = Catalog {
            latest: orphans.iter().rfind(is_later).map(|end| end.to_ms).or(plan.latest()),
            has_unfinished_base: unfinished.iter().rfind(is_later).is_some(),
            base_bytes: vec![0; bases.len()],
            base_hosts: vec![String::new(); bases.len()],
            hosts: Vec::new(),
            pieces: BTreeMap::new(),
            plan,
            damage,
            bases,
            changes,
        };

        let bases_to_read = if reads_bases { catalog.bases.clone() } else { Vec::new() };
        read_ahead(
            bases_to_read.into_iter().enumerate(),
            |(_, name)| self.read_base(name),
            |(index, _), read| {
                let listed = read.and_then(|(base, _)| {
                    catalog.base_bytes[index] = base.bytes();
                    catalog.base_hosts[index].clone_from(&base.host);
                    BTreeSet::from_iter(base.pieces()).into_iter().try_for_each(|name| {
                        let missing = || missing("find", join(&self.pieces_dir(), name));
                        let piece = Piece { bytes: *sizes.get(name).ok_or_else(missing)?, bases: Vec::new() };
                        catalog
                            .pieces
                            .entry((base.database, name.clone()))
                            .or_insert(piece)
                            .bases
                            .push(index);
                        Ok(())
                    })
                });
                listed.or_else(|error| catalog.note(error, [Part::Base(index)]))
            },
        )?;
        Ok(catalog)
    }

    fn read_all(&self, mut catalog: Catalog, progress: Progress<'_>) -> Result<Catalog> {
        let pieces = std::mem::take(&mut catalog.pieces);
        let bases = &catalog.bases;
        let is_needed = |name: &ChangesName| {
            bases.iter().any(|base| base.chain == name.chain && base.first_changes <= name.number)
        };
        let changes = Vec::from_iter(
            catalog.changes.iter().copied().enumerate().filter(|(_, (name, _))| is_needed(name)),
        );

        let total = pieces
            .values()
            .map(|piece| piece.bytes)
            .chain(changes.iter().map(|(_, (_, bytes))| *bytes))
            .sum();
        let mut done = 0;

        read_ahead(
            pieces.iter(),
            |((database, name), _)| self.read_piece(*database, name).map(drop),
            |(_, piece), read| {
                done += piece.bytes;
                progress(done, total);
                read.or_else(|error| catalog.note(error, piece.bases.iter().copied().map(Part::Base)))
            },
        )?;

        read_ahead(
            changes.into_iter(),
            |(_, (name, _))| self.read_changes(name).map(drop),
            |(index, (_, bytes)), read| {
                done += bytes;
                progress(done, total);
                read.or_else(|error| catalog.note(error, [Part::Changes(index)]))
            },
        )?;
        Ok(catalog)
    }
}
