//! Raft snapshots: exports a region's data from an engine snapshot, receives it into a file, and installs it
//! on a lagging replica.
//!
//! ```text
//! file   := frame*
//! frame  := len u32, crc32c u32, bytes       the first one is a SnapshotHead, the others are lists of SnapshotEntry
//! list   := (len varint, SnapshotEntry)*
//! ```
//!
//! | step at the receiver | state after a crash |
//! |---|---|
//! | a. write and sync the file under a temporary name, then rename it | an unreferenced file, removed at open |
//! | b. flush the row {region, generation + 1, installing = file} | a replica that serves nothing; open resumes at c |
//! | c. delete the old data, and write the new data in batches | as after b |
//! | d. flush the rows {installing = 0} and {applied} | the new replica; its old log has an earlier generation and is ignored |
//! | e. remove the file | as after d |
//!
//! The snapshot is acknowledged to the leader only after step d.

use nokv_db::core::formats::batch::Op;
use nokv_db::core::formats::crc::crc32c;
use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::core::formats::{KeyRef, Kind, NEVER};
use nokv_db::core::vfs::{OpenMode, VfsFile, join};
use nokv_db::core::write_back::WriteBack;
use nokv_db::{CfId, Db, Error, MemIndex, Result, Snapshot, Version, Vfs, WriteBatch};
use nokv_proto::v1::{AppliedState, PeerState, Region, SnapshotEntry, SnapshotHead};
use nokv_proto::{Bytes, Message};

use crate::limits::{PIECE_BYTES, apply_bytes};
use crate::planted::{self, Bug};
use crate::rows;

/// Size in bytes of a frame header in a snapshot file: length and checksum.
const FRAME_HEAD: usize = 8;
/// Sanity limit on the length of a frame in a snapshot file, in bytes. A data frame exceeds [`PIECE_BYTES`]
/// by at most one entry.
const FRAME_BYTES_MAX: usize = 2 << 30;
/// The subdirectory of the database that holds received snapshots.
const FOLDER: &str = "snapshots";
const ENDING: &str = ".snapshot";
const FAMILIES: [CfId; 3] = [CfId::DEFAULT, CfId::LOCK, CfId::WRITE];

/// A consistent view of a region's data, to be sent as a Raft snapshot.
pub struct Export<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    snapshot: Snapshot<V, I>,
    head: SnapshotHead,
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
        Ok(Some(Self { db: db.clone(), snapshot, head }))
    }

    /// Returns the snapshot's header: the replica's state and applied index.
    pub const fn head(&self) -> &SnapshotHead {
        &self.head
    }

    /// Passes the frames of the snapshot file to `take`, in order.
    ///
    /// # Errors
    /// Returns the engine's error if a read fails, or the first error of `take`.
    pub fn frames(&self, mut take: impl FnMut(Bytes) -> Result<()>) -> Result<()> {
        take(frame(&self.head.encode_to_vec()))?;
        let region = self.head.state.as_ref().and_then(|state| state.region.clone()).unwrap_or_default();
        let upper = (!region.end.is_empty()).then_some(&region.end[..]);

        let mut list = Vec::new();
        for (number, family) in FAMILIES.into_iter().enumerate() {
            if family == CfId::LOCK && planted::is(Bug::SnapshotsLackLocks) {
                continue;
            }
            for entry in self.db.versions(&self.snapshot, family, &region.start, upper)? {
                let entry = entry?;
                SnapshotEntry {
                    family: number as u32,
                    key: entry.key.into(),
                    version: entry.version.0,
                    meta: entry.meta.into(),
                    value: entry.value.into_vec().into(),
                }
                .encode_length_delimited(&mut list)
                .map_err(|_| Error::Busy("a buffer is full"))?;
                if list.len() >= PIECE_BYTES {
                    take(frame(&list))?;
                    list.clear();
                }
            }
        }

        // Include the region's counters, so that the replica can lead without counting its keys again.
        for key in [rows::COUNTERS_WANTED, region.id].map(rows::counters_key) {
            if let Some(row) = self.db.get_at(&self.snapshot, rows::FAMILY, key, Version::MAX)? {
                let key = key.to_vec().into();
                let value = row.value.into_vec().into();
                let entry = SnapshotEntry {
                    family: FAMILIES.len() as u32,
                    key,
                    version: Version::MAX.0,
                    meta: 0,
                    value,
                };
                list.extend(entry.encode_length_delimited_to_vec());
            }
        }

        if list.is_empty() { Ok(()) } else { take(frame(&list)) }
    }
}

