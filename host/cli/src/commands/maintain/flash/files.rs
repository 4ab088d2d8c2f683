//! Reads and writes image files, and copies a database out of one. Names and lengths in an image are
//! untrusted.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use nokv_core::Store;
use nokv_core::formats::current;
use nokv_core::manifest::require_empty;
use nokv_core::vfs::{DirEntry, IoError, OpenMode, Vfs, VfsFile, join};
use nokv_db::Error;
use nokv_flash::{Image, MountError};
use nokv_vfs_std::StdFs;
use nokv_vfs_std::create::{Readers, new_file};

use super::args::Source;
use crate::store::{Failure, Result, db};

/// The RAM limit for reading an image, of which little is allocated.
const RAM_BYTES: usize = 256 << 20;
/// The largest chip.
const IMAGE_BYTES_MAX: u64 = 1 << 30;
pub(super) const DAMAGED: &str = "the file system of the image is damaged";
pub(super) const DAMAGED_KEYS: &str = "a key range of the image is damaged";
const READ_AGAIN: &str = "read the chip again, while the firmware is stopped";

/// Mounts a copy of the image in memory.
pub(super) fn read(path: &Path) -> Result<Image> {
    let mut bytes = Vec::new();
    let place = path.display().to_string();
    if let Err(error) =
        File::open(path).and_then(|file| file.take(IMAGE_BYTES_MAX + 1).read_to_end(&mut bytes))
    {
        return Err(Failure::new(format!("cannot read the image ({error})"), place, "check the name"));
    }
    let whole = "an image must hold exactly the chip or partition that the driver covers";
    Image::from_bytes(bytes).map_err(|error| match error {
        MountError::Damaged { offset } => Failure::new(DAMAGED, format!("{place} byte {offset}"), READ_AGAIN),
        MountError::Foreign => Failure::new("this is no flash image of NoKV", place, whole),
        MountError::GeometryChanged => {
            Failure::new("the image is truncated or has extra bytes", place, whole)
        }
        error => Failure::new(error.to_string(), place, "use a later release of nokv"),
    })
}

/// Never replaces a file: it may be the only copy of a device's flash.
pub(super) fn write_new(path: &Path, bytes: &[u8]) -> Result<()> {
    let failure = |error: io::Error| {
        let next = "name a new file in a writable directory with enough space";
        Failure::new(format!("cannot write the image ({error})"), path.display().to_string(), next)
    };
    let mut file = new_file(path, Readers::Group).map_err(failure)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(|error| {
        // The error of the write is the one to report.
        let _ = fs::remove_file(path);
        failure(error)
    })
}

pub(super) fn unreadable(image: &Path, name: &str, error: IoError) -> Failure {
    let next = "nokv flash info lists the files, and --dir names the directory of the database";
    Failure::new(format!("cannot read it ({error})"), format!("{}:{name}", image.display()), next)
}

