//! Replaces a replica's data with a received snapshot: steps c to f of the parent module.

use nokv_db::core::formats::batch::{Op, Ops};
use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::core::formats::{KeyRef, Kind, NEVER};
use nokv_db::core::vfs::{OpenMode, VfsFile};
use nokv_db::{Db, Error, MemIndex, Result, Version, Vfs, WriteBatch};
use nokv_proto::v1::{AppliedState, PeerState, Region, SnapshotEntry, SnapshotHead};
use nokv_proto::{Bytes, Message};

use super::FAMILIES;
use super::files::{path, sweep_peer};
use super::frames::Frames;
use crate::limits::apply_bytes;
use crate::planted::{self, Bug};
use crate::rows;

/// A task that replaces a replica's data with a received snapshot.
pub struct Install<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    /// The replica's state before the snapshot is installed. The installation keeps the peer id and
    /// increments the generation number, which invalidates the old Raft log.
    old: PeerState,
    file: u64,
    /// The replica's Raft hard state, which must survive the installation.
    vote: nokv_proto::v1::RaftVote,
    /// Local replicas of regions that were merged into this one.
    replaced: Vec<PeerState>,
}

impl<V: Vfs, I: MemIndex> Install<V, I> {
    /// Creates a snapshot installation task. The database is not changed until [`Install::run`].
    pub const fn new(db: Db<V, I>, old: PeerState, file: u64, vote: nokv_proto::v1::RaftVote) -> Self {
        Self { db, old, file, vote, replaced: Vec::new() }
    }

    /// Makes the snapshot installation also remove, in its first write, the local replicas in `replaced`,
    /// whose regions were merged into the snapshot's region.
    #[must_use]
    pub fn replacing(self, replaced: Vec<PeerState>) -> Self {
        Self { replaced, ..self }
    }

    /// Durably replaces the replica's data, and returns its new state. It is idempotent, so it can be rerun
    /// after a crash or an error.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if a checksum does not match, before anything is changed; the engine's error if a
    /// write fails.
    pub fn run(&self) -> Result<(PeerState, AppliedState)> {
        let peer = self.old.peer.as_ref().map_or(0, |peer| peer.id);
        let fs = self.db.engine().fs().clone();
        let path = path(&self.db, peer, self.file);
        let file = fs.open(&path, OpenMode::Read).map_err(|e| Error::io("open", &path, e))?;

        // ORDER: verify all checksums before the first write.
        let head = verified_head(Frames::of(&file, &path)?, &path)?;
        let (Some(state), Some(applied)) = (head.state, head.applied) else {
            return Err(Error::corrupt(&path, 0, "a head"));
        };

        // Step c. An installation that resumes after a crash has already incremented the generation.
        let generation = match self.old.installing {
            0 => self.old.generation + 1,
            _ => self.old.generation,
        };
        let state = PeerState { peer: self.old.peer, generation, installing: self.file, ..state };
        let applied = AppliedState { vote: Some(self.vote), ..applied };
        self.write(|batch| {
            // ORDER: delete the replaced replicas' data in the batch that overwrites their region
            // descriptors. Otherwise a crash would leave data that belongs to no region.
            for old in self.replaced.iter().chain([&self.old]) {
                let Some(range) = old.region.as_ref().filter(|range| range.version > 0) else { continue };
                clear(&self.db, batch, range)?;
                if let Some(other) = old.peer.filter(|other| other.id != peer) {
                    rows::remove_peer(
                        batch,
                        nokv_proto::v1::RemovedPeer { region: range.id, peer: other.id },
                    )?;
                }
            }
            rows::put_state(batch, &state)?;
            rows::put_applied(batch, peer, &AppliedState { vote: Some(self.vote), ..Default::default() })
        })?;
        self.db.flush()?;

        // Step d. The snapshot's range can differ from the old one, or hold rows of an interrupted attempt.
        let region = state.region.clone().unwrap_or_default();
        self.write(|batch| clear(&self.db, batch, &region))?;
        self.write(|batch| batch.delete(rows::FAMILY, rows::counters_key(region.id)))?;
        self.write_entries(Frames::of(&file, &path)?, &path)?;

        // Step e. Only now do the rows claim that the data is complete.
        let state = PeerState { installing: 0, ..state };
        self.write(|batch| {
            rows::put_state(batch, &state)?;
            rows::put_applied(batch, peer, &applied)
        })?;
        // ORDER: flush before returning, because the leader then treats the snapshot as durable.
        if !planted::is(Bug::InstallsAreNotFlushed) {
            self.db.flush()?;
        }

        sweep_peer(&self.db, peer);
        Ok((state, applied))
    }

