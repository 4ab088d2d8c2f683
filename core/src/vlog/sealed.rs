//! Opens sealed segments through a [`FileCache`], and checks the header of each once. Finding an open one takes
//! no lock that other segments share.

use alloc::collections::BTreeMap;
use alloc::string::String;

use nokv_formats::vlog::{SEGMENT_HEADER_BYTES, SegmentHeader};

use super::files::segment_path;
use crate::access::budget::{FileId, Loader};
use crate::access::open_files::{FileCache, Shortcut};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::sync::{Arc, ArcCell, AtomicBool, Mutex, Ordering};
use crate::vfs::{IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, can_overlap_reads};

/// A bucket and a segment number.
type SegmentId = (u16, u32);
type Shortcuts<V> = BTreeMap<SegmentId, Arc<Shortcut<Reader<V>>>>;

fn cache_key((bucket, segment): SegmentId) -> u64 {
    u64::from(bucket) << 32 | u64::from(segment)
}

pub(super) struct Reader<V: Vfs> {
    pub file: V::File,
    pub path: String,
    /// The length of the file. It is final unless another process is the writer, since a segment is read
    /// through this only after its last append.
    pub size: u64,
}

pub(super) struct SealedFiles<V: Vfs> {
    fs: V,
    dir: String,
    db_id: u64,
    cache: FileCache<Reader<V>>,
    /// The existing segments whose header has been checked. Only they are read. Replaced as a whole under
    /// `changing`.
    checked: ArcCell<Shortcuts<V>>,
    changing: Mutex<()>,
    /// Whether the files support [`VfsFile::start_read`].
    overlaps: AtomicBool,
}

impl<V: Vfs> SealedFiles<V> {
    pub fn new(fs: V, dir: &str, db_id: u64, open_max: usize) -> Self {
        Self {
            fs,
            dir: dir.into(),
            db_id,
            cache: FileCache::new(open_max),
            checked: ArcCell::new(Arc::new(BTreeMap::new())),
            changing: Mutex::new(()),
            overlaps: AtomicBool::new(false),
        }
    }

    pub fn file_id(&self, id: SegmentId) -> FileId {
        (core::ptr::from_ref(self).addr(), cache_key(id))
    }

    pub fn get_open(&self, id: SegmentId) -> Option<Arc<Reader<V>>> {
        self.cache.get_open(cache_key(id), self.checked.load().get(&id)?)
    }

    /// Opens a segment that the caller keeps from being removed.
    pub fn open(&self, id @ (bucket, segment): SegmentId) -> Result<Arc<Reader<V>>> {
        let reader = self.cache.get(cache_key(id), || self.open_file(id)).map_err(|error| {
            let path = segment_path(&self.dir, bucket, segment);
            match error.kind {
                IoErrorKind::NotFound => {
                    Error::missing(path, "a value-log segment that a pointer references is missing")
                }
                _ => Error::io(IoOp::Open.name(), path, error),
            }
        })?;

        if !self.is_checked(id) {
            // The next attempt opens the file again, because it may have been replaced by a good copy.
            self.check_header(id, &reader).inspect_err(|_| self.cache.remove(cache_key(id)))?;
            self.overlaps.store(can_overlap_reads(&reader.file), Ordering::Relaxed);
            self.change_checked(|checked| _ = checked.insert(id, Arc::new(Shortcut::new())));
        }
        Ok(reader)
    }

    fn open_file(&self, (bucket, segment): SegmentId) -> IoResult<Arc<Reader<V>>> {
        let path = segment_path(&self.dir, bucket, segment);
        let file = self.fs.open(&path, OpenMode::Read)?;
        let size = file.size()?;
        Ok(Arc::new(Reader { file, path, size }))
    }

    fn is_checked(&self, id: SegmentId) -> bool {
        self.checked.load().contains_key(&id)
    }

    fn check_header(&self, (bucket, segment): SegmentId, reader: &Reader<V>) -> Result<()> {
        let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
        let path = &reader.path;
        let len = reader.file.read_at(&mut bytes, 0).at("read", path)?;
        let header = SegmentHeader::decode(bytes.get(..len).unwrap_or(&[]))
            .map_err(|m| Error::malformed(path, 0, m))?;
        if header != (SegmentHeader { db_id: self.db_id, bucket, segment }) {
            return Err(Error::corrupt(path, 0, "the header belongs to another segment"));
        }
        Ok(())
    }

    /// Closes a segment that is about to be deleted.
    pub fn remove(&self, id: SegmentId) {
        // ORDER: unchecked before the cache counts the removal. So a new loader either misses the segment, or
        // has the earlier count.
        self.change_checked(|checked| _ = checked.remove(&id));
        self.cache.remove(cache_key(id));
    }

    fn change_checked(&self, change: impl FnOnce(&mut Shortcuts<V>)) {
        let _alone = self.changing.lock();
        let mut checked = BTreeMap::clone(&self.checked.load_full());
        change(&mut checked);
        self.checked.store(Arc::new(checked));
    }
}

/// A loader for a segment that was open before and is now closed. The segment may be deleted at any time.
pub(super) struct ClosedSegment<V: Vfs> {
    files: Arc<SealedFiles<V>>,
    id: SegmentId,
    removals: u64,
}

impl<V: Vfs> ClosedSegment<V> {
    pub fn of(files: &Arc<SealedFiles<V>>, id: SegmentId) -> Option<Self> {
        // ORDER: the count is read first; see `SealedFiles::remove`.
        let removals = files.cache.removals();
        let can_load = files.overlaps.load(Ordering::Relaxed) && files.is_checked(id);
        can_load.then(|| Self { files: files.clone(), id, removals })
    }
}

impl<V: Vfs> Loader for ClosedSegment<V> {
    fn with_file(&self, work: &mut dyn FnMut(&dyn VfsFile) -> bool) -> bool {
        let Self { files, id, removals } = self;
        let reader = files.cache.get_unpinned(cache_key(*id), *removals, || files.open_file(*id));
        reader.is_ok_and(|reader| work(&reader.file))
    }
}
