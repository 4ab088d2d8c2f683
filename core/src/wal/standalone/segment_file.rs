//! One segment file, used directly: for programs that manage segments themselves.
//!
//! Thread-safe. Do not use it in a directory that a [`Log`](crate::wal::Log) has open for writing. A
//! per-segment lock file excludes other writers. Invariants:
//! 1. Frames, header, recovery and index file are those of the log.
//! 2. Records have consecutive log indexes from the first one on, or none has one.
//! 3. One thread at a time syncs, seals or truncates (`flush`, taken before `state`): headers are stored in
//!    order.
//! 4. A failed write or sync poisons the segment until it is reopened.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::walfs::{
    HEADER_BYTES, IndexEntry, Position, SegmentHeader, encode_frame, frame_len, index_file_name,
    segment_file_name,
};

use super::open::{config_of, fresh, open_surveyed};
use super::options::{LogOptions, OnDamage, check_marker};
use super::owner::refuse_database_log;
use super::read::read_payload;
use super::readers::Readers;
use super::segment_reader::SegmentReader;
use crate::error::{Error, IoContext, IoOp, Result};
use crate::sync::{FairMutex, Mutex};
use crate::vfs::{Anchor, IoErrorKind, OpenMode, Vfs, join};
use crate::wal::origin::copy_unknown;
use crate::wal::segment::make_dir;
use crate::wal::survey::{
    SegmentInfo, Surveyed, Verdict, check_log_index, classify, list_segments, read_segment, survey_segment,
};
use crate::wal::tail::{Config, Rotated, index_of, write_index};

/// A standalone log segment.
///
/// ```
/// use nokv_core::wal::{LogOptions, SegmentFile};
/// use nokv_core::{Error, Result, Vfs};
///
/// /// Returns how many of the records fit segment 1.
/// fn fill(fs: impl Vfs, records: &[&[u8]]) -> Result<usize> {
///     let segment = SegmentFile::open(fs, "wal", 1, &LogOptions::default())?;
///     let written = segment.write_batch(records, &vec![0; records.len()], &mut Vec::new());
///     segment.close()?;
///     match written {
///         Ok(()) => Ok(records.len()),
///         Err(Error::SegmentFull { written, .. }) => Ok(written),
///         Err(e) => Err(e),
///     }
/// }
/// ```
pub struct SegmentFile<V: Vfs> {
    pub(in crate::wal) fs: V,
    pub(in crate::wal) config: Config,
    pub(in crate::wal) number: u32,
    pub(in crate::wal) path: String,
    sync_every_write: bool,
    pub(super) read_only: bool,
    pub(in crate::wal) readers: Readers,
    pub(in crate::wal) flush: FairMutex<()>,
    pub(in crate::wal) state: Mutex<State<V>>,
    pub(in crate::wal) lock: Mutex<Option<V::Lock>>,
    _anchor: Anchor,
}

pub(in crate::wal) struct State<V: Vfs> {
    pub(in crate::wal) info: SegmentInfo,
    pub(in crate::wal) header: SegmentHeader,
    /// Where records go; `None` once sealed, or opened for reading.
    pub(in crate::wal) open: Option<Rotated<V>>,
    pub(in crate::wal) index: Vec<IndexEntry>,
    pub(in crate::wal) frame: Vec<u8>,
    pub(super) sealed_in_memory: bool,
    pub(super) delete_pending: bool,
    pub(in crate::wal) removed: bool,
    /// The error that poisoned the segment, if any.
    pub(in crate::wal) dead: Option<Error>,
}