fn frame(bytes: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(FRAME_HEAD + bytes.len());
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32c(bytes).to_le_bytes());
    out.extend_from_slice(bytes);
    out.into()
}

fn folder<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> String {
    join(db.engine().dir(), FOLDER)
}

fn path<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> String {
    join(&folder(db), &format!("{peer}-{file}{ENDING}"))
}

/// Returns whether this snapshot file has been received completely.
pub fn is_here<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> bool {
    db.engine().fs().size(&path(db, peer, file)).is_ok()
}

/// Writes the chunks of an incoming snapshot to a temporary file, which is deleted if this is dropped
/// unfinished.
pub struct Receive<V: Vfs> {
    file: V::File,
    write_back: WriteBack,
    fs: V,
    /// The database's directory.
    dir: String,
    folder: String,
    /// The path of the snapshot file while it is being received. The complete file is renamed to `path`.
    part: String,
    path: String,
    bytes: u64,
}

impl<V: Vfs> Receive<V> {
    /// Creates the temporary file, replacing an abandoned one of the same name.
    ///
    /// # Errors
    /// [`Error::Io`] if the file cannot be created.
    pub fn new<I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> Result<Self> {
        let fs = db.engine().fs().clone();
        let dir = db.engine().dir().to_owned();
        let folder = folder(db);
        let path = path(db, peer, file);
        let part = format!("{path}.part");
        fs.create_dir_all(&folder).map_err(|e| Error::io("create", &folder, e))?;
        let _ = fs.unlink(&part);
        let file = fs.create(&part).map_err(|e| Error::io("create", &part, e))?;
        Ok(Self { file, fs, dir, folder, write_back: WriteBack::default(), part, path, bytes: 0 })
    }

    /// Returns the number of bytes received so far.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends the next chunk.
    ///
    /// # Errors
    /// [`Error::Io`] if the write fails; [`Error::InvalidArgument`] if `offset` is not the current end of the
    /// file.
    pub fn piece(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        if offset != self.bytes {
            return Err(Error::InvalidArgument(format!(
                "received a snapshot chunk at offset {offset}, expected {}",
                self.bytes
            )));
        }
        self.write_back.write_at(&self.file, bytes, offset).map_err(|e| Error::io("write", &self.part, e))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Syncs the complete file and renames it to its final name.
    ///
    /// # Errors
    /// [`Error::Io`] if a sync or the rename fails.
    pub fn finish(self) -> Result<()> {
        self.file.sync().map_err(|e| Error::io("sync", &self.part, e))?;
        self.fs.rename(&self.part, &self.path).map_err(|e| Error::io("rename", &self.part, e))?;
        // Sync the parent directory too, because the snapshot directory may be new.
        for dir in [&self.folder, &self.dir] {
            self.fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e))?;
        }
        Ok(())
    }
}

impl<V: Vfs> Drop for Receive<V> {
    fn drop(&mut self) {
        let _ = self.fs.unlink(&self.part);
    }
}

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

/// Reads and verifies the frames of a received snapshot file.
struct Frames<'a, F: VfsFile> {
    file: &'a F,
    path: &'a str,
    at: u64,
    end: u64,
}

