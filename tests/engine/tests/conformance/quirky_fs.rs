//! A wrapper of `MemFs` with one deviation, for tests of `check_vfs`.

use nokv_core::vfs::IoErrorKind::{NotFound, Other, Unsupported};
use nokv_core::vfs::{
    Anchor, Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, ReadRequest, Vfs, VfsFile,
    VfsMap,
};
use nokv_vfs_mem::{MemFile, MemFs, MemLock};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    /// Conforms, but has no optional operation and no empty path.
    Minimal,
    NoFreeSpace,
    EmptyPathFails,
    RenameAlwaysReplaces,
    LinksNotCounted,
    ListingTruncated,
    OffsetsWrap,
    LargeReadsShort,
    ReadManyDropsRequests,
    FastReadIgnoresOffset,
    FastReadIgnoresEnd,
    WriteBackFails,
    AlwaysExclusive,
    AnchorLosesFiles,
    TablesRefused,
}

#[derive(Clone)]
pub struct Quirky<T>(pub T, pub Quirk);

impl<T> Quirky<T> {
    fn fail_if(&self, quirk: Quirk, kind: IoErrorKind) -> IoResult<()> {
        if self.1 == quirk { Err(IoError::new(kind)) } else { Ok(()) }
    }

    fn limit_if(&self, quirk: Quirk, limit: usize) -> usize {
        if self.1 == quirk { limit } else { usize::MAX }
    }
}

impl Vfs for Quirky<MemFs> {
    type File = Quirky<MemFile>;
    type Lock = MemLock;

    fn capabilities(&self) -> Capabilities {
        let is_full = self.1 != Quirk::Minimal;
        Capabilities { maps: is_full, atomic_rename: is_full, directory_sync: true, hard_links: is_full }
    }

    fn create(&self, path: &str) -> IoResult<Self::File> {
        if path.ends_with(".sst") {
            self.fail_if(Quirk::TablesRefused, Other)?;
        }
        self.0.create(path).map(|file| Quirky(file, self.1))
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Self::File> {
        self.0.open(path, mode).map(|file| Quirky(file, self.1))
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        self.0.create_dir_all(path)
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        self.0.rename(from, to)
    }

    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.fail_if(Quirk::Minimal, Unsupported)?;
        if self.1 == Quirk::RenameAlwaysReplaces {
            self.0.rename(from, to)
        } else {
            self.0.rename_noreplace(from, to)
        }
    }

    fn link(&self, from: &str, to: &str) -> IoResult<()> {
        self.fail_if(Quirk::Minimal, Unsupported)?;
        self.0.link(from, to)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        self.0.unlink(path)
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        let mut entries = self.0.list(dir)?;
        entries.truncate(self.limit_if(Quirk::ListingTruncated, 1000));
        if self.1 == Quirk::LinksNotCounted {
            entries.iter_mut().for_each(|entry| entry.links = 1);
        }
        Ok(entries)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        self.0.size(path)
    }

    fn sync_dir(&self, dir: &str) -> IoResult<()> {
        if dir.is_empty() {
            self.fail_if(Quirk::Minimal, NotFound)?;
            self.fail_if(Quirk::EmptyPathFails, Other)?;
        }
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &str) -> IoResult<MemLock> {
        self.0.lock(path)
    }

    fn free_space(&self, dir: &str) -> IoResult<u64> {
        if self.1 == Quirk::NoFreeSpace { Ok(1) } else { self.0.free_space(dir) }
    }

    fn anchor(&self, _dir: &str) -> IoResult<(Self, Anchor)> {
        let fs = if self.1 == Quirk::AnchorLosesFiles { MemFs::new() } else { self.0.clone() };
        Ok((Self(fs, self.1), Anchor::default()))
    }
}

impl VfsFile for Quirky<MemFile> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let len = buf.len().min(self.limit_if(Quirk::LargeReadsShort, 1 << 20));
        self.0
            .read_at(&mut buf[..len], if self.1 == Quirk::OffsetsWrap { offset % (1 << 32) } else { offset })
    }

    fn try_read_exact_at(&self, buf: &mut [u8], offset: u64) -> bool {
        match self.1 {
            Quirk::FastReadIgnoresOffset => self.0.try_read_exact_at(buf, 0),
            Quirk::FastReadIgnoresEnd => self.0.read_at(buf, offset).is_ok(),
            _ => {
                buf.fill(0xff);
                false
            }
        }
    }

    fn read_many(&self, requests: &mut [ReadRequest<'_>]) -> IoResult<()> {
        let len = requests.len().min(self.limit_if(Quirk::ReadManyDropsRequests, 64));
        self.0.read_many(&mut requests[..len])
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        self.0.write_at(bytes, offset)
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.fail_if(Quirk::Minimal, Unsupported)?;
        self.0.allocate(offset, len)
    }

    fn write_back(&self) -> IoResult<()> {
        self.fail_if(Quirk::WriteBackFails, Unsupported)
    }

    fn is_exclusive(&self) -> bool {
        self.1 == Quirk::AlwaysExclusive
    }

    fn sync(&self) -> IoResult<()> {
        self.0.sync()
    }

    fn size(&self) -> IoResult<u64> {
        self.0.size()
    }

    fn map(&self, len: u64) -> IoResult<Box<dyn VfsMap>> {
        self.fail_if(Quirk::Minimal, Unsupported)?;
        self.0.map(len)
    }
}