impl<V: Vfs> SegmentFile<V> {
    /// Opens segment `number` of `dir`, or makes it. A sealed one with a whole header is not read to its end.
    ///
    /// # Errors
    /// [`Error::Corrupt`] (see [`OnDamage`]), [`Error::Locked`], [`Error::MarkerRefused`] and I/O errors.
    /// Also refuses to open a database's WAL for writing.
    pub fn open(fs: V, dir: &str, number: u32, options: &LogOptions) -> Result<Self> {
        if number == 0 {
            return Err(Error::InvalidArgument("segments are numbered from 1".into()));
        }
        let config = config_of(dir, options)?;
        let path = join(dir, &segment_file_name(number, &options.ext));

        if !options.read_only {
            refuse_database_log(&fs, dir, &options.ext)?;
        }
        if options.create && !options.read_only {
            make_dir(&fs, dir)?;
        }
        let (fs, anchor) = fs.anchor(dir).at(IoOp::Open.name(), dir)?;
        let lock = if options.read_only { None } else { Some(take_lock(&fs, &path)?) };

        let found = list_segments(&fs, dir, &options.ext)?.into_iter().find(|f| f.number == number);
        let surveyed = found.map(|f| survey_segment(&fs, &f, true)).transpose()?;
        let (info, header, open) = match surveyed {
            None if options.read_only || !options.create => {
                return Err(Error::InvalidArgument(format!("no segment {path}")));
            }
            None => of_open(fresh(config.create_segment(&fs, number, 0)?)),
            Some(surveyed) => resume(&fs, &config, surveyed, options)?,
        };

        let state = State {
            info,
            header,
            open,
            index: Vec::new(),
            frame: Vec::new(),
            sealed_in_memory: false,
            delete_pending: false,
            removed: false,
            dead: None,
        };
        let segment = Self {
            fs,
            config,
            number,
            path,
            sync_every_write: options.sync_every_write,
            read_only: options.read_only,
            readers: Readers::default(),
            flush: FairMutex::new(()),
            state: Mutex::new(state),
            lock: Mutex::new(lock),
            _anchor: anchor,
        };

        let index = segment.load_index()?;
        segment.state.lock().index = index;
        Ok(segment)
    }

    fn load_index(&self) -> Result<Vec<IndexEntry>> {
        let info = self.state.lock().info.clone();
        let mut bytes = Vec::new();
        let index = join(&self.config.dir, &index_file_name(self.number, &self.config.ext));
        if info.sealed
            && read_segment(&self.fs, &index, &mut bytes).is_ok()
            && let Ok(entries) = nokv_formats::walfs::decode_index(&bytes, &self.state.lock().header)
        {
            return Ok(entries);
        }
        read_segment(&self.fs, &self.path, &mut bytes)?;
        let mut entries = index_of(&bytes);
        if (entries.len() as u64) < info.entries {
            return Err(Error::corrupt(
                &self.path,
                HEADER_BYTES as u64,
                "fewer records than the header says",
            ));
        }
        entries.truncate(usize::try_from(info.entries).unwrap_or(usize::MAX));
        Ok(entries)
    }

    /// Appends a record with log index `log_index`, 0 for none.
    ///
    /// # Errors
    /// [`Error::SegmentSealed`]; [`Error::SegmentFull`], where nothing was written; an index that does not
    /// follow the one before; a failed write.
    pub fn write(&self, payload: &[u8], log_index: u64) -> Result<Position> {
        let position = self.write_one(&mut self.state.lock(), payload, log_index, 0)?;
        if self.sync_every_write {
            self.sync()?;
        }
        Ok(position)
    }

    /// Appends records in order and adds their positions to `positions`, also those before an error.
    ///
    /// # Errors
    /// As [`SegmentFile::write`]; [`Error::SegmentFull`] says how many were written: the rest goes to the
    /// next segment.
    pub fn write_batch(
        &self,
        payloads: &[&[u8]],
        log_indexes: &[u64],
        positions: &mut Vec<Position>,
    ) -> Result<()> {
        if payloads.len() != log_indexes.len() {
            let text = format!("{} records with {} log indexes", payloads.len(), log_indexes.len());
            return Err(Error::InvalidArgument(text));
        }
        let mut state = self.state.lock();
        let mut written = Ok(());
        for (count, (payload, index)) in payloads.iter().zip(log_indexes).enumerate() {
            written = self.write_one(&mut state, payload, *index, count).map(|at| positions.push(at));
            if written.is_err() {
                break;
            }
        }
        drop(state);
        if self.sync_every_write {
            self.sync()?;
        }
        written
    }

