//! The virtual file system traits.
//!
//! Paths are `/`-separated strings, relative or absolute. The engine only appends its own file names to the
//! directory it was given. Durability guarantees:
//! - file bytes and length: after [`VfsFile::sync`] (or [`VfsMap::flush`] for bytes stored through a map)
//!   returned `Ok`;
//! - the existence of a name: after [`Vfs::sync_dir`] of its directory returned `Ok`;
//! - a rename is atomic where [`Capabilities::atomic_rename`] says so.
//!
//! After a failed write or sync, the caller must stop using the file. Implementations never retry a sync.
//!
//! A write is visible at once through every handle and name of the file. A call on a missing file, and the
//! listing of a missing directory, fail with [`IoErrorKind::NotFound`]. Names keep their case. The package
//! `nokv-conformance` checks an implementation.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::panic::{RefUnwindSafe, UnwindSafe};

use crate::raw_store::RawStores;

/// What kind of failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum IoErrorKind {
    /// No such file or directory.
    NotFound,
    /// The name is taken.
    AlreadyExists,
    /// Disk full or quota exceeded. Transient.
    NoSpace,
    /// Not allowed.
    PermissionDenied,
    /// Too many open files. Transient.
    TooManyFiles,
    /// Another process holds the lock; `code` is its process id, 0 if unknown.
    WouldBlock,
    /// The file ends before the bytes asked for.
    UnexpectedEof,
    /// The file system cannot do this.
    Unsupported,
    /// Invalid arguments.
    InvalidInput,
    /// Anything else.
    Other,
    /// An [anchored](Vfs::anchor) directory, or its lock file, was deleted or replaced.
    Stale,
    /// The directory belongs to a flash store, which has no files. See [`Vfs::store_medium`].
    FlashStore,
}

/// An I/O error. The caller adds the file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct IoError {
    /// What kind of failure.
    pub kind: IoErrorKind,
    /// The OS error code; 0 if there is none.
    pub code: i32,
}

impl IoError {
    /// An error without an OS code.
    pub const fn new(kind: IoErrorKind) -> Self {
        Self { kind, code: 0 }
    }
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self.kind {
            IoErrorKind::NotFound => "no such file or directory",
            IoErrorKind::AlreadyExists => "already exists",
            IoErrorKind::NoSpace => "no space left",
            IoErrorKind::PermissionDenied => "permission denied",
            IoErrorKind::TooManyFiles => "too many open files",
            IoErrorKind::WouldBlock => "locked by another process",
            IoErrorKind::UnexpectedEof => "unexpected end of file",
            IoErrorKind::Unsupported => "not supported by this file system",
            IoErrorKind::InvalidInput => "invalid input",
            IoErrorKind::Other => "input/output error",
            IoErrorKind::Stale => "the directory or its lock file was deleted or replaced while in use",
            IoErrorKind::FlashStore => {
                "a flash store has no files; a wrapper must forward Vfs::store_medium, and Db needs Store::export"
            }
        };
        f.write_str(text)?;
        if self.code != 0 { write!(f, " (code {})", self.code) } else { Ok(()) }
    }
}

impl core::error::Error for IoError {}

/// Result of file-system calls.
pub type IoResult<T> = core::result::Result<T, IoError>;

/// The features that the file system supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// [`VfsFile::map`] works, and stores to a map over allocated blocks are safe.
    pub maps: bool,
    /// A rename over an existing name leaves the old or the new file after a crash, never neither.
    pub atomic_rename: bool,
    /// Directory entries need [`Vfs::sync_dir`] to become durable. If false, they are durable immediately,
    /// and `sync_dir` just returns `Ok`.
    pub directory_sync: bool,
    /// [`Vfs::link`] works.
    pub hard_links: bool,
}

/// How to open an existing file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading only; write calls fail.
    Read,
    /// For reading and writing.
    ReadWrite,
}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirEntry {
    /// The name, without its directory.
    pub name: String,
    /// Length in bytes; 0 for a directory.
    pub size: u64,
    /// Is it a directory?
    pub is_dir: bool,
    /// The hard link count; 1 if links are unsupported. The engine does not modify a file with more. A
    /// symbolic link counts as 2.
    pub links: u32,
}

