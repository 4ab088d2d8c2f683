//! The file system below every `Db`: that of the operating system, overlaid with the files that a read-only database has
//! pinned (see [`crate::pin`]). A writable database pins nothing.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nokv_db::core::vfs::{
    Anchor, Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, StoreMedium, VfsFile, VfsMap,
};
use nokv_db::{StdFs, Vfs};

use crate::pin::Permit;

/// The contents of a file that a writer appends to, as of one moment.
pub struct Frozen {
    /// A copy of the first bytes, which the writer changes in place.
    pub header: Vec<u8>,
    /// The bytes from here up to `size` read as zeros.
    pub end: u64,
    pub size: u64,
}

#[derive(Clone)]
pub struct File {
    file: Arc<<StdFs as Vfs>::File>,
    frozen: Option<Arc<Frozen>>,
}

impl File {
    pub fn new(file: <StdFs as Vfs>::File) -> Self {
        Self { file: Arc::new(file), frozen: None }
    }

    pub fn freeze(self, frozen: Frozen) -> Self {
        Self { frozen: Some(Arc::new(frozen)), ..self }
    }
}

pub enum Pin {
    /// Needed only while the database opens.
    Recovery(File),
    /// An SSTable or a value-log segment.
    Data { file: File, _permit: Permit },
    /// As `Data`, but the process had no descriptor to spare.
    OverLimit,
}

/// Files and directory listings, by path.
#[derive(Default)]
pub struct Pins {
    pub files: HashMap<String, Pin>,
    pub listings: HashMap<String, Vec<DirEntry>>,
}

#[derive(Clone)]
pub struct Files {
    fs: StdFs,
    pins: Arc<Mutex<Pins>>,
}

impl Files {
    pub fn new(fs: StdFs, pins: Pins) -> Self {
        Self { fs, pins: Arc::new(Mutex::new(pins)) }
    }

    pub fn pins(&self) -> MutexGuard<'_, Pins> {
        self.pins.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

macro_rules! forward {
    ($field:ident: $(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result {
            self.$field.$name($($argument),*)
        })*
    };
}

// A default method would bypass what `StdFs` does.
#[deny(clippy::missing_trait_methods)]
impl Vfs for Files {
    type File = File;
    type Lock = <StdFs as Vfs>::Lock;

    fn store_medium(&self) -> StoreMedium<'_> {
        self.fs.store_medium()
    }

    fn create(&self, path: &str) -> IoResult<File> {
        self.fs.create(path).map(File::new)
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<File> {
        let is_over_limit = match self.pins().files.get(path) {
            Some(Pin::Recovery(file) | Pin::Data { file, .. }) => return Ok(file.clone()),
            Some(Pin::OverLimit) => true,
            None => false,
        };
        self.fs.open(path, mode).map(File::new).map_err(|error| match error.kind {
            // Report the cause. The engine would take the missing file for corruption.
            IoErrorKind::NotFound if is_over_limit => IoError::new(IoErrorKind::TooManyFiles),
            _ => error,
        })
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        let pinned = self.pins().listings.get(dir).cloned();
        pinned.map_or_else(|| self.fs.list(dir), Ok)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        let is_pinned = self.pins().files.contains_key(path);
        if is_pinned { self.open(path, OpenMode::Read)?.size() } else { self.fs.size(path) }
    }

    fn anchor(&self, dir: &str) -> IoResult<(Self, Anchor)> {
        let (fs, anchor) = self.fs.anchor(dir)?;
        Ok((Self { fs, pins: self.pins.clone() }, anchor))
    }

    forward! { fs:
        fn capabilities() -> Capabilities;
        fn create_dir_all(path: &str) -> IoResult<()>;
        fn rename(from: &str, to: &str) -> IoResult<()>;
        fn rename_noreplace(from: &str, to: &str) -> IoResult<()>;
        fn link(from: &str, to: &str) -> IoResult<()>;
        fn unlink(path: &str) -> IoResult<()>;
        fn sync_dir(dir: &str) -> IoResult<()>;
        fn lock(path: &str) -> IoResult<Self::Lock>;
        fn free_space(dir: &str) -> IoResult<u64>;
        fn total_space(dir: &str) -> IoResult<u64>;
        fn allocation_bytes() -> u64;
    }
}

impl VfsFile for File {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let Some(frozen) = &self.frozen else { return self.file.read_at(buf, offset) };
        let [header, stored, total] = [frozen.header.len() as u64, frozen.end, frozen.size]
            .map(|end| end.min(frozen.size).saturating_sub(offset).min(buf.len() as u64) as usize);
        let read = self.file.read_at(&mut buf[..stored], offset)?;
        buf[read..total].fill(0);
        if header > 0 {
            buf[..header].copy_from_slice(&frozen.header[offset as usize..][..header]);
        }
        Ok(total)
    }

    fn try_read_exact_at(&self, buf: &mut [u8], offset: u64) -> bool {
        self.frozen.is_none() && self.file.try_read_exact_at(buf, offset)
    }

    fn start_read(&self, offset: u64, len: u64) -> bool {
        self.file.start_read(offset, len)
    }

    fn expect_random_reads(&self) {
        self.file.expect_random_reads();
    }

    fn map_for_reading(&self) -> Option<&[u8]> {
        if self.frozen.is_none() { self.file.map_for_reading() } else { None }
    }

    fn size(&self) -> IoResult<u64> {
        self.frozen.as_ref().map_or_else(|| self.file.size(), |frozen| Ok(frozen.size))
    }

    forward! { file:
        fn write_at(bytes: &[u8], offset: u64) -> IoResult<()>;
        fn set_len(len: u64) -> IoResult<()>;
        fn allocate(offset: u64, len: u64) -> IoResult<()>;
        fn preallocate(offset: u64, len: u64) -> IoResult<()>;
        fn allocated_bytes() -> Option<u64>;
        fn write_back() -> IoResult<()>;
        fn sync() -> IoResult<()>;
        fn map(len: u64) -> IoResult<Box<dyn VfsMap>>;
    }
}
