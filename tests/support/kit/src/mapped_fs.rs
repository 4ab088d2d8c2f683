//! Gives any file system mapped tables. A map is a copy of the file, made at its first use.

use std::sync::OnceLock;

use nokv_db::core::vfs::{
    Anchor, Capabilities, DirEntry, IoResult, OpenMode, StoreMedium, Vfs, VfsFile, VfsMap,
};

use crate::any_fs::{AnyFile, AnyFs, forward};

/// A file system whose files have [`VfsFile::map_for_reading`].
#[derive(Clone)]
pub struct MappedFs(AnyFs);

/// An open file of a [`MappedFs`], and its map.
pub struct MappedFile(AnyFile, OnceLock<Option<Vec<u8>>>);

impl MappedFs {
    /// Wraps `fs`.
    pub fn new(fs: impl Vfs) -> Self {
        Self(AnyFs::new(fs))
    }
}

impl Vfs for MappedFs {
    type File = MappedFile;
    type Lock = <AnyFs as Vfs>::Lock;

    fn store_medium(&self) -> StoreMedium<'_> {
        self.0.store_medium()
    }

    fn create(&self, path: &str) -> IoResult<MappedFile> {
        Ok(MappedFile(self.0.create(path)?, OnceLock::new()))
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<MappedFile> {
        Ok(MappedFile(self.0.open(path, mode)?, OnceLock::new()))
    }

    fn anchor(&self, dir: &str) -> IoResult<(Self, Anchor)> {
        self.0.anchor(dir).map(|(fs, anchor)| (Self(fs), anchor))
    }

    forward! {
        fn capabilities() -> Capabilities;
        fn free_space(dir: &str) -> IoResult<u64>;
        fn total_space(dir: &str) -> IoResult<u64>;
        fn lock(path: &str) -> IoResult<Self::Lock>;
        fn create_dir_all(path: &str) -> IoResult<()>;
        fn list(dir: &str) -> IoResult<Vec<DirEntry>>;
        fn sync_dir(dir: &str) -> IoResult<()>;
        fn rename(from: &str, to: &str) -> IoResult<()>;
        fn link(from: &str, to: &str) -> IoResult<()>;
        fn unlink(path: &str) -> IoResult<()>;
    }
}

impl VfsFile for MappedFile {
    fn map_for_reading(&self) -> Option<&[u8]> {
        let copy = || {
            let mut bytes = vec![0; usize::try_from(self.0.size().ok()?).ok()?];
            self.0.read_exact_at(&mut bytes, 0).ok().map(|()| bytes)
        };
        self.1.get_or_init(copy).as_deref()
    }

    forward! {
        fn size() -> IoResult<u64>;
        fn read_at(buf: &mut [u8], offset: u64) -> IoResult<usize>;
        fn try_read_exact_at(buf: &mut [u8], offset: u64) -> bool;
        fn start_read(offset: u64, len: u64) -> bool;
        fn write_at(bytes: &[u8], offset: u64) -> IoResult<()>;
        fn sync() -> IoResult<()>;
        fn set_len(len: u64) -> IoResult<()>;
        fn allocate(offset: u64, len: u64) -> IoResult<()>;
        fn preallocate(offset: u64, len: u64) -> IoResult<()>;
        fn allocated_bytes() -> Option<u64>;
        fn map(len: u64) -> IoResult<Box<dyn VfsMap>>;
    }
}