impl<F: VfsFile> Frames<'_, F> {
    fn next(&mut self) -> Result<Option<Vec<u8>>> {
        if self.at == self.end {
            return Ok(None);
        }
        let damaged = |what| Error::corrupt(self.path, self.at, what);
        let mut head = [0; FRAME_HEAD];
        let read = |buf: &mut [u8], at| {
            self.file.read_exact_at(buf, at).map_err(|e| Error::io("read", self.path, e))
        };
        read(&mut head, self.at)?;
        let (len, crc) = head.split_at(4);
        let len = u32::from_le_bytes(len.try_into().unwrap_or_default()) as usize;
        // The length is untrusted: check it against both the limit and the file size.
        if len > FRAME_BYTES_MAX || self.end - self.at < (FRAME_HEAD + len) as u64 {
            return Err(damaged("the length of a frame"));
        }
        let mut bytes = vec![0; len];
        read(&mut bytes, self.at + FRAME_HEAD as u64)?;
        if crc32c(&bytes).to_le_bytes() != crc {
            return Err(damaged("the checksum of a frame"));
        }
        self.at += (FRAME_HEAD + len) as u64;
        Ok(Some(bytes))
    }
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
        let end = file.size().map_err(|e| Error::io("size", &path, e))?;
        let frames = || Frames { file: &file, path: &path, at: 0, end };

        // ORDER: verify all checksums before the first write.
        let mut all = frames();
        while all.next()?.is_some() {}

        let mut frames = frames();
        let damaged = |what| Error::corrupt(&path, 0, what);
        let head = frames.next()?.ok_or_else(|| damaged("a head"))?;
        let head = SnapshotHead::decode(&head[..]).map_err(|_| damaged("a head"))?;
        let (Some(state), Some(applied)) = (head.state, head.applied) else { return Err(damaged("a head")) };

        // Step b. An installation that resumes after a crash has already incremented the generation.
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

        // Step c. The snapshot's range can differ from the old one, or hold rows of an interrupted attempt.
        let region = state.region.clone().unwrap_or_default();
        self.write(|batch| clear(&self.db, batch, &region))?;
        let mut batch = WriteBatch::new();
        batch.delete(rows::FAMILY, rows::counters_key(region.id))?;
        while let Some(list) = frames.next()? {
            let mut list = &list[..];
            while !list.is_empty() {
                let entry =
                    SnapshotEntry::decode_length_delimited(&mut list).map_err(|_| damaged("an entry"))?;
                push(&mut batch, &entry).ok_or_else(|| damaged("an entry"))??;
                if batch.bytes() >= apply_bytes(self.db.options().mem_table_bytes) {
                    self.db.apply(std::mem::take(&mut batch))?;
                }
            }
        }

        if !batch.is_empty() {
            self.db.apply(batch)?;
        }

        // Step d. Only now do the rows claim that the data is complete.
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

    fn write(&self, fill: impl FnOnce(&mut WriteBatch) -> Result<()>) -> Result<()> {
        let mut batch = WriteBatch::new();
        fill(&mut batch)?;
        self.db.apply(batch).map(|_| ())
    }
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

fn push(batch: &mut WriteBatch, entry: &SnapshotEntry) -> Option<Result<()>> {
    let is_counters =
        entry.family as usize == FAMILIES.len() && entry.key.first() == rows::counters_key(0).first();
    let cf = if is_counters { rows::FAMILY } else { *FAMILIES.get(entry.family as usize)? };
    let key = KeyRef::new(cf, &entry.key);
    let meta = u8::try_from(entry.meta).ok()?;
    let version = Version(entry.version);
    Some(batch.push(&Op { kind: Kind::Put, key, version, meta, expires_at: NEVER, value: &entry.value }))
}

/// Lists the completely received snapshot files, as peer id and path.
pub(crate) fn received<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> impl Iterator<Item = (u64, String)> {
    let folder = folder(db);
    db.engine().fs().list(&folder).unwrap_or_default().into_iter().filter_map(move |entry| {
        let (peer, _) = entry.name.strip_suffix(ENDING)?.split_once('-')?;
        Some((peer.parse().ok()?, join(&folder, &entry.name)))
    })
}

/// Removes the snapshot files of a replica that is not installing one. If a removal fails, [`sweep_unused`]
/// retries it.
pub fn sweep_peer<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64) {
    for (_, path) in received(db).filter(|(of, _)| *of == peer) {
        let _ = db.engine().fs().unlink(&path);
    }
}

/// Removes the snapshot files that two consecutive calls find unused. A file is unused if its replica is not
/// in `busy`. Returns the unused files that remain; pass them as `before` to the next call.
pub fn sweep_unused<V: Vfs, I: MemIndex>(db: &Db<V, I>, busy: &[u64], before: &[String]) -> Vec<String> {
    let unused = received(db).filter(|(peer, _)| !busy.contains(peer)).map(|(_, path)| path);
    unused.filter(|path| !before.contains(path) || db.engine().fs().unlink(path).is_err()).collect()
}

/// Removes all received snapshot files. Called at startup, after interrupted installations have been
/// completed.
///
/// # Errors
/// [`Error::Io`] if a file cannot be removed.
pub fn sweep<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<()> {
    let fs = db.engine().fs();
    let folder = folder(db);
    let Ok(names) = fs.list(&folder) else { return Ok(()) };
    for entry in names {
        let path = join(&folder, &entry.name);
        fs.unlink(&path).map_err(|e| Error::io("remove", &path, e))?;
    }
    Ok(())
}
