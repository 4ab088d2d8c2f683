//! Turns a replica's data into the frames of a snapshot file, or of a file's continuation.

use nokv_db::core::formats::cluster::{Change, decode_change};
use nokv_db::{CfId, Db, Error, MemIndex, Result, Snapshot, Version, Vfs};
use nokv_proto::v1::{RaftEntryKind, Region, SnapshotEntry, SnapshotHead, SnapshotProgress};
use nokv_proto::{Bytes, Message};

use super::FAMILIES;
use super::frames::frame;
use crate::group::raft::LogPosition;
use crate::limits::PIECE_BYTES;
use crate::planted::{self, Bug};
use crate::rows;
use crate::store::raft_log::history::History;

/// The receiver records its progress whenever the file has grown by an eighth, within these bounds. Each
/// record costs it a sync.
const PROGRESS_BYTES_MIN: u64 = 1 << 20;
const PROGRESS_BYTES_MAX: u64 = 64 << 20;

/// A consistent view of a region's data, to be sent as a Raft snapshot.
pub struct Export<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    snapshot: Snapshot<V, I>,
    head: SnapshotHead,
    /// `None` if the export may not continue another one.
    history: Option<History>,
}

impl<V: Vfs, I: MemIndex> Export<V, I> {
    /// Takes an engine snapshot of a replica's current data. Returns `None` if the replica is not
    /// initialised.
    ///
    /// # Errors
    /// Returns the engine's error if reading the replica's state fails.
    pub fn new(db: &Db<V, I>, peer: u64) -> Result<Option<Self>> {
        let snapshot = db.snapshot()?;
        let state = rows::state_at(db, &snapshot, peer)?;
        let applied = rows::applied_at(db, &snapshot, peer)?;
        let Some(head) = state
            .zip(applied)
            .map(|(state, applied)| SnapshotHead { state: Some(state), applied: Some(applied) })
        else {
            return Ok(None);
        };
        Ok(Some(Self { db: db.clone(), snapshot, head, history: None }))
    }

    /// Lets the export continue an earlier one, with the entries of `history`.
    pub(crate) fn with_history(self, history: History) -> Self {
        Self { history: Some(history), ..self }
    }

    /// Returns the snapshot's header: the replica's state and applied index.
    pub const fn head(&self) -> &SnapshotHead {
        &self.head
    }

    /// Returns whether it is worth asking the receiver for a partial file.
    pub const fn has_history(&self) -> bool {
        self.history.is_some()
    }

    fn region(&self) -> Region {
        self.head.state.as_ref().and_then(|state| state.region.clone()).unwrap_or_default()
    }

    fn index(&self) -> u64 {
        self.head.applied.unwrap_or_default().index
    }

    /// Returns whether to continue a partial file: the region has the same range, and its log since then is
    /// readable and smaller than that file. It reads that log.
    ///
    /// # Errors
    /// [`Error::Busy`] if the file is newer than this export, but a later export may continue it.
    pub fn can_continue(&self, from: &SnapshotProgress) -> Result<bool> {
        let Some(history) = &self.history else { return Ok(false) };
        let region = self.region();
        if (from.region, from.region_version) != (region.id, region.version)
            || !history.contains(LogPosition { term: from.term, index: from.index })
        {
            return Ok(false);
        }
        if from.index > self.index() {
            // A leader that needs the receiver for its quorum applies nothing more before the snapshot.
            let busy = Error::Busy("the leader has not yet applied what the partial snapshot holds");
            return if history.is_catching_up { Err(busy) } else { Ok(false) };
        }
        if history.bytes_after(from.index) > from.bytes {
            return Ok(false);
        }

        // Once frames are sent, the transfer cannot turn into a whole one. A log that always failed later
        // would keep the replica from ever getting its snapshot.
        let read = history.read(&self.db, from.index, self.index(), |_| Ok(()));
        Ok(read
            .inspect_err(|error| tracing::warn!(region = region.id, %error, "a snapshot starts over"))
            .is_ok())
    }

    /// Passes the frames of the snapshot file to `take`, in order: all of them, or the continuation of a file
    /// that [`Export::can_continue`]. Some come with the progress that the receiver should record after them.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails, or the first error of `take`.
    pub fn frames(
        &self,
        from: Option<&SnapshotProgress>,
        take: impl FnMut(Bytes, Option<SnapshotProgress>) -> Result<()>,
    ) -> Result<()> {
        let bytes = from.map_or(0, |from| from.bytes);
        let mut out = Output { take, list: Vec::new(), bytes, recorded_bytes: bytes };
        let head = self.head.encode_to_vec();
        match from {
            None => out.send(&head, None)?,
            Some(from) => {
                self.operations_after(from.index, &mut out)?;
                out.flush(None)?;
                out.add(&SnapshotEntry { head: head.into(), ..SnapshotEntry::default() });
                out.flush(None)?;
            }
        }

        self.rows_from(from, &mut out)?;
        self.counters(&mut out)?;
        out.flush(None)
    }

