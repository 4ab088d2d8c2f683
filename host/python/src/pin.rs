//! Pins the files of a database for a read-only open, while another process may write, compact and collect garbage.
//!
//! An open file stays readable after its deletion. The pinned files are a state that a crash of the writer could leave:
//!
//! 1. Open the manifest, the WAL and the value log. Start again if the manifest changed meanwhile: the writer deletes a
//!    file only after a manifest edit, and the engine would take a missing log file for a torn tail.
//! 2. Open the SSTables. If one is gone, the engine's open fails, and the caller starts again.
//! 3. Fix the end of each WAL segment, newest first, so that every record's predecessors are included.
//! 4. Open the value-log segments that are new since step 1. A value is written before the record that points to it.

use std::sync::atomic::{AtomicU64, Ordering};

use nokv_db::core::formats::walfs::{Ahead, HEADER_BYTES, SegmentHeader};
use nokv_db::core::vfs::{DirEntry, IoErrorKind, IoResult, OpenMode, VfsFile, join};
use nokv_db::{Error, Result, StdFs, Vfs};
use rustix::process::{Resource, getrlimit};

use crate::files::{File, Frozen, Pin, Pins};

/// More than a valid `CURRENT` has.
const CURRENT_BYTES_MAX: usize = 4096;
const SCAN_BYTES: usize = 64 << 10;

static PERMITS: AtomicU64 = AtomicU64::new(0);

/// The right to keep one file open. All databases together pin at most half of the process's limit.
pub struct Permit(());

impl Permit {
    fn take() -> Option<Self> {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 2;
        let taken = PERMITS.fetch_add(1, Ordering::Relaxed);
        let permit = Self(());
        (taken < limit).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        PERMITS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Pins the database in `dir`. Returns `None` if a writer interfered. Missing files are for the engine to report.
pub fn database(fs: &StdFs, dir: &str) -> Result<Option<Pins>> {
    let new = || Pinner { fs, dir, pins: Pins::default() };
    let mut pinner = new();
    let version = pinner.manifest()?;
    let wal = pinner.wal()?;
    pinner.value_log()?;
    if new().manifest()? != version {
        return Ok(None);
    }
    pinner.data(join(dir, "tables"))?;
    for (path, file) in wal.into_iter().rev() {
        let frozen = freeze_segment(&file).map_err(|error| Error::io("read", &path, error))?;
        pinner.pins.files.insert(path, Pin::Recovery(file.freeze(frozen)));
    }
    pinner.value_log()?;
    Ok(Some(pinner.pins))
}

struct Pinner<'a> {
    fs: &'a StdFs,
    dir: &'a str,
    pins: Pins,
}

impl Pinner<'_> {
    /// Lists `dir` in numeric order.
    fn list(&self, dir: &str) -> Result<Vec<DirEntry>> {
        let mut entries = if_present(self.fs.list(dir), "list", dir)?.unwrap_or_default();
        entries.sort_by(|a, b| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
        Ok(entries)
    }

    fn open(&self, path: &str) -> Result<Option<File>> {
        if_present(self.fs.open(path, OpenMode::Read).map(File::new), "open", path)
    }

    /// Pins `CURRENT` and the manifests. Returns their paths, sizes and first bytes, which identify their version.
    fn manifest(&mut self) -> Result<Vec<(String, u64, Vec<u8>)>> {
        let entries = self.list(self.dir)?;
        let mut version = Vec::new();
        for entry in &entries {
            let path = join(self.dir, &entry.name);
            if !entry.is_dir
                && (entry.name == "CURRENT" || entry.name.starts_with("MANIFEST-"))
                && let Some(file) = self.open(&path)?
            {
                let frozen =
                    freeze(&file, CURRENT_BYTES_MAX).map_err(|error| Error::io("read", &path, error))?;
                version.push((path.clone(), frozen.size, frozen.header.clone()));
                self.pins.files.insert(path, Pin::Recovery(file.freeze(frozen)));
            }
        }
        self.pins.listings.insert(self.dir.to_owned(), entries);
        Ok(version)
    }

    /// Opens the WAL segments, oldest first.
    fn wal(&mut self) -> Result<Vec<(String, File)>> {
        let dir = join(self.dir, "wal");
        let entries = self.list(&dir)?;
        let mut segments = Vec::new();
        for entry in entries.iter().filter(|entry| !entry.is_dir && entry.name.ends_with(".wal")) {
            let path = join(&dir, &entry.name);
            segments.extend(self.open(&path)?.map(|file| (path, file)));
        }
        self.pins.listings.insert(dir, entries);
        Ok(segments)
    }

    fn value_log(&mut self) -> Result<()> {
        let dir = join(self.dir, "vlog");
        let buckets = self.list(&dir)?;
        for bucket in buckets.iter().filter(|entry| entry.is_dir && entry.name.starts_with("bucket-")) {
            self.data(join(&dir, &bucket.name))?;
        }
        self.pins.listings.insert(dir, buckets);
        Ok(())
    }

    /// Pins the SSTables or value-log segments in `dir` that are not pinned yet.
    fn data(&mut self, dir: String) -> Result<()> {
        let mut added = Vec::new();
        for entry in self.list(&dir)? {
            let path = join(&dir, &entry.name);
            let is_data = !entry.is_dir && (path.ends_with(".sst") || path.ends_with(".vlog"));
            if !is_data || self.pins.files.contains_key(&path) {
                continue;
            }
            let Some(file) = self.open(&path)? else { continue };
            let pin = Permit::take().map_or(Pin::OverLimit, |_permit| Pin::Data { file, _permit });
            self.pins.files.insert(path, pin);
            added.push(entry);
        }
        self.pins.listings.entry(dir).or_default().extend(added);
        Ok(())
    }
}

fn if_present<T>(result: IoResult<T>, operation: &'static str, path: &str) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io(operation, path, error)),
    }
}

fn freeze(file: &File, header_bytes: usize) -> IoResult<Frozen> {
    let mut header = vec![0; header_bytes];
    let read = file.read_at(&mut header, 0)?;
    header.truncate(read);
    // ORDER: the header first, because it may state how much of the file is durable.
    let size = file.size()?;
    Ok(Frozen { header, end: size, size })
}

/// An active segment is preallocated or recycled, so its end is the first zero frame head after the synced records.
fn freeze_segment(file: &File) -> IoResult<Frozen> {
    let mut frozen = freeze(file, HEADER_BYTES)?;
    let mut at = match SegmentHeader::decode(&frozen.header) {
        Ok(header) if header.is_sealed() => return Ok(frozen),
        Ok(header) => header.write_offset,
        Err(_) => HEADER_BYTES as u64,
    };

    let mut buffer = vec![0; SCAN_BYTES];
    let mut start = at;
    let mut read = 0;
    while at < frozen.size {
        if at - start >= read as u64 {
            read = file.read_at(&mut buffer, at)?;
            start = at;
        }

        let head = buffer[(at - start) as usize..read].first_chunk();
        match head.map(|head| Ahead::read(*head, frozen.size - at)) {
            Some(Ahead::Frame(head)) => at += head.frame_len as u64,
            Some(Ahead::End) => {
                frozen.end = at;
                break;
            }
            // The engine tells a torn tail from corruption.
            Some(Ahead::Damage(_)) | None => break,
        }
    }
    Ok(frozen)
}
