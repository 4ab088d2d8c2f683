//! Paths, directories and open handles. Every entry holds its whole path, and a lookup searches all entries.

use alloc::string::String;
use alloc::vec::Vec;

use nokv_core::vfs::{DirEntry, IoError, IoErrorKind, IoResult};

use crate::entry::{Entry, Kind, changed};
use crate::format::{ESCAPED, PATH_BYTES_MAX};
use crate::pool::HELD;
use crate::volume::{ENTRIES_MAX, Volume};

pub(crate) const fn fail<T>(kind: IoErrorKind) -> IoResult<T> {
    Err(IoError::new(kind))
}

/// Normalizes `path` to be relative to the root, which is the empty string. Rejects `..` and overlong paths.
pub(crate) fn normalize(path: &str) -> IoResult<String> {
    let mut normal = String::with_capacity(path.len());
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if !normal.is_empty() {
            normal.push('/');
        }
        normal.push_str(part);
        if part == ".." || normal.len() > PATH_BYTES_MAX {
            return fail(IoErrorKind::InvalidInput);
        }
    }
    Ok(normal)
}

/// Splits `path` into its directory and its name.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// The rest of `path` if it is `dir` or lies below it.
pub(crate) fn below<'a>(path: &'a str, dir: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(dir)?;
    if dir.is_empty() || rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

pub(crate) enum Found {
    /// The path does not exist, but its parent directory does.
    Nothing,
    File(usize),
    Directory,
}

/// All paths are normalized.
impl Volume {
    pub fn find(&self, path: &str) -> IoResult<Found> {
        match self.entries.iter().position(|entry| entry.has_name() && *entry.path == *path) {
            Some(slot) if self.entries[slot].kind == Kind::File => Ok(Found::File(slot)),
            None if !path.is_empty() => {
                self.find_directory(split(path).0)?;
                Ok(Found::Nothing)
            }
            _ => Ok(Found::Directory),
        }
    }

    pub fn find_file(&self, path: &str) -> IoResult<usize> {
        match self.find(path)? {
            Found::File(slot) => Ok(slot),
            Found::Directory => fail(IoErrorKind::InvalidInput),
            Found::Nothing => fail(IoErrorKind::NotFound),
        }
    }

    pub fn find_directory(&self, path: &str) -> IoResult<()> {
        match self.find(path)? {
            Found::Directory => Ok(()),
            Found::File(_) => fail(IoErrorKind::InvalidInput),
            Found::Nothing => fail(IoErrorKind::NotFound),
        }
    }

    /// Makes sure that there are `len` slots. Doubling the vector would waste too much RAM.
    pub fn grow_entries(&mut self, len: usize) {
        if len > self.entries.len() {
            self.entries.reserve_exact(len.next_multiple_of(4) - self.entries.len());
            self.entries.resize_with(len, Entry::default);
        }
    }

    /// Adds an entry where [`Volume::find`] found nothing.
    pub fn insert(&mut self, path: &str, kind: Kind) -> IoResult<usize> {
        let slot =
            self.entries.iter().position(|entry| entry.kind == Kind::Vacant).unwrap_or(self.entries.len());
        if slot == ENTRIES_MAX {
            return fail(IoErrorKind::TooManyFiles);
        }
        self.grow_checkpoint(path, Entry::checkpoint_bytes_max(path.len(), self.chip.geometry))?;
        self.grow_entries(slot + 1);
        self.entries[slot] = Entry { kind, path: path.into(), changed: changed::ALL, ..Entry::default() };
        Ok(slot)
    }

    pub fn create_dir_all(&mut self, path: &str) -> IoResult<()> {
        for end in (0..=path.len()).filter(|end| path.as_bytes().get(*end).is_none_or(|byte| *byte == b'/')) {
            match self.find(&path[..end])? {
                Found::Nothing => drop(self.insert(&path[..end], Kind::Directory)?),
                Found::File(_) if end == path.len() => return fail(IoErrorKind::AlreadyExists),
                _ => {}
            }
        }
        Ok(())
    }

    pub fn rename(&mut self, from: &str, to: &str, may_replace: bool) -> IoResult<()> {
        let slot = self.find_file(from)?;
        match self.find(to)? {
            Found::Nothing if to.len() > from.len() => self.grow_checkpoint(to, to.len() - from.len())?,
            Found::Nothing => {}
            _ if !may_replace => return fail(IoErrorKind::AlreadyExists),
            Found::Directory => return fail(IoErrorKind::InvalidInput),
            Found::File(old) if old == slot => return Ok(()),
            Found::File(old) => self.unlink(old),
        }
        self.entries[slot].path = to.into();
        self.entries[slot].changed |= changed::NAME;
        Ok(())
    }

    pub fn unlink(&mut self, slot: usize) {
        let entry = &mut self.entries[slot];
        entry.kind = Kind::Unlinked;
        entry.changed = changed::ALL;
        for block in &entry.blocks {
            self.pool.set(block & !ESCAPED, HELD);
        }
        self.tidy(slot);
    }

    /// Frees what an entry does not need once it has no handle.
    pub fn tidy(&mut self, slot: usize) {
        let entry = &mut self.entries[slot];
        if entry.handles > 0 {
            return;
        }
        if entry.kind == Kind::Unlinked {
            for block in &entry.blocks {
                self.pool.release(block & !ESCAPED);
            }
            *entry = Entry { changed: entry.changed, ..Entry::default() };
        }
        entry.blocks.shrink_to_fit();
        entry.tail.shrink_to_fit();
    }

    pub fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        self.find_directory(dir)?;
        let children = self.entries.iter().filter(|entry| entry.has_name() && split(&entry.path).0 == dir);
        let describe = |entry: &Entry| DirEntry {
            name: split(&entry.path).1.into(),
            size: entry.len as u64,
            is_dir: entry.kind == Kind::Directory,
            links: 1,
        };
        Ok(children.map(describe).collect())
    }
}