    fn operations_after(&self, index: u64, out: &mut Output<impl Take>) -> Result<()> {
        let history = self.history.as_ref().ok_or(Error::Busy("the export has no log"))?;
        history.read(&self.db, index, self.index(), |entry| {
            if entry.kind != RaftEntryKind::Normal as i32 || entry.data.is_empty() {
                return Ok(());
            }
            let (term, index, change) =
                decode_change(&entry.data).map_err(|why| Error::malformed("Raft entry", 0, why))?;
            // As for the apply stage, an entry is valid only at the position for which it was evaluated.
            // Other changes affect only the head and the counters.
            if let Change::Data(operations) = change
                && (term, index) == (entry.term, entry.index)
            {
                let operations = entry.data.slice_ref(operations);
                out.add(&SnapshotEntry { operations, ..SnapshotEntry::default() });
            }
            if out.is_full() { out.flush(None) } else { Ok(()) }
        })
    }

    fn rows_from(&self, from: Option<&SnapshotProgress>, out: &mut Output<impl Take>) -> Result<()> {
        let region = self.region();
        let upper = (!region.end.is_empty()).then_some(&region.end[..]);
        let applied = self.head.applied.unwrap_or_default();

        for (number, family) in (0..).zip(FAMILIES) {
            if family == CfId::LOCK && planted::is(Bug::SnapshotsLackLocks) {
                continue;
            }
            let lower = match from {
                Some(from) if number < from.family => continue,
                Some(from) if number == from.family => &from.key,
                _ => &region.start,
            };
            for row in self.db.versions(&self.snapshot, family, lower, upper)? {
                let row = row?;
                let entry = SnapshotEntry {
                    family: number,
                    key: row.key.into(),
                    version: row.version.0,
                    meta: row.meta.into(),
                    value: row.value.into_vec().into(),
                    ..SnapshotEntry::default()
                };
                out.add(&entry);
                if out.is_full() {
                    out.flush(Some(SnapshotProgress {
                        region: region.id,
                        region_version: region.version,
                        term: applied.term,
                        index: applied.index,
                        family: number,
                        key: entry.key,
                        ..SnapshotProgress::default()
                    }))?;
                }
            }
        }
        Ok(())
    }

    /// Adds the region's counters, so that the replica can lead without counting its keys again.
    fn counters(&self, out: &mut Output<impl Take>) -> Result<()> {
        for key in [rows::COUNTERS_WANTED, self.region().id].map(rows::counters_key) {
            if let Some(row) = self.db.get_at(&self.snapshot, rows::FAMILY, key, Version::MAX)? {
                out.add(&SnapshotEntry {
                    family: FAMILIES.len() as u32,
                    key: key.to_vec().into(),
                    version: Version::MAX.0,
                    value: row.value.into_vec().into(),
                    ..SnapshotEntry::default()
                });
            }
        }
        Ok(())
    }
}

/// The consumer of [`Export::frames`].
trait Take: FnMut(Bytes, Option<SnapshotProgress>) -> Result<()> {}

impl<F: FnMut(Bytes, Option<SnapshotProgress>) -> Result<()>> Take for F {}

/// Collects entries into frames.
struct Output<T> {
    take: T,
    list: Vec<u8>,
    /// The size of the file so far, and its size at the last progress that was passed on.
    bytes: u64,
    recorded_bytes: u64,
}

impl<T: Take> Output<T> {
    fn add(&mut self, entry: &SnapshotEntry) {
        entry.encode_length_delimited(&mut self.list).expect("a Vec grows");
    }

    const fn is_full(&self) -> bool {
        self.list.len() >= PIECE_BYTES
    }

    /// Sends the collected entries, if any. `progress` says where they end.
    fn flush(&mut self, progress: Option<SnapshotProgress>) -> Result<()> {
        if self.list.is_empty() {
            return Ok(());
        }
        let list = std::mem::replace(&mut self.list, Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 4));
        self.send(&list, progress)
    }

    fn send(&mut self, contents: &[u8], progress: Option<SnapshotProgress>) -> Result<()> {
        let frame = frame(contents);
        self.bytes += frame.len() as u64;

        let interval = (self.recorded_bytes / 8).clamp(PROGRESS_BYTES_MIN, PROGRESS_BYTES_MAX);
        if progress.is_none() || self.bytes < self.recorded_bytes + interval {
            return (self.take)(frame, None);
        }
        self.recorded_bytes = self.bytes;
        (self.take)(frame, progress)
    }
}
