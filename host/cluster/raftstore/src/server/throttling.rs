//! Measures how often the process exhausts the CPU quota of its cgroup.
//!
//! Under a quota, the event loop is saturated long before its CPU time fills a core. Without a quota, or on
//! other systems than Linux, the measure is 0.

use std::fs::read_to_string;
use std::path::Path;

/// The minimum number of periods for a measurement. The kernel counts only periods in which the cgroup runs,
/// so fewer are a burst, not a lasting load.
const PERIODS_MIN: u64 = 5;

/// The counters of `cpu.stat`.
#[derive(Clone, Copy)]
struct Periods {
    all: u64,
    throttled: u64,
}

impl Periods {
    fn parse(stat: &str) -> Option<Self> {
        let field = |name: &str| stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
        Some(Self { all: field("nr_periods ")?, throttled: field("nr_throttled ")? })
    }

    /// Reads the counters of this process's cgroup. Looks the cgroup up each time, because a process can be
    /// moved.
    fn of_process() -> Option<Self> {
        let groups = read_to_string("/proc/self/cgroup").ok()?;
        groups.lines().find_map(|line| {
            // The line is `id:controllers:path`. Version 2 has no controllers.
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            if !controllers.is_empty() && !controllers.split(',').any(|name| name == "cpu") {
                return None;
            }

            // A container may see its own cgroup at the mount point.
            let mount = Path::new("/sys/fs/cgroup").join(controllers);
            let own = mount.join(path.trim_start_matches('/')).join("cpu.stat");
            let stat = read_to_string(own).or_else(|_| read_to_string(mount.join("cpu.stat"))).ok()?;
            Self::parse(&stat)
        })
    }
}

#[derive(Default)]
pub(super) struct ThrottleMeter {
    last: Option<Periods>,
}

impl ThrottleMeter {
    /// The percentage of the quota's periods since the last call in which the process was throttled.
    pub fn measure(&mut self) -> u32 {
        self.advance(Periods::of_process())
    }

    fn advance(&mut self, now: Option<Periods>) -> u32 {
        let last = std::mem::replace(&mut self.last, now);
        let (Some(last), Some(now)) = (last, now) else { return 0 };
        let all = now.all.saturating_sub(last.all);
        let throttled = now.throttled.saturating_sub(last.throttled).min(all);
        if all < PERIODS_MIN { 0 } else { (throttled * 100 / all) as u32 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advance_returns_the_throttled_share_of_the_periods() {
        let mut meter = ThrottleMeter::default();
        let found = [(50, 40), (60, 49), (70, 49), (72, 51), (0, 0)].map(|(all, throttled)| {
            let stat = format!("usage_usec 7\nnr_periods {all}\nnr_throttled {throttled}\n");
            meter.advance(Periods::parse(&stat))
        });
        assert_eq!(found, [0, 90, 0, 0, 0]);
        assert_eq!(meter.advance(Periods::parse("usage_usec 7\n")), 0);
    }
}
