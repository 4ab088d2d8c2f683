//! Lists and verifies the backups of a cluster, and describes them to the planner. Times are timestamps.

use std::collections::HashSet;

use nokv_backup_embedded::files::{missing, read_ahead};
use nokv_backup_embedded::plan::{self, Part, Plan, Route, RouteError};
use nokv_client::{ClockOffset, unix_ms};
use nokv_core::vfs::{IoErrorKind, Vfs, join};
use nokv_db::Error;

use crate::backup::archive::{Period, Point};
use crate::backup::manifest::{number_of, table_name};
use crate::backup::segment::Name;
use crate::{Backup, BackupError, Backups, Progress, Result, is_damage};

/// What a directory of backups holds.
pub struct Catalog {
    /// What can be restored.
    pub plan: Plan,
    /// The backup for each base of the plan, at the same index; `None` for a corrupt manifest.
    pub backups: Vec<Option<Backup>>,
    /// The files that are known to be corrupt or missing.
    pub damage: Vec<BackupError>,
    pub(crate) segments: Vec<Name>,
}

pub(crate) fn is_missing(error: &BackupError) -> bool {
    matches!(error, BackupError::Files(Error::Io { source, .. }) if source.kind == IoErrorKind::NotFound)
}

impl Catalog {
    /// The periods that the stored changes cover.
    pub fn periods(&self) -> Vec<Period> {
        let of = |(from, to)| {
            let base = self.backups.iter().flatten().find(|backup| backup.timestamp == from)?;
            Some(Period {
                from,
                to,
                from_unix_ms: base.unix_ms(),
                to_unix_ms: self.offset_at(to).to_wall(unix_ms(to)),
            })
        };
        self.plan.periods().into_iter().filter_map(|period| of(period.into_inner())).collect()
    }

    /// Returns the clock offset of the last segment that starts at or before `at`, or zero if there is none.
    fn offset_at(&self, at: u64) -> ClockOffset {
        self.segments.iter().rfind(|name| name.start <= at).map(Name::offset).unwrap_or_default()
    }

    /// The part that a damaged file belongs to.
    fn part_of(&self, error: &BackupError) -> Option<Part> {
        let BackupError::Files(Error::Io { file, .. } | Error::Corrupt { file, .. }) = error else {
            return None;
        };
        if !is_damage(error) {
            return None;
        }
        let name = file.rsplit('/').next()?;
        match Name::parse(name) {
            Some(name) => self.segments.binary_search(&name).ok().map(Part::Changes),
            None => {
                let number = number_of(name)?;
                self.backups
                    .iter()
                    .position(|backup| backup.as_ref().is_some_and(|backup| backup.number == number))
                    .map(Part::Base)
            }
        }
    }

    /// Marks the file that `error` names as damaged. Returns the error if it is not about a damaged file.
    pub(crate) fn note(&mut self, error: BackupError) -> Result<()> {
        let Some(part) = self.part_of(&error) else { return Err(error) };
        self.plan.mark_damaged(part);
        self.damage.push(error);
        Ok(())
    }

    /// Tries the ways to restore timestamp `at`. Returns the first point that `check` accepts, and the result
    /// of `check`.
    pub(crate) fn find<T>(&self, at: u64, mut check: impl FnMut(&Point) -> Result<T>) -> Result<(Point, T)> {
        let found = self.plan.clone().try_routes(at, |Route { base, changes }| {
            let backup = self.backups[base].clone().ok_or(BackupError::NotCovered(at))?;
            let point = if backup.timestamp == at {
                Point::of(backup)
            } else {
                Point { backup, at, offset: self.offset_at(at), segments: self.segments[changes].to_vec() }
            };
            let checked =
                check(&point).map_err(|error| RouteError { damaged: self.part_of(&error), error })?;
            Ok((point, checked))
        });
        found?.ok_or(BackupError::NotCovered(at))
    }
}

