//! Reads the stored change feed, and finds the backup and the changes that make up a point in time.
//!
//! Segments with consecutive numbers form a *run* without gaps. The state at a timestamp is the newest backup at or below
//! it, plus all commits between the two, which must lie in one run. All changes of a transaction have one commit
//! timestamp, so that state holds whole transactions only.
//!
//! Segments may overlap: on an object store, a follower's last write can land after its successor has read that file.

use nokv_client::{Change, ClockOffset, Position, unix_ms};
use nokv_core::vfs::{IoErrorKind, Vfs, join};
use nokv_db::Error;

use super::segment::{Name, Segment};
use super::take::is_damage;
use super::{Backup, BackupError, Backups, Result, read_clear_file};

/// Above the size of any segment: its limit, plus the largest change.
const SEGMENT_BYTES_MAX: u64 = 64 << 20;

/// A period to any moment of which [`Backups::restore_at`] can go. Both ends are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Period {
    /// The first timestamp.
    pub from: u64,
    /// The last timestamp.
    pub to: u64,
    /// The wall time of `from`, in Unix milliseconds.
    pub from_unix_ms: u64,
    /// The wall time of `to`, in Unix milliseconds.
    pub to_unix_ms: u64,
}

/// A state that can be restored.
pub struct Point {
    /// The backup to start from.
    pub backup: Backup,
    /// The timestamp up to which stored changes are applied.
    pub at: u64,
    /// The cluster's clock offset at `at`.
    pub(super) offset: ClockOffset,
    /// The segments with the commits between the backup and `at`.
    segments: Vec<Name>,
}

impl Point {
    /// The state of `backup` itself, without later changes.
    pub const fn of(backup: Backup) -> Self {
        let (at, offset) = (backup.timestamp, ClockOffset(backup.clock_offset_ms));
        Self { backup, at, offset, segments: Vec::new() }
    }

    /// The wall time of this point, in Unix milliseconds.
    pub fn unix_ms(&self) -> u64 {
        self.offset.to_wall(unix_ms(self.at))
    }
}

pub(super) fn runs(names: &[Name]) -> impl DoubleEndedIterator<Item = &[Name]> {
    names.chunk_by(|left, right| left.number + 1 == right.number)
}

/// Returns those of `all`, which is in order, that have every earlier backup that they depend on.
pub fn with_bases(all: &[Backup]) -> Vec<Backup> {
    let mut kept: Vec<Backup> = Vec::new();
    for backup in all {
        let is_base =
            |base: &Backup| base.number + 1 == backup.number && backup.since == Some(base.timestamp);
        if backup.since.is_none() || kept.last().is_some_and(is_base) {
            kept.push(backup.clone());
        }
    }
    kept
}

/// The offset of the last segment in `names` that starts at or before `at`, or else of the first one.
fn offset_at(names: &[Name], at: u64) -> ClockOffset {
    names.iter().rfind(|name| name.start <= at).or(names.first()).map(Name::offset).unwrap_or_default()
}

impl<V: Vfs> Backups<V> {
    pub(super) fn changes_dir(&self) -> String {
        join(&self.dir, "changes")
    }

    fn segment_path(&self, name: Name) -> String {
        join(&self.changes_dir(), &name.file())
    }

    /// Lists the segments in order.
    pub(super) fn segments(&self) -> Result<Vec<Name>> {
        let dir = self.changes_dir();
        let entries = match self.fs.list(&dir) {
            Err(error) if error.kind == IoErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(|e| Error::io("list", &dir, e))?,
        };
        let mut names: Vec<Name> = entries.iter().filter_map(|entry| Name::parse(&entry.name)).collect();
        names.sort_unstable();
        Ok(names)
    }

    #[doc(hidden)]
    pub fn has_changes(&self) -> Result<bool> {
        Ok(!self.segments()?.is_empty())
    }

    /// The timestamp at which the stored changes end; 0 if there are none.
    #[doc(hidden)]
    pub fn end_of_changes(&self) -> Result<u64> {
        self.segments()?.last().map_or(Ok(0), |name| Ok(self.segment(*name)?.to.timestamp()))
    }

    pub(super) fn segment(&self, name: Name) -> Result<Segment> {
        let path = self.segment_path(name);
        Ok(Segment::decode(&read_clear_file(&self.fs, &path, SEGMENT_BYTES_MAX)?, name, &path)?)
    }

    /// Lists the periods that the stored change feed covers, oldest first. Each begins with a backup.
    ///
    /// # Errors
    /// Returns [`BackupError::Files`] if the directory, a manifest or the last file of a period is unreadable or corrupt.
    pub fn periods(&self) -> Result<Vec<Period>> {
        let (periods, damage) = self.sound_periods()?;
        damage.map_or(Ok(periods), Err)
    }

