//! Directories that a [`StdFs`](crate::StdFs) is anchored in.
//!
//! `StdFs` is `Copy`, so it cannot own a directory. It holds a [`RootRef`] instead: a weak reference to a
//! slot that the [`Anchor`] owns. Slots are recycled and never freed, and a generation number tells their
//! users apart.
//!
//! An open directory alone does not notice that it was emptied and given to another database. The lock file
//! does: its name must still lead to the file that this process has locked.

use std::fs::File;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};

use nokv_core::vfs::{Anchor, IoError, IoErrorKind, IoResult};

use crate::lock::StdLock;
use crate::sys;

/// An open directory.
#[derive(Debug)]
pub(crate) struct Root {
    /// The path that it was opened by.
    path: String,
    dir: sys::Dir,
    /// The root of the file system that opened it. A checkpoint, for example, works in two directories.
    outer: Option<Arc<Root>>,
    /// The first lock file taken in it.
    lock: OnceLock<(Weak<File>, sys::FileId, sys::NameBuf)>,
}

impl Root {
    pub(crate) fn new(path: &str, dir: sys::Dir, outer: Option<Arc<Self>>) -> Self {
        Self { path: path.to_owned(), dir, outer, lock: OnceLock::new() }
    }

    /// Finds the root that is closest above `path`, and the name of `path` in it.
    pub(crate) fn resolve(self: &Arc<Self>, path: &str) -> Option<(sys::NameBuf, Arc<Self>)> {
        std::iter::successors(Some(self), |root| root.outer.as_ref())
            .filter_map(|root| Some((below(&root.path, path)?, root)))
            .min_by_key(|(rest, _)| rest.len())
            .map(|(rest, root)| (root.dir.join(rest), root.clone()))
    }

    pub(crate) fn watch_lock(&self, lock: &StdLock, name: sys::NameBuf) {
        self.lock.get_or_init(|| (Arc::downgrade(&lock.file), lock.id, name));
    }

    /// Fails if a lock file that is still held was deleted or replaced.
    pub(crate) fn check(&self) -> IoResult<()> {
        let Some((file, id, name)) = self.lock.get() else { return Ok(()) };
        let Some(file) = file.upgrade() else { return Ok(()) };
        // The remembered id saves a system call. On FAT, the id of a file can change.
        if sys::is_named(*id, name)? || sys::is_named(sys::FileId::of(&file)?, name)? {
            return Ok(());
        }
        Err(IoError::new(IoErrorKind::Stale))
    }
}

/// Returns `path` relative to `dir`, if it is `dir` or was made by joining names to it.
fn below<'a>(dir: &str, path: &'a str) -> Option<&'a str> {
    let rest = if dir.is_empty() {
        Some(path).filter(|path| std::path::Path::new(path).is_relative())?
    } else if path.is_empty() {
        return None;
    } else {
        let rest = path.strip_prefix(dir.trim_end_matches('/'))?;
        if rest.is_empty() { rest } else { rest.strip_prefix('/')?.trim_start_matches('/') }
    };
    rest.split('/').all(|name| name != "..").then_some(rest)
}

#[derive(Debug, Default)]
struct Slot {
    generation: u64,
    root: Option<Arc<Root>>,
}

/// Unused slots. No thread waits for this lock, because a forked child may inherit it locked. Contention
/// leaks a slot.
static FREE: Mutex<Vec<&RwLock<Slot>>> = Mutex::new(Vec::new());

/// A weak reference to a [`Root`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct RootRef {
    slot: &'static RwLock<Slot>,
    generation: u64,
}

impl RootRef {
    /// Stores `root` in a slot. Returns a reference to it, which is valid until the returned anchor is
    /// dropped.
    pub(crate) fn new(root: Root) -> (Self, Anchor) {
        let slot =
            FREE.try_lock().ok().and_then(|mut free| free.pop()).unwrap_or_else(|| Box::leak(Box::default()));
        let mut locked = slot.write().unwrap_or_else(PoisonError::into_inner);
        *locked = Slot { generation: locked.generation + 1, root: Some(Arc::new(root)) };
        let owner = Owner(Self { slot, generation: locked.generation });
        (owner.0, Anchor::new(move || owner.check()))
    }

    pub(crate) fn upgrade(self) -> Option<Arc<Root>> {
        let slot = self.slot.read().unwrap_or_else(PoisonError::into_inner);
        if slot.generation == self.generation { slot.root.clone() } else { None }
    }
}

/// Frees a slot when it is dropped.
struct Owner(RootRef);

impl Owner {
    fn check(&self) -> IoResult<()> {
        self.0.upgrade().map_or(Ok(()), |root| root.check())
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.slot.write().unwrap_or_else(PoisonError::into_inner).root = None;
        if let Ok(mut free) = FREE.try_lock() {
            free.push(self.0.slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::below;

    #[test]
    fn only_joined_paths_are_below_a_directory() {
        for dir in ["db", "db/", "db//", "/a/db", "../db", ".", "/", ""] {
            assert_eq!(below(dir, dir), Some(""), "{dir}");
            assert_eq!(below(dir, &nokv_core::vfs::join(dir, "wal/1")), Some("wal/1"), "{dir}");
        }
        for (dir, path) in
            [("db", "db2/a"), ("db", "db/../a"), ("..", "../../a"), (".", ".a"), ("/", ""), ("a/b", "a")]
        {
            assert_eq!(below(dir, path), None, "{dir} {path}");
        }
    }
}
