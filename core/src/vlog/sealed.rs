//! The open files of sealed segments, bounded. The least recently used one is closed first. Finding an open
//! one takes no lock.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use nokv_formats::vlog::{SEGMENT_HEADER_BYTES, SegmentHeader};

use super::files::segment_path;
use crate::access::budget::{FileId, Loader};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::sync::{Arc, ArcCell, AtomicU64, Mutex, Ordering};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, can_overlap_reads};

/// A bucket and a segment number.
type SegmentId = (u16, u32);

pub(super) struct Reader<V: Vfs> {
    pub file: V::File,
    pub path: String,
    /// The length of the file. It is final unless another process is the writer, since a segment is read
    /// through this only after its last append.
    pub size: u64,
    /// The [`Open::tick`] at its last use.
    used: AtomicU64,
}

struct Open<V: Vfs> {
    readers: BTreeMap<SegmentId, Arc<Reader<V>>>,
    /// Counts the changes of `readers`.
    tick: u64,
}

struct State {
    /// The existing segments whose header has been checked. Only they may enter `open`.
    checked: BTreeSet<SegmentId>,
    /// Whether the files support [`VfsFile::start_read`].
    overlaps: bool,
}

pub(super) struct SealedFiles<V: Vfs> {
    fs: V,
    dir: String,
    db_id: u64,
    open_max: usize,
    /// The open readers. Replaced as a whole under the lock of `state`.
    open: ArcCell<Open<V>>,
    state: Mutex<State>,
}

impl<V: Vfs> SealedFiles<V> {
    pub fn new(fs: V, dir: &str, db_id: u64, open_max: usize) -> Self {
        let open = ArcCell::new(Arc::new(Open { readers: BTreeMap::new(), tick: 0 }));
        let state = State { checked: BTreeSet::new(), overlaps: false };
        Self { fs, dir: dir.into(), db_id, open_max: open_max.max(1), open, state: Mutex::new(state) }
    }

    pub fn file_id(&self, (bucket, segment): SegmentId) -> FileId {
        (core::ptr::from_ref(self).addr(), u64::from(bucket) << 32 | u64::from(segment))
    }

    pub fn get_open(&self, id: SegmentId) -> Option<Arc<Reader<V>>> {
        let open = self.open.load();
        let reader = open.readers.get(&id)?;
        reader.used.store(open.tick, Ordering::Relaxed);
        Some(reader.clone())
    }

    /// Opens a segment that the caller keeps from being removed.
    pub fn open(&self, id @ (bucket, segment): SegmentId) -> Result<Arc<Reader<V>>> {
        let reader = self.open_file(id)?;
        if !self.state.lock().checked.contains(&id) {
            let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
            let path = &reader.path;
            let len = reader.file.read_at(&mut bytes, 0).at("read", path)?;
            let header = SegmentHeader::decode(bytes.get(..len).unwrap_or(&[]))
                .map_err(|m| Error::malformed(path, 0, m))?;
            if header != (SegmentHeader { db_id: self.db_id, bucket, segment }) {
                return Err(Error::corrupt(path, 0, "the header belongs to another segment"));
            }
            let overlaps = can_overlap_reads(&reader.file);
            let mut state = self.state.lock();
            state.checked.insert(id);
            state.overlaps = overlaps;
        }
        Ok(self.keep(id, reader))
    }

    fn open_file(&self, (bucket, segment): SegmentId) -> Result<Reader<V>> {
        let path = segment_path(&self.dir, bucket, segment);
        match self.fs.open(&path, OpenMode::Read) {
            Ok(file) => Ok(Reader {
                size: file.size().at("get size of", &path)?,
                file,
                path,
                used: AtomicU64::new(0),
            }),
            Err(error) if error.kind == IoErrorKind::NotFound => {
                Err(Error::missing(path, "a value-log segment that a pointer references is missing"))
            }
            Err(error) => Err(Error::io(IoOp::Open.name(), path, error)),
        }
    }

    fn keep(&self, id: SegmentId, reader: Reader<V>) -> Arc<Reader<V>> {
        let reader = Arc::new(reader);
        self.change(|state, Open { readers, tick }| {
            if state.checked.contains(&id) {
                let coldest = readers.iter().min_by_key(|(_, reader)| reader.used.load(Ordering::Relaxed));
                if let Some((&coldest, _)) = coldest
                    && readers.len() >= self.open_max
                {
                    readers.remove(&coldest);
                }
                reader.used.store(*tick, Ordering::Relaxed);
                readers.insert(id, reader.clone());
            }
        });
        reader
    }

    /// Closes a segment that is about to be deleted.
    pub fn remove(&self, id: SegmentId) {
        self.change(|state, open| {
            state.checked.remove(&id);
            open.readers.remove(&id);
        });
    }

    fn change(&self, change: impl FnOnce(&mut State, &mut Open<V>)) {
        let mut state = self.state.lock();
        let old = self.open.load_full();
        let mut new = Open { readers: old.readers.clone(), tick: old.tick + 1 };
        change(&mut state, &mut new);
        self.open.store(Arc::new(new));
        // The files are closed after the lock is released.
        drop(state);
    }
}

/// A loader for a segment that was open before and is now closed. The segment may be deleted at any time.
pub(super) struct ClosedSegment<V: Vfs>(Arc<SealedFiles<V>>, SegmentId);

impl<V: Vfs> ClosedSegment<V> {
    pub fn of(files: &Arc<SealedFiles<V>>, id: SegmentId) -> Option<Self> {
        let state = files.state.lock();
        (state.overlaps && state.checked.contains(&id)).then(|| Self(files.clone(), id))
    }
}

impl<V: Vfs> Loader for ClosedSegment<V> {
    fn with_file(&self, work: &mut dyn FnMut(&dyn VfsFile) -> bool) -> bool {
        let Self(files, id) = self;
        let reader = files.get_open(*id).or_else(|| Some(files.keep(*id, files.open_file(*id).ok()?)));
        reader.is_some_and(|reader| work(&reader.file))
    }
}
