//! Finds the files of a database that every user of the machine can read or write. Rights of the group are
//! not reported: they are how a database is shared.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The files that a note names.
const NAMED_MAX: usize = 3;

/// The note of `nokv check` about modes that are too wide, if there are any.
pub(super) fn note(dir: &str) -> Option<String> {
    let files = match open_files(Path::new(dir)) {
        Ok(files) if files.is_empty() => return None,
        Ok(files) => files,
        Err(error) => return Some(format!("the modes of the files in {dir} cannot be checked: {error}")),
    };
    let named =
        files.iter().take(NAMED_MAX).map(|(file, mode)| format!("{} (mode {mode:o})", file.display()));
    let mut list = named.collect::<Vec<_>>().join(", ");
    if files.len() > NAMED_MAX {
        list += &format!(" and {} more", files.len() - NAMED_MAX);
    }
    Some(format!("the permissions are too wide: all users have access to {list}; run chmod -R o= {dir}"))
}

/// Such files and their modes, by name. A directory that others cannot enter protects all that is below it.
fn open_files(dir: &Path) -> io::Result<Vec<(PathBuf, u32)>> {
    let mut files = Vec::new();
    let mut pending = vec![(dir.to_owned(), fs::metadata(dir)?)];
    while let Some((path, found)) = pending.pop() {
        let mode = found.permissions().mode() & 0o777;
        if found.is_dir() && mode & 0o001 != 0 {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                pending.push((entry.path(), entry.metadata()?));
            }
        } else if found.is_file() && mode & 0o006 != 0 {
            files.push((path, mode));
        }
    }
    files.sort();
    Ok(files)
}
