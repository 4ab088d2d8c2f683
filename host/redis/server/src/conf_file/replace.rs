//! Replaces a configuration or ACL file.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::Path;

use nokv_db::internal::create::{Readers, new_file};

use crate::rdb::save::sync_dir;

/// Replaces a file's contents atomically and durably.
///
/// # Errors
/// An I/O error. The file then has either the old or the new contents.
pub fn replace(file: &Path, text: &[u8]) -> io::Result<()> {
    // Replace a symlink's target, not the link.
    let file = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    let mut beside = file.clone().into_os_string();
    beside.push(format!(".{:016x}.new", RandomState::new().hash_one(0)));

    let mut new = new_file(beside.as_ref(), Readers::Owner)?;

    let mut install = || {
        new.write_all(text)?;
        match fs::metadata(&file) {
            Ok(old) => keep_owner_and_mode(&new, &old)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        // ORDER: sync the contents before the rename.
        new.sync_all()?;
        fs::rename(&beside, &file)
    };
    if let Err(error) = install() {
        let _ = fs::remove_file(&beside);
        return Err(error);
    }

    // ORDER: sync the directory before reporting success.
    sync_dir(file.parent())
}

fn keep_owner_and_mode(new: &File, old: &fs::Metadata) -> io::Result<()> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, fchown};
        let mine = new.metadata()?;
        if (mine.uid(), mine.gid()) != (old.uid(), old.gid()) {
            // Changing the owner needs privileges. Without them, this process's user keeps the file.
            let _ = fchown(new, Some(old.uid()), Some(old.gid()));
        }
    }
    new.set_permissions(old.permissions())
}