/// One read of [`VfsFile::read_many`].
#[derive(Debug)]
pub struct ReadRequest<'a> {
    /// Where to start, in bytes.
    pub offset: u64,
    /// The destination. A short read is an error.
    pub buf: &'a mut [u8],
}

/// Where a [`Store`](crate::Store) keeps its keys. See [`Vfs::store_medium`].
#[derive(Clone, Copy)]
pub enum StoreMedium<'a> {
    /// In files, unless this turns out to be a wrapper of a flash chip.
    Unstated,
    /// In files, also on a flash chip.
    Files,
    /// Directly in the erase blocks of a flash chip.
    Raw(&'a dyn RawStores),
}

/// A file system. Cheap to clone; clones are the same file system.
///
/// A port needs only the required methods. The defaults are safe on any storage, and the others make it
/// faster. A wrapper should forward them all.
pub trait Vfs: Clone + Send + Sync + 'static {
    /// An open file.
    type File: VfsFile;
    /// A file lock guard, released on drop.
    type Lock: Send + Sync + 'static;

    /// Promises that [`Vfs::store_medium`] is always raw, so that firmware links no code that writes the files
    /// of a [`Store`](crate::Store).
    #[doc(hidden)]
    const HAS_RAW_STORE: bool = false;

    /// Where a [`Store`](crate::Store) keeps its keys. A port keeps the default.
    ///
    /// A wrapper should forward the call. A store on a flash chip then works on the chip itself, and makes no
    /// call through the wrapper. So a wrapper that must see the bytes, such as one that encrypts, returns
    /// [`StoreMedium::Files`] instead.
    ///
    /// If a wrapper of a flash chip does neither, `Store::open` fails with [`IoErrorKind::FlashStore`], unless
    /// the directory already has the files of a database.
    fn store_medium(&self) -> StoreMedium<'_> {
        StoreMedium::Unstated
    }

    /// The features that the file system supports. The default assumes none, and that directories need syncs.
    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, atomic_rename: false, directory_sync: true, hard_links: false }
    }

    /// Makes a new, empty file for reading and writing; [`IoErrorKind::AlreadyExists`] if the name is taken.
    fn create(&self, path: &str) -> IoResult<Self::File>;

    /// Opens an existing file.
    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File>;

    /// Makes a directory and its parents; fine if it is there.
    fn create_dir_all(&self, path: &str) -> IoResult<()>;

    /// Renames a file, replacing `to`. Open handles stay with their files.
    fn rename(&self, from: &str, to: &str) -> IoResult<()>;

    /// Renames a file; [`IoErrorKind::AlreadyExists`] if `to` is taken, [`IoErrorKind::Unsupported`] if the
    /// file system cannot do both in one step. The engine then uses [`Vfs::rename`] under its lock.
    fn rename_noreplace(&self, _from: &str, _to: &str) -> IoResult<()> {
        Err(IoError::new(IoErrorKind::Unsupported))
    }

    /// Creates `to` as a hard link to `from`. Called only with [`Capabilities::hard_links`].
    fn link(&self, _from: &str, _to: &str) -> IoResult<()> {
        Err(IoError::new(IoErrorKind::Unsupported))
    }

    /// Removes a name. An open file stays readable, and can be synced, until it is closed.
    fn unlink(&self, path: &str) -> IoResult<()>;

    /// The names in a directory, in no particular order.
    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>>;

    /// The length of a file by name, in bytes. The default opens the file.
    fn size(&self, path: &str) -> IoResult<u64> {
        self.open(path, OpenMode::Read)?.size()
    }

    /// Makes the entries of `dir` durable.
    ///
    /// The engine also syncs the ancestors of a new database, up to the first that gives
    /// [`IoErrorKind::PermissionDenied`]. For the working directory it tries `""`, and after
    /// [`IoErrorKind::NotFound`] or [`IoErrorKind::InvalidInput`], `"."`.
    fn sync_dir(&self, dir: &str) -> IoResult<()>;

    /// Takes the lock file `path`, made if it is missing; [`IoErrorKind::WouldBlock`] if it is held, even by
    /// this process.
    fn lock(&self, path: &str) -> IoResult<Self::Lock>;

    /// Bytes that can still be written below `dir`; `u64::MAX`, the default, if unknown. The engine takes it
    /// as a hint, and measures the real space with a file of its own. For that, a full disk must give
    /// [`IoErrorKind::NoSpace`].
    fn free_space(&self, _dir: &str) -> IoResult<u64> {
        Ok(u64::MAX)
    }

    /// The size of the disk that holds `dir`, with the files of other programs; `u64::MAX`, the default, if
    /// unknown. Databases that share a disk need it to leave one margin together.
    fn total_space(&self, _dir: &str) -> IoResult<u64> {
        Ok(u64::MAX)
    }

    /// Files take space in multiples of this many bytes, at least 1. [`Store`](crate::Store) sizes its
    /// reserve by it.
    fn allocation_bytes(&self) -> u64 {
        4096
    }

    /// Opens the directory `dir`. Until the [`Anchor`] is dropped, the returned file system resolves `dir`
    /// and the paths below it in that directory, even if the name comes to mean another one. Once a lock file
    /// that it holds there is deleted or replaced, its calls and syncs there fail with
    /// [`IoErrorKind::Stale`].
    ///
    /// The default suits a file system whose directories never move. A wrapper should forward the call.
    fn anchor(&self, _dir: &str) -> IoResult<(Self, Anchor)> {
        Ok((self.clone(), Anchor::default()))
    }
}

