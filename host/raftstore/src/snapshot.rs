//! A region's data on its way to a replica that lags too far: read at one moment, received whole, installed.
//!
//! ```text
//! file   := frame*
//! frame  := len u32, crc32c u32, bytes       the first one is a SnapshotHead, the others are lists of SnapshotEntry
//! list   := (len varint, SnapshotEntry)*
//! ```
//!
//! | step at the receiver | crash after it leaves |
//! |---|---|
//! | a. the file under another name, whole and synced, then renamed | a file that no row names, removed at open |
//! | b. row {region, generation + 1, installing = file}, flushed | a replica that answers nothing; open goes on with c |
//! | c. the old data deleted, the new data written in batches | the same |
//! | d. rows {installing = 0} and {applied}, flushed | the new replica; its old log belongs to an earlier generation |
//! | e. the file removed | the same |
//!
//! The leader hears that the snapshot arrived only after d.

use nokv_db::core::formats::batch::Op;
use nokv_db::core::formats::crc::crc32c;
use nokv_db::core::formats::key::KEY_BYTES_MAX;
use nokv_db::core::formats::{KeyRef, Kind, NEVER};
use nokv_db::core::vfs::{OpenMode, VfsFile, join};
use nokv_db::{CfId, Db, Error, MemIndex, Result, Snapshot, Version, Vfs, WriteBatch};
use nokv_proto::v1::{AppliedState, PeerState, Region, SnapshotEntry, SnapshotHead};
use nokv_proto::{Bytes, Message};

use crate::limits::{PIECE_BYTES, apply_bytes};
use crate::planted::{self, Bug};
use crate::rows;

/// Bytes before each frame.
const FRAME_HEAD: usize = 8;
/// Frames of data are a little above [`PIECE_BYTES`], by one entry at most.
const FRAME_BYTES_MAX: usize = 2 << 30;
/// Where received snapshots stand, below the database's directory.
const FOLDER: &str = "snapshots";
const ENDING: &str = ".snapshot";
const FAMILIES: [CfId; 3] = [CfId::DEFAULT, CfId::LOCK, CfId::WRITE];

/// A region's data at one moment, to be sent.
pub struct Export<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    snapshot: Snapshot<V, I>,
    head: SnapshotHead,
}

impl<V: Vfs, I: MemIndex> Export<V, I> {
    /// Pins what a replica holds now. `None` if it holds nothing yet.
    ///
    /// # Errors
    /// What the database met.
    pub fn new(db: &Db<V, I>, peer: u64) -> Result<Option<Self>> {
        let snapshot = db.snapshot()?;
        let (state, applied) = (rows::state_at(db, &snapshot, peer)?, rows::applied_at(db, &snapshot, peer)?);
        let Some(head) = state
            .zip(applied)
            .map(|(state, applied)| SnapshotHead { state: Some(state), applied: Some(applied) })
        else {
            return Ok(None);
        };
        Ok(Some(Self { db: db.clone(), snapshot, head }))
    }

    /// What it is of.
    pub const fn head(&self) -> &SnapshotHead {
        &self.head
    }

    /// Gives the frames of the file, one after the other, until `take` says no.
    ///
    /// # Errors
    /// What the database met, or `take`.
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

/// Is this snapshot here, whole?
pub fn is_here<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> bool {
    db.engine().fs().size(&path(db, peer, file)).is_ok()
}

/// Takes the pieces of a snapshot, in order. What is dropped before it is finished leaves nothing.
pub struct Receive<V: Vfs> {
    file: V::File,
    fs: V,
    /// The database's directory.
    dir: String,
    folder: String,
    /// Its name until it is whole, and then.
    part: String,
    path: String,
    bytes: u64,
}

impl<V: Vfs> Receive<V> {
    /// Starts a file; one of the same name was given up.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn new<I: MemIndex>(db: &Db<V, I>, peer: u64, file: u64) -> Result<Self> {
        let (fs, dir) = (db.engine().fs().clone(), db.engine().dir().to_owned());
        let (folder, path) = (folder(db), path(db, peer, file));
        let part = format!("{path}.part");
        fs.create_dir_all(&folder).map_err(|e| Error::io("create", &folder, e))?;
        let _ = fs.unlink(&part);
        let file = fs.create(&part).map_err(|e| Error::io("create", &part, e))?;
        Ok(Self { file, fs, dir, folder, part, path, bytes: 0 })
    }

    /// Bytes that it has taken.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The next piece.
    ///
    /// # Errors
    /// [`Error::Io`]; [`Error::InvalidArgument`] for a piece that is not the next one.
    pub fn piece(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        if offset != self.bytes {
            return Err(Error::InvalidArgument(format!(
                "a piece of a snapshot at {offset}, not {}",
                self.bytes
            )));
        }
        self.file.write_at(bytes, offset).map_err(|e| Error::io("write", &self.part, e))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// All pieces are there: makes the file durable.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn finish(self) -> Result<()> {
        self.file.sync().map_err(|e| Error::io("sync", &self.part, e))?;
        self.fs.rename(&self.part, &self.path).map_err(|e| Error::io("rename", &self.part, e))?;
        // The folder may be new, too.
        [&self.folder, &self.dir]
            .into_iter()
            .try_for_each(|dir| self.fs.sync_dir(dir).map_err(|e| Error::io("sync", dir, e)))
    }
}

impl<V: Vfs> Drop for Receive<V> {
    fn drop(&mut self) {
        let _ = self.fs.unlink(&self.part);
    }
}

