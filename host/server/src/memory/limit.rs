//! Reads how much memory Linux allows this process. Each function takes the root of the file system, and
//! returns `None` if there is no limit or it cannot be read, as on other systems.

use std::fs::read_to_string;
use std::path::Path;

/// cgroup v1 shows "no limit" as a number just below 2^63.
const NO_LIMIT_FROM: u64 = 1 << 62;

/// The machine's physical memory, in bytes.
pub(super) fn of_machine(root: &Path) -> Option<u64> {
    field(&root.join("proc/meminfo"), "MemTotal:")?.checked_mul(1024)
}

/// The lowest memory limit of the process's cgroup and its ancestors, in bytes.
pub(super) fn of_cgroup(root: &Path) -> Option<u64> {
    // Unrelated mount points need not be UTF-8.
    let read =
        |name| std::fs::read(root.join(name)).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let groups = read("proc/self/cgroup")?;
    let mounts = read("proc/self/mountinfo")?;
    mounts
        .lines()
        .filter_map(|mount| of_mount(root, mount, &groups))
        .min()
        .filter(|limit| *limit < NO_LIMIT_FROM)
}

/// The limit in the hierarchy that one line of `mountinfo` mounts.
///
/// ```text
/// mountinfo := id parent device ROOT MOUNT_POINT options... " - " TYPE source SUPER_OPTIONS
/// cgroup    := id ":" CONTROLLERS ":" PATH       v2 has no controllers
/// ```
fn of_mount(root: &Path, mount: &str, groups: &str) -> Option<u64> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let (mount, file_system) = mount.split_once(" - ")?;
    let is_v2 = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => true,
        ["cgroup", _, options] if has_memory(options) => false,
        _ => return None,
    };

    let path = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        (if is_v2 { controllers.is_empty() } else { has_memory(controllers) }).then_some(path)
    })?;

    let mut fields = mount.split(' ').skip(3).map(|path| path.replace("\\040", " ").replace("\\134", "\\"));
    let mounted = fields.next()?;
    let mount_point = fields.next()?;
    // A container may see only its own subtree of the hierarchy.
    let below = Path::new(path).strip_prefix(mounted).ok().filter(|below| !below.starts_with(".."))?;

    let top = root.join(mount_point.trim_start_matches('/'));
    let limits = below.ancestors().map(|group| top.join(group)).flat_map(|dir| {
        if is_v2 {
            [number(&dir.join("memory.max")), number(&dir.join("memory.high"))]
        } else {
            // `memory.stat` includes the ancestors that are not mounted.
            [
                number(&dir.join("memory.limit_in_bytes")),
                field(&dir.join("memory.stat"), "hierarchical_memory_limit "),
            ]
        }
    });
    limits.flatten().min()
}

fn number(file: &Path) -> Option<u64> {
    read_to_string(file).ok()?.trim().parse().ok()
}

fn field(file: &Path, name: &str) -> Option<u64> {
    read_to_string(file)
        .ok()?
        .lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}
