//! Wrappers that make any file system look like a poor one.

use nokv_core::vfs::{Capabilities, DirEntry, IoResult, OpenMode, Vfs, VfsFile};

macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($arg: $type),*) -> $result {
            self.0.$name($($arg),*)
        })*
    };
}

/// Has only the required methods of the file system or file that it wraps.
#[derive(Clone)]
pub struct SmallestPort<T>(pub T);

impl<V: Vfs> Vfs for SmallestPort<V> {
    type File = SmallestPort<V::File>;
    type Lock = V::Lock;

    fn create(&self, path: &str) -> IoResult<Self::File> {
        self.0.create(path).map(SmallestPort)
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        self.0.open(path, mode).map(SmallestPort)
    }

    forward! {
        fn create_dir_all(path: &str) -> IoResult<()>;
        fn rename(from: &str, to: &str) -> IoResult<()>;
        fn unlink(path: &str) -> IoResult<()>;
        fn list(dir: &str) -> IoResult<Vec<DirEntry>>;
        fn sync_dir(dir: &str) -> IoResult<()>;
        fn lock(path: &str) -> IoResult<V::Lock>;
    }
}

impl<F: VfsFile> VfsFile for SmallestPort<F> {
    forward! {
        fn read_at(buf: &mut [u8], offset: u64) -> IoResult<usize>;
        fn write_at(bytes: &[u8], offset: u64) -> IoResult<()>;
        fn set_len(len: u64) -> IoResult<()>;
        fn sync() -> IoResult<()>;
        fn size() -> IoResult<u64>;
    }
}

/// What a file system says about its free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// The truth.
    True,
    /// That it does not know.
    Unknown,
    /// The free space of a much larger disk, as under a quota.
    TooLarge,
    /// Always this many bytes.
    Constant(u64),
}

/// Reports its free space as told, and does not know the size of the disk.
#[derive(Clone)]
pub struct Misreporting<V>(pub V, pub Report);

impl<V: Vfs> Vfs for Misreporting<V> {
    type File = V::File;
    type Lock = V::Lock;

    fn free_space(&self, dir: &str) -> IoResult<u64> {
        let free_bytes = self.0.free_space(dir)?;
        Ok(match self.1 {
            Report::True => free_bytes,
            Report::Unknown => u64::MAX,
            Report::TooLarge => free_bytes.saturating_add(1 << 40),
            Report::Constant(bytes) => bytes,
        })
    }

    forward! {
        fn capabilities() -> Capabilities;
        fn create(path: &str) -> IoResult<V::File>;
        fn open(path: &str, mode: OpenMode) -> IoResult<V::File>;
        fn create_dir_all(path: &str) -> IoResult<()>;
        fn rename(from: &str, to: &str) -> IoResult<()>;
        fn rename_noreplace(from: &str, to: &str) -> IoResult<()>;
        fn link(from: &str, to: &str) -> IoResult<()>;
        fn unlink(path: &str) -> IoResult<()>;
        fn list(dir: &str) -> IoResult<Vec<DirEntry>>;
        fn size(path: &str) -> IoResult<u64>;
        fn sync_dir(dir: &str) -> IoResult<()>;
        fn lock(path: &str) -> IoResult<V::Lock>;
    }
}
