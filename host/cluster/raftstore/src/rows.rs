//! The store's metadata rows: its identity, and the state of each replica.
//!
//! They are in the column family `nokv.peers`, and are written atomically with the data they describe.
//! `state.proto` defines their formats.

use std::collections::BTreeMap;

use nokv_db::core::formats::{KeyRef, Version};
use nokv_db::{CfId, Db, Error, MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::{
    AppliedState, FounderVote, KnownDisk, KnownStore, PeerState, RemovedPeer, StoreIdentity,
};

/// The lowest version that a store's disk can have. The stored version rises with the cluster version.
pub const FORM: u32 = nokv_db::core::formats::versions::CLUSTER_CHANGE as u32;
/// The name of the metadata column family.
pub const FAMILY_NAME: &str = "nokv.peers";
/// The id of the metadata column family: the first id that a new database assigns.
pub const FAMILY: CfId = CfId(CfId::WRITE.0 + 1);
const IDENTITY: &[u8] = b"store";
const FOUNDER: &[u8] = b"founder";

fn key(tag: u8, id: u64) -> [u8; 9] {
    let mut key = [tag; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

/// Returns the key of a replica's state row.
pub fn state_key(peer: u64) -> [u8; 9] {
    key(b'p', peer)
}

/// Returns the key of a region's `RegionCounters`.
pub(crate) fn counters_key(region: u64) -> [u8; 9] {
    key(b'c', region)
}

/// The region id under which an empty row tells the store that its regions need counters.
pub(crate) const COUNTERS_WANTED: u64 = 0;

/// Adds a replica's state row to `batch`.
///
/// # Errors
/// Fails if the batch rejects the row as too large, which cannot happen for metadata rows.
pub fn put_state(batch: &mut WriteBatch, state: &PeerState) -> Result<()> {
    let peer = state.peer.as_ref().map_or(0, |peer| peer.id);
    batch.put(FAMILY, state_key(peer), state.encode_to_vec())
}

/// Adds a replica's apply state to `batch`.
///
/// # Errors
/// See [`put_state`].
pub fn put_applied(batch: &mut WriteBatch, peer: u64, applied: &AppliedState) -> Result<()> {
    batch.put(FAMILY, key(b'a', peer), applied.encode_to_vec())
}

/// Adds the store's identity (cluster, store and disk ids) to `batch`.
///
/// # Errors
/// See [`put_state`].
pub fn put_identity(batch: &mut WriteBatch, identity: &StoreIdentity) -> Result<()> {
    batch.put(FAMILY, IDENTITY, identity.encode_to_vec())
}

/// Adds a store's disk id and address to `batch`.
pub(crate) fn put_store(batch: &mut WriteBatch, known: &KnownStore) -> Result<()> {
    batch.put(FAMILY, key(b'd', known.store), known.encode_to_vec())
}

/// Adds this store's bootstrap vote and assigned id to `batch`. The default value deletes the row.
pub(crate) fn put_founder_vote(batch: &mut WriteBatch, vote: FounderVote) -> Result<()> {
    if vote == FounderVote::default() {
        batch.delete(FAMILY, FOUNDER)
    } else {
        batch.put(FAMILY, FOUNDER, vote.encode_to_vec())
    }
}

/// Returns the bootstrap vote and the assigned id of a store that belongs to no cluster. Each is 0 if there
/// is none.
pub(crate) fn founder_vote<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<FounderVote> {
    let row = db.get_at(&db.snapshot()?, FAMILY, FOUNDER, nokv_db::Version::MAX)?;
    row.map_or(Ok(FounderVote::default()), |row| decode(&row.value))
}

/// Returns the last known address of this store and of each store it has heard from. A `KnownDisk` row has
/// none.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn addresses<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<BTreeMap<u64, String>> {
    let mut addresses = BTreeMap::new();
    for row in db.iter(nokv_db::IterOptions { cf: FAMILY, prefix: Some(vec![b'd']), ..Default::default() })? {
        let known: KnownStore = decode(&row?.1)?;
        if !known.address.is_empty() {
            addresses.insert(known.store, known.address);
        }
    }
    Ok(addresses)
}

/// Replaces a replica's metadata rows with a tombstone row.
///
/// # Errors
/// See [`put_state`].
pub fn remove_peer(batch: &mut WriteBatch, removed: RemovedPeer) -> Result<()> {
    batch.delete(FAMILY, state_key(removed.peer))?;
    batch.delete(FAMILY, key(b'a', removed.peer))?;
    batch.delete(FAMILY, counters_key(removed.region))?;
    batch.put(FAMILY, key(b'r', removed.region), removed.encode_to_vec())
}

/// The metadata that a store loads at startup.
#[derive(Debug, Default)]
pub struct Stored {
    /// The store's identity; `None` if it has not joined a cluster.
    pub identity: Option<StoreIdentity>,
    /// The state and apply state of each replica.
    pub peers: Vec<(PeerState, AppliedState)>,
    /// The disk ids of other stores.
    pub disks: Vec<KnownDisk>,
    /// Tombstones of removed replicas.
    pub removed: Vec<RemovedPeer>,
}

fn decode<M: Message + Default>(row: &[u8]) -> Result<M> {
    M::decode(row).map_err(|_| Error::corrupt(format!("family {FAMILY_NAME}"), 0, "a row of the store"))
}

/// Returns the store's identity, with its cluster id and cluster version; `None` if it has not joined a
/// cluster.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn identity<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<Option<StoreIdentity>> {
    db.engine()
        .get(KeyRef::new(FAMILY, IDENTITY), Version::MAX)?
        .map(|entry| decode(&entry.value))
        .transpose()
}

/// Returns the version of the store's fence in an engine snapshot.
pub(crate) fn fence_version_at<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    snapshot: &nokv_db::Snapshot<V, I>,
) -> Result<u64> {
    let Some(row) = db.get_at(snapshot, FAMILY, IDENTITY, nokv_db::Version::MAX)? else { return Ok(0) };
    Ok(decode::<StoreIdentity>(&row.value)?.fence.map_or(0, |fence| fence.version))
}

