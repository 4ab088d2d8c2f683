//! The notes that a continuous backup keeps in the database's directory, so that it can go on after a
//! restart.
//!
//! ```text
//! BACKUP-NOTES := note*        note := length u32  seq u64  payload  crc u32
//! ```
//! The payloads are the backup's. The first seq is the last write that is known to be stored.
//!
//! 1. The file exists only while the database has every write that a note names. An open that finds fewer
//!    removes it, before their seqs are used again, and so does a repair. So neither the log nor the notes
//!    need a sync for the other.
//! 2. An open keeps the log after the first seq. If no backup claims that soon, the log is released, and the
//!    file is removed.
//! 3. An open also adds an empty note, which the backup removes. If one is left, nobody has recorded the time
//!    of later writes.

use alloc::vec::Vec;

use nokv_formats::Seq;
use nokv_formats::crc::crc32c;

use crate::engine::Engine;
use crate::error::{IoContext, IoOp, Result};
use crate::index::MemIndex;
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};

pub const NOTES_FILE: &str = "BACKUP-NOTES";
/// The file that lists which of the database's files the backup has stored. A repair removes it.
pub const STORED_FILES_FILE: &str = "BACKUP-FILES";
/// The limit on the bytes of WAL and values that are retained while the backup's destination is unreachable.
/// The next open reads all of that log.
pub const RETAINED_BYTES: u64 = 1 << 30;
const FILE_BYTES_MAX: u64 = 64 << 20;
/// How long after an open a backup may claim the retained log.
const CLAIM_NS: u64 = 60_000_000_000;

/// The state of a log that is retained for a backup that has not started yet.
#[derive(Clone, Copy)]
pub(super) struct Unclaimed {
    last_at_open: Seq,
    until_ns: u64,
}

pub fn append(out: &mut Vec<u8>, seq: u64, payload: &[u8]) {
    let start = out.len();
    out.extend((payload.len() as u32).to_le_bytes().into_iter().chain(seq.to_le_bytes()));
    out.extend_from_slice(payload);
    out.extend(crc32c(&out[start..]).to_le_bytes());
}

/// The notes before the first invalid one.
pub fn parse(mut bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    core::iter::from_fn(move || {
        let len = (u32::from_le_bytes(*bytes.first_chunk()?) as usize).checked_add(16)?;
        let (note, crc) = bytes.split_off(..len)?.split_last_chunk()?;
        let (seq, payload) = note[4..].split_first_chunk()?;
        (crc32c(note).to_le_bytes() == *crc).then_some((u64::from_le_bytes(*seq), payload))
    })
    .fuse()
}

/// Reads the file `name` in `dir`, up to `FILE_BYTES_MAX`. A missing file counts as empty.
pub fn read(fs: &impl Vfs, dir: &str, name: &str) -> Result<Vec<u8>> {
    let path = join(dir, name);
    let file = match fs.open(&path, OpenMode::Read) {
        Err(error) if error.kind == IoErrorKind::NotFound => return Ok(Vec::new()),
        file => file.at(IoOp::Open.name(), &path)?,
    };
    let mut bytes = alloc::vec![0; file.size().at("get size of", &path)?.min(FILE_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0).at("read", &path)?;
    Ok(bytes)
}

/// Removes a file durably, if it exists.
pub fn remove(fs: &impl Vfs, dir: &str, name: &str) -> Result<()> {
    let path = join(dir, name);
    match fs.unlink(&path) {
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| fs.sync_dir(dir)).at("remove", &path),
    }
}

