//! The limits of the process's cgroup and of its ancestors, in version 1 and 2.
//!
//! Each call looks the cgroup up again, because a process can be moved.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use procfs_core::process::MountInfo;
use procfs_core::{FromRead, ProcessCGroups};

use super::{field, read};

/// Version 1 shows "no limit" as a number just below 2^63.
const NO_LIMIT_FROM: u64 = 1 << 62;

/// The lowest memory limit of the cgroup and its ancestors, in bytes.
pub fn memory_limit(root: &Path) -> Option<u64> {
    let number = |file: PathBuf| read(file)?.trim().parse::<u64>().ok();
    let limits = directories(root, "memory").into_iter().flat_map(|dir| {
        [
            number(dir.join("memory.max")),
            number(dir.join("memory.high")),
            // These two are of version 1. The second includes the ancestors that are not mounted.
            number(dir.join("memory.limit_in_bytes")),
            read(dir.join("memory.stat")).and_then(|stat| field(&stat, "hierarchical_memory_limit ")),
        ]
    });
    limits.flatten().min().filter(|limit| *limit < NO_LIMIT_FROM)
}

/// The periods of a CPU quota so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaPeriods {
    /// Those in which the cgroup ran.
    pub all: u64,
    /// Those in which it exhausted the quota.
    pub throttled: u64,
}

/// The periods of the cgroup and of each ancestor, by its directory. The kernel counts them only in the group
/// that has the quota.
pub fn quota_periods(root: &Path) -> BTreeMap<PathBuf, QuotaPeriods> {
    let periods_of = |dir: PathBuf| {
        let stat = read(dir.join("cpu.stat"))?;
        Some((
            dir,
            QuotaPeriods { all: field(&stat, "nr_periods ")?, throttled: field(&stat, "nr_throttled ")? },
        ))
    };
    directories(root, "cpu").into_iter().filter_map(periods_of).collect()
}

/// The directories of the cgroup and of its mounted ancestors, in each hierarchy that may have `controller`.
fn directories(root: &Path, controller: &str) -> Vec<PathBuf> {
    let groups = read(root.join("proc/self/cgroup")).unwrap_or_default();
    let Ok(groups) = ProcessCGroups::from_read(groups.as_bytes()) else { return Vec::new() };
    let mounts = read(root.join("proc/self/mountinfo")).unwrap_or_default();

    // A machine can have thousands of other mounts, and an event loop asks each second.
    let mounts = mounts.lines().filter(|line| line.contains(" - cgroup"));
    let mounts = mounts.filter_map(|line| MountInfo::from_line(line).ok());
    mounts.filter_map(|mount| directories_in(root, &mount, &groups, controller)).flatten().collect()
}

fn directories_in(
    root: &Path,
    mount: &MountInfo,
    groups: &ProcessCGroups,
    controller: &str,
) -> Option<Vec<PathBuf>> {
    let group = groups.0.iter().find(|group| match &*mount.fs_type {
        "cgroup2" => group.controllers.is_empty(),
        _ => {
            mount.super_options.contains_key(controller)
                && group.controllers.iter().any(|name| name == controller)
        }
    })?;

    // The crate leaves the kernel's escapes in paths.
    let unescaped = |path: &str| path.replace("\\040", " ").replace("\\134", "\\");
    let top = root.join(unescaped(mount.mount_point.to_str()?).trim_start_matches('/'));
    // A container may see only its own subtree of the hierarchy.
    let below = Path::new(&group.pathname).strip_prefix(unescaped(&mount.root)).ok()?;
    (!below.starts_with("..")).then(|| below.ancestors().map(|group| top.join(group)).collect())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn the_quota_of_a_parent_group_is_seen() {
        for (groups, mount) in [
            ("0::/pod/node\n", "30 1 0:26 / /cg rw - cgroup2 cgroup2 rw\n"),
            ("3:cpuset:/\n2:cpu,cpuacct:/pod/node\n", "30 1 0:26 / /cg rw - cgroup cgroup rw,cpu,cpuacct\n"),
        ] {
            let root = tempfile::tempdir().unwrap();
            for (name, text) in [
                ("proc/self/cgroup", groups),
                ("proc/self/mountinfo", mount),
                ("cg/pod/node/cpu.stat", "usage_usec 7\n"),
                ("cg/pod/cpu.stat", "usage_usec 7\nnr_periods 50\nnr_throttled 40\n"),
                ("cg/other/cpu.stat", "nr_periods 9\nnr_throttled 9\n"),
            ] {
                let path = root.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            let of_parent = (root.path().join("cg/pod"), QuotaPeriods { all: 50, throttled: 40 });
            assert_eq!(quota_periods(root.path()), BTreeMap::from([of_parent]), "{groups}");
        }
    }
}