    fn write_one(
        &self,
        state: &mut State<V>,
        payload: &[u8],
        index: u64,
        written: usize,
    ) -> Result<Position> {
        state.check_usable()?;
        self.writable()?;
        check_log_index(index)?;
        if state.sealed_in_memory {
            return Err(Error::SegmentSealed(self.number));
        }

        let State { open, frame, .. } = state;
        let open = open.as_mut().ok_or(Error::SegmentSealed(self.number))?;
        let len = frame_len(payload.len()).map_or(u64::MAX, |n| n as u64);
        if len > open.segment.capacity.saturating_sub(open.end) {
            return Err(Error::SegmentFull { segment: self.number, written });
        }

        let first = open.segment.first_log_index();
        let follows = if first == 0 { 0 } else { first.saturating_add(open.entries) };
        let mut stored = Ok(());
        if open.entries == 0 && index != first {
            // ORDER: the first log index is durable before any record whose index derives from it.
            stored = open.segment.update_header(|h| h.first_log_index = index);
            stored = stored.and_then(|()| open.segment.flush_header());
        } else if index != follows {
            let text = format!("log index {index} is out of sequence: expected {follows}");
            return Err(Error::InvalidArgument(text));
        }

        frame.clear();
        encode_frame(payload, frame);
        let at = Position { segment: self.number, offset: open.end };
        let stored = stored.and_then(|()| {
            // Remove the remains of a short write.
            open.segment.store(at.offset, frame).inspect_err(|_| _ = open.segment.cut_to(at.offset))
        });
        if let Err(e) = stored {
            state.dead = Some(e.clone());
            return Err(e);
        }

        open.end += len;
        open.entries += 1;
        state.info = open.info();
        state.index.push(IndexEntry { offset: at.offset, len: payload.len() as u32 });
        Ok(at)
    }

    /// Returns the record at `offset` and the position after it.
    ///
    /// # Errors
    /// An offset where no record is; [`Error::Corrupt`].
    pub fn read(&self, offset: u64) -> Result<(Vec<u8>, Position)> {
        let end = self.info().end;
        if offset < HEADER_BYTES as u64 || offset >= end || !offset.is_multiple_of(8) {
            return Err(Error::InvalidArgument(format!("no record at {}:{offset}", self.number)));
        }
        let file = self.fs.open(&self.path, OpenMode::Read).at(IoOp::Open.name(), &self.path)?;
        let mut buf = Vec::new();
        read_payload(&file, &self.path, offset, end, &mut buf)?;
        let next = offset.saturating_add(frame_len(buf.len()).unwrap_or(0) as u64);
        Ok((buf, Position { segment: self.number, offset: next }))
    }

    /// Syncs all earlier writes, then updates the header's write offset.
    ///
    /// # Errors
    /// A failed sync poisons the segment.
    pub fn sync(&self) -> Result<()> {
        let _one_at_a_time = self.flush.lock();
        let open = {
            let state = self.state.lock();
            state.check_usable()?;
            state.open.clone()
        };
        let Some(open) = open else { return Ok(()) };
        // ORDER: the write offset is a proof of durability, so it comes after the flush.
        let synced = open.segment.flush(open.end).and_then(|()| {
            let now = self.config.now_ns();
            open.segment.update_header(|h| {
                h.write_offset = open.end;
                h.entry_count = open.entries;
                h.modified_ns = now.max(h.modified_ns);
            })
        });
        self.poison(synced)
    }

    /// Seals the segment: syncs the data, writes and syncs the header, then writes the index file. Later
    /// writes are refused.
    ///
    /// # Errors
    /// As [`SegmentFile::sync`].
    pub fn seal(&self) -> Result<()> {
        let _one_at_a_time = self.flush.lock();
        let open = {
            let mut state = self.state.lock();
            state.check_usable()?;
            self.writable()?;
            // From here on writes are refused.
            state.open.take()
        };
        let Some(open) = open else { return Ok(()) };
        self.poison(open.segment.seal(open.end, open.entries, self.config.now_ns()))?;
        {
            let mut state = self.state.lock();
            state.info = open.info();
            state.header = open.segment.header();
        }
        // It can be made again from the records at any time: failing to write it loses nothing.
        let _ = write_index(&self.fs, &self.config, self.number);
        Ok(())
    }

    /// Would a record of `payload_len` bytes be too much for what is left of the segment?
    pub fn will_exceed(&self, payload_len: usize) -> bool {
        let info = self.info();
        frame_len(payload_len).is_none_or(|len| len as u64 > info.file_bytes.saturating_sub(info.end))
    }

    /// The record offsets: from memory, or from the file after [`SegmentFile::clear_index`].
    ///
    /// # Errors
    /// [`Error::Corrupt`] or an I/O error, if the file must be read.
    pub fn index_entries(&self) -> Result<Vec<IndexEntry>> {
        let (info, index) = {
            let state = self.state.lock();
            (state.info.clone(), state.index.clone())
        };
        if index.len() as u64 == info.entries { Ok(index) } else { self.read_index(&info) }
    }

