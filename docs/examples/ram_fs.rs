//! A complete file system in RAM. `docs/porting.md` checks it and opens a database on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use nokv_core::vfs::IoErrorKind::{AlreadyExists, NotFound, PermissionDenied, Unsupported, WouldBlock};
use nokv_core::vfs::{Capabilities, DirEntry, IoError, IoResult, OpenMode, Vfs, VfsFile, VfsMap};

type Bytes = Arc<Mutex<Vec<u8>>>; // shared by a name and its open handles
type Path = Vec<String>;

#[derive(Default)]
struct State {
    files: BTreeMap<Path, Bytes>,
    dirs: BTreeSet<Path>,
    locks: BTreeMap<Path, Weak<()>>,
}

#[derive(Clone, Default)]
pub struct RamFs(Arc<Mutex<State>>);
pub struct RamFile(Bytes, OpenMode);

fn parse(path: &str) -> Path {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).map(String::from).collect()
}

impl Vfs for RamFs {
    type File = RamFile;
    type Lock = Arc<()>; // dropping it releases the lock

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, atomic_rename: true, directory_sync: false, hard_links: false }
    }
    fn create(&self, path: &str) -> IoResult<RamFile> {
        let mut state = self.0.lock().unwrap();
        if state.files.contains_key(&parse(path)) {
            return Err(IoError::new(AlreadyExists));
        }
        Ok(RamFile(state.files.entry(parse(path)).or_default().clone(), OpenMode::ReadWrite))
    }
    fn open(&self, path: &str, mode: OpenMode) -> IoResult<RamFile> {
        let bytes = self.0.lock().unwrap().files.get(&parse(path)).cloned();
        Ok(RamFile(bytes.ok_or(IoError::new(NotFound))?, mode))
    }
    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        let path = parse(path);
        self.0.lock().unwrap().dirs.extend((0..=path.len()).map(|len| path[..len].to_vec()));
        Ok(())
    }
    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        let mut state = self.0.lock().unwrap();
        let bytes = state.files.remove(&parse(from)).ok_or(IoError::new(NotFound))?;
        state.files.insert(parse(to), bytes);
        Ok(())
    }
    fn unlink(&self, path: &str) -> IoResult<()> {
        self.0.lock().unwrap().files.remove(&parse(path)).map(drop).ok_or(IoError::new(NotFound))
    }
    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        let (dir, state) = (parse(dir), self.0.lock().unwrap());
        if !state.dirs.contains(&dir) {
            return Err(IoError::new(NotFound));
        }
        let files = state.files.iter().map(|(path, bytes)| (path, bytes.lock().unwrap().len() as u64, false));
        let all = files.chain(state.dirs.iter().map(|path| (path, 0, true)));
        let children = all.filter_map(|(path, size, is_dir)| {
            let (name, parent) = path.split_last()?;
            (parent == dir.as_slice()).then(|| DirEntry { name: name.clone(), size, is_dir, links: 1 })
        });
        Ok(children.collect())
    }
    fn lock(&self, path: &str) -> IoResult<Arc<()>> {
        let (guard, mut state) = (Arc::new(()), self.0.lock().unwrap());
        if state.locks.get(&parse(path)).is_some_and(|holder| holder.strong_count() > 0) {
            return Err(IoError::new(WouldBlock));
        }
        state.files.entry(parse(path)).or_default();
        state.locks.insert(parse(path), Arc::downgrade(&guard));
        Ok(guard)
    }
    fn size(&self, path: &str) -> IoResult<u64> {
        self.open(path, OpenMode::Read)?.size()
    }
    fn sync_dir(&self, _: &str) -> IoResult<()> {
        Ok(())
    }
    fn free_space(&self, _: &str) -> IoResult<u64> {
        Ok(u64::MAX)
    } // unknown
    fn rename_noreplace(&self, _: &str, _: &str) -> IoResult<()> {
        Err(IoError::new(Unsupported))
    }
    fn link(&self, _: &str, _: &str) -> IoResult<()> {
        Err(IoError::new(Unsupported))
    }
}

impl RamFile {
    fn writable(&self) -> IoResult<MutexGuard<'_, Vec<u8>>> {
        if self.1 == OpenMode::Read {
            Err(IoError::new(PermissionDenied))
        } else {
            Ok(self.0.lock().unwrap())
        }
    }
}

impl VfsFile for RamFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let bytes = self.0.lock().unwrap();
        let rest = &bytes[offset.min(bytes.len() as u64) as usize..];
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }
    fn write_at(&self, data: &[u8], offset: u64) -> IoResult<()> {
        let (mut bytes, end) = (self.writable()?, offset as usize + data.len());
        if bytes.len() < end {
            bytes.resize(end, 0);
        }
        bytes[offset as usize..end].copy_from_slice(data);
        Ok(())
    }
    fn set_len(&self, len: u64) -> IoResult<()> {
        self.writable().map(|mut bytes| bytes.resize(len as usize, 0))
    }
    fn size(&self) -> IoResult<u64> {
        Ok(self.0.lock().unwrap().len() as u64)
    }
    fn sync(&self) -> IoResult<()> {
        Ok(())
    }
    fn allocate(&self, _: u64, _: u64) -> IoResult<()> {
        Err(IoError::new(Unsupported))
    }
    fn map(&self, _: u64) -> IoResult<Box<dyn VfsMap>> {
        Err(IoError::new(Unsupported))
    }
}
