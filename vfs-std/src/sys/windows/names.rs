//! Deletes and replaces files that are open.
//!
//! Only with POSIX semantics (NTFS on current Windows) does an open file give up its name. Elsewhere (exFAT,
//! network shares, Wine 8) a deleted file keeps its name until the last handle closes, and an open file
//! cannot be replaced. An open file can be renamed everywhere, so it first moves to a hidden name, which
//! listings leave out:
//!
//! ```text
//! hidden := ".nokv-deleted-" unique | ".nokv-replaced-" unique "-" name
//! ```
//!
//! | A crash leaves | [`recover`], which runs when a directory is locked |
//! |---|---|
//! | a deleted file | deletes it |
//! | a replaced file, and its name is taken | deletes it |
//! | a replaced file, and its name is free | gives it its name back |

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::windows::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use windows_sys::Win32::Foundation::{ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION};
use windows_sys::Win32::Storage::FileSystem::{
    DELETE, FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT,
};

use super::api::{self, Information};
use super::error::{code, retry};

const DELETED: &str = ".nokv-deleted-";
const REPLACED: &str = ".nokv-replaced-";

/// The levels of directories below a lock file that hold files of its database, as in `vlog/bucket-000`.
const DEPTH_MAX: u32 = 2;

pub(super) fn is_hidden(name: &str) -> bool {
    name.starts_with(DELETED) || name.starts_with(REPLACED)
}

fn hidden(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    path.with_file_name(format!("{prefix}{:016x}{suffix}", RandomState::new().hash_one(std::process::id())))
}

/// Returns the metadata of the file at `path`. It opens a handle without access rights, which conflicts with
/// no other handle.
pub(super) fn information(path: &Path) -> io::Result<Information> {
    let flags = FILE_FLAG_OPEN_REPARSE_POINT | FILE_FLAG_BACKUP_SEMANTICS;
    api::information(&OpenOptions::new().access_mode(0).custom_flags(flags).open(path)?)
}

fn is_open(path: &Path) -> bool {
    let alone = File::options()
        .access_mode(DELETE)
        .share_mode(0)
        .custom_flags(FILE_FLAG_OPEN_REPARSE_POINT)
        .open(path);
    alone.is_err_and(|error| code(&error) == ERROR_SHARING_VIOLATION)
}

pub(super) fn unlink(path: &Path) -> io::Result<()> {
    if is_open(path) {
        let aside = hidden(path, DELETED, "");
        match retry(|| api::rename_noreplace(path, &aside)) {
            Ok(()) => return retry(|| fs::remove_file(&aside)),
            // A longer name may need space, and deleting has to work on a full disk.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            Err(error) => return Err(error),
        }
    }
    retry(|| fs::remove_file(path))
}

pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    // As in POSIX, two names of one file both stay.
    if let (Ok(source), Ok(target)) = (information(from), information(to))
        && source.links > 1
        && source.id == target.id
    {
        return Ok(());
    }
    // The standard library uses POSIX semantics if the target is open and the file system has them.
    match retry(|| fs::rename(from, to)) {
        Err(error) if code(&error) == ERROR_ACCESS_DENIED && is_open(to) => replace_in_two_steps(from, to),
        other => other,
    }
}

fn replace_in_two_steps(from: &Path, to: &Path) -> io::Result<()> {
    let aside = hidden(to, REPLACED, &format!("-{}", to.file_name().unwrap_or_default().display()));
    retry(|| api::rename_noreplace(to, &aside))?;
    if let Err(error) = retry(|| fs::rename(from, to)) {
        retry(|| api::rename_noreplace(&aside, to))?;
        return Err(error);
    }
    // A replaced file must not outlast its successor: `recover` would bring it back.
    let deleted = hidden(to, DELETED, "");
    retry(|| api::rename_noreplace(&aside, &deleted))?;
    retry(|| fs::remove_file(&deleted))
}

/// Cleans up after a process that died in `dir`. The caller holds the directory's lock.
pub(super) fn recover(dir: &Path, depth: u32) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };

        if entry.file_type()?.is_dir() {
            match (depth < DEPTH_MAX).then(|| recover(&path, depth + 1)) {
                // Not a directory of the database, such as `System Volume Information`.
                Some(Err(_)) if fs::read_dir(&path).is_err() => {}
                Some(result) => result?,
                None => {}
            }
            continue;
        }

        let old_name = name.strip_prefix(REPLACED).and_then(|rest| Some(dir.join(rest.split_once('-')?.1)));
        match old_name {
            Some(old_name) if !fs::exists(&old_name)? => retry(|| api::rename_noreplace(&path, &old_name))?,
            Some(_) => unlink(&path)?,
            // This fails if the file is deleted already and a reader still has it open.
            None if name.starts_with(DELETED) => drop(fs::remove_file(&path)),
            None => {}
        }
    }
    Ok(())
}