/// Loads all metadata rows. Creates the column family if the database is new.
///
/// # Errors
/// [`Error::InvalidArgument`] if the database does not belong to a cluster store; [`Error::Corrupt`] if a row
/// is corrupt.
pub fn load<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<Stored> {
    let family = match db.cf(FAMILY_NAME) {
        Some(family) => family,
        None if db.published_seq().0 == 0 => db.create_cf(FAMILY_NAME)?,
        None => FAMILY_NOT_OURS,
    };
    if family != FAMILY {
        let what = "this directory holds a standalone database, not a node of a cluster";
        return Err(Error::InvalidArgument(what.to_owned()));
    }

    let mut stored = Stored::default();
    let mut applied = Vec::new();
    for row in db.iter(nokv_db::IterOptions { cf: FAMILY, ..Default::default() })? {
        let (key, row) = row?;
        match key.first() {
            _ if key == IDENTITY => stored.identity = Some(decode(&row)?),
            _ if key == FOUNDER => {}
            Some(b'a') => applied.push(decode::<AppliedState>(&row)?),
            Some(b'c') => {}
            Some(b'd') => stored.disks.push(decode(&row)?),
            Some(b'r') => stored.removed.push(decode(&row)?),
            Some(b'p') => stored.peers.push((decode(&row)?, AppliedState::default())),
            _ => return Err(Error::corrupt(format!("family {FAMILY_NAME}"), 0, "a row of a known kind")),
        }
    }

    if applied.len() != stored.peers.len() {
        return Err(Error::corrupt(format!("family {FAMILY_NAME}"), 0, "two rows of each replica"));
    }
    // The replicas' state rows and apply state rows are both sorted by peer id, so they pair up in order.
    for ((_, row), applied) in stored.peers.iter_mut().zip(applied) {
        *row = applied;
    }
    Ok(stored)
}

/// A placeholder id for a non-empty database that lacks the metadata column family. It differs from `FAMILY`.
const FAMILY_NOT_OURS: CfId = CfId(0);

/// Reads a replica's state in an engine snapshot.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn state_at<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    snapshot: &nokv_db::Snapshot<V, I>,
    peer: u64,
) -> Result<Option<PeerState>> {
    state_of(db.get_at(snapshot, FAMILY, state_key(peer), nokv_db::Version::MAX)?)
}

/// Decodes the entry under a [`state_key`].
pub(crate) fn state_of(entry: Option<nokv_db::Entry>) -> Result<Option<PeerState>> {
    entry.map(|entry| decode(&entry.value)).transpose()
}

/// Returns the engine sequence number of a replica's last applied batch, as of `snapshot`.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn applied_seq_at<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    snapshot: &nokv_db::Snapshot<V, I>,
    peer: u64,
) -> Result<nokv_db::Seq> {
    let entry = db.get_at(snapshot, FAMILY, key(b'a', peer), nokv_db::Version::MAX)?;
    Ok(entry.map_or(snapshot.seq(), |entry| entry.seq))
}

/// Reads a replica's apply state in an engine snapshot.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn applied_at<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    snapshot: &nokv_db::Snapshot<V, I>,
    peer: u64,
) -> Result<Option<AppliedState>> {
    let entry = db.get_at(snapshot, FAMILY, key(b'a', peer), nokv_db::Version::MAX)?;
    entry.map(|entry| decode(&entry.value)).transpose()
}
