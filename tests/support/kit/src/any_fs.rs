//! A type-erased file system. It forwards every method, including those with a default.

use std::sync::Arc;

use nokv_db::core::vfs::{
    Anchor, Capabilities, DirEntry, IoResult, OpenMode, ReadRequest, StoreMedium, Vfs, VfsFile, VfsMap,
};

/// Any [`Vfs`].
#[derive(Clone)]
pub struct AnyFs(Arc<dyn DynVfs>);

/// An open file of an [`AnyFs`].
pub struct AnyFile(Box<dyn VfsFile>);

type AnyLock = Box<dyn Send + Sync>;

impl AnyFs {
    /// Wraps `fs`.
    pub fn new(fs: impl Vfs) -> Self {
        Self(Arc::new(fs))
    }
}

macro_rules! forward {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($arg: $type),*) -> $result {
            self.0.$name($($arg),*)
        })*
    };
}

pub(crate) use forward;

/// Defines `DynVfs`, the object-safe form of [`Vfs`]. An expression after `=>` erases the type of a result.
macro_rules! erase {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty $(=> $erase:expr)?;)*) => {
        trait DynVfs: Send + Sync {
            $(fn $name(&self, $($arg: $type),*) -> $result;)*
        }

        impl<V: Vfs> DynVfs for V {
            $(fn $name(&self, $($arg: $type),*) -> $result {
                Vfs::$name(self, $($arg),*)$(.map($erase))?
            })*
        }

        #[deny(clippy::missing_trait_methods)]
        impl Vfs for AnyFs {
            type File = AnyFile;
            type Lock = AnyLock;

            forward! { $(fn $name($($arg: $type),*) -> $result;)* }
        }
    };
}

erase! {
    fn store_medium() -> StoreMedium<'_>;
    fn capabilities() -> Capabilities;
    fn create(path: &str) -> IoResult<AnyFile> => |file| AnyFile(Box::new(file));
    fn open(path: &str, mode: OpenMode) -> IoResult<AnyFile> => |file| AnyFile(Box::new(file));
    fn create_dir_all(path: &str) -> IoResult<()>;
    fn rename(from: &str, to: &str) -> IoResult<()>;
    fn rename_noreplace(from: &str, to: &str) -> IoResult<()>;
    fn link(from: &str, to: &str) -> IoResult<()>;
    fn unlink(path: &str) -> IoResult<()>;
    fn list(dir: &str) -> IoResult<Vec<DirEntry>>;
    fn size(path: &str) -> IoResult<u64>;
    fn sync_dir(dir: &str) -> IoResult<()>;
    fn lock(path: &str) -> IoResult<AnyLock> => |lock| Box::new(lock) as AnyLock;
    fn free_space(dir: &str) -> IoResult<u64>;
    fn total_space(dir: &str) -> IoResult<u64>;
    fn allocation_bytes() -> u64;
    fn anchor(dir: &str) -> IoResult<(AnyFs, Anchor)> => |(fs, anchor)| (AnyFs::new(fs), anchor);
}

#[deny(clippy::missing_trait_methods)]
impl VfsFile for AnyFile {
    forward! {
        fn read_at(buf: &mut [u8], offset: u64) -> IoResult<usize>;
        fn read_exact_at(buf: &mut [u8], offset: u64) -> IoResult<()>;
        fn try_read_exact_at(buf: &mut [u8], offset: u64) -> bool;
        fn start_read(offset: u64, len: u64) -> bool;
        fn expect_random_reads() -> ();
        fn map_for_reading() -> Option<&[u8]>;
        fn read_many(requests: &mut [ReadRequest<'_>]) -> IoResult<()>;
        fn write_at(bytes: &[u8], offset: u64) -> IoResult<()>;
        fn set_len(len: u64) -> IoResult<()>;
        fn allocate(offset: u64, len: u64) -> IoResult<()>;
        fn preallocate(offset: u64, len: u64) -> IoResult<()>;
        fn allocated_bytes() -> Option<u64>;
        fn write_back() -> IoResult<()>;
        fn is_exclusive() -> bool;
        fn is_last_reference() -> bool;
        fn sync() -> IoResult<()>;
        fn size() -> IoResult<u64>;
        fn map(len: u64) -> IoResult<Box<dyn VfsMap>>;
    }
}
