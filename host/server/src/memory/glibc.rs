//! The calls that control glibc's allocator.
#![allow(unsafe_code)]

/// Limits the number of arenas. Each arena keeps the memory that was freed into it, and the default is eight
/// for each core.
pub(super) fn limit_arenas(count: u16) {
    // SAFETY: the call takes two numbers, and sets a parameter under the allocator's lock.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, count.into()) };
}

/// Returns the free pages of all arenas to the system.
pub(super) fn trim() {
    // SAFETY: the call takes a number, is thread-safe, and touches only memory that is free.
    unsafe { libc::malloc_trim(0) };
}

/// The minor page faults of the process so far. The heap cannot grow without them.
pub(super) fn page_faults() -> u64 {
    // SAFETY: `rusage` consists of integers, so zeros are valid, and the call writes only within it.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    u64::try_from(usage.ru_minflt).unwrap_or(0)
}
