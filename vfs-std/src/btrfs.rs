//! What btrfs tells in `/sys` and not through `statvfs`: the space that was taken since its last commit, and
//! the quota of a subvolume.
//!
//! Without `/sys`, btrfs is like any file system with a hidden quota.

use std::fs::File;
use std::path::{Path, PathBuf};

use nokv_core::vfs::IoResult;
use rustix::fs::{StatVfs, fstatvfs, syncfs};

use crate::sys::from_errno;

/// A preallocation leaves this fraction of a quota to other programs, and at most [`MARGIN_BYTES_MAX`].
const MARGIN_SHARE: u64 = 64;
const MARGIN_BYTES_MAX: u64 = 16 << 20;

/// The bytes that `stat` reports as free, although they are taken.
pub(crate) fn unreported_bytes(stat: &StatVfs) -> u64 {
    let Some((dir, _)) = find(stat) else { return 0 };
    sum(&dir.join("allocation/data"), &["bytes_reserved", "bytes_may_use"]).unwrap_or(0)
}

/// Whether `bytes` more would reach into the margin of the quota that `file` counts against.
pub(crate) fn would_exhaust_quota(file: &File, bytes: u64) -> IoResult<bool> {
    let Some((dir, subvolume)) = find(&fstatvfs(file).map_err(from_errno)?) else { return Ok(false) };
    let group = dir.join(format!("qgroups/0_{subvolume}"));
    let exceeds = |limit: &str, usage: &str| {
        let limit = sum(&group, &[limit]).filter(|limit| *limit > 0)?;
        let used = sum(&group, &[usage, "rsv_data", "rsv_meta_pertrans", "rsv_meta_prealloc"])?;
        Some(used.saturating_add(bytes) > limit - (limit / MARGIN_SHARE).min(MARGIN_BYTES_MAX))
    };
    let is_exhausted = || {
        exceeds("max_referenced", "referenced") == Some(true)
            || exceeds("max_exclusive", "exclusive") == Some(true)
    };
    if !is_exhausted() {
        return Ok(false);
    }

    // Deleted files count until the next commit. An error here is another file's, whose own sync reports it.
    let _ = syncfs(file);
    Ok(is_exhausted())
}

/// The directory of the file system in `/sys`, and the id of the subvolume. `None` if it is no btrfs.
fn find(stat: &StatVfs) -> Option<(PathBuf, u32)> {
    // btrfs has no count of inodes.
    if stat.f_files != 0 {
        return None;
    }
    std::fs::read_dir("/sys/fs/btrfs").ok()?.find_map(|entry| {
        let entry = entry.ok()?;
        let subvolume = subvolume_of(stat.f_fsid, entry.file_name().to_str()?)?;
        Some((entry.path(), subvolume))
    })
}

/// The id of a btrfs mount is the two halves of its UUID and the id of the subvolume, combined by XOR.
fn subvolume_of(fsid: u64, uuid: &str) -> Option<u32> {
    let uuid = u128::from_str_radix(&uuid.replace('-', ""), 16).ok()?;
    u32::try_from(fsid.rotate_left(32) ^ (uuid >> 64) as u64 ^ uuid as u64).ok()
}

fn sum(dir: &Path, names: &[&str]) -> Option<u64> {
    names.iter().try_fold(0u64, |sum, name| {
        let number = std::fs::read_to_string(dir.join(name)).ok()?.trim().parse().ok()?;
        Some(sum.saturating_add(number))
    })
}

#[cfg(test)]
mod tests {
    use super::subvolume_of;

    #[test]
    fn the_id_of_a_mount_names_its_file_system_and_subvolume() {
        let fsid = 0x4d3d_fe49_38c1_cdd1;
        assert_eq!(subvolume_of(fsid, "a419388c-9537-44cc-9cd8-f55dd80abb85"), Some(256));
        assert_eq!(subvolume_of(fsid, "00000000-0000-0000-0000-000000000001"), None);
        assert_eq!(subvolume_of(fsid, "features"), None);
    }
}
