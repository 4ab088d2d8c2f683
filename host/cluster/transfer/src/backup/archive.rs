//! Reads the stored change feed.
//!
//! Segments with consecutive numbers form a *run* without gaps. The state at a timestamp is the newest backup
//! at or below it, plus all commits between the two, which must lie in one run. All changes of a transaction
//! have one commit timestamp, so that state holds whole transactions only.
//!
//! Segments may overlap: on an object store, a follower's last write can land after its successor has read
//! that file.

use nokv_backup_embedded::files::{list, read_ahead};
use nokv_client::{Change, ClockOffset, Position, unix_ms};
use nokv_core::vfs::{Vfs, join};
use nokv_db::Error;

use crate::backup::segment::{Name, Segment};
use crate::{Backup, Backups, Result, read_clear_file};

/// The read limit for a segment file. It is above a segment's size limit plus the largest change.
const SEGMENT_BYTES_MAX: u64 = 64 << 20;

/// A period of time within which [`Backups::restore_at`] can restore any moment. Both ends are included.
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
    pub(crate) offset: ClockOffset,
    /// The segments with the commits between the backup and `at`.
    pub(crate) segments: Vec<Name>,
}

impl Point {
    /// The state of `backup` itself, without later changes.
    pub const fn of(backup: Backup) -> Self {
        let at = backup.timestamp;
        let offset = ClockOffset(backup.clock_offset_ms);
        Self { backup, at, offset, segments: Vec::new() }
    }

    /// The wall time of this point, in Unix milliseconds.
    pub fn unix_ms(&self) -> u64 {
        self.offset.to_wall(unix_ms(self.at))
    }
}

/// Splits a sorted list of segments into runs of consecutive numbers.
pub(crate) fn runs(names: &[Name]) -> impl DoubleEndedIterator<Item = &[Name]> {
    names.chunk_by(|left, right| left.number + 1 == right.number)
}

impl<V: Vfs> Backups<V> {
    pub(crate) fn changes_dir(&self) -> String {
        join(&self.dir, "changes")
    }

    pub(crate) fn segment_path(&self, name: Name) -> String {
        join(&self.changes_dir(), &name.file())
    }

    /// Lists the segments in order.
    pub(crate) fn segments(&self) -> Result<Vec<Name>> {
        let entries = list(&self.fs, &self.changes_dir())?;
        let mut names: Vec<Name> = entries.iter().filter_map(|entry| Name::parse(&entry.name)).collect();
        names.sort_unstable();
        Ok(names)
    }

    #[doc(hidden)]
    pub fn has_changes(&self) -> Result<bool> {
        Ok(!self.segments()?.is_empty())
    }

    pub(crate) fn segment(&self, name: Name) -> Result<Segment> {
        let path = self.segment_path(name);
        Ok(Segment::decode(&read_clear_file(&self.fs, &path, SEGMENT_BYTES_MAX)?, name, &path)?)
    }

    /// Lists the periods that the stored change feed covers, oldest first. Each begins with a backup.
    ///
    /// # Errors
    /// Returns [`crate::BackupError::Files`] if the directory, a manifest or the last file of a period is
    /// unreadable or corrupt.
    pub fn periods(&self) -> Result<Vec<Period>> {
        if !self.has_changes()? {
            return Ok(Vec::new());
        }
        let catalog = self.catalog()?;
        let periods = catalog.periods();
        // A missing file only ends a period.
        catalog
            .damage
            .into_iter()
            .find(|error| !crate::backup::catalog::is_missing(error))
            .map_or(Ok(periods), Err)
    }

    /// Converts a wall time in Unix milliseconds to a timestamp of the cluster that was backed up, with the
    /// clock offset that the stored change feed recorded at that time.
    ///
    /// # Errors
    /// Returns [`crate::BackupError::Files`] if the directory is unreadable.
    pub fn timestamp_of(&self, unix_ms: u64) -> Result<u64> {
        let names = self.segments()?;
        let by = |name: &Name| last_timestamp_of(name.offset().to_cluster(unix_ms));
        let name = names.iter().rfind(|name| name.start <= by(name)).or(names.first());
        Ok(name.map_or(last_timestamp_of(unix_ms), by))
    }

    /// Visits the changes between the backup of `point` and its timestamp, in commit order.
    pub(crate) fn replay(&self, point: &Point, mut visit: impl FnMut(Change) -> Result<()>) -> Result<()> {
        let Backup { cluster, timestamp, .. } = point.backup;
        let mut end = None;
        read_ahead(
            point.segments.iter(),
            |name| self.segment(*name),
            |_, segment| -> Result<()> {
                let segment = segment?;
                end = Some(self.visit_segment(segment, cluster, end.take(), &mut |change| {
                    if change.commit > timestamp && change.commit <= point.at {
                        visit(change)
                    } else {
                        Ok(())
                    }
                })?);
                Ok(())
            },
        )?;
        Ok(())
    }

    /// Visits the changes of `segment` that lie after `end`, the position at which the earlier segments end.
    /// Returns the new end.
    pub(crate) fn visit_segment(
        &self,
        segment: Segment,
        cluster: u64,
        end: Option<Position>,
        visit: &mut dyn FnMut(Change) -> Result<()>,
    ) -> Result<Position> {
        let path = self.segment_path(segment.name);
        if segment.cluster != cluster || end.as_ref().is_some_and(|end| *end < segment.from) {
            return Err(Error::corrupt(path, 0, "changes that continue the files before them").into());
        }
        let is_new = |change: &Change| end.as_ref().is_none_or(|end| *end < Position::behind(change));
        segment.changes(&path)?.into_iter().filter(is_new).try_for_each(visit)?;
        Ok(end.into_iter().fold(segment.to, Position::max))
    }
}

/// Returns the highest timestamp within a millisecond of cluster time.
pub const fn last_timestamp_of(cluster_ms: u64) -> u64 {
    const PER_MS: u64 = 1 << 18;
    const _: () = assert!(nokv_client::unix_ms(PER_MS - 1) == 0 && nokv_client::unix_ms(PER_MS) == 1);
    cluster_ms.saturating_mul(PER_MS).saturating_add(PER_MS - 1)
}
