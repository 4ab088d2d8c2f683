//! Rates of random network and disk faults, and the states of a simulated disk.

/// Rates of random faults. Probabilities are in thousandths, durations in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Faults {
    /// Probability that a message between stores is dropped.
    pub lost: u64,
    /// Probability that a message or a client request is delivered twice.
    pub doubled: u64,
    /// Probability that a message or a client request is delayed by up to `late_ms`, which can reorder
    /// messages.
    pub late: u64,
    /// Maximum delay of a delayed message.
    pub late_ms: u64,
    /// Probability that a client request or its response is dropped.
    pub calls_lost: u64,
    /// Probability that a disk sync is slow.
    pub slow_sync: u64,
    /// Maximum duration of a slow sync.
    pub slow_sync_ms: u64,
}

impl Faults {
    /// No random faults.
    pub const NONE: Self =
        Self { lost: 0, doubled: 0, late: 0, late_ms: 0, calls_lost: 0, slow_sync: 0, slow_sync_ms: 0 };

    /// Moderate rates: each kind of fault has a probability of 1 to 5 percent.
    pub const SOME: Self = Self {
        lost: 20,
        doubled: 20,
        late: 50,
        late_ms: 300,
        calls_lost: 10,
        slow_sync: 10,
        slow_sync_ms: 400,
    };
}

/// The state of one store's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disk {
    /// Healthy: fast, with unlimited space.
    Well,
    /// Each sync takes this many milliseconds.
    Slow(u64),
    /// Log writes succeed, but flushes and compactions hang.
    Stalled,
    /// The disk is nearly full: its free space is this percentage of the store's reserved space.
    Free(u64),
}
