//! What Linux reports about the process and its machine, in `/proc` and in cgroups.
//!
//! A value is `None` if it cannot be read, as on other systems. Functions that tests run on files of their own
//! take the root of the file system.

use std::path::Path;

use procfs_core::process::Stat;
use procfs_core::{ExplicitSystemInfo, FromRead, FromReadSI, KernelStats};

pub use self::cgroup::{QuotaPeriods, memory_limit, quota_periods};

mod cgroup;

/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: u64 = 100;

/// Reads a file of the kernel. On Windows `/proc` would be an ordinary directory, which any user can create.
fn read(file: impl AsRef<Path>) -> Option<String> {
    let bytes = cfg!(unix).then(|| std::fs::read(file))?.ok()?;
    // The names of programs and mount points need not be UTF-8.
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Finds a number in lines of `name value`, the form of the cgroups' counters.
///
/// `meminfo` and `status` have that form too. `procfs_core` rejects them if they lack any of a dozen unrelated
/// lines, as they do in sandboxes that emulate the kernel.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

fn kib_field(text: &str, name: &str) -> Option<u64> {
    field(text, name)?.checked_mul(1024)
}

fn stat(file: &str) -> Option<Stat> {
    Stat::from_read(read(file)?.as_bytes()).ok()
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / TICKS_PER_SECOND as f64
}

/// The release of the kernel.
pub fn kernel_release() -> Option<String> {
    Some(read("/proc/sys/kernel/osrelease")?.trim().to_owned())
}

/// The machine's physical memory, in bytes.
pub fn machine_memory(root: &Path) -> Option<u64> {
    kib_field(&read(root.join("proc/meminfo"))?, "MemTotal:")
}

/// The resident memory of the process, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Resident {
    /// All of it.
    pub total: Option<u64>,
    /// The highest total so far.
    pub peak: Option<u64>,
    /// The heap and the stacks.
    pub anonymous: Option<u64>,
    /// The program's code and other mapped files.
    pub mapped: u64,
}

impl Resident {
    /// Reads the current values.
    pub fn now() -> Self {
        let status = read("/proc/self/status").unwrap_or_default();
        let bytes = |name| kib_field(&status, name);
        Self {
            total: bytes("VmRSS:"),
            peak: bytes("VmHWM:"),
            anonymous: bytes("RssAnon:"),
            // Files on a tmpfs count as shared memory.
            mapped: bytes("RssFile:").unwrap_or(0) + bytes("RssShmem:").unwrap_or(0),
        }
    }
}

/// CPU time so far, in seconds.
#[derive(Debug, Clone, Copy)]
pub struct CpuTimes {
    /// In user mode.
    pub user: f64,
    /// In the kernel.
    pub system: f64,
    /// In user mode, of the children that have ended.
    pub children_user: f64,
    /// In the kernel, of those children.
    pub children_system: f64,
}

impl CpuTimes {
    /// The times of the whole process.
    pub fn of_process() -> Option<Self> {
        Self::read("/proc/self/stat")
    }

    /// The times of the calling thread.
    pub fn of_thread() -> Option<Self> {
        Self::read("/proc/thread-self/stat")
    }

    fn read(file: &str) -> Option<Self> {
        let stat = stat(file)?;
        Some(Self {
            user: seconds(stat.utime),
            system: seconds(stat.stime),
            children_user: seconds(stat.cutime.try_into().ok()?),
            children_system: seconds(stat.cstime.try_into().ok()?),
        })
    }
}

/// The idle time of all cores so far, in seconds.
pub fn idle_seconds() -> Option<f64> {
    // The parser uses only the unit.
    let system = ExplicitSystemInfo {
        ticks_per_second: TICKS_PER_SECOND,
        boot_time_secs: 0,
        page_size: 0,
        is_little_endian: true,
    };
    let stats = KernelStats::from_read(read("/proc/stat")?.as_bytes(), &system).ok()?;
    Some(seconds(stats.total.idle))
}

/// The start and the length of the memory that holds the command line of the process.
pub fn command_line_area() -> Option<(usize, usize)> {
    let stat = stat("/proc/self/stat")?;
    let start = stat.arg_start.filter(|start| *start != 0)?;
    let len = stat.arg_end?.checked_sub(start)?;
    Some((start.try_into().ok()?, len.try_into().ok()?))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_values_of_this_process_can_be_read() {
        assert!(Resident::now().total.is_some_and(|bytes| bytes > 0));
        assert!(machine_memory(Path::new("/")).is_some_and(|bytes| bytes > 0));
        assert!(CpuTimes::of_process().is_some());
        assert!(CpuTimes::of_thread().is_some());
        assert!(idle_seconds().is_some());
    }
}
