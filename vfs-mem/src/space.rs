//! How the simulated disk counts its space, and what it reports.

/// A late report is renewed for one in this many questions.
const QUESTIONS_PER_REPORT: u64 = 16;

/// Behaviours of file systems that copy on write. All are off by default, as on ext4.
///
/// With one of the first two, files cannot be mapped: a store could run out of space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpaceRules {
    /// Overwriting a synced page takes a second one until the next sync, as on btrfs and ZFS.
    pub overwrites_need_space: bool,
    /// An allocation sets the length and reserves nothing, as on ZFS.
    pub allocation_reserves_nothing: bool,
    /// The free space is reported late, as on btrfs: it is renewed for every 16th question, and by
    /// [`MemFs::sync_all`](crate::MemFs::sync_all).
    pub reports_late: bool,
}

/// The space of the disk, without the database's own files.
#[derive(Clone, Copy)]
pub(crate) struct Space {
    pub(crate) rules: SpaceRules,
    pub(crate) capacity: u64,
    /// What other programs have taken.
    pub(crate) foreign_bytes: u64,
    /// The last late report, and how often it was given.
    report: Option<(u64, u64)>,
}

impl Space {
    pub(crate) fn unlimited() -> Self {
        Self { rules: SpaceRules::default(), capacity: u64::MAX, foreign_bytes: 0, report: None }
    }

    pub(crate) const fn free_bytes(&self, used: u64) -> u64 {
        match self.capacity {
            u64::MAX => u64::MAX,
            capacity => capacity.saturating_sub(used).saturating_sub(self.foreign_bytes),
        }
    }

    /// Answers a question for the free space.
    pub(crate) fn report(&mut self, used: u64) -> u64 {
        let stale = self.report.filter(|(_, given)| self.rules.reports_late && *given < QUESTIONS_PER_REPORT);
        let (bytes, given) = stale.unwrap_or((self.free_bytes(used), 0));
        self.report = Some((bytes, given + 1));
        bytes
    }

    pub(crate) const fn renew_report(&mut self) {
        self.report = None;
    }
}
