//! Opens the directories of stopped nodes, replays their Raft logs, and chooses the best copy of each key
//! range.

use std::fs::{File, TryLockError};
use std::path::Path;

use nokv_client::space::FIRST_KEY;
use nokv_client::{Bytes, ClockOffset};
use nokv_core::formats::redis::SPACES;
use nokv_core::vfs::{IoError, IoErrorKind, Vfs, join};
use nokv_db::internal::State;
use nokv_db::{Db, Error, Options, StdFs};
use nokv_percolator::FinalStatus;
use nokv_proto::v1::{FlushLock, Region, SpaceTombstone, TimeWindow};
use nokv_raftstore::group::control;
use nokv_raftstore::internal::{last_flush, tombstones_of_flush};
use nokv_raftstore::rows;
use nokv_raftstore::server::ServerOptions;
use nokv_raftstore::store::{Store, trust_disks};

use super::super::{BackupError, Result};
use super::overlay::Overlay;
use super::{KeyRange, push_range};

/// The first cluster version at which leaders wrote commit links. The disks of a stopped cluster may be older.
const LINKS_SINCE_VERSION: u32 = 5;

/// The operation of the I/O error for an unusable scratch directory.
pub const CREATE_SCRATCH_FILE: &str = "create a scratch file in";

/// The data in the directories of stopped nodes of one cluster. Nothing in those directories is changed.
pub struct Survivors {
    /// The key space without the control region, in order and without gaps.
    pub(super) parts: Vec<Part>,
    /// As in [`super::Losses`].
    pub(super) outdated: Vec<KeyRange>,
    pub(super) repaired: Vec<KeyRange>,
    pub(super) cluster: u64,
    pub(super) stores: Vec<u64>,
    /// The cluster's clocks, as last stored. Zero if no replica of the control region survives.
    pub(super) window: TimeWindow,
    /// Whether the cluster had reached a version that writes [links](nokv_raftstore::internal::links).
    pub(super) has_links: bool,
    /// Shared locks that keep nodes from starting in the directories.
    _locks: Vec<SharedLock>,
}

/// A key range and its best copy, if any.
pub(super) struct Part {
    pub(super) range: KeyRange,
    pub(super) replica: Option<Replica>,
}

/// Orders replicas from worst to best. The fields are compared in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    region_version: u64,
    /// Its directory was not repaired. A longer log does not make up for keys that are missing anywhere.
    is_whole: bool,
    last_term: u64,
    last_index: u64,
}

impl Rank {
    const fn recency(self) -> (u64, u64, u64) {
        (self.region_version, self.last_term, self.last_index)
    }
}

/// A replica whose log has been applied.
#[derive(Clone)]
pub(super) struct Replica {
    pub(super) db: Db<Overlay>,
    pub(super) range: KeyRange,
    rank: Rank,
    members_version: u64,
    /// One of the voters that it knows is among the survivors.
    has_voter: bool,
    pub(super) tombstones: Vec<SpaceTombstone>,
    flush_locks: Vec<FlushLock>,
    /// For each Redis space, the commit timestamp of its last flush here, or 0.
    pub(super) last_flushes: [u64; SPACES],
    /// The GC safe point.
    pub(super) readable_from: u64,
    /// Status records of transactions that started below this timestamp may be gone.
    pub(super) outcomes_from: u64,
}

impl Survivors {
    /// Opens the directories of stopped nodes. Scratch files, about as large as the nodes' Raft logs and
    /// received snapshots, go to the system's temporary directory.
    ///
    /// # Errors
    /// Returns [`BackupError::Files`] with [`Error::Locked`] if a node is running, or with the name of a file
    /// that is unreadable or corrupt. Returns [`BackupError::Unfit`] unless all directories are nodes of one
    /// cluster.
    pub fn open(dirs: &[impl AsRef<Path>]) -> Result<Self> {
        let text = |path: &Path| {
            let what = || BackupError::Unfit(format!("the name {} is not UTF-8", path.display()));
            path.to_str().map(str::to_owned).ok_or_else(what)
        };
        let dirs = dirs.iter().map(|dir| text(dir.as_ref())).collect::<Result<Vec<_>>>()?;
        let locks =
            dirs.iter().filter_map(|dir| share_lock(dir).transpose()).collect::<nokv_db::Result<_>>()?;
        let disks: Vec<_> = dirs.iter().map(|dir| (StdFs::new(), dir.as_str())).collect();
        Ok(Self { _locks: locks, ..Self::open_on(&disks, (StdFs::new(), &text(&std::env::temp_dir())?))? })
    }