    pub(super) fn read_index(&self, info: &SegmentInfo) -> Result<Vec<IndexEntry>> {
        let mut bytes = Vec::new();
        read_segment(&self.fs, &self.path, &mut bytes)?;
        let mut entries = index_of(&bytes);
        entries.truncate(usize::try_from(info.entries).unwrap_or(usize::MAX));
        Ok(entries)
    }

    /// Frees a sealed segment's in-memory index. Returns false if the segment is not sealed.
    pub fn clear_index(&self) -> bool {
        let mut state = self.state.lock();
        if state.info.sealed {
            state.index = Vec::new();
        }
        state.info.sealed
    }

    /// Reads the records in order, those too that are written meanwhile.
    pub fn reader(&self) -> SegmentReader<'_, V> {
        SegmentReader::new(self)
    }

    /// The segment's number, sizes, record count, timestamps and marker.
    pub fn info(&self) -> SegmentInfo {
        self.state.lock().info.clone()
    }

    /// The header as it was stored last: [`SegmentFile::info`] is ahead of it between syncs.
    pub fn header(&self) -> SegmentHeader {
        let state = self.state.lock();
        state.open.as_ref().map_or(state.header, |open| open.segment.header())
    }

    /// Path of the file.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Rejects further appends without sealing the file on disk.
    pub fn mark_sealed_in_memory(&self) {
        self.state.lock().sealed_in_memory = true;
    }

    /// Whether the segment is sealed, in memory or on disk.
    pub fn is_sealed_in_memory(&self) -> bool {
        let state = self.state.lock();
        state.sealed_in_memory || state.info.sealed
    }

    /// Whether the segment has readers.
    pub fn has_active_readers(&self) -> bool {
        self.readers.count() != 0
    }

    /// Syncs the data and the header, and closes the segment. Readers borrow it, so none can remain.
    ///
    /// # Errors
    /// As [`SegmentFile::sync`].
    pub fn close(self) -> Result<()> {
        self.sync()?;
        let open = self.state.lock().open.take();
        open.map_or(Ok(()), |open| open.segment.flush_header())
    }

    pub(super) fn writable(&self) -> Result<()> {
        if self.read_only {
            return Err(Error::read_only("the segment was opened read-only"));
        }
        Ok(())
    }

    fn poison<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|e| _ = self.state.lock().dead.get_or_insert_with(|| e.clone()))
    }
}

impl<V: Vfs> State<V> {
    pub(in crate::wal) fn check_usable(&self) -> Result<()> {
        match &self.dead {
            Some(e) => Err(e.clone()),
            None if self.removed || self.delete_pending => Err(Error::Closed),
            None => Ok(()),
        }
    }
}

pub(super) fn lock_path(path: &str) -> String {
    format!("{path}.lock")
}

fn take_lock<V: Vfs>(fs: &V, path: &str) -> Result<V::Lock> {
    let path = lock_path(path);
    fs.lock(&path).map_err(|e| match e.kind {
        IoErrorKind::WouldBlock => {
            Error::Locked { file: path.clone(), pid: u32::try_from(e.code).ok().filter(|pid| *pid != 0) }
        }
        _ => Error::io("lock", &path, e),
    })
}

type Opened<V> = (SegmentInfo, SegmentHeader, Option<Rotated<V>>);

fn of_open<V: Vfs>(open: Rotated<V>) -> Opened<V> {
    (open.info(), open.segment.header(), Some(open))
}

fn resume<V: Vfs>(fs: &V, config: &Config, s: Surveyed, options: &LogOptions) -> Result<Opened<V>> {
    s.origin.refuse_foreign(&s.path)?;
    let mut all = [s];
    super::close_mark::apply(fs, &config.dir, &mut all)?;
    super::open::rebuild_headers(&mut all, options.marker);
    let verdict = classify(&all);
    let [s] = all;
    let header = s.header.map_err(|m| Error::malformed(&s.path, 0, m))?;
    check_marker(options.marker_validator.as_ref(), &s.path, header.marker)?;
    if let Verdict::Corrupt { damage, behind, .. } = &verdict
        && (options.read_only || options.on_damage == OnDamage::Refuse)
    {
        return Err(damage.error(&s.path, *behind));
    }
    if options.read_only || (header.is_sealed() && verdict == Verdict::Clean) {
        return Ok((s.info(), header, None));
    }
    copy_unknown(fs, core::slice::from_ref(&s))?;
    fs.sync_dir(&config.dir).at(IoOp::SyncLogDir.name(), &config.dir)?;
    Ok(of_open(open_surveyed(fs, config, &s)?))
}
