//! A copy-on-write file system: the engine can open and change a directory whose files must stay as they are.
//!
//! 1. The original files are only ever opened for reading.
//! 2. Changed names are kept in memory, and changed pages in scratch files.
//! 3. A scratch file loses its name before it gets data, so a killed process leaves no data behind. Nothing
//!    is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use nokv_core::vfs::{
    Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, VfsMap, join,
};
use parking_lot::{Mutex, RwLock};

/// The unit in which an original file is copied before a write.
const PAGE_BYTES: u64 = 64 << 10;

/// The file systems under an overlay. They are trait objects so that the engine is compiled only once for all
/// of them.
trait Below: Send + Sync {
    fn open(&self, path: &str) -> IoResult<Box<dyn VfsFile>>;
    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>>;
    fn size(&self, path: &str) -> IoResult<u64>;
    fn scratch_file(&self) -> IoResult<Box<dyn VfsFile>>;
}

struct Disks<V> {
    original: V,
    scratch: V,
    scratch_dir: String,
}

impl<V: Vfs> Below for Disks<V> {
    fn open(&self, path: &str) -> IoResult<Box<dyn VfsFile>> {
        Ok(Box::new(self.original.open(path, OpenMode::Read)?))
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        self.original.list(dir)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        self.original.size(path)
    }

    fn scratch_file(&self) -> IoResult<Box<dyn VfsFile>> {
        let path = join(&self.scratch_dir, &format!("nokv-{:016x}.tmp", RandomState::new().hash_one(0)));
        let file = self.scratch.create(&path)?;
        self.scratch.unlink(&path)?;
        Ok(Box::new(file))
    }
}

/// The state of a file, shared by all its handles. Bytes that are in neither the original nor the scratch
/// file are zero.
#[derive(Default)]
struct Content {
    /// The path of the original file, if there is one.
    origin: Option<String>,
    len: u64,
    /// The length of the original's prefix that no truncation has removed.
    original_len: u64,
    /// The pages of that prefix which were copied to the scratch file.
    copied: BTreeSet<u64>,
    scratch: Option<Box<dyn VfsFile>>,
}

type SharedContent = Arc<RwLock<Content>>;

/// What a path refers to in the overlay.
enum Name {
    File(SharedContent),
    Dir,
    Removed,
}

/// The names that were opened, created or removed.
type Names = BTreeMap<String, Name>;

/// A writable view of a file system that stays unchanged.
#[derive(Clone)]
pub(super) struct Overlay {
    below: Arc<dyn Below>,
    names: Arc<Mutex<Names>>,
}

impl Overlay {
    /// Creates an overlay of `original`. Fails if no file can be created in `scratch_dir`.
    pub(super) fn new<V: Vfs>(original: V, scratch: V, scratch_dir: &str) -> IoResult<Self> {
        let below = Disks { original, scratch, scratch_dir: scratch_dir.to_owned() };
        below.scratch_file()?;
        Ok(Self { below: Arc::new(below), names: Arc::default() })
    }

    /// Returns the shared state of the file at `path`. The first use of an original file registers it in
    /// `names`.
    fn content(&self, names: &mut Names, path: &str) -> IoResult<SharedContent> {
        match names.get(path) {
            Some(Name::File(content)) => return Ok(content.clone()),
            Some(Name::Dir) => return Err(IoError::new(IoErrorKind::InvalidInput)),
            Some(Name::Removed) => return Err(IoError::new(IoErrorKind::NotFound)),
            None => {}
        }
        let len = self.below.size(path)?;
        let content = Content { origin: Some(path.to_owned()), len, original_len: len, ..Content::default() };
        let content = Arc::new(RwLock::new(content));
        names.insert(path.to_owned(), Name::File(content.clone()));
        Ok(content)
    }

    fn check_free(&self, names: &mut Names, path: &str) -> IoResult<()> {
        match self.content(names, path) {
            Ok(_) => Err(IoError::new(IoErrorKind::AlreadyExists)),
            Err(error) if error.kind == IoErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn handle(&self, content: SharedContent) -> IoResult<File> {
        let original = content.read().origin.as_deref().map(|path| self.below.open(path)).transpose()?;
        Ok(File { below: self.below.clone(), content, original })
    }
}

impl Vfs for Overlay {
    type File = File;
    type Lock = ();

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, atomic_rename: true, directory_sync: false, hard_links: false }
    }

    fn create(&self, path: &str) -> IoResult<File> {
        let mut names = self.names.lock();
        let content = SharedContent::default();
        self.check_free(&mut names, path)?;
        names.insert(path.to_owned(), Name::File(content.clone()));
        self.handle(content)
    }

    fn open(&self, path: &str, _: OpenMode) -> IoResult<File> {
        self.handle(self.content(&mut self.names.lock(), path)?)
    }