/// Keeps the directory of [`Vfs::anchor`] open.
#[derive(Default)]
pub struct Anchor(Option<Box<dyn Fn() -> IoResult<()> + Send + Sync + UnwindSafe + RefUnwindSafe>>);

impl Anchor {
    /// Creates an anchor. `check` owns the open directory, and implements [`Anchor::check`].
    pub fn new(
        check: impl Fn() -> IoResult<()> + Send + Sync + UnwindSafe + RefUnwindSafe + 'static,
    ) -> Self {
        Self(Some(Box::new(check)))
    }

    /// Checks that the directory may still be written.
    ///
    /// # Errors
    /// [`IoErrorKind::Stale`] if it was deleted or replaced.
    pub fn check(&self) -> IoResult<()> {
        self.0.as_ref().map_or(Ok(()), |check| check())
    }
}

/// An open file. All offsets are absolute; there is no position.
pub trait VfsFile: Send + Sync + 'static {
    /// Reads up to `buf.len()` bytes at `offset`; fewer only at the end of the file. Returns 0 past the end.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize>;

    /// Fills `buf`, or [`IoErrorKind::UnexpectedEof`].
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> IoResult<()> {
        match self.read_at(buf, offset)? {
            n if n == buf.len() => Ok(()),
            _ => Err(IoError::new(IoErrorKind::UnexpectedEof)),
        }
    }

    /// Fills `buf` if that needs no wait, for example from the page cache. Otherwise returns false at once
    /// and leaves any bytes in `buf`. A failure or a short file is also false: the caller then uses
    /// [`VfsFile::read_exact_at`] on a thread that may wait, and gets the error there.
    ///
    /// The default always declines. A wrapper that adds no delay should forward the call.
    fn try_read_exact_at(&self, _buf: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Starts to bring a range into memory without waiting for it, so that the reads of several ranges
    /// overlap. Returns false if that is unsupported. An empty range only asks for support, and must make no
    /// system call that may wait.
    ///
    /// The default does nothing. A wrapper should forward the call.
    fn start_read(&self, _offset: u64, _len: u64) -> bool {
        false
    }

    /// A hint that reads through this handle should not read ahead.
    ///
    /// The default does nothing. A wrapper should forward the call.
    fn expect_random_reads(&self) {}

    /// The whole file as memory, which stays readable as long as this handle. The file must never change
    /// again. With `Some`, gets and short scans take a table's blocks from there, without a read call. So
    /// they cannot report a disk error.
    ///
    /// The default is `None`. A wrapper that leaves the bytes as they are should forward the call.
    fn map_for_reading(&self) -> Option<&[u8]> {
        None
    }

    /// Several reads at once; all are filled, or it is the error of [`VfsFile::read_exact_at`].
    fn read_many(&self, requests: &mut [ReadRequest<'_>]) -> IoResult<()> {
        for r in requests {
            self.read_exact_at(r.buf, r.offset)?;
        }
        Ok(())
    }

    /// Writes all of `bytes` at `offset`; the file grows as needed, a gap reads as zeros. After an error any
    /// part may have been written, except for [`IoErrorKind::NoSpace`], where the length is as before or
    /// bytes behind the old end were added.
    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()>;

    /// Sets the length; bytes that are added read as zeros.
    fn set_len(&self, len: u64) -> IoResult<()>;

    /// Reserves blocks for `len` bytes at `offset` and grows the length to cover them, so that writes and map
    /// stores there cannot run out of space. Bytes that are added read as zeros. After
    /// [`IoErrorKind::Unsupported`], the engine uses [`VfsFile::set_len`].
    fn allocate(&self, _offset: u64, _len: u64) -> IoResult<()> {
        Err(IoError::new(IoErrorKind::Unsupported))
    }

    /// As [`VfsFile::allocate`], but [`IoErrorKind::Unsupported`] if that would have to write the bytes. The
    /// engine probes the free space with it, so it may give [`IoErrorKind::NoSpace`] early, to leave other
    /// programs the end of a quota.
    ///
    /// The default calls `allocate`. A wrapper should forward the call.
    fn preallocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.allocate(offset, len)
    }

    /// The space that the file takes on the disk; `None`, the default, if unknown. The engine checks with it
    /// that its reserve is no hole.
    ///
    /// A wrapper should forward the call.
    fn allocated_bytes(&self) -> Option<u64> {
        None
    }

    /// Waits for the previous write-back of this file, and starts one for the bytes written since. It makes
    /// nothing durable, but keeps a later [`VfsFile::sync`] short, and with it the syncs of other files that
    /// queue behind it. An error is that of a failed write, which the sync may not report again.
    ///
    /// The default does nothing. A wrapper should forward the call.
    fn write_back(&self) -> IoResult<()> {
        Ok(())
    }

    /// Whether this handle is the only way to the file's bytes besides its one name: no hard link, and no
    /// other open handle or map in any process. False if that is unknown. The WAL recycles only such files.
    ///
    /// The default is false. A wrapper should forward the call.
    fn is_exclusive(&self) -> bool {
        false
    }

    /// As [`VfsFile::is_exclusive`], for a file that has no name any more. Only such a file is freed in
    /// steps.
    #[doc(hidden)]
    fn is_last_reference(&self) -> bool {
        false
    }

    /// Makes bytes and length durable, whichever handle wrote them.
    fn sync(&self) -> IoResult<()>;

    /// Length in bytes.
    fn size(&self) -> IoResult<u64>;

    /// Maps the first `len` bytes for writing; they must be allocated. Called only with
    /// [`Capabilities::maps`]. After [`IoErrorKind::Unsupported`], the engine uses positional writes.
    fn map(&self, _len: u64) -> IoResult<Box<dyn VfsMap>> {
        Err(IoError::new(IoErrorKind::Unsupported))
    }
}