/// Returns the seq after which the backup needs the log, if its notes fit a database that ends at `last`.
pub(super) fn recover(fs: &impl Vfs, dir: &str, last: Seq) -> Result<Option<Seq>> {
    let kept = read(fs, dir, NOTES_FILE).and_then(|bytes| {
        let Some((stored, _)) = parse(&bytes).next() else { return Ok(None) };
        // Notes are useless if they name lost writes, or if an earlier open's empty note is followed by
        // writes.
        if parse(&bytes).any(|(seq, payload)| seq > last.0 || (payload.is_empty() && seq < last.0)) {
            return remove(fs, dir, NOTES_FILE).map(|()| None);
        }

        // This open's empty note replaces an earlier one, or a torn tail.
        let end = parse(&bytes)
            .take_while(|(_, payload)| !payload.is_empty())
            .map(|(_, payload)| payload.len() as u64 + 16)
            .sum();
        let path = join(dir, NOTES_FILE);
        let mut note = Vec::new();
        append(&mut note, last.0, &[]);
        let file = fs.open(&path, OpenMode::ReadWrite).at(IoOp::Open.name(), &path)?;
        file.write_at(&note, end)
            .and_then(|()| file.sync())
            .at(IoOp::Write.name(), &path)
            .map(|()| Some(Seq(stored)))
    });

    // A gap in the backup is better than a database that does not open.
    kept.or_else(|error| {
        if fs.size(&join(dir, NOTES_FILE)).is_ok() {
            remove(fs, dir, NOTES_FILE).map(|()| None)
        } else {
            Err(error)
        }
    })
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    pub(super) fn await_backup(&self, stored: Seq) {
        self.keep_for_backup(stored, RETAINED_BYTES);
        let until_ns = self.clock.monotonic_ns().saturating_add(CLAIM_NS);
        *self.unclaimed.lock() = Some(Unclaimed { last_at_open: self.published(), until_ns });
    }

    pub(super) fn keep_for_backup(&self, stored: Seq, bytes: u64) {
        self.wal.retention.keep_for_backup(bytes);
        self.retired.follow_from(stored);
        self.gc.reused.forget_before(stored);
        if self.retired.has_removable() {
            self.signals.work_ready();
        }
    }

    /// Limits the value-log segments that are retained for a backup to what its WAL segments leave of the
    /// retention limit. Called when either has grown.
    pub(super) fn limit_backup_values(&self) {
        let limit = self.wal.retention.backup_bytes();
        if let Some(log) = self.wal.log()
            && limit > 0
        {
            let first = log.segment_of(Seq(self.retired.followed().0.saturating_add(1)));
            let log_bytes = log.segments().iter().filter(|s| s.number >= first).map(|s| s.end).sum();
            self.retired.limit_followed_segments(limit.saturating_sub(log_bytes));
        }
    }

    /// Claims the log that the open has retained, so that it is not released, and returns the backup's notes.
    pub fn claim_backup(&self) -> Result<Vec<u8>> {
        self.unclaimed.lock().take();
        read(self.fs(), self.dir(), NOTES_FILE)
    }

    /// Releases what the open has kept, unless a backup has claimed it.
    pub fn release_unclaimed_backup(&self) -> Result<()> {
        let mut unclaimed = self.unclaimed.lock();
        if unclaimed.is_some() {
            remove(self.fs(), self.dir(), NOTES_FILE)?;
            self.keep_for_backup(Seq::MAX, 0);
            *unclaimed = None;
        }
        Ok(())
    }

    /// Releases the retained log if no backup has claimed it in time. Called at each idle check, and at
    /// close. A close releases it if there was a write since the open, because no backup has recorded that
    /// write's time.
    pub(super) fn review_unclaimed_backup(&self, is_closing: bool) -> Result<()> {
        let is_over = self.unclaimed.lock().is_some_and(|of| {
            if is_closing {
                self.published() != of.last_at_open
            } else {
                self.clock.monotonic_ns() >= of.until_ns
            }
        });
        if is_over { self.release_unclaimed_backup() } else { Ok(()) }
    }

    /// The clock's time. Unlike [`Engine::now_ms`], it also follows the clock back.
    pub fn wall_ms(&self) -> u64 {
        self.clock.unix_ms()
    }
}
