//! Fault injection for tests: with the `planted` feature, one kind of checksum verification can be disabled.
//! This is the part of `nokv-core`'s planted bugs that lives in this crate. Only `nokv_core::planted` may
//! call it.

/// A checksum that may be ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Checksum {
    /// The checksum of a table's blocks and sections.
    Block,
    /// The checksum of a log record.
    LogRecord,
    /// The checksum of a value-log record.
    Value,
}

#[cfg(feature = "planted")]
mod on {
    use core::sync::atomic::{AtomicU8, Ordering};

    use super::Checksum;

    static IGNORED: AtomicU8 = AtomicU8::new(u8::MAX);

    /// Ignores one checksum from now on, or none.
    pub fn ignore(checksum: Option<Checksum>) {
        IGNORED.store(checksum.map_or(u8::MAX, |checksum| checksum as u8), Ordering::SeqCst);
    }

    /// Returns whether verification of this checksum is disabled.
    pub(crate) fn ignores(checksum: Checksum) -> bool {
        IGNORED.load(Ordering::Relaxed) == checksum as u8
    }
}

#[cfg(feature = "planted")]
pub use on::ignore;
#[cfg(feature = "planted")]
pub(crate) use on::ignores;

/// Always false: without the `planted` feature, every checksum is verified.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub(crate) const fn ignores(_: Checksum) -> bool {
    false
}