    /// Like [`Survivors::open`], with a file system for each directory and for the directory of scratch
    /// files. The caller must make sure that the nodes are stopped.
    ///
    /// # Errors
    /// The same as for [`Survivors::open`].
    pub fn open_on<V: Vfs>(dirs: &[(V, &str)], (scratch, scratch_dir): (V, &str)) -> Result<Self> {
        let overlay = |(fs, dir): &(V, &str)| {
            let overlay = Overlay::new(fs.clone(), scratch.clone(), scratch_dir);
            Ok((overlay.map_err(|e| Error::io(CREATE_SCRATCH_FILE, scratch_dir, e))?, (*dir).to_owned()))
        };
        Self::replay(dirs.iter().map(overlay).collect::<Result<_>>()?)
    }

    fn replay(dirs: Vec<(Overlay, String)>) -> Result<Self> {
        let mut stores: Vec<Store<Overlay>> = Vec::new();
        for (overlay, dir) in dirs {
            let mut store = open_store(overlay, &dir)?;
            if let Some(other) = stores.first().filter(|other| other.cluster() != store.cluster()) {
                let other = other.db().engine().dir();
                return Err(BackupError::Unfit(format!("{other} and {dir} belong to different clusters")));
            }
            store.apply_committed()?;
            stores.push(store);
        }

        let Some(cluster) = stores.first().map(Store::cluster) else {
            return Err(BackupError::Unfit("no directory was given".to_owned()));
        };

        // Find each region's newest term among all survivors before any uncommitted entry is applied.
        let mut last_terms = std::collections::BTreeMap::new();
        for group in stores.iter().flat_map(Store::groups) {
            let term: &mut u64 = last_terms.entry(group.region().id).or_default();
            *term = group.raft().last_term().max(*term);
        }

        let ids: Vec<u64> = stores.iter().map(|store| store.info().id).collect();
        let mut replicas = Vec::new();
        let mut map = Vec::new();
        let mut newest_control = None;
        let mut window = TimeWindow::default();
        for store in &mut stores {
            store.apply_uncommitted(|region| last_terms.get(&region).copied().unwrap_or_default())?;
            let is_whole = !matches!(store.db().state()?, State::Repaired | State::Repairing);
            for group in store.groups() {
                let region = group.region();
                let state = group.state();
                let last = group.applied_position();
                if region.id != control::REGION {
                    let members = group.raft().members();
                    let votes = |id| members.voters.contains(id) || members.voters_outgoing.contains(id);
                    replicas.push(Replica {
                        db: store.db().clone(),
                        range: KeyRange { start: region.start.clone(), end: region.end.clone() },
                        rank: Rank {
                            region_version: region.version,
                            is_whole,
                            last_term: last.term,
                            last_index: last.index,
                        },
                        members_version: region.members_version,
                        has_voter: region
                            .peers
                            .iter()
                            .any(|peer| votes(&peer.id) && ids.contains(&peer.store)),
                        tombstones: state.tombstones.clone(),
                        flush_locks: state.flushes.iter().flat_map(|of| of.locks.clone()).collect(),
                        last_flushes: std::array::from_fn(|space| last_flush(state, 1 << space)),
                        readable_from: state.readable_from,
                        outcomes_from: state.outcomes_from,
                    });
                } else if Some(last) > newest_control {
                    window = store.time_window()?;
                    map = control::map::regions(store.db())?;
                    newest_control = Some(last);
                }
            }
        }

        let parts = best_copies(&replicas);
        Self {
            outdated: outdated_ranges(&parts, &map, &ids),
            repaired: repaired_ranges(&parts, &replicas),
            parts,
            cluster,
            stores: ids,
            window,
            has_links: stores.iter().any(|store| store.cluster_version() >= LINKS_SINCE_VERSION),
            _locks: Vec::new(),
        }
        .with_committed_flushes()
    }