    /// Writes the entries that follow the file's first frame.
    fn write_entries(&self, mut frames: Frames<'_, impl VfsFile>, path: &str) -> Result<()> {
        let damaged = || Error::corrupt(path, 0, "an entry");
        let bytes_max = apply_bytes(self.db.options().mem_table_bytes);
        let mut batch = WriteBatch::new();

        frames.next()?;
        while let Some(list) = frames.next()? {
            let mut list = Bytes::from(list);
            while !list.is_empty() {
                let entry = SnapshotEntry::decode_length_delimited(&mut list).map_err(|_| damaged())?;
                if !batch.is_empty() && batch.bytes() + entry.encoded_len() > bytes_max {
                    self.db.apply(std::mem::take(&mut batch))?;
                }
                if !entry.key.is_empty() {
                    push_row(&mut batch, &entry).ok_or_else(damaged)??;
                }
                for op in Ops::new(&entry.operations) {
                    batch.push(&op.map_err(|_| damaged())?)?;
                }
            }
        }

        if !batch.is_empty() {
            self.db.apply(batch)?;
        }
        Ok(())
    }

    fn write(&self, fill: impl FnOnce(&mut WriteBatch) -> Result<()>) -> Result<()> {
        let mut batch = WriteBatch::new();
        fill(&mut batch)?;
        self.db.apply(batch).map(|_| ())
    }
}

/// Reads all frames, and returns the last head among them.
fn verified_head(mut frames: Frames<'_, impl VfsFile>, path: &str) -> Result<SnapshotHead> {
    let damaged = |what| Error::corrupt(path, 0, what);
    let mut head = Bytes::from(frames.next()?.ok_or_else(|| damaged("a head"))?);
    while let Some(list) = frames.next()? {
        let first =
            SnapshotEntry::decode_length_delimited(Bytes::from(list)).map_err(|_| damaged("an entry"))?;
        if !first.head.is_empty() {
            head = first.head;
        }
    }
    SnapshotHead::decode(head).map_err(|_| damaged("a head"))
}

/// Adds range deletes for all of a region's data to `batch`.
///
/// # Errors
/// Returns the engine's error if a read fails.
pub fn clear<V: Vfs, I: MemIndex>(db: &Db<V, I>, batch: &mut WriteBatch, region: &Region) -> Result<()> {
    if planted::is(Bug::OldRowsStay) {
        return Ok(());
    }
    for family in FAMILIES {
        if !region.end.is_empty() {
            batch.delete_range(family, &region.start, &region.end)?;
            continue;
        }
        // Avoid the maximum end key if possible: it takes 64 KiB in every SSTable and manifest record that
        // contains it.
        let from = region.start.clone().max(Bytes::from_static(&[0xff]));
        let has_more = db.versions(&db.snapshot()?, family, &from, None)?.next().transpose()?.is_some();
        let end = if has_more { vec![0xff; KEY_BYTES_MAX].into() } else { from };
        if region.start < end {
            batch.delete_range(family, &region.start, &end)?;
        }
    }
    Ok(())
}

fn push_row(batch: &mut WriteBatch, entry: &SnapshotEntry) -> Option<Result<()>> {
    let is_counters =
        entry.family as usize == FAMILIES.len() && entry.key.first() == rows::counters_key(0).first();
    let cf = if is_counters { rows::FAMILY } else { *FAMILIES.get(entry.family as usize)? };
    let key = KeyRef::new(cf, &entry.key);
    let meta = u8::try_from(entry.meta).ok()?;
    let version = Version(entry.version);
    Some(batch.push(&Op { kind: Kind::Put, key, version, meta, expires_at: NEVER, value: &entry.value }))
}
