//! Store recovery: combines the flushed metadata rows with the replayed Raft log.
//!
//! | found | result |
//! |---|---|
//! | a hard state in both the row and the log | the higher term wins; for equal terms, the log wins |
//! | log entries above the applied index | they form the tail of the Raft log |
//! | log entries up to the applied index | they stay on disk for lagging followers; only their terms are loaded |
//! | log entries of another generation | ignored, because a snapshot replaced them |
//! | a commit index above the applied index | those entries are applied first, so that splits from before the crash are redone |
//! | a state row with `installing` set | the received snapshot is installed first |

use std::collections::BTreeMap;

use nokv_db::{Db, Error, MemIndex, RecordKind, Result, Seq, Vfs};
use nokv_proto::Message;
use nokv_proto::features::OLDEST_VERSION;
use nokv_proto::v1::{AppliedState, PeerState, RaftEntry, RaftRecord, RaftVote, StoredMarks};

use crate::group::control;
use crate::group::raft::{HardState, LogPosition, Start, Terms};
use crate::log_retention::LogRetention;
use crate::planted::{self, Bug};
use crate::rows::{self, Stored};
use crate::snapshot::{self, Install};
use crate::store::network::addresses::AddressBook;
use crate::store::network::contacts::Contacts;
use crate::store::network::directory::Directory;
use crate::store::raft_log::log::LogQueue;
use crate::store::raft_log::log_index::LogIndex;
use crate::store::raft_log::sync_counters::{self, SyncCounters};
use crate::store::replicas::absent::AbsentReplicas;
use crate::store::replicas::removal::last_known;
use crate::store::replicas::snapshot_table::SnapshotTable;
use crate::store::reporting::reports::Reports;
use crate::store::{CLUSTER_VERSION, Store, StoreOptions};

/// One replica's Raft state, as replayed from the log.
#[derive(Debug, Default)]
pub(in crate::store) struct ReplayedLog {
    generation: u64,
    applied: u64,
    /// The terms of all entries.
    terms: Terms,
    /// The entries above `applied`.
    pub entries: Vec<RaftEntry>,
    pub vote: Option<RaftVote>,
    pub commit: u64,
}

impl ReplayedLog {
    /// Returns the state of a replica that has voted but has no entries.
    pub fn of_vote(vote: RaftVote) -> Self {
        Self { vote: Some(vote), ..Self::default() }
    }

    /// Replays one record of entries, which replaces the existing entries from its first index on. As an
    /// exception, later entries are kept if the record's last entry matches the existing one: log cleanup
    /// rewrites entries in several records, and a crash may interrupt it.
    fn take(&mut self, record: RaftRecord) {
        if record.generation != self.generation && !planted::is(Bug::OldLogJoinsSnapshot) {
            return;
        }
        let (Some(first), Some(last)) = (record.entries.first(), record.entries.last()) else { return };

        let position = |entry: &RaftEntry| LogPosition { term: entry.term, index: entry.index };
        let behind = self.terms.contains(position(last)).then(|| {
            let at = self.entries.partition_point(|entry| entry.index <= last.index);
            (self.terms.clone(), self.entries.split_off(at))
        });

        self.entries.truncate(self.entries.partition_point(|entry| entry.index < first.index));
        let before = LogPosition { term: record.previous_term, index: first.index.saturating_sub(1) };
        // A gap in the entry indexes means that the Raft log was compacted up to this record, so the entries
        // before the gap are no longer needed.
        if self.terms.get(before.index).is_none() {
            self.entries.clear();
            self.terms = Terms::new(if before.term == 0 { position(first) } else { before });
        }

        for entry in &record.entries {
            self.terms.push(position(entry));
        }
        self.entries.extend(record.entries.into_iter().filter(|entry| entry.index > self.applied));
        if let Some((terms, entries)) = behind {
            self.terms.extend(&terms);
            self.entries.extend(entries);
        }
    }
}

