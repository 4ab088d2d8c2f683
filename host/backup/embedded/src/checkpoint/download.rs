//! Downloads a checkpoint into a directory. It works in place, so the directory may be a mount point.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. create a marker named after the manifest; sync the directory | no command opens it or creates a database in it |
//! | b. write and sync all files, with `CURRENT` as `CURRENT.tmp`; mark the database as restored | as after a; the next run keeps the pieces that are right |
//! | c. rename `CURRENT` into place | the database is complete, and the next run leaves it alone |
//! | d. remove the marker | as after c |

use nokv_core::manifest::require_empty;
use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join, sync_parent};
use nokv_core::write_back::WriteBack;
use nokv_db::internal::mark_restored;
use nokv_db::{Error, Result};

use super::manifest::{File, Manifest, NAME, PIECE, PIECE_BYTES, hash, pieces, read};

/// The file whose presence makes a directory a database.
const CURRENT: &str = "CURRENT";
const MARKER: &str = "RESTORING-";

fn names(fs: &impl Vfs, dir: &str) -> Result<Vec<String>> {
    let entries = fs.list(dir).map_err(|e| Error::io("list", dir, e))?;
    Ok(entries.into_iter().map(|entry| entry.name).collect())
}

fn sync_dir(fs: &impl Vfs, dir: &str) -> Result<()> {
    fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))
}

fn find_manifest(fs: &impl Vfs, dir: &str) -> Result<Manifest> {
    let names = names(fs, dir)?;
    let has = |end: &str| names.iter().any(|name| name.ends_with(end));
    if has(NAME) {
        return Manifest::load(fs, dir);
    }

    let what = if has(PIECE) {
        "the upload of this checkpoint is not finished"
    } else if has(CURRENT) {
        "this is a database already; to restore it, copy the directory"
    } else if has(".manifest") {
        "these are backups of a cluster; use nokv cluster restore"
    } else {
        "there is no checkpoint or backup at this address"
    };
    Err(Error::InvalidArgument(String::from(what)))
}

/// Fails unless `dir` is empty, or holds the unfinished download that `marker` stands for.
fn check_target(fs: &impl Vfs, dir: &str, marker: &str) -> Result<()> {
    let names = names(fs, dir)?;
    let has = |start: &str| names.iter().any(|name| name.starts_with(start));
    if names.iter().any(|name| name == CURRENT) || !has(MARKER) {
        return require_empty(fs, dir);
    }
    if has(marker) {
        return Ok(());
    }
    Err(Error::InvalidArgument(format!("{dir} holds a part of another checkpoint; empty it first")))
}

/// `progress` receives the bytes done and their total. Returns the number of bytes that had to be fetched.
pub fn download(
    (source, from): (&impl Vfs, &str),
    (target, to): (&impl Vfs, &str),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<u64> {
    let manifest = find_manifest(source, from)?;
    let marker = format!("{MARKER}{}", hash(&manifest.encode()));

    target.create_dir_all(to).map_err(|e| Error::io("create", to, e))?;
    // Also check before locking, to leave no lock file among other people's files.
    check_target(target, to, &marker)?;
    let lock = join(to, "LOCK");
    let _lock = target.lock(&lock).map_err(|e| Error::io("lock", &lock, e))?;
    check_target(target, to, &marker)?;

    let marker = join(to, &marker);
    drop(open_or_create(target, &marker)?);
    // ORDER: the marker is durable before any file that it explains.
    sync_dir(target, to)?;
    sync_parent(target, to)?;

    let directories: Vec<String> = manifest.directories.iter().map(|dir| join(to, dir)).collect();
    for dir in &directories {
        target.create_dir_all(dir).map_err(|e| Error::io("create", dir, e))?;
    }

    let current = join(to, CURRENT);
    let new_current = join(to, &format!("{CURRENT}.tmp"));
    let total = manifest.bytes();
    let mut done = 0;
    let mut fetched = 0;
    for file in &manifest.files {
        let path = if file.path == CURRENT { new_current.clone() } else { join(to, &file.path) };
        fetched += fill((source, from), (target, &path), file, &mut |bytes| {
            done += bytes;
            progress(done, total);
        })?;
    }

    mark_restored(target, to)?;
    directories.iter().map(String::as_str).chain([to]).try_for_each(|dir| sync_dir(target, dir))?;
    // ORDER: every file is durable before `CURRENT` makes them a database.
    target.rename(&new_current, &current).map_err(|e| Error::io("rename", &new_current, e))?;
    sync_dir(target, to)?;
    target.unlink(&marker).map_err(|e| Error::io("remove", &marker, e))?;
    Ok(fetched)
}

fn open_or_create<V: Vfs>(fs: &V, path: &str) -> Result<V::File> {
    match fs.create(path) {
        Err(error) if error.kind == IoErrorKind::AlreadyExists => fs.open(path, OpenMode::ReadWrite),
        created => created,
    }
    .map_err(|e| Error::io("create", path, e))
}

/// Gives the file at `path` the content of `file`, durably. Returns the number of bytes that were fetched.
fn fill(
    (source, from): (&impl Vfs, &str),
    (target, path): (&impl Vfs, &str),
    file: &File,
    progress: &mut dyn FnMut(u64),
) -> Result<u64> {
    let opened = open_or_create(target, path)?;
    let mut fetched = 0;
    let write_back = WriteBack::default();

    for ((at, length), expected) in pieces(file.bytes).zip(&file.pieces) {
        let mut piece = vec![0; length];
        let found = opened.read_at(&mut piece, at).map_err(|e| Error::io("read", path, e))?;
        // A piece that an interrupted run has already written is not fetched again.
        if found < length || hash(&piece) != *expected {
            let name = join(from, &format!("{expected}{PIECE}"));
            piece = read(source, &name, PIECE_BYTES + 1)?;
            if piece.len() != length || hash(&piece) != *expected {
                return Err(Error::corrupt(name, 0, "content that matches the hash in the file's name"));
            }
            write_back.write_at(&opened, &piece, at).map_err(|e| Error::io("write", path, e))?;
            fetched += length as u64;
        }
        progress(length as u64);
    }

    opened.sync().map_err(|e| Error::io("sync", path, e))?;
    Ok(fetched)
}
