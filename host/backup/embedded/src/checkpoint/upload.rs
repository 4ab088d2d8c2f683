//! Uploads the files of a checkpoint.
//!
//! | step | state after an interruption following this step |
//! |---|---|
//! | a. store each piece that is not there yet | no checkpoint; the next run keeps the pieces that it needs |
//! | b. delete the pieces that only an earlier run needed | as after a |
//! | c. store the manifest | the checkpoint is complete |

use std::collections::HashSet;

use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};
use nokv_db::{Error, Result};

use super::manifest::{File, Manifest, NAME, PIECE, hash, pieces};

const LOCK: &str = "LOCK";

/// Fails if `dir` holds anything but an unfinished upload. Returns the names of that upload's pieces.
pub fn check_unused(fs: &impl Vfs, dir: &str) -> Result<HashSet<String>> {
    let entries = match fs.list(dir) {
        Err(error) if error.kind == IoErrorKind::NotFound => Vec::new(),
        entries => entries.map_err(|e| Error::io("list", dir, e))?,
    };
    let names: HashSet<String> =
        entries.into_iter().map(|entry| entry.name).filter(|name| name != LOCK).collect();
    if names.iter().any(|name| !name.ends_with(PIECE)) {
        let what =
            if names.contains(NAME) { "there is a checkpoint already" } else { "there are other files" };
        return Err(Error::InvalidArgument(format!(
            "{what} at this address; each checkpoint needs a new prefix"
        )));
    }
    Ok(names)
}

/// Lists the directories and files below `root`, without their hashes.
fn list_files(fs: &impl Vfs, root: &str) -> Result<Manifest> {
    let mut manifest = Manifest::empty();
    let mut pending = vec![String::new()];
    while let Some(relative) = pending.pop() {
        let dir = join(root, &relative);
        for entry in fs.list(&dir).map_err(|e| Error::io("list", &dir, e))? {
            let path = join(&relative, &entry.name);
            if entry.is_dir {
                manifest.directories.push(path.clone());
                pending.push(path);
            } else {
                manifest.files.push(File { path, bytes: entry.size, pieces: Vec::new() });
            }
        }
    }
    Ok(manifest)
}

/// The target must show a file only once it is whole, as an object store does. `progress` receives the bytes
/// done and their total. Returns the number of bytes that had to be sent.
pub fn upload(
    (source, from): (&impl Vfs, &str),
    (target, to): (&impl Vfs, &str),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<u64> {
    let lock = join(to, LOCK);
    let _lock = target.lock(&lock).map_err(|e| Error::io("lock", &lock, e))?;
    let store = |name: &str, bytes: &[u8]| {
        let path = join(to, name);
        let stored = target.create(&path).and_then(|file| file.write_at(bytes, 0).and_then(|()| file.sync()));
        stored.map_err(|e| Error::io("write", &path, e))
    };

    let stored = check_unused(target, to)?;
    let mut needed = HashSet::new();
    let mut manifest = list_files(source, from)?;
    let total = manifest.bytes();
    let mut done = 0;
    let mut sent = 0;

    for file in &mut manifest.files {
        let path = join(from, &file.path);
        let opened = source.open(&path, OpenMode::Read).map_err(|e| Error::io("open", &path, e))?;
        for (at, length) in pieces(file.bytes) {
            let mut piece = vec![0; length];
            opened.read_exact_at(&mut piece, at).map_err(|e| Error::io("read", &path, e))?;
            let hash = hash(&piece);
            let name = format!("{hash}{PIECE}");
            if needed.insert(name.clone()) && !stored.contains(&name) {
                store(&name, &piece)?;
                sent += length as u64;
            }
            file.pieces.push(hash);
            done += length as u64;
            progress(done, total);
        }
    }

    for path in stored.difference(&needed).map(|name| join(to, name)) {
        target.unlink(&path).map_err(|e| Error::io("remove", &path, e))?;
    }

    // ORDER: every piece is stored before the manifest refers to it.
    store(NAME, &manifest.encode())?;
    Ok(sent)
}