/// A received snapshot that is to replace what a replica holds.
pub struct Install<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    /// The replica as it was: its id and store stay, and its generation counts on.
    old: PeerState,
    file: u64,
    /// The votes of the replica go on.
    vote: nokv_proto::v1::RaftVote,
    /// Replicas of regions that were merged into this one.
    replaced: Vec<PeerState>,
}

/// The frames of a received file.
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
        // Both bounds: no length is believed.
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
    /// Prepares it. Nothing is changed yet.
    pub const fn new(db: Db<V, I>, old: PeerState, file: u64, vote: nokv_proto::v1::RaftVote) -> Self {
        Self { db, old, file, vote, replaced: Vec::new() }
    }

    /// These replicas go with the first step: their regions were merged into this one.
    #[must_use]
    pub fn replacing(self, replaced: Vec<PeerState>) -> Self {
        Self { replaced, ..self }
    }

    /// Replaces the data, durably; see the module. Gives the new state of the replica. May be run again after a crash or an error.
    ///
    /// # Errors
    /// Damage of the file, before anything is changed; what the database met.
    pub fn run(&self) -> Result<(PeerState, AppliedState)> {
        let peer = self.old.peer.as_ref().map_or(0, |peer| peer.id);
        let (fs, path) = (self.db.engine().fs().clone(), path(&self.db, peer, self.file));
        let file = fs.open(&path, OpenMode::Read).map_err(|e| Error::io("open", &path, e))?;
        let end = file.size().map_err(|e| Error::io("size", &path, e))?;
        let frames = || Frames { file: &file, path: &path, at: 0, end };
        // ORDER: every checksum before the first change.
        let mut all = frames();
        while all.next()?.is_some() {}
        let mut frames = frames();
        let damaged = |what| Error::corrupt(&path, 0, what);
        let head = frames.next()?.ok_or_else(|| damaged("a head"))?;
        let head = SnapshotHead::decode(&head[..]).map_err(|_| damaged("a head"))?;
        let (Some(state), Some(applied)) = (head.state, head.applied) else { return Err(damaged("a head")) };
        let generation = match self.old.installing {
            0 => self.old.generation + 1,
            _ => self.old.generation,
        };
        let state = PeerState { peer: self.old.peer, generation, installing: self.file, ..state };
        let applied = AppliedState { vote: Some(self.vote), ..applied };
        self.write(|batch| {
            // ORDER: with the rows that name these ranges. After a crash nobody would know of them.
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
        let region = state.region.clone().unwrap_or_default();
        self.write(|batch| clear(&self.db, batch, &region))?;
        let mut batch = WriteBatch::new();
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
        let state = PeerState { installing: 0, ..state };
        self.write(|batch| {
            rows::put_state(batch, &state)?;
            rows::put_applied(batch, peer, &applied)
        })?;
        // ORDER: the leader may count on it once this returns.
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

/// Deletes everything of a region.
///
/// # Errors
/// What the database met.
pub fn clear<V: Vfs, I: MemIndex>(db: &Db<V, I>, batch: &mut WriteBatch, region: &Region) -> Result<()> {
    if planted::is(Bug::OldRowsStay) {
        return Ok(());
    }
    for family in FAMILIES {
        if !region.end.is_empty() {
            batch.delete_range(family, &region.start, &region.end)?;
            continue;
        }
        // An end above all possible keys takes 64 KiB, in every table and manifest that names it.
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
    let cf = *FAMILIES.get(entry.family as usize)?;
    let (key, meta) = (KeyRef::new(cf, &entry.key), u8::try_from(entry.meta).ok()?);
    let version = Version(entry.version);
    Some(batch.push(&Op { kind: Kind::Put, key, version, meta, expires_at: NEVER, value: &entry.value }))
}

/// The snapshots that are here whole: the replica that each is for, and its path.
fn received<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> impl Iterator<Item = (u64, String)> {
    let folder = folder(db);
    db.engine().fs().list(&folder).unwrap_or_default().into_iter().filter_map(move |entry| {
        let (peer, _) = entry.name.strip_suffix(ENDING)?.split_once('-')?;
        Some((peer.parse().ok()?, join(&folder, &entry.name)))
    })
}

/// Removes the snapshots of a replica that does not install any. One that stays is left to [`sweep_unused`].
pub fn sweep_peer<V: Vfs, I: MemIndex>(db: &Db<V, I>, peer: u64) {
    for (_, path) in received(db).filter(|(of, _)| *of == peer) {
        let _ = db.engine().fs().unlink(&path);
    }
}

/// Of the snapshots for replicas that are not `busy`: removes those that the call `before` gave, and gives the others.
pub fn sweep_unused<V: Vfs, I: MemIndex>(db: &Db<V, I>, busy: &[u64], before: &[String]) -> Vec<String> {
    let unused = received(db).filter(|(peer, _)| !busy.contains(peer)).map(|(_, path)| path);
    unused.filter(|path| !before.contains(path) || db.engine().fs().unlink(path).is_err()).collect()
}

/// Removes received files, at the start of a store that has installed what it needs.
///
/// # Errors
/// [`Error::Io`].
pub fn sweep<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<()> {
    let (fs, folder) = (db.engine().fs(), folder(db));
    let Ok(names) = fs.list(&folder) else { return Ok(()) };
    for entry in names {
        let path = join(&folder, &entry.name);
        fs.unlink(&path).map_err(|e| Error::io("remove", &path, e))?;
    }
    Ok(())
}
