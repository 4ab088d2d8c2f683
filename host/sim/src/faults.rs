//! What goes wrong by itself.

/// Chances are thousandths, times milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Faults {
    /// A message between stores is lost.
    pub lost: u64,
    /// It arrives twice.
    pub doubled: u64,
    /// It takes up to `late_ms` longer, and others pass it.
    pub late: u64,
    /// See `late`.
    pub late_ms: u64,
    /// A request or an answer of a client is lost.
    pub calls_lost: u64,
    /// A sync takes up to `slow_sync_ms`.
    pub slow_sync: u64,
    /// See `slow_sync`.
    pub slow_sync_ms: u64,
}

impl Faults {
    /// All is well.
    pub const NONE: Self =
        Self { lost: 0, doubled: 0, late: 0, late_ms: 0, calls_lost: 0, slow_sync: 0, slow_sync_ms: 0 };

    /// A bad day.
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
    /// Fast and endless.
    Well,
    /// Each sync takes so many milliseconds.
    Slow(u64),
    /// The log works, but flushes and compactions hang.
    Stalled,
    /// Others have filled it: so many percent of the store's reserve are left.
    Free(u64),
}
