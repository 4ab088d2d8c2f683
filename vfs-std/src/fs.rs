//! [`StdFs`]: the [`Vfs`] of the operating system.

use std::sync::Arc;

use nokv_core::vfs::{Anchor, Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, Vfs};

use crate::file::StdFile;
use crate::lock::{self, StdLock};
use crate::root::{Root, RootRef};
use crate::sys::{self, Open, from_io};

/// The file system of the operating system.
///
/// On Unix, a new top directory is for its owner alone. What is created inside an existing directory gets the
/// access of that directory's group, within the umask, and its owner if root creates it.
#[derive(Debug, Clone, Copy)]
pub struct StdFs {
    maps: bool,
    maps_tables: bool,
    root: Option<RootRef>,
}

impl Default for StdFs {
    fn default() -> Self {
        Self::new()
    }
}

impl StdFs {
    /// Creates a file system that uses maps where the feature `mmap` and the system allow them.
    ///
    /// Whether they work in a given directory depends on its file system: [`nokv_core::VfsFile::map`] answers
    /// [`IoErrorKind::Unsupported`] where stores to allocated blocks could still run out of space.
    pub const fn new() -> Self {
        Self { maps: cfg!(all(feature = "mmap", target_os = "linux")), ..Self::without_maps() }
    }

    /// Creates a file system without maps: everything goes through positional writes.
    pub const fn without_maps() -> Self {
        Self { maps: false, maps_tables: false, root: None }
    }

    /// Makes gets and short scans take table blocks from memory maps. That saves a system call for each block
    /// that the block cache lacks. A failing disk then ends the process with `SIGBUS`, where a read would
    /// return an error. No other program may change or truncate a table file.
    ///
    /// It needs Linux and the feature `mmap`, and changes nothing elsewhere, or with the environment variable
    /// `NOKV_MMAP=0`.
    #[must_use]
    pub const fn with_mapped_tables(self) -> Self {
        Self { maps_tables: true, ..self }
    }

    /// Reports who holds the lock file `path`, without taking the lock and without writing, for read-only
    /// tools. Returns `Ok` if nobody holds it, or if there is no such file.
    ///
    /// # Errors
    /// [`IoErrorKind::WouldBlock`] if it is held, with the process id as its code, as [`Vfs::lock`] gives it;
    /// [`IoErrorKind::PermissionDenied`] and others if the file cannot be read.
    pub fn probe_lock(&self, path: &str) -> IoResult<()> {
        lock::probe(&self.name(path)?)
    }

    /// Adds a note to the lock file `path`, which this process holds: one line that tells others what it
    /// does, such as the address that it serves. The note goes away with the lock.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set_lock_note(&self, path: &str, note: &str) -> IoResult<()> {
        lock::set_note(&self.name(path)?, note)
    }

    /// The note of the process that holds the lock file `path`; `None` if it left none, or nobody holds the
    /// lock.
    pub fn lock_note(&self, path: &str) -> Option<String> {
        lock::note(&self.name(path).ok()?)
    }

    /// Returns the system's name for `path`, and the anchored directory that it is in, if any.
    fn resolve(&self, path: &str) -> IoResult<(sys::NameBuf, Option<Arc<Root>>)> {
        match self.root.and_then(RootRef::upgrade).and_then(|root| root.resolve(path)) {
            Some((name, root)) => root.check().map(|()| (name, Some(root))),
            None => Ok((sys::NameBuf::from(path), None)),
        }
    }

    fn name(&self, path: &str) -> IoResult<sys::NameBuf> {
        Ok(self.resolve(path)?.0)
    }

    /// Returns the system's name for a directory. The empty path is the working directory.
    fn dir_name(&self, dir: &str) -> IoResult<sys::NameBuf> {
        self.name(if dir.is_empty() { "." } else { dir })
    }
}

impl Vfs for StdFs {
    type File = StdFile;
    type Lock = StdLock;

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: self.maps, atomic_rename: true, directory_sync: true, hard_links: true }
    }

    fn create(&self, path: &str) -> IoResult<StdFile> {
        let (name, root) = self.resolve(path)?;
        Ok(StdFile::new(sys::open(&name, Open::Create)?, true, self.maps, root))
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<StdFile> {
        let writable = mode == OpenMode::ReadWrite;
        let (name, root) = self.resolve(path)?;
        let file = sys::open(&name, if writable { Open::Write } else { Open::Read })?;
        // A directory opens for reading; it is no file all the same.
        if !file.metadata().map_err(from_io)?.is_file() {
            return Err(IoError::new(IoErrorKind::InvalidInput));
        }
        let file = StdFile::new(file, writable, self.maps, root);
        Ok(if self.maps_tables && !writable { file.with_read_map() } else { file })
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        sys::create_dir_all(&self.dir_name(path)?)
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        sys::rename(&self.name(from)?, &self.name(to)?)
    }

    /// Renames without replacing `to`, in one step where the system can: by a flag of the rename, or else by
    /// a hard link and the removal of the first name. A crash between these two leaves both names of one
    /// file, which the caller's rules for names cover. exFAT, folders that a virtual machine shares and some
    /// network drives can do neither: [`IoErrorKind::Unsupported`].
    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        sys::rename_noreplace(&self.name(from)?, &self.name(to)?)
    }

    fn link(&self, from: &str, to: &str) -> IoResult<()> {
        sys::link(&self.name(from)?, &self.name(to)?)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        sys::unlink(&self.name(path)?)
    }

    /// Names that are not UTF-8 cannot be the engine's and are left out. On Unix, a symbolic link is listed
    /// as a file with two links and the length of its target.
    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        sys::list(&self.dir_name(dir)?)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        sys::file_size(&self.name(path)?)?.ok_or(IoError::new(IoErrorKind::InvalidInput))
    }

    /// Where a file system cannot sync a single directory, or the directory is writable but not readable,
    /// Linux syncs the whole file system instead.
    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        sys::sync_dir(&self.dir_name(dir)?)
    }

    fn lock(&self, path: &str) -> IoResult<StdLock> {
        let (name, root) = self.resolve(path)?;
        let lock = StdLock::take(&name)?;
        sys::recover_names(&name)?;
        if let Some(root) = root {
            root.watch_lock(&lock, name);
        }
        Ok(lock)
    }

    fn anchor(&self, dir: &str) -> IoResult<(Self, Anchor)> {
        let opened = sys::Dir::open(&self.dir_name(dir)?)?;
        let (root, anchor) = RootRef::new(Root::new(dir, opened, self.root.and_then(RootRef::upgrade)));
        Ok((Self { root: Some(root), ..*self }, anchor))
    }

    fn free_space(&self, dir: &str) -> IoResult<u64> {
        Ok(sys::disk_space(&self.dir_name(dir)?)?.free_bytes)
    }

    fn total_space(&self, dir: &str) -> IoResult<u64> {
        Ok(sys::disk_space(&self.dir_name(dir)?)?.total_bytes)
    }
}