/// Whether `file` supports [`VfsFile::start_read`], so that its reads can overlap. It starts no read.
#[cfg(target_has_atomic = "ptr")]
#[inline]
pub(crate) fn can_overlap_reads<F: VfsFile + ?Sized>(file: &F) -> bool {
    file.start_read(0, 0)
}

/// A writable map of a file. Stores reach the kernel at once and survive a process crash; they are
/// durable after [`VfsMap::flush`]. Reads of the file see them, and the map sees writes to the file.
pub trait VfsMap: Send + Sync + 'static {
    /// Copies `bytes` to `offset`. Must lie within the map. Callers never store overlapping ranges at once.
    fn store(&self, offset: u64, bytes: &[u8]);

    /// Like [`VfsMap::store`], but returns a disk error, where `store` can only panic. Any part may have been
    /// stored then. The engine calls this method.
    ///
    /// The default calls `store`. A wrapper should forward the call.
    fn try_store(&self, offset: u64, bytes: &[u8]) -> IoResult<()> {
        self.store(offset, bytes);
        Ok(())
    }

    /// Copies from `offset` into `buf`. Must lie within the map.
    fn load(&self, offset: u64, buf: &mut [u8]);

    /// Makes `len` bytes at `offset` durable, including file metadata. The WAL passes the entire used range
    /// to cover both the header and the newest records, so write only what is dirty.
    fn flush(&self, offset: u64, len: u64) -> IoResult<()>;

    /// Makes the pages of a range writable now, so that later stores take no page fault. It changes no byte,
    /// and may run beside stores. Returns false if it is unsupported or failed; an empty range only asks for
    /// support.
    ///
    /// The default does nothing. A wrapper should forward the call.
    fn populate(&self, _offset: u64, _len: u64) -> bool {
        false
    }

    /// Length of the map in bytes.
    fn len(&self) -> u64;

    /// True for an empty map.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Splits a path into its directory and its last name. The directory of a plain name is empty, and a root has