    /// Replaces the locks of flushes that have committed by their tombstones.
    fn with_committed_flushes(mut self) -> Result<Self> {
        for at in 0..self.parts.len() {
            let mut tombstones = Vec::new();
            for lock in self.parts[at].replica.iter().flat_map(|replica| &replica.flush_locks) {
                if let Some(FinalStatus::Committed(commit)) = self.status(&lock.primary, lock.start)? {
                    tombstones.extend(tombstones_of_flush(lock, commit));
                }
            }
            if let Some(replica) = &mut self.parts[at].replica {
                for (space, last) in replica.last_flushes.iter_mut().enumerate() {
                    let commits =
                        tombstones.iter().filter(|of| of.spaces >> space & 1 == 1).map(|of| of.commit);
                    *last = commits.fold(*last, u64::max);
                }
                replica.tombstones.append(&mut tombstones);
            }
        }
        Ok(self)
    }

    /// The key ranges of which no survivor has a copy.
    pub fn missing(&self) -> Vec<KeyRange> {
        let mut missing = Vec::new();
        for p in self.parts.iter().filter(|part| part.replica.is_none()) {
            push_range(&mut missing, &p.range);
        }
        missing
    }

    /// The replica that has the best copy of `key`.
    pub(super) fn replica_of(&self, key: &[u8]) -> Option<&Replica> {
        let after = self.parts.partition_point(|part| *part.range.start <= *key);
        self.parts.get(after.checked_sub(1)?)?.replica.as_ref()
    }
}

#[doc(hidden)]
impl Survivors {
    /// Whether keys of `range` are known to be missing, outdated or from a repaired directory.
    pub fn lacks_data_in(&self, range: &KeyRange) -> bool {
        self.missing()
            .iter()
            .chain(&self.outdated)
            .chain(&self.repaired)
            .any(|lost| lost.within(range).is_some())
    }

    /// Wall time minus cluster time.
    pub const fn clock_offset(&self) -> ClockOffset {
        ClockOffset(self.window.clock_offset_ms)
    }
}

/// A lock file, held in shared mode.
struct SharedLock(File);

impl Drop for SharedLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process holds a copy of the file, and so the lock, until its `exec`.
        let _ = self.0.unlock();
    }
}

/// Takes a shared lock on the lock file of a database, if it has one. That writes nothing.
fn share_lock(dir: &str) -> nokv_db::Result<Option<SharedLock>> {
    let path = join(dir, "LOCK");
    StdFs::new().probe_lock(&path).map_err(|error| match error.kind {
        IoErrorKind::WouldBlock => {
            Error::Locked { file: path.clone(), pid: u32::try_from(error.code).ok().filter(|pid| *pid != 0) }
        }
        _ => Error::io("open", &path, error),
    })?;
    let failed = |op, error: std::io::Error| {
        Error::io(op, &path, IoError { kind: IoErrorKind::Other, code: error.raw_os_error().unwrap_or(0) })
    };
    let file = match File::open(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(|error| failed("open", error))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(SharedLock(file))),
        Err(TryLockError::WouldBlock) => Err(Error::Locked { file: path, pid: None }),
        Err(TryLockError::Error(error)) => Err(failed("lock", error)),
    }
}

