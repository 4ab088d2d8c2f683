//! What the program knows about its memory, for `INFO`, `MEMORY PURGE` and the metrics. A library does not
//! touch the allocator, so nothing is registered there.

use std::sync::OnceLock;

/// The memory of the whole process.
#[derive(Debug)]
pub struct ProcessMemory {
    /// The budget for all caches and buffers.
    pub budget_bytes: u64,
    /// Returns the resident memory that no file backs, if the system reports it.
    pub heap_bytes: fn() -> Option<u64>,
    /// Returns freed memory to the system.
    pub release: fn(),
}

/// The memory settings of the process. The program sets them once.
pub static PROCESS_MEMORY: OnceLock<ProcessMemory> = OnceLock::new();

/// The limit of a buffer or cache that only some workloads fill: `bytes`, and at most an eighth of the
/// process's budget.
#[inline]
pub fn within_budget(bytes: usize) -> usize {
    PROCESS_MEMORY.get().map_or(bytes, |memory| (memory.budget_bytes / 8).min(bytes as u64) as usize)
}
