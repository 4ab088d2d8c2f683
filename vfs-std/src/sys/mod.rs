//! The system calls behind [`StdFs`](crate::StdFs). Each system provides the same functions, with the
//! behaviour that [`Vfs`](nokv_core::vfs::Vfs) specifies.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// The space of a disk.
pub(crate) struct DiskSpace {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// How a lock file is locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lock {
    Shared,
    Exclusive,
}

/// How a file is opened. Every mode can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Open {
    Read,
    Write,
    /// For writing. A missing file is created.
    WriteOrCreate,
    /// For writing. The name must be free.
    Create,
}