/// none.
///
/// On Windows the host's part of a path may also have backslashes, and a drive or a share as its root.
#[cfg(target_has_atomic = "ptr")]
pub(crate) fn split(path: &str) -> Option<(&str, &str)> {
    let is_separator = |c: char| c == '/' || (cfg!(windows) && c == '\\');
    let path = path.trim_end_matches(is_separator);
    if is_root(path) {
        return None;
    }
    let Some((dir, name)) = path.rsplit_once(is_separator) else { return Some(("", path)) };
    // A root keeps its separator: `C:` alone is the working directory on that drive.
    Some((if is_root(dir) { path.get(..=dir.len())? } else { dir }, name))
}

/// Returns whether `path`, which has no closing separator, is a root.
#[cfg(target_has_atomic = "ptr")]
fn is_root(path: &str) -> bool {
    #[cfg(all(windows, feature = "std"))]
    return std::path::Path::new(path).parent().is_none()
        && !(path.starts_with(r"\\?\") && path.contains('/'));
    #[cfg(not(all(windows, feature = "std")))]
    return path.is_empty();
}

/// Makes the entry of `path` in its parent directory durable. Returns false if there is no parent, or if the
/// file system gives no access to it: it may be searchable but not readable.
///
/// # Errors
/// Any other error of [`Vfs::sync_dir`].
#[doc(hidden)]
#[cfg(target_has_atomic = "ptr")]
pub fn sync_parent<V: Vfs>(fs: &V, path: &str) -> crate::Result<bool> {
    let Some((parent, _)) = split(path) else { return Ok(false) };
    // POSIX knows the working directory only as ".", and a map of paths only as "".
    let is_working_dir = parent.is_empty();
    for name in core::iter::once(parent).chain(is_working_dir.then_some(".")) {
        let Err(error) = fs.sync_dir(name) else { return Ok(true) };
        match error.kind {
            IoErrorKind::PermissionDenied => {}
            IoErrorKind::NotFound | IoErrorKind::InvalidInput | IoErrorKind::Unsupported
                if is_working_dir => {}
            _ => return Err(crate::Error::io(crate::error::IoOp::Sync.name(), name, error)),
        }
    }
    Ok(false)
}

/// `dir/name`.
pub fn join(dir: &str, name: &str) -> String {
    let mut path = String::with_capacity(dir.len() + 1 + name.len());
    path.push_str(dir);
    if !dir.is_empty() && !dir.ends_with('/') {
        path.push('/');
    }
    path.push_str(name);
    path
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn paths_split_into_directory_and_name() {
        assert_eq!(split("a/b/c/"), Some(("a/b", "c")));
        assert_eq!(split("/a"), Some(("/", "a")));
        assert_eq!(split("a"), Some(("", "a")));
        assert_eq!((split("/"), split("")), (None, None));
        assert_eq!(split(r"a\b"), Some(if cfg!(windows) { ("a", "b") } else { ("", r"a\b") }));
    }

    #[cfg(all(windows, feature = "std"))]
    #[test]
    fn drives_and_shares_are_roots() {
        for root in [r"C:\", "C:/", r"\\host\share\", "//host/share/", r"\\?\C:\", r"\\?\UNC\host\share\"] {
            assert_eq!(split(root), None, "{root}");
            assert_eq!(split(&alloc::format!("{root}db")), Some((root, "db")));
            let db = alloc::format!("{root}db");
            assert_eq!(split(&super::join(&db, "wal")), Some((db.as_str(), "wal")));
        }
    }
}