/// Replays the shared log, and returns each peer's Raft state and the sync counters. `flushed` has the
/// generation and the applied index of each known peer.
fn replay<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    flushed: &BTreeMap<u64, (u64, u64)>,
    index: &mut LogIndex,
    log: &mut LogRetention,
) -> Result<(BTreeMap<u64, ReplayedLog>, StoredMarks)> {
    let mut sync_counters = sync_counters::Replayed::default();
    let mut logged: BTreeMap<u64, ReplayedLog> = BTreeMap::new();
    db.wal().replay_all(|peer, kind, at, bytes| {
        let damaged = |_| Error::corrupt(format!("log segment {}", at.segment), at.offset, "a Raft record");
        if peer == sync_counters::PEER {
            sync_counters.add(StoredMarks::decode(bytes).map_err(damaged)?);
            log.stored(peer, at, None, true);
            return Ok(());
        }

        let (generation, applied) = flushed.get(&peer).copied().unwrap_or_default();
        let of_peer = logged.entry(peer).or_insert_with(|| ReplayedLog {
            generation,
            applied,
            ..ReplayedLog::default()
        });

        match kind {
            RecordKind::RaftState => {
                let vote = RaftVote::decode(bytes).map_err(damaged)?;
                if vote.gone {
                    logged.remove(&peer);
                    log.forget(peer);
                    return Ok(());
                }
                let commit = if planted::is(Bug::StepsAreForgotten) { 0 } else { vote.commit };
                of_peer.commit = of_peer.commit.max(commit);
                of_peer.vote = Some(RaftVote { commit: 0, ..vote });
                log.stored(peer, at, None, true);
            }
            RecordKind::RaftEntries => {
                let record = RaftRecord::decode(bytes).map_err(damaged)?;
                if record.generation == generation
                    && let (Some(first), Some(last)) = (record.entries.first(), record.entries.last())
                {
                    index.add(peer, at, (first.index, last.index), bytes.len());
                    log.stored(peer, at, Some(last.index).filter(|last| *last > applied), false);
                }
                of_peer.take(record);
            }
            _ => {}
        }
        Ok(())
    })?;

    Ok((logged, sync_counters.finish()))
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Opens and recovers the store in `db`. An empty database becomes a store that belongs to no cluster
    /// yet.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the database belongs to another store or to no cluster store.
    /// [`Error::Corrupt`] if it is damaged: the store is then lost, and its replicas must be rebuilt
    /// elsewhere. The engine's error if I/O fails.
    pub fn open(db: Db<V, I>, mut options: StoreOptions) -> Result<Self> {
        let Stored { identity, mut peers, disks, removed } = rows::load(&db)?;
        if options.id == 0 {
            options.id = match identity {
                Some(identity) => identity.store,
                None => rows::founder_vote(&db)?.assigned_id,
            };
        }

        if let Some(identity) = &identity {
            if !(rows::FORM..=CLUSTER_VERSION).contains(&identity.form) {
                let what = format!("cluster data format {}", identity.form);
                return Err(Error::Unsupported { what, file: db.engine().dir().to_owned() });
            }
            if identity.store != options.id {
                let what = format!("this is the disk of node {}, not of node {}", identity.store, options.id);
                return Err(Error::InvalidArgument(what));
            }
        }

        let cluster_version = identity.map_or(OLDEST_VERSION, |identity| identity.form);
        db.engine().set_host_reserve(options.reserve_bytes);

        let mut log = LogRetention::default();
        let mut index = LogIndex::default();
        let alive = peers.iter().map(|(state, applied)| (peer_of(state), (state.generation, applied.index)));
        let flushed = removed.iter().map(|removed| (removed.peer, (0, u64::MAX))).chain(alive).collect();
        let (mut logged, sync_counters) = replay(&db, &flushed, &mut index, &mut log)?;
        if sync_counters.lost > 0 {
            return Err(sync_counters::refusal(options.id, sync_counters.lost));
        }
        if db.engine().flushed_seq().0 < sync_counters.flushed && !planted::is(Bug::LostTablesGoUnseen) {
            return Err(Error::corrupt("the manifest", 0, "it lacks tables that the log records as flushed"));
        }

        // ORDER: finish interrupted installations before the sweep removes their snapshot files.
        for (state, applied) in peers.iter_mut().filter(|(state, _)| state.installing != 0) {
            let of_peer = logged.entry(peer_of(state)).or_default();
            let vote = newer(applied.vote.unwrap_or_default(), of_peer.vote);
            (*state, *applied) = Install::new(db.clone(), state.clone(), state.installing, vote).run()?;
        }
        snapshot::sweep(&db)?;

        let mut store = Self {
            identity,
            cluster_version,
            fence: identity.and_then(|identity| identity.fence).unwrap_or_default(),
            ticks: 0,
            settings: crate::store::settings::StoreSettings::new(&options),
            groups: Default::default(),
            absent: AbsentReplicas::new(&removed),
            run_queue: Default::default(),
            log: LogQueue::new(log, index, SyncCounters::new(options.id, options.seed, sync_counters)),
            snapshots: SnapshotTable::new(options.seed),
            directory: Directory::new(AddressBook::open(&db, &options)?, &disks),
            contacts: Contacts::new(options.seed),
            reports: Reports::new(),
            clock: Default::default(),
            marks: Default::default(),
            terms: Default::default(),
            feeds: Default::default(),
            stamps: Default::default(),
            health: Default::default(),
            space: Default::default(),
            erasing: None,
            resources: Default::default(),
            lifecycle: Default::default(),
            activity: Default::default(),
            utilization: Default::default(),
            options,
            db,
        };

        for (state, applied) in peers {
            let of_peer = logged.remove(&peer_of(&state)).unwrap_or_default();
            store.restart_group(state, &applied, of_peer)?;
        }
        store.absent.recover(logged, &mut store.log.retention);
        store.clock.raise_limit(control::time_limit(&store.db)?);
        Ok(store)
    }

    fn restart_group(&mut self, state: PeerState, row: &AppliedState, logged: ReplayedLog) -> Result<()> {
        let peer = peer_of(&state);
        let applied = LogPosition { term: row.term, index: row.index };
        let stored = row.vote.unwrap_or_default();
        let vote = newer(stored, logged.vote);
        // The replica's applied state was read from an SSTable, since memtables do not survive a restart, so
        // report it to the Raft log as already flushed.
        self.log.retention.applied(peer, Seq(0), applied.index, vote == stored);

        let commit = logged.commit.max(applied.index);
        let ReplayedLog { entries, terms, .. } = logged;
        let commit = last_known(commit, &entries, applied.index);
        let start = Start {
            id: peer,
            members: state.members.clone().unwrap_or_default(),
            hard: HardState { term: vote.term, vote: vote.vote, commit },
            applied,
            before: applied,
            entries,
            options: self.options.raft.clone(),
            seed: self.options.seed,
        };

        let region = state.region.as_ref().map_or(0, |region| region.id);
        self.start_group(state, applied, start)?;
        if let Some(group) = self.groups.get_mut(&region) {
            group.raft_mut().recover_log(terms);
        }
        Ok(())
    }
}

