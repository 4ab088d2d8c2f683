//! Keeps the resident heap near what is in use, because the kernel counts freed memory that the allocator
//! holds back.
//!
//! Only glibc needs that, and only the program `nokv` does it: a program that embeds a server owns its
//! allocator.

use std::sync::atomic::{AtomicBool, Ordering};

use nokv_db::internal::{PROCESS_MEMORY, ProcessMemory};

static OWNS_PROCESS: AtomicBool = AtomicBool::new(false);

/// Allows this module to control the allocator of the process. Called by `main`.
pub fn own_process() {
    OWNS_PROCESS.store(true, Ordering::Relaxed);
}

/// Applies the budget of the process. Only the first call has an effect.
pub(super) fn keep_within(budget_bytes: u64) {
    let memory = ProcessMemory { budget_bytes, heap_bytes, release: allocator::release };
    if OWNS_PROCESS.load(Ordering::Relaxed) && PROCESS_MEMORY.set(memory).is_ok() {
        allocator::start(budget_bytes);
    }
}

fn heap_bytes() -> Option<u64> {
    nokv_db::internal::system::Resident::now().anonymous
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
mod allocator {
    pub(super) fn release() {}
    pub(super) fn start(_budget_bytes: u64) {}
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod allocator {
    use std::time::Duration;

    use super::super::{MIB, glibc};
    use super::heap_bytes;

    const BUDGET_PER_ARENA: u64 = 48 * MIB;
    const CHECK_EVERY: Duration = Duration::from_millis(100);
    /// The heap is measured after this many page faults.
    const FAULTS_MIN: u64 = 256;
    /// The process counts as quiet after this many checks without reaching that number of page faults.
    const QUIET_CHECKS: u32 = 50;

    pub(super) fn release() {
        glibc::trim();
    }

    pub(super) fn start(budget_bytes: u64) {
        let default = 8 * std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        glibc::limit_arenas(
            (budget_bytes / BUDGET_PER_ARENA).clamp(1, default).try_into().unwrap_or(u16::MAX),
        );
        let thread = std::thread::Builder::new().name("nokv-heap".to_owned());
        if let Err(error) = thread.spawn(move || watch(budget_bytes)) {
            tracing::warn!(%error, "freed memory will not be returned to the system");
        }
    }

    /// Trims the heap whenever that is due. Trimmed pages must be faulted in again, so a busy process trims
    /// only above half of its budget, and after it has grown by a sixteenth of the budget. It trims once more
    /// when it becomes quiet.
    fn watch(budget_bytes: u64) {
        let mut faults = 0;
        let mut lowest = 0;
        let mut quiet = QUIET_CHECKS;
        loop {
            std::thread::sleep(CHECK_EVERY);
            quiet = quiet.saturating_add(1);
            let mut is_due = quiet == QUIET_CHECKS;
            if glibc::page_faults() >= faults + FAULTS_MIN {
                let Some(heap) = heap_bytes() else { return };
                faults = glibc::page_faults();
                lowest = heap.min(lowest);
                quiet = 0;
                is_due = heap > (budget_bytes / 2).max(lowest + budget_bytes / 16);
            }
            if is_due {
                release();
                lowest = heap_bytes().unwrap_or(0);
            }
        }
    }
}