#[doc(hidden)]
impl<V: Vfs> Backups<V> {
    /// Builds the catalog of the directory. It detects missing files, but reads only the manifests and the
    /// last segment of each run.
    pub fn catalog(&self) -> Result<Catalog> {
        let mut catalog = Catalog {
            plan: Plan::default(),
            backups: Vec::new(),
            damage: Vec::new(),
            segments: self.segments()?,
        };
        self.add_backups(&mut catalog)?;

        let starts: HashSet<u64> = catalog.plan.bases.iter().map(|base| base.at).collect();
        for index in 0..catalog.segments.len() {
            let name = catalog.segments[index];
            // The next segment's name says where this one ends, which saves reading it.
            let to = match catalog.segments.get(index + 1).filter(|next| next.number == name.number + 1) {
                Some(next) => Ok(next.start.saturating_sub(1)),
                None => self.segment(name).map(|segment| segment.to.timestamp()),
            };

            // The end of a damaged segment is unknown. If it is the newest, it may end after every backup.
            let newest = if index + 1 == catalog.segments.len() { catalog.plan.bases.last() } else { None };
            let unknown_end = newest.map_or(0, |base| base.at).max(name.start).saturating_add(1);

            catalog.plan.changes.push(plan::Changes {
                chain: 0,
                number: name.number,
                from: name.start,
                to: *to.as_ref().unwrap_or(&unknown_end),
                // A follower that cannot continue skips one number, and starts again at a backup.
                is_first: name.number == 1
                    || (starts.contains(&name.start)
                        && catalog.segments[..index]
                            .last()
                            .is_none_or(|last| last.number + 2 == name.number)),
                is_damaged: false,
            });
            to.map(drop).or_else(|error| catalog.note(error))?;
        }

        let paths = catalog.plan.after_losses().map(|index| self.segment_path(catalog.segments[index]));
        catalog.damage.extend(paths.map(|path| missing("find the change file before", path).into()));
        Ok(catalog)
    }

    fn add_backups(&self, catalog: &mut Catalog) -> Result<()> {
        let numbers = self.numbers()?;
        let names = HashSet::<String>::from_iter(self.names()?);
        for number in numbers {
            let backup = match self.read(number) {
                Err(error) if is_damage(&error) => {
                    catalog.damage.push(error);
                    None
                }
                backup => Some(backup?),
            };

            let previous = catalog
                .backups
                .last()
                .and_then(Option::as_ref)
                .filter(|previous| previous.number + 1 == number);
            let since = backup.as_ref().and_then(|backup| backup.since);
            // A corrupt manifest has no timestamp. The earliest possible one keeps the bases in order.
            let earliest = catalog.plan.bases.last().map_or(0, |previous| previous.at.saturating_add(1));
            let at = backup.as_ref().map_or(earliest, |backup| backup.timestamp);
            catalog.plan.bases.push(plan::Base {
                chain: 0,
                at,
                first_changes: catalog.segments.iter().rfind(|name| name.start <= at).map(|name| name.number),
                is_incremental: since.is_some(),
                is_damaged: backup.is_none()
                    || (since.is_some() && since != previous.map(|previous| previous.timestamp)),
            });

            let mut tables = (0..backup.as_ref().map_or(0, |backup| backup.tables.len()))
                .map(|table| table_name(number, table));
            catalog.backups.push(backup);
            if let Some(name) = tables.find(|name| !names.contains(name)) {
                catalog.note(missing("find", join(&self.dir, &name)).into())?;
            }
        }
        Ok(())
    }

    /// Builds the catalog as [`Backups::catalog`] does, and also reads every backup and every segment. A
    /// backup whose earlier backup is missing counts as damage too.
    pub fn verify_all(&self, progress: Progress<'_>) -> Result<Catalog> {
        let mut catalog = self.catalog()?;
        let mut rows = 0;
        let count = &mut || {
            rows += 1;
            progress(rows);
        };

        let newest = catalog.backups.len().checked_sub(1).ok_or(BackupError::NoBackup(None))?;
        // A backup is read together with those that it depends on.
        let mut is_read = false;
        for index in (0..=newest).rev() {
            let is_usable = catalog.plan.is_usable(index);
            let Some(backup) = catalog.backups[index].clone() else { continue };
            if !is_read && is_usable {
                let read = self.verify_content(&backup, &mut |_| count());
                is_read = read.is_ok();
                read.map(drop).or_else(|error| catalog.note(error))?;
            } else if !is_usable && catalog.damage.is_empty() {
                // The catalog does not list a missing earlier backup as damage. Following the chain names it.
                catalog.damage.extend(self.chain(&backup).err());
            }
            is_read &= backup.since.is_some();
        }

        let cluster = catalog.backups.iter().flatten().last().map_or(0, |backup| backup.cluster);
        let mut end = None;
        let names = catalog.segments.iter().zip(&catalog.plan.changes);
        let names = Vec::from_iter(names.filter(|(_, file)| !file.is_damaged).map(|(name, _)| *name));

        read_ahead(
            names.into_iter(),
            |name| self.segment(name),
            |name, segment| {
                let previous = end.take().filter(|(next, _)| *next == name.number).map(|(_, to)| to);
                let visit = &mut |_| {
                    count();
                    Ok(())
                };
                let read = segment.and_then(|segment| self.visit_segment(segment, cluster, previous, visit));
                read.map(|to| end = Some((name.number + 1, to))).or_else(|error| catalog.note(error))
            },
        )?;
        Ok(catalog)
    }
}