fn peer_of(state: &PeerState) -> u64 {
    state.peer.as_ref().map_or(0, |peer| peer.id)
}

/// Returns the more recent of a replica's two stored hard states.
fn newer(row: RaftVote, log: Option<RaftVote>) -> RaftVote {
    log.filter(|log| log.term >= row.term).unwrap_or(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(entries: &[(u64, u64)]) -> RaftRecord {
        let entry = |&(term, index): &(u64, u64)| RaftEntry { term, index, ..RaftEntry::default() };
        RaftRecord { entries: entries.iter().map(entry).collect(), ..RaftRecord::default() }
    }

    /// Also checks that each applied index gives the same terms, and loads exactly the entries above it.
    fn replayed(records: &[&[(u64, u64)]]) -> Vec<(u64, u64)> {
        let replay = |applied| {
            let mut logged = ReplayedLog { applied, ..ReplayedLog::default() };
            records.iter().for_each(|entries| logged.take(record(entries)));
            let all: Vec<_> = (0..10).filter_map(|index| Some((logged.terms.get(index)?, index))).collect();
            let loaded = logged.entries.iter().map(|entry| (entry.term, entry.index));
            assert!(loaded.eq(all.iter().copied().filter(|(_, index)| *index > applied)), "{logged:?}");
            all
        };
        (1..10).for_each(|applied| assert_eq!(replay(applied), replay(0)));
        replay(0)
    }

    #[test]
    fn replay_recovers_the_term_before_the_first_record() {
        let mut logged = ReplayedLog::default();
        logged.take(RaftRecord { previous_term: 2, ..record(&[(3, 7)]) });
        assert_eq!([5, 6, 7, 8].map(|index| logged.terms.get(index)), [None, Some(2), Some(3), None]);
    }

    #[test]
    fn replaying_an_overwritten_index_truncates_the_entries_after_it() {
        assert_eq!(replayed(&[&[(1, 4), (1, 5), (1, 6)], &[(2, 5)]]), [(1, 4), (2, 5)]);
        assert_eq!(replayed(&[&[(1, 4)], &[(1, 9)]]), [(1, 9)]);
    }

    #[test]
    fn a_crash_while_entries_are_written_again_loses_none() {
        let old: &[(u64, u64)] = &[(1, 4), (1, 5), (2, 6), (2, 7)];
        assert_eq!(replayed(&[old, &old[..2]]), old);
        assert_eq!(replayed(&[old, &old[..2], &old[2..]]), old);
        // The first entries exist only in a rewritten record, because their original WAL segment was deleted.
        // Replay still restores the whole log.
        assert_eq!(replayed(&[&old[2..], &old[..3]]), old);
    }
}
