//! What the engine knows about the size of its disk. It does no I/O.
//!
//! The free space that the file system reports is a hint. It is absent on simple ports, too large under a
//! quota, and a constant on some network file systems. An allocation that succeeds or fails is a measurement,
//! and outranks it.
//!
//! Sizes here are those of the database's own files. A *limit* is their total at which an allocation has
//! failed although the report showed room. Other programs can move it in either direction, so it is measured
//! again: see `recheck`.

use super::file::Record;

/// A disk that reports less than this beyond a failed request is as full as it says. It covers the file
/// system's metadata.
const REPORT_ERROR_BYTES: u64 = 256 << 10;

/// How far the reported free space is believed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Report {
    /// The report has had this value since the open.
    Unchanged(u64),
    /// The report has kept this value while a file grew, so it is ignored.
    Stuck(u64),
    Moving,
}

/// The outcome of an attempt to fill the disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measurement {
    /// The size of all files at the peak.
    pub total_bytes: u64,
    /// What the attempt had added by then.
    pub added_bytes: u64,
    /// The smallest request that failed; `None` if everything fitted.
    pub refused_bytes: Option<u64>,
    /// The free space that was reported at the peak.
    pub report: u64,
}

#[derive(Debug, Clone, Copy)]
pub(in crate::engine::space) struct Capacity {
    pub(super) record: Record,
    /// The size of the reserve file between two probes.
    pub reserve_bytes: u64,
    /// The size of the other files at the last measurement.
    pub occupied_bytes: u64,
    /// The free space at that moment; [`u64::MAX`] if nothing was known.
    observed_free_bytes: u64,
    report: Report,
    /// The size of the whole disk, with the files of other programs, if the file system says.
    pub disk_bytes: Option<u64>,
    /// The most that this database could have had. It stands in for `disk_bytes`.
    largest_share: u64,
}

impl Capacity {
    pub(super) fn new(record: Record, reserve_bytes: u64, report: u64) -> Self {
        Self {
            record,
            reserve_bytes,
            occupied_bytes: 0,
            observed_free_bytes: u64::MAX,
            report: Report::Unchanged(report),
            disk_bytes: None,
            largest_share: 0,
        }
    }

    /// Takes note of a report, and of the size of the database's files without the reserve file. Returns the
    /// free space.
    pub fn observe(&mut self, report: u64, occupied_bytes: u64) -> u64 {
        self.occupied_bytes = occupied_bytes;
        if matches!(self.report, Report::Unchanged(value) | Report::Stuck(value) if value != report) {
            self.report = Report::Moving;
        }
        let total_bytes = occupied_bytes + self.reserve_bytes;
        if let Some(free) = self.reported_free(report) {
            self.largest_share = self.largest_share.max(free.saturating_add(total_bytes));
        }
        // What exists has fitted.
        self.record.proven_bytes = self.record.proven_bytes.max(total_bytes);
        self.record.limit_bytes = self.record.limit_bytes.map(|limit| limit.max(total_bytes));

        self.observed_free_bytes = self.free_bytes(report, occupied_bytes);
        self.observed_free_bytes
    }

    /// The free space without a new report: the last observed one, less what the files have grown since.
    pub const fn free_bytes_since_observed(&self, occupied_bytes: u64) -> u64 {
        match self.observed_free_bytes {
            u64::MAX => u64::MAX,
            free_bytes => free_bytes.saturating_add(self.occupied_bytes).saturating_sub(occupied_bytes),
        }
    }

    /// The free space by the report; `None` if the report says nothing.
    pub fn reported_free(&self, report: u64) -> Option<u64> {
        let is_known = report != u64::MAX && self.report != Report::Stuck(report);
        is_known.then_some(report)
    }

    /// The best estimate of the free space; [`u64::MAX`] if nothing is known.
    pub fn free_bytes(&self, report: u64, occupied_bytes: u64) -> u64 {
        let below_limit =
            self.record.limit_bytes.map(|limit| limit.saturating_sub(occupied_bytes + self.reserve_bytes));
        self.reported_free(report).unwrap_or(u64::MAX).min(below_limit.unwrap_or(u64::MAX))
    }

    /// The size of the disk that the database shares with others; 0 if it has a limit of its own.
    pub fn shared_disk_bytes(&self) -> u64 {
        let is_reported = !matches!(self.report, Report::Stuck(_)) && self.record.limit_bytes.is_none();
        if is_reported { self.disk_bytes.unwrap_or(self.largest_share) } else { 0 }
    }