    /// Like [`Backups::periods`], but a period whose last files are corrupt ends before them. Also returns the error of
    /// one such file.
    #[doc(hidden)]
    pub fn sound_periods(&self) -> Result<(Vec<Period>, Option<BackupError>)> {
        let (names, mut periods, mut damage) = (self.segments()?, Vec::new(), None);
        let backups = if names.is_empty() { Vec::new() } else { with_bases(&self.list()?) };
        for run in runs(&names) {
            let mut limit = u64::MAX;
            for name in run.iter().rev() {
                let last = match self.segment(*name) {
                    Err(error) if is_damage(&error) => {
                        (damage, limit) = (Some(error), name.start.saturating_sub(1));
                        continue;
                    }
                    last => last?,
                };
                let to = last.to.timestamp().min(limit);
                let is_base =
                    |b: &&Backup| b.cluster == last.cluster && (run[0].start..=to).contains(&b.timestamp);
                periods.extend(backups.iter().find(is_base).map(|base| Period {
                    from: base.timestamp,
                    to,
                    from_unix_ms: base.unix_ms(),
                    to_unix_ms: name.offset().to_wall(unix_ms(to)),
                }));
                break;
            }
        }
        Ok((periods, damage))
    }

    /// Converts a wall time in Unix milliseconds to a timestamp of the cluster that was backed up, with the clock offset
    /// that the stored change feed recorded at that time.
    ///
    /// # Errors
    /// Returns [`BackupError::Files`] if the directory is unreadable.
    pub fn timestamp_of(&self, unix_ms: u64) -> Result<u64> {
        let names = self.segments()?;
        let by = |name: &Name| last_timestamp_of(name.offset().to_cluster(unix_ms));
        let name = names.iter().rfind(|name| name.start <= by(name)).or(names.first());
        Ok(name.map_or(last_timestamp_of(unix_ms), by))
    }

    /// Finds the files that hold the state at timestamp `at`.
    #[doc(hidden)]
    pub fn point(&self, at: u64) -> Result<Point> {
        let base = self.list()?.into_iter().rfind(|backup| backup.timestamp <= at);
        let backup = base.ok_or(BackupError::NotCovered(at))?;
        if backup.timestamp == at {
            return Ok(Point::of(backup));
        }
        let names = self.segments()?;
        let run =
            runs(&names).rfind(|run| run[0].start <= backup.timestamp).ok_or(BackupError::NotCovered(at))?;
        let first = run.iter().rposition(|name| name.start <= backup.timestamp).unwrap_or_default();
        let segments: Vec<Name> = run[first..].iter().copied().take_while(|name| name.start <= at).collect();
        match segments.last() {
            Some(last) if self.segment(*last)?.to.timestamp() >= at => {
                Ok(Point { backup, at, offset: offset_at(run, at), segments })
            }
            _ => Err(BackupError::NotCovered(at)),
        }
    }

    /// Visits the changes between the backup of `point` and its timestamp, in commit order. Returns whether they may
    /// include co-located Redis rows.
    pub(super) fn replay(&self, point: &Point, mut visit: impl FnMut(Change) -> Result<()>) -> Result<bool> {
        let Backup { cluster, timestamp, .. } = point.backup;
        self.read_run(&point.segments, cluster, |change| {
            if change.commit > timestamp && change.commit <= point.at { visit(change) } else { Ok(()) }
        })
    }

    /// Reads and verifies every file of the stored change feed.
    #[doc(hidden)]
    pub fn verify_changes(&self, progress: super::Progress<'_>) -> Result<()> {
        let mut changes = 0;
        for run in runs(&self.segments()?) {
            self.read_run(run, self.segment(run[0])?.cluster, |_| {
                changes += 1;
                progress(changes);
                Ok(())
            })?;
        }
        Ok(())
    }

    fn read_run(
        &self,
        run: &[Name],
        cluster: u64,
        mut visit: impl FnMut(Change) -> Result<()>,
    ) -> Result<bool> {
        let (mut end, mut colocated) = (None::<Position>, false);
        for name in run {
            let (segment, path) = (self.segment(*name)?, self.segment_path(*name));
            if segment.cluster != cluster || end.as_ref().is_some_and(|end| *end < segment.from) {
                return Err(Error::corrupt(path, 0, "changes that continue the files before them").into());
            }
            let is_new = |change: &Change| end.as_ref().is_none_or(|end| *end < Position::behind(change));
            segment.changes(&path)?.into_iter().filter(is_new).try_for_each(&mut visit)?;
            colocated |= segment.colocated;
            end = end.max(Some(segment.to));
        }
        Ok(colocated)
    }
}

/// Returns the highest timestamp within a millisecond of cluster time.
pub const fn last_timestamp_of(cluster_ms: u64) -> u64 {
    const PER_MS: u64 = 1 << 18;
    const _: () = assert!(nokv_client::unix_ms(PER_MS - 1) == 0 && nokv_client::unix_ms(PER_MS) == 1);
    cluster_ms.saturating_mul(PER_MS).saturating_add(PER_MS - 1)
}
