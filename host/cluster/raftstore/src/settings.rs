//! The cluster settings: values that all stores must agree on, and that an administrator changes at run time.
//!
//! The control region stores them (`group/control/settings.rs`), and its leader distributes them
//! (`store/settings.rs`).

use nokv_proto::v1::Settings;

use crate::limits::{GC_LIFETIME, SNAPSHOT_RATE, SNAPSHOT_RATE_MIN, SPLIT_BYTES, SPLIT_LOAD};

const YEAR_MS: u64 = 365 * 86_400_000;

/// What the value of a setting counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// A plain number.
    Count,
    /// A time.
    Milliseconds,
    /// A size.
    Bytes,
    /// A rate.
    BytesPerSecond,
}

/// The value of a setting that no administrator has set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    /// The one that the cluster was initialized with.
    Init,
    /// This constant.
    Value(u64),
    /// The node flag of this name, or else this constant.
    Flag(&'static str, u64),
}

struct Descriptor {
    name: &'static str,
    field: fn(&mut Settings) -> &mut Option<u64>,
    unit: Unit,
    fallback: Fallback,
    is_valid: fn(u64) -> bool,
    /// States the valid values.
    rule: &'static str,
}

/// Declares [`Setting`], with a [`Descriptor`] for each variant.
macro_rules! settings {
    ($( $(#[$doc:meta])+ $variant:ident $fields:tt )+) => {
        /// A cluster setting.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Setting {
            $( $(#[$doc])+ $variant, )+
        }

        impl Setting {
            /// All settings.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            const fn descriptor(self) -> Descriptor {
                match self {
                    $( Self::$variant => Descriptor $fields, )+
                }
            }
        }
    };
}

settings! {
    /// The replication factor.
    Replicas {
        name: "replicas",
        field: |all| &mut all.replicas,
        unit: Unit::Count,
        fallback: Fallback::Init,
        is_valid: |count| [1, 3, 5].contains(&count),
        rule: "replicas must be 1, 3 or 5",
    }
    /// How long old versions stay readable.
    GcLifetime {
        name: "gc-lifetime",
        field: |all| &mut all.gc_lifetime_ms,
        unit: Unit::Milliseconds,
        fallback: Fallback::Flag("--gc-lifetime", GC_LIFETIME.as_secs() * 1000),
        is_valid: |ms| (1000..=YEAR_MS).contains(&ms),
        rule: "gc-lifetime must be between 1s and 365d",
    }
    /// The size above which a region is split.
    SplitSize {
        name: "split-size",
        field: |all| &mut all.split_bytes,
        unit: Unit::Bytes,
        fallback: Fallback::Flag("--split-bytes", SPLIT_BYTES),
        is_valid: |bytes| (1 << 20..=1 << 40).contains(&bytes),
        rule: "split-size must be between 1MiB and 1TiB",
    }
    /// The load in commands per second above which a region is split; 0 = never.
    SplitLoad {
        name: "split-load",
        field: |all| &mut all.split_load,
        unit: Unit::Count,
        fallback: Fallback::Flag("--split-load", SPLIT_LOAD),
        is_valid: |load| load <= 1_000_000_000,
        rule: "split-load must be at most 1000000000",
    }
    /// The limit on each store's snapshot traffic.
    SnapshotRate {
        name: "snapshot-rate",
        field: |all| &mut all.snapshot_rate,
        unit: Unit::BytesPerSecond,
        fallback: Fallback::Flag("--snapshot-rate", SNAPSHOT_RATE),
        is_valid: |rate| (SNAPSHOT_RATE_MIN..=1 << 40).contains(&rate),
        rule: "snapshot-rate must be between 1MiB and 1TiB",
    }
    /// How long a store may be silent before its replicas are rebuilt on others.
    ReplaceAfter {
        name: "replace-after",
        field: |all| &mut all.replace_after_ms,
        unit: Unit::Milliseconds,
        fallback: Fallback::Value(Setting::REPLACE_AFTER_MS),
        is_valid: |ms| (10_000..=YEAR_MS).contains(&ms),
        rule: "replace-after must be between 10s and 365d",
    }
}

impl Setting {
    /// The default of [`Setting::ReplaceAfter`]. It outlasts the reboot of a machine.
    pub const REPLACE_AFTER_MS: u64 = 300_000;

    /// The setting's name on the command line, on the wire and in the control region.
    pub const fn name(self) -> &'static str {
        self.descriptor().name
    }

    /// What its value counts.
    pub const fn unit(self) -> Unit {
        self.descriptor().unit
    }

    /// Its value unless an administrator has set one.
    pub const fn fallback(self) -> Fallback {
        self.descriptor().fallback
    }

    /// The setting with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|setting| setting.name() == name)
    }

    /// This setting's value in `settings`.
    pub fn get(self, mut settings: Settings) -> Option<u64> {
        *self.field(&mut settings)
    }

    pub(crate) fn field(self, settings: &mut Settings) -> &mut Option<u64> {
        (self.descriptor().field)(settings)
    }

    /// Validates a value of this setting.
    ///
    /// # Errors
    /// Returns a message that states the valid range.
    pub fn check(self, value: u64) -> Result<(), &'static str> {
        let Descriptor { is_valid, rule, .. } = self.descriptor();
        if is_valid(value) { Ok(()) } else { Err(rule) }
    }
}