    /// Whether the report may be a constant. A file system that knows its size is believed: ext4 reports no
    /// free space while root can still write, but those blocks are not for a database.
    pub const fn is_report_untested(&self) -> bool {
        self.disk_bytes.is_none() && matches!(self.report, Report::Unchanged(value) if value != u64::MAX)
    }

    pub(super) fn learn(&mut self, measurement: Measurement) {
        let Measurement { total_bytes, added_bytes, refused_bytes, report } = measurement;
        self.report = match self.report {
            Report::Unchanged(value) | Report::Stuck(value) if value != report => Report::Moving,
            Report::Unchanged(value) if added_bytes > 0 && self.is_report_untested() => Report::Stuck(value),
            other => other,
        };

        let record = &mut self.record;
        let Some(refused_bytes) = refused_bytes else {
            record.proven_bytes = record.proven_bytes.max(total_bytes);
            record.limit_bytes = record.limit_bytes.filter(|limit| *limit >= total_bytes);
            return;
        };
        let is_stuck = matches!(self.report, Report::Stuck(_));
        let is_report_right = !is_stuck && report < refused_bytes.saturating_add(REPORT_ERROR_BYTES);
        record.proven_bytes = total_bytes;
        record.limit_bytes = (!is_report_right).then_some(total_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn opened(report: u64) -> Capacity {
        Capacity::new(Record::default(), 0, report)
    }

    fn full_at(total_bytes: u64, report: u64) -> Measurement {
        Measurement { total_bytes, added_bytes: MIB, refused_bytes: Some(64 << 10), report }
    }

    fn fitted(total_bytes: u64, report: u64) -> Measurement {
        Measurement { refused_bytes: None, ..full_at(total_bytes, report) }
    }

    #[test]
    fn a_failed_allocation_outranks_an_absent_or_too_large_report() {
        for report in [u64::MAX, 9000 * MIB] {
            let mut capacity = opened(report);
            capacity.learn(full_at(100 * MIB, report.saturating_sub(u64::from(report != u64::MAX))));
            assert_eq!(capacity.free_bytes(report, 60 * MIB), 40 * MIB);
            assert_eq!(capacity.shared_disk_bytes(), 0);
        }
    }

    #[test]
    fn a_failure_that_the_report_explains_sets_no_limit() {
        let mut capacity = opened(40 * MIB);
        capacity.learn(full_at(100 * MIB, 4096));
        assert_eq!(capacity.free_bytes(500 * MIB, 60 * MIB), 500 * MIB);
    }

    #[test]
    fn only_an_allocation_beyond_the_limit_ends_it() {
        let mut capacity = opened(u64::MAX);
        capacity.learn(full_at(100 * MIB, u64::MAX));
        capacity.learn(fitted(90 * MIB, u64::MAX));
        assert_eq!(capacity.free_bytes(u64::MAX, 60 * MIB), 40 * MIB);
        capacity.learn(fitted(110 * MIB, u64::MAX));
        assert_eq!(capacity.free_bytes(u64::MAX, 60 * MIB), u64::MAX);
    }

    #[test]
    fn a_report_that_ignores_an_allocation_is_ignored_until_it_changes() {
        let mut capacity = opened(0);
        assert_eq!((capacity.is_report_untested(), capacity.free_bytes(0, MIB)), (true, 0));
        capacity.learn(fitted(2 * MIB, 0));
        assert_eq!((capacity.is_report_untested(), capacity.free_bytes(0, MIB)), (false, u64::MAX));
        capacity.observe(5 * MIB, MIB);
        assert_eq!(capacity.free_bytes(0, MIB), 0);
    }

    #[test]
    fn without_a_new_report_the_free_space_follows_the_files() {
        let mut capacity = opened(u64::MAX);
        capacity.observe(u64::MAX, 10 * MIB);
        assert_eq!(capacity.free_bytes_since_observed(20 * MIB), u64::MAX);
        capacity.observe(5 * MIB, 10 * MIB);
        let free_bytes = [8, 12, 20].map(|mib| capacity.free_bytes_since_observed(mib * MIB));
        assert_eq!(free_bytes, [7 * MIB, 3 * MIB, 0]);
    }

    #[test]
    fn the_largest_share_stands_in_for_an_unknown_disk_size() {
        let mut capacity = opened(100 * MIB);
        capacity.observe(99 * MIB, MIB);
        capacity.observe(20 * MIB, 20 * MIB);
        assert_eq!(capacity.shared_disk_bytes(), 100 * MIB);
    }
}
