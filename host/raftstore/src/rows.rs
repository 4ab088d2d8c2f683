//! The store's own rows: whose disk this is, and what each replica is.
//!
//! They stand in the family `nokv.peers` and are written in the batch that they tell of. Their forms are in `state.proto`.

use std::collections::BTreeMap;

use nokv_db::core::formats::{KeyRef, Version};
use nokv_db::{CfId, Db, Error, MemIndex, Result, Vfs, WriteBatch};
use nokv_proto::Message;
use nokv_proto::v1::{
    AppliedState, FounderVote, KnownDisk, KnownStore, PeerState, RemovedPeer, StoreIdentity,
};

/// The form of what a new store keeps. It rises with the level of the cluster.
pub const FORM: u32 = nokv_db::core::formats::versions::CLUSTER_CHANGE as u32;
/// The family of these rows.
pub const FAMILY_NAME: &str = "nokv.peers";
/// Its number: the first one that a database gives.
pub const FAMILY: CfId = CfId(CfId::WRITE.0 + 1);
const IDENTITY: &[u8] = b"store";
const FOUNDER: &[u8] = b"founder";

fn key(tag: u8, id: u64) -> [u8; 9] {
    let mut key = [tag; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

/// The key of a replica's state.
pub fn state_key(peer: u64) -> [u8; 9] {
    key(b'p', peer)
}

/// Adds the state of a replica.
///
/// # Errors
/// None that a row of this size can meet.
pub fn put_state(batch: &mut WriteBatch, state: &PeerState) -> Result<()> {
    let peer = state.peer.as_ref().map_or(0, |peer| peer.id);
    batch.put(FAMILY, &state_key(peer), &state.encode_to_vec())
}

/// Adds how far a replica has applied.
///
/// # Errors
/// As [`put_state`].
pub fn put_applied(batch: &mut WriteBatch, peer: u64, applied: &AppliedState) -> Result<()> {
    batch.put(FAMILY, &key(b'a', peer), &applied.encode_to_vec())
}

/// Adds whose disk this is.
///
/// # Errors
/// As [`put_state`].
pub fn put_identity(batch: &mut WriteBatch, identity: &StoreIdentity) -> Result<()> {
    batch.put(FAMILY, IDENTITY, &identity.encode_to_vec())
}

/// Adds the disk that another store has.
///
/// # Errors
/// As [`put_state`].
pub fn put_disk(batch: &mut WriteBatch, known: KnownDisk) -> Result<()> {
    batch.put(FAMILY, &key(b'd', known.store), &known.encode_to_vec())
}

/// Adds the disk and the address of a store.
pub(crate) fn put_store(batch: &mut WriteBatch, known: &KnownStore) -> Result<()> {
    batch.put(FAMILY, &key(b'd', known.store), &known.encode_to_vec())
}

/// Adds the vote for the founder of the cluster; 0 removes it.
pub(crate) fn put_founder(batch: &mut WriteBatch, founder: u64) -> Result<()> {
    match founder {
        0 => batch.delete(FAMILY, FOUNDER),
        _ => batch.put(FAMILY, FOUNDER, &FounderVote { founder }.encode_to_vec()),
    }
}

/// The vote for the founder of the cluster; 0 if there is none.
pub(crate) fn founder<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<u64> {
    let row = db.get_at(&db.snapshot()?, FAMILY, FOUNDER, nokv_db::Version::MAX)?;
    row.map_or(Ok(0), |row| Ok(decode::<FounderVote>(&row.value)?.founder))
}

/// The last known address of each store that this one has heard, and its own. Earlier releases stored none.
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

/// Replaces a replica's rows by the one that says that it was removed.
///
/// # Errors
/// As [`put_state`].
pub fn remove_peer(batch: &mut WriteBatch, removed: RemovedPeer) -> Result<()> {
    batch.delete(FAMILY, &state_key(removed.peer))?;
    batch.delete(FAMILY, &key(b'a', removed.peer))?;
    batch.put(FAMILY, &key(b'r', removed.region), &removed.encode_to_vec())
}

/// What a store finds on its disk.
#[derive(Debug, Default)]
pub struct Stored {
    /// Whose disk it is; `None`: nobody's yet.
    pub identity: Option<StoreIdentity>,
    /// The replicas.
    pub peers: Vec<(PeerState, AppliedState)>,
    /// The disks of other stores.
    pub disks: Vec<KnownDisk>,
    /// Replicas that were removed.
    pub removed: Vec<RemovedPeer>,
}

fn decode<M: Message + Default>(row: &[u8]) -> Result<M> {
    M::decode(row).map_err(|_| Error::corrupt(format!("family {FAMILY_NAME}"), 0, "a row of the store"))
}

/// The identity of the store, with its cluster and level. `None`: it belongs to no cluster yet.
///
/// # Errors
/// Returns the engine's error if the read fails.
pub fn identity<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<Option<StoreIdentity>> {
    // Through the engine, so that it does not count as a hot key.
    db.engine()
        .get(KeyRef::new(FAMILY, IDENTITY), Version::MAX)?
        .map(|entry| decode(&entry.value))
        .transpose()
}

/// Reads all rows; makes the family if this is a new database.
///
/// # Errors
/// [`Error::InvalidArgument`] for a database that a cluster did not make; damage.
pub fn load<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<Stored> {
    let family = match db.cf(FAMILY_NAME) {
        Some(family) => family,
        None if db.published_seq().0 == 0 => db.create_cf(FAMILY_NAME)?,
        None => FAMILY_NOT_OURS,
    };
    if family != FAMILY {
        let what = "this directory holds a database that is no store of a cluster";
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
            Some(b'd') => stored.disks.push(decode(&row)?),
            Some(b'r') => stored.removed.push(decode(&row)?),
            Some(b'p') => stored.peers.push((decode(&row)?, AppliedState::default())),
            _ => return Err(Error::corrupt(format!("family {FAMILY_NAME}"), 0, "a row of a known kind")),
        }
    }
    if applied.len() != stored.peers.len() {
        return Err(Error::corrupt(format!("family {FAMILY_NAME}"), 0, "two rows of each replica"));
    }
    // Both are in the order of peer ids.
    stored.peers.iter_mut().zip(applied).for_each(|((_, row), applied)| *row = applied);
    Ok(stored)
}

const FAMILY_NOT_OURS: CfId = CfId(0);

/// The state of a replica at a snapshot.
///
/// # Errors
/// What the database met.
pub fn state_at<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    snapshot: &nokv_db::Snapshot<V, I>,
    peer: u64,
) -> Result<Option<PeerState>> {
    let entry = db.get_at(snapshot, FAMILY, &state_key(peer), nokv_db::Version::MAX)?;
    entry.map(|entry| decode(&entry.value)).transpose()
}

/// The sequence number at which the last batch that a replica applied ends, at a snapshot.
///
/// # Errors
/// What the database met.
pub fn applied_seq_at<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    snapshot: &nokv_db::Snapshot<V, I>,
    peer: u64,
) -> Result<nokv_db::Seq> {
    let entry = db.get_at(snapshot, FAMILY, &key(b'a', peer), nokv_db::Version::MAX)?;
    Ok(entry.map_or(snapshot.seq(), |entry| entry.seq))
}

/// How far a replica has applied at a snapshot.
///
/// # Errors
/// What the database met.
pub fn applied_at<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    snapshot: &nokv_db::Snapshot<V, I>,
    peer: u64,
) -> Result<Option<AppliedState>> {
    let entry = db.get_at(snapshot, FAMILY, &key(b'a', peer), nokv_db::Version::MAX)?;
    entry.map(|entry| decode(&entry.value)).transpose()
}