/// Opens a store as a restart would, which also completes an interrupted snapshot installation.
fn open_store(overlay: Overlay, dir: &str) -> Result<Store<Overlay>> {
    /// Level 0 may grow without limit, because compactions would copy the node's data into scratch files.
    const LEVEL0_TABLES: usize = 1 << 20;
    let options = Options {
        create_if_missing: false,
        background_threads: false,
        // The node's options raise this to their minimum.
        mem_table_bytes: 0,
        sealed_mem_tables_max: 1,
        block_cache_bytes: 32 << 20,
        bloom_cache_bytes: 16 << 20,
        open_files_max: 128,
        num_level_zero_tables: LEVEL0_TABLES,
        level0_stop_tables: LEVEL0_TABLES,
        ..Options::new(dir)
    };

    let db = Db::open_on(overlay, nokv_node::internal::database(options))?;
    db.engine().stop_merges();

    let identity = if db.cf(rows::FAMILY_NAME) == Some(rows::FAMILY) { rows::identity(&db)? } else { None };
    let Some(identity) = identity else {
        return Err(BackupError::Unfit(format!("{dir} is not the directory of a member of a cluster")));
    };

    // A disk that is known to be an older copy may not vote, but its data is as good as that of a lagging
    // node.
    trust_disks(&db)?;
    let options = ServerOptions::new(identity.store, ([127, 0, 0, 1], 0).into(), 1).store(String::new());
    Ok(Store::open(db, options)?)
}

/// Cuts the key space at all region boundaries, and gives each part to the covering replica of the highest
/// rank.
fn best_copies(replicas: &[Replica]) -> Vec<Part> {
    let bounds = replicas.iter().flat_map(|replica| [replica.range.start.clone(), replica.range.end.clone()]);
    let mut starts: Vec<Bytes> = bounds.chain([FIRST_KEY]).filter(|key| *key >= FIRST_KEY).collect();
    starts.sort_unstable();
    starts.dedup();
    let mut best: Vec<Option<usize>> = vec![None; starts.len()];
    for (index, replica) in replicas.iter().enumerate() {
        let first = starts.partition_point(|start| *start < replica.range.start);
        let covered = starts[first..].iter().take_while(|start| replica.range.contains(start));
        for (best, _) in best[first..].iter_mut().zip(covered) {
            if best.is_none_or(|best| replicas[best].rank < replica.rank) {
                *best = Some(index);
            }
        }
    }
    let mut chosen: Vec<(Bytes, Option<usize>)> = starts.into_iter().zip(best).collect();
    chosen.dedup_by_key(|(_, best)| *best);
    let ends = chosen.iter().skip(1).map(|(start, _)| start.clone()).chain([Bytes::new()]);
    let part = |((start, best), end): (&(Bytes, Option<usize>), Bytes)| Part {
        range: KeyRange { start: start.clone(), end },
        replica: best.map(|best| replicas[best].clone()),
    };
    chosen.iter().zip(ends).map(part).collect()
}

/// The ranges whose voters are all lost, according to their best copy or to a newer entry of the cluster's map.
fn outdated_ranges(parts: &[Part], map: &[Region], survivors: &[u64]) -> Vec<KeyRange> {
    let is_lost = |region: &&Region| region.peers.iter().all(|peer| !survivors.contains(&peer.store));
    let lost: Vec<&Region> = map.iter().filter(is_lost).collect();
    let mut outdated = Vec::new();
    for (range, replica) in parts.iter().filter_map(|part| Some((&part.range, part.replica.as_ref()?))) {
        if !replica.has_voter {
            push_range(&mut outdated, range);
            continue;
        }
        let epoch = (replica.rank.region_version, replica.members_version);
        for region in lost.iter().filter(|region| (region.version, region.members_version) > epoch) {
            if let Some(moved) =
                range.within(&KeyRange { start: region.start.clone(), end: region.end.clone() })
            {
                push_range(&mut outdated, &moved);
            }
        }
    }
    outdated
}

/// The ranges that come from a repaired directory, or of which one has a later state than the chosen copy.
fn repaired_ranges(parts: &[Part], replicas: &[Replica]) -> Vec<KeyRange> {
    let repaired: Vec<&Replica> = replicas.iter().filter(|replica| !replica.rank.is_whole).collect();
    let mut ranges = Vec::new();
    for (range, chosen) in parts.iter().filter_map(|part| Some((&part.range, part.replica.as_ref()?))) {
        let is_ahead = |other: &&Replica| {
            other.rank.recency() > chosen.rank.recency() && other.range.within(range).is_some()
        };
        if !chosen.rank.is_whole || repaired.iter().any(is_ahead) {
            push_range(&mut ranges, range);
        }
    }
    ranges
}