/// Everything below `dir`, with paths from there. A directory precedes its entries.
pub(super) fn list(vfs: &impl Vfs, dir: &str, image: &Path) -> Result<Vec<(String, DirEntry)>> {
    let mut found = Vec::new();
    let mut prefixes = vec![String::new()];
    while let Some(prefix) = prefixes.pop() {
        for entry in vfs.list(&format!("{dir}/{prefix}")).map_err(|error| unreadable(image, dir, error))? {
            let path = format!("{prefix}{}", entry.name);
            // Anything else could leave the directory, here or on Windows.
            if matches!(&entry.name[..], "" | "." | "..") || entry.name.contains(['\\', ':']) {
                let what = format!("the image has a file with the unusable name {path:?}");
                return Err(Failure::new(what, image.display().to_string(), ""));
            }
            if entry.is_dir {
                let inner = format!("{path}/");
                if !prefixes.contains(&inner) {
                    prefixes.push(inner);
                }
            }
            found.push((path, entry));
        }
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(found)
}

/// What [`extract`] has copied.
pub(super) struct Extracted {
    pub files: usize,
    pub bytes: u64,
    /// The address of a flipped bit that was corrected.
    pub corrected_bit: Option<u32>,
}

/// Copies the database to `to`, durably.
pub(super) fn extract(source: &Source, to: &Path) -> Result<Extracted> {
    let image = read(&source.image)?;
    let to = db::text_of(to)?;
    let vfs = image.vfs();
    let place = format!("{}:{}", source.image.display(), source.dir);
    let capacity = vfs.erase_counts().len() as u64 * vfs.allocation_bytes();

    if image.has_store(&source.dir) {
        let converted = temporary_dir()?;
        let dir = db::text_of(converted.path())?;
        let store = Store::open(vfs.clone(), &source.dir, RAM_BYTES, capacity);
        store.and_then(|store| store.export(&StdFs::new(), dir)).map_err(|error| match error {
            Error::Corrupt { offset, .. } => {
                Failure::new(DAMAGED_KEYS, format!("{place} byte {offset}"), READ_AGAIN)
            }
            error => Failure::new(error.to_string(), place, "check TMPDIR"),
        })?;
        let (files, bytes) = copy(&StdFs::new(), dir, list(&StdFs::new(), dir, &source.image)?, source, to)?;
        return Ok(Extracted { files, bytes, corrected_bit: vfs.corrected_bit() });
    }

    if vfs.size(&format!("{}/{}", source.dir, current::NAME)).is_err() {
        let next = "--dir names the directory that the firmware passes to Store::open";
        return Err(Failure::new("there is no database here", place, next));
    }

    let entries = list(&vfs, &source.dir, &source.image)?;
    if entries.iter().map(|(_, entry)| entry.size).sum::<u64>() > capacity {
        return Err(Failure::new("the files are larger than the image", place, READ_AGAIN));
    }
    let (files, bytes) = copy(&vfs, &source.dir, entries, source, to)?;
    Ok(Extracted { files, bytes, corrected_bit: None })
}

pub(super) fn temporary_dir() -> Result<tempfile::TempDir> {
    db::private_temporary_dir().map_err(|error| {
        let place = std::env::temp_dir().display().to_string();
        Failure::new(format!("cannot create a temporary directory ({error})"), place, "check TMPDIR")
    })
}

/// Copies `entries` from `dir` to the directory `to`. Returns the number of files and their bytes.
fn copy(
    vfs: &impl Vfs,
    dir: &str,
    mut entries: Vec<(String, DirEntry)>,
    source: &Source,
    to: &str,
) -> Result<(usize, u64)> {
    let bytes = entries.iter().map(|(_, entry)| entry.size).sum();
    require_empty(&StdFs::new(), to).map_err(|error| db::failure(to, &error))?;

    // ORDER: CURRENT comes last, so that an interrupted copy does not open.
    entries.sort_by_key(|(path, _)| path == current::NAME);
    let failure = |path: &str, error| db::failure(to, &Error::io("write", path, error));
    StdFs::new().create_dir_all(to).map_err(|error| failure(to, error))?;

    for (path, entry) in &entries {
        let from = format!("{dir}/{path}");
        let target = join(to, path);
        let mut contents = vec![0; entry.size as usize];
        if !entry.is_dir {
            let read = vfs.open(&from, OpenMode::Read).and_then(|file| file.read_exact_at(&mut contents, 0));
            read.map_err(|error| unreadable(&source.image, &from, error))?;
        }
        let parent = path.rsplit_once('/').map_or_else(|| to.to_owned(), |(parent, _)| join(to, parent));
        create(&target, &parent, (!entry.is_dir).then_some(&contents))
            .map_err(|error| failure(&target, error))?;
    }

    Ok((entries.iter().filter(|(_, entry)| !entry.is_dir).count(), bytes))
}

/// Creates a file, or without `contents` a directory, durably.
fn create(path: &str, parent: &str, contents: Option<&[u8]>) -> std::result::Result<(), IoError> {
    let fs = StdFs::new();
    match contents {
        Some(contents) => {
            let file = fs.create(path)?;
            file.write_at(contents, 0)?;
            file.sync()?;
        }
        None => fs.create_dir_all(path)?,
    }
    fs.sync_dir(parent)
}
