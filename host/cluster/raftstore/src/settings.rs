//! The cluster settings: values that all stores must agree on, and that an administrator changes at run time.
//!
//! The control region stores them (`group/control/settings.rs`), and its leader distributes them
//! (`store/settings.rs`).

use nokv_proto::v1::Settings;

use crate::limits::SNAPSHOT_RATE_MIN;

/// A cluster setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// The replication factor.
    Replicas,
    /// How long old versions stay readable, in milliseconds.
    GcLifetime,
    /// The size in bytes above which a region is split.
    SplitSize,
    /// The load in commands per second above which a region is split; 0 = never.
    SplitLoad,
    /// The limit on each store's snapshot traffic, in bytes per second.
    SnapshotRate,
    /// How long a store may be silent before its replicas are rebuilt on others, in milliseconds.
    ReplaceAfter,
}

impl Setting {
    /// All settings.
    pub const ALL: [Self; 6] = [
        Self::Replicas,
        Self::GcLifetime,
        Self::SplitSize,
        Self::SplitLoad,
        Self::SnapshotRate,
        Self::ReplaceAfter,
    ];

    /// The default of [`Setting::ReplaceAfter`]. It outlasts the reboot of a machine.
    pub const REPLACE_AFTER_MS: u64 = 300_000;

    /// The setting's name on the command line, on the wire and in the control region.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::GcLifetime => "gc-lifetime",
            Self::SplitSize => "split-size",
            Self::SplitLoad => "split-load",
            Self::SnapshotRate => "snapshot-rate",
            Self::ReplaceAfter => "replace-after",
        }
    }

    /// The setting with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|setting| setting.name() == name)
    }

    /// This setting's value in `settings`.
    pub const fn get(self, mut settings: Settings) -> Option<u64> {
        *self.field(&mut settings)
    }

    pub(crate) const fn field(self, settings: &mut Settings) -> &mut Option<u64> {
        match self {
            Self::Replicas => &mut settings.replicas,
            Self::GcLifetime => &mut settings.gc_lifetime_ms,
            Self::SplitSize => &mut settings.split_bytes,
            Self::SplitLoad => &mut settings.split_load,
            Self::SnapshotRate => &mut settings.snapshot_rate,
            Self::ReplaceAfter => &mut settings.replace_after_ms,
        }
    }

    /// Validates a value of this setting.
    ///
    /// # Errors
    /// Returns a message that states the valid range.
    pub fn check(self, value: u64) -> Result<(), &'static str> {
        let (is_valid, rule) = match self {
            Self::Replicas => ([1, 3, 5].contains(&value), "replicas must be 1, 3 or 5"),
            Self::GcLifetime => {
                ((1000..=365 * 86_400_000).contains(&value), "gc-lifetime must be between 1s and 365d")
            }
            Self::SplitSize => {
                ((1 << 20..=1 << 40).contains(&value), "split-size must be between 1MiB and 1TiB")
            }
            Self::ReplaceAfter => {
                ((10_000..=365 * 86_400_000).contains(&value), "replace-after must be between 10s and 365d")
            }
            Self::SplitLoad => (value <= 1_000_000_000, "split-load must be at most 1000000000"),
            Self::SnapshotRate => (
                (SNAPSHOT_RATE_MIN..=1 << 40).contains(&value),
                "snapshot-rate must be between 1MiB and 1TiB",
            ),
        };
        if is_valid { Ok(()) } else { Err(rule) }
    }
}