    fn create_dir_all(&self, path: &str) -> IoResult<()> {
        let mut dir = path.trim_end_matches('/');
        while !dir.is_empty() && self.list(dir).is_err() {
            self.names.lock().insert(dir.to_owned(), Name::Dir);
            dir = dir.rsplit_once('/').map_or("", |(parent, _)| parent);
        }
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        let mut names = self.names.lock();
        let content = self.content(&mut names, from)?;
        names.insert(from.to_owned(), Name::Removed);
        names.insert(to.to_owned(), Name::File(content));
        Ok(())
    }

    fn rename_noreplace(&self, from: &str, to: &str) -> IoResult<()> {
        self.check_free(&mut self.names.lock(), to)?;
        self.rename(from, to)
    }

    fn link(&self, _: &str, _: &str) -> IoResult<()> {
        Err(IoError::new(IoErrorKind::Unsupported))
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        let mut names = self.names.lock();
        self.content(&mut names, path)?;
        names.insert(path.to_owned(), Name::Removed);
        Ok(())
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        let names = self.names.lock();
        let prefix = join(dir, "");
        let is_new = matches!(names.get(dir.trim_end_matches('/')), Some(Name::Dir));
        let mut entries = if is_new { Vec::new() } else { self.below.list(dir)? };
        entries.retain(|entry| !names.contains_key(&join(dir, &entry.name)));
        let within =
            names.range(prefix.clone()..).map_while(|(path, what)| Some((path.strip_prefix(&prefix)?, what)));
        for (name, what) in within.filter(|(name, _)| !name.contains('/')) {
            let (size, is_dir) = match what {
                Name::File(content) => (content.read().len, false),
                Name::Dir => (0, true),
                Name::Removed => continue,
            };
            entries.push(DirEntry { name: name.to_owned(), size, is_dir, links: 1 });
        }
        Ok(entries)
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        Ok(self.content(&mut self.names.lock(), path)?.read().len)
    }

    fn sync_dir(&self, _: &str) -> IoResult<()> {
        Ok(())
    }

    fn lock(&self, _: &str) -> IoResult<()> {
        Ok(())
    }

    /// Reports unlimited space. The engine would otherwise reserve space for compactions that never run here.
    fn free_space(&self, _: &str) -> IoResult<u64> {
        Ok(u64::MAX)
    }
}

/// An open file of an [`Overlay`].
pub(super) struct File {
    below: Arc<dyn Below>,
    content: SharedContent,
    original: Option<Box<dyn VfsFile>>,
}

impl VfsFile for File {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let content = self.content.read();
        let end = content.len.min(offset.saturating_add(buf.len() as u64)).max(offset);
        let mut at = offset;
        while at < end {
            let page = at / PAGE_BYTES;
            let is_original = at < content.original_len && !content.copied.contains(&page);
            let page_end = if content.copied.is_empty() { end } else { end.min((page + 1) * PAGE_BYTES) };
            let (source, to) = if is_original {
                (&self.original, page_end.min(content.original_len))
            } else {
                (&content.scratch, page_end)
            };
            let part = &mut buf[(at - offset) as usize..(to - offset) as usize];
            let read = source.as_ref().map_or(Ok(0), |file| file.read_at(part, at))?;
            if is_original && read < part.len() {
                return Err(IoError::new(IoErrorKind::UnexpectedEof));
            }
            part[read..].fill(0);
            at = to;
        }
        Ok((end - offset) as usize)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        let Content { len, original_len, copied, scratch, .. } = &mut *self.content.write();
        let scratch = match scratch {
            Some(scratch) => scratch,
            None => scratch.insert(self.below.scratch_file()?),
        };
        let end = offset + bytes.len() as u64;
        for page in offset / PAGE_BYTES..end.min(*original_len).div_ceil(PAGE_BYTES) {
            if let Some(original) = self.original.as_ref()
                && !copied.contains(&page)
            {
                let start = page * PAGE_BYTES;
                let mut old = vec![0; PAGE_BYTES.min(*original_len - start) as usize];
                original.read_exact_at(&mut old, start)?;
                scratch.write_at(&old, start)?;
                copied.insert(page);
            }
        }
        scratch.write_at(bytes, offset)?;
        *len = end.max(*len);
        Ok(())
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        let mut content = self.content.write();
        if let Some(scratch) = &content.scratch
            && len < scratch.size()?
        {
            scratch.set_len(len)?;
        }
        content.len = len;
        content.original_len = content.original_len.min(len);
        Ok(())
    }

    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        let mut content = self.content.write();
        content.len = content.len.max(offset + len);
        Ok(())
    }

    fn sync(&self) -> IoResult<()> {
        Ok(())
    }

    fn size(&self) -> IoResult<u64> {
        Ok(self.content.read().len)
    }

    fn map(&self, _: u64) -> IoResult<Box<dyn VfsMap>> {
        Err(IoError::new(IoErrorKind::Unsupported))
    }
}

#[cfg(test)]
mod tests;
