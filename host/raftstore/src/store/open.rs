//! Store recovery: combines the flushed metadata rows with the replayed Raft log.
//!
//! | found | result |
//! |---|---|
//! | a hard state in both the row and the log | the higher term wins; for equal terms, the log wins |
//! | log entries above the applied index | they form the tail of the Raft log |
//! | log entries of another generation | ignored, because a snapshot replaced them |
//! | a commit index above the applied index | those entries are applied first, so that splits from before the crash are redone |
//! | a state row with `installing` set | the received snapshot is installed first |

use std::collections::BTreeMap;

use nokv_db::{Db, Error, MemIndex, RecordKind, Result, Seq, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{AppliedState, PeerState, RaftEntry, RaftRecord, RaftVote, StoredMarks};

use super::absent::AbsentReplicas;
use super::addresses::AddressBook;
use super::contacts::Contacts;
use super::directory::Directory;
use super::log::LogQueue;
use super::removal::last_known;
use super::reports::Reports;
use super::snapshot_table::SnapshotTable;
use super::sync_counters::{self, SyncCounters};
use super::{CLUSTER_VERSION, Store, StoreOptions};
use crate::group::control;
use crate::group::raft::{HardState, LogPosition, Start};
use crate::log_retention::LogRetention;
use crate::planted::{self, Bug};
use crate::rows::{self, Stored};
use crate::snapshot::{self, Install};

/// One replica's Raft state, as replayed from the log.
#[derive(Debug, Default)]
pub(super) struct ReplayedLog {
    generation: u64,
    pub entries: Vec<RaftEntry>,
    pub vote: Option<RaftVote>,
    pub commit: u64,
}

impl ReplayedLog {
    /// Returns the state of a replica that has voted but has no entries.
    pub fn of_vote(vote: RaftVote) -> Self {
        Self { vote: Some(vote), ..Self::default() }
    }

    /// Replays one record of entries, which replaces the existing entries from its first index on. As an exception,
    /// later entries are kept if the record's last entry matches the existing one: log cleanup rewrites entries in
    /// several records, and a crash may interrupt it.
    fn take(&mut self, record: RaftRecord) {
        if record.generation != self.generation && !planted::is(Bug::OldLogJoinsSnapshot) {
            return;
        }
        let mut behind = Vec::new();
        if let (Some(first), Some(last)) = (record.entries.first(), record.entries.last()) {
            let at = self.entries.partition_point(|entry| entry.index <= last.index);
            let position = |entry: &RaftEntry| (entry.term, entry.index);
            if at > 0 && position(&self.entries[at - 1]) == position(last) {
                behind = self.entries.split_off(at);
            }
            let keep = self.entries.partition_point(|entry| entry.index < first.index);
            self.entries.truncate(keep);
            // A gap in the entry indexes means that the Raft log was compacted up to this record, so the entries before
            // the gap are no longer needed.
            if self.entries.last().is_some_and(|last| last.index + 1 != first.index) {
                self.entries.clear();
            }
        }
        self.entries.extend(record.entries);
        self.entries.append(&mut behind);
    }

    /// Returns the position just before the usable part of the log, and the entries after it.
    pub fn log_of(self, applied: LogPosition) -> (LogPosition, Vec<RaftEntry>) {
        let mut entries = self.entries;
        // Unless the log contains the applied entry, entries at or below the applied index may be stale, so keep only
        // later ones.
        let is_joined =
            entries.iter().any(|entry| (entry.term, entry.index) == (applied.term, applied.index));
        if !is_joined {
            entries.retain(|entry| entry.index > applied.index);
            return (applied, entries);
        }
        let first = entries.remove(0);
        (LogPosition { term: first.term, index: first.index }, entries)
    }
}

fn replay<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    generations: &BTreeMap<u64, u64>,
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
        let generation = generations.get(&peer).copied().unwrap_or_default();
        let of_peer =
            logged.entry(peer).or_insert_with(|| ReplayedLog { generation, ..ReplayedLog::default() });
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
                if record.generation == generation {
                    log.stored(peer, at, record.entries.last().map(|entry| entry.index), false);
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
    /// Opens and recovers the store in `db`. An empty database becomes a store that belongs to no cluster yet.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the database belongs to another store or to no cluster store. [`Error::Corrupt`]
    /// if it is damaged: the store is then lost, and its replicas must be rebuilt elsewhere. The engine's error if I/O
    /// fails.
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
                let what =
                    format!("this is the disk of store {}, not of store {}", identity.store, options.id);
                return Err(Error::InvalidArgument(what));
            }
        }
        let mut log = LogRetention::default();
        let generations = peers.iter().map(|(state, _)| (peer_of(state), state.generation)).collect();
        let (mut logged, sync_counters) = replay(&db, &generations, &mut log)?;
        if sync_counters.lost > 0 {
            return Err(sync_counters::refusal(options.id, sync_counters.lost));
        }
        if db.engine().flushed_seq().0 < sync_counters.flushed && !planted::is(Bug::LostTablesGoUnseen) {
            return Err(Error::corrupt("the manifest", 0, "it lacks tables that the log records as flushed"));
        }
        for (state, applied) in peers.iter_mut().filter(|(state, _)| state.installing != 0) {
            let of_peer = logged.entry(peer_of(state)).or_default();
            let vote = newer(applied.vote.unwrap_or_default(), of_peer.vote);
            (*state, *applied) = Install::new(db.clone(), state.clone(), state.installing, vote).run()?;
        }
        snapshot::sweep(&db)?;
        let mut store = Self {
            identity,
            cluster_version: identity.map_or(rows::FORM, |identity| identity.form),
            ticks: 0,
            settings: super::settings::StoreSettings::new(&options),
            groups: Default::default(),
            absent: AbsentReplicas::new(&removed),
            run_queue: Default::default(),
            log: LogQueue::new(log, SyncCounters::new(options.id, options.seed, sync_counters)),
            snapshots: SnapshotTable::new(options.seed),
            directory: Directory::new(AddressBook::open(&db, &options)?, &disks),
            contacts: Contacts::new(options.seed),
            reports: Reports::new(),
            clock: Default::default(),
            health: Default::default(),
            space: Default::default(),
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
        let (peer, applied) = (peer_of(&state), LogPosition { term: row.term, index: row.index });
        let stored = row.vote.unwrap_or_default();
        let vote = newer(stored, logged.vote);
        // The replica's applied state was read from an SSTable, since memtables do not survive a restart, so report it
        // to the Raft log as already flushed.
        self.log.retention.applied(peer, Seq(0), applied.index, vote == stored);
        let commit = logged.commit.max(applied.index);
        let (before, entries) = logged.log_of(applied);
        let commit = last_known(commit, &entries, applied.index);
        let start = Start {
            id: peer,
            members: state.members.clone().unwrap_or_default(),
            hard: HardState { term: vote.term, vote: vote.vote, commit },
            applied,
            before,
            entries,
            options: self.options.raft.clone(),
            seed: self.options.seed,
        };
        self.start_group(state, applied, start)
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
        RaftRecord { generation: 0, entries: entries.iter().map(entry).collect() }
    }

    fn replayed(records: &[&[(u64, u64)]]) -> Vec<(u64, u64)> {
        let mut logged = ReplayedLog::default();
        records.iter().for_each(|entries| logged.take(record(entries)));
        logged.entries.iter().map(|entry| (entry.term, entry.index)).collect()
    }

    #[test]
    fn a_later_entry_replaces_all_behind_it() {
        assert_eq!(replayed(&[&[(1, 4), (1, 5), (1, 6)], &[(2, 5)]]), [(1, 4), (2, 5)]);
        assert_eq!(replayed(&[&[(1, 4)], &[(1, 9)]]), [(1, 9)]);
    }

    #[test]
    fn a_crash_while_entries_are_written_again_loses_none() {
        let old: &[(u64, u64)] = &[(1, 4), (1, 5), (2, 6), (2, 7)];
        assert_eq!(replayed(&[old, &old[..2]]), old);
        assert_eq!(replayed(&[old, &old[..2], &old[2..]]), old);
        // The first entries exist only in a rewritten record, because their original WAL segment was deleted. Replay
        // still restores the whole log.
        assert_eq!(replayed(&[&old[2..], &old[..3]]), old);
    }
}
