//! A complete file system in RAM, with only the required methods and without `std`. `docs/porting.md` checks
//! it and opens a database on it. It has a fixed size, and does not say how much of that is free.

extern crate alloc;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use nokv_core::sync::Mutex;
use nokv_core::vfs::IoErrorKind::{AlreadyExists, NoSpace, NotFound, PermissionDenied, WouldBlock};
use nokv_core::vfs::{DirEntry, IoError, IoResult, OpenMode, Vfs, VfsFile};

type Path = Vec<String>;

/// A file's bytes, shared by its name and its open handles.
struct Content {
    bytes: Vec<u8>,
    free_bytes: Arc<Mutex<usize>>,
}

impl Content {
    fn resize(&mut self, len: u64) -> IoResult<()> {
        let mut free_bytes = self.free_bytes.lock();
        let available = *free_bytes + self.bytes.len();
        let len = usize::try_from(len).ok().filter(|len| *len <= available).ok_or(IoError::new(NoSpace))?;
        *free_bytes = available - len;

        if len < self.bytes.len() {
            self.bytes.truncate(len);
            self.bytes.shrink_to_fit();
        }
        self.bytes.resize(len, 0);
        Ok(())
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        *self.free_bytes.lock() += self.bytes.len();
    }
}

#[derive(Default)]
struct Names {
    files: BTreeMap<Path, Arc<Mutex<Content>>>,
    dirs: BTreeSet<Path>,
    locks: BTreeMap<Path, Weak<()>>,
}

#[derive(Clone)]
pub struct RamFs {
    names: Arc<Mutex<Names>>,
    free_bytes: Arc<Mutex<usize>>,
}

impl RamFs {
    pub fn new(capacity_bytes: usize) -> Self {
        Self { names: Arc::default(), free_bytes: Arc::new(Mutex::new(capacity_bytes)) }
    }

    fn empty_file(&self) -> Arc<Mutex<Content>> {
        Arc::new(Mutex::new(Content { bytes: Vec::new(), free_bytes: self.free_bytes.clone() }))
    }
}

fn parse(path: &str) -> Path {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).map(String::from).collect()
}

impl Vfs for RamFs {
    type File = RamFile;
    type Lock = Arc<()>; // dropping it releases the lock

    fn create(&self, path: &str) -> IoResult<RamFile> {
        let mut names = self.names.lock();
        if names.files.contains_key(&parse(path)) {
            return Err(IoError::new(AlreadyExists));
        }
        let content = self.empty_file();
        names.files.insert(parse(path), content.clone());
        Ok(RamFile { content, mode: OpenMode::ReadWrite })
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<RamFile> {
        let content = self.names.lock().files.get(&parse(path)).cloned();
        Ok(RamFile { content: content.ok_or(IoError::new(NotFound))?, mode })
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        let path = parse(path);
        self.names.lock().dirs.extend((0..=path.len()).map(|len| path[..len].to_vec()));
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        let mut names = self.names.lock();
        let content = names.files.remove(&parse(from)).ok_or(IoError::new(NotFound))?;
        names.files.insert(parse(to), content);
        Ok(())
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        self.names.lock().files.remove(&parse(path)).map(drop).ok_or(IoError::new(NotFound))
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        let dir = parse(dir);
        let names = self.names.lock();
        if !names.dirs.contains(&dir) {
            return Err(IoError::new(NotFound));
        }

        let files = names.files.iter().map(|(path, file)| (path, file.lock().bytes.len() as u64, false));
        let dirs = names.dirs.iter().map(|path| (path, 0, true));
        let children = files.chain(dirs).filter_map(|(path, size, is_dir)| {
            let (name, parent) = path.split_last()?;
            (parent == dir.as_slice()).then(|| DirEntry { name: name.clone(), size, is_dir, links: 1 })
        });
        Ok(children.collect())
    }

    fn sync_dir(&self, _dir: &str) -> IoResult<()> {
        Ok(()) // real storage makes the names durable here
    }

    fn lock(&self, path: &str) -> IoResult<Arc<()>> {
        let mut names = self.names.lock();
        if names.locks.get(&parse(path)).is_some_and(|holder| holder.strong_count() > 0) {
            return Err(IoError::new(WouldBlock));
        }
        names.files.entry(parse(path)).or_insert_with(|| self.empty_file());
        let guard = Arc::new(());
        names.locks.insert(parse(path), Arc::downgrade(&guard));
        Ok(guard)
    }
}

pub struct RamFile {
    content: Arc<Mutex<Content>>,
    mode: OpenMode,
}

impl RamFile {
    fn check_writable(&self) -> IoResult<()> {
        if self.mode == OpenMode::Read { Err(IoError::new(PermissionDenied)) } else { Ok(()) }
    }
}

impl VfsFile for RamFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let bytes = &self.content.lock().bytes;
        let rest = &bytes[offset.min(bytes.len() as u64) as usize..];
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> IoResult<()> {
        self.check_writable()?;
        let mut content = self.content.lock();
        let end = offset.saturating_add(data.len() as u64);
        if end > content.bytes.len() as u64 {
            content.resize(end)?;
        }
        content.bytes[offset as usize..end as usize].copy_from_slice(data);
        Ok(())
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.check_writable()?;
        self.content.lock().resize(len)
    }

    fn sync(&self) -> IoResult<()> {
        Ok(()) // real storage makes the bytes and the length durable here
    }

    fn size(&self) -> IoResult<u64> {
        Ok(self.content.lock().bytes.len() as u64)
    }
}
