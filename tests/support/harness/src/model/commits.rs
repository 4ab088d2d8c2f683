//! Tracks commits, and decides what a crash may leave of them.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_db::{CfId, Error, MemIndex, Result, Seq, Version, Vfs};

use super::run::Run;

/// An operation of a commit.
#[derive(Clone)]
pub(super) enum Change {
    Put { version: Version, meta: u8, expires_at: u64, value: Arc<[u8]> },
    Delete(Version),
    Purge(Version),
    Range(Vec<u8>),
}

pub(super) type Changes = Vec<(CfId, Vec<u8>, Change)>;

/// How a commit is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Logged,
    Synced,
    Unlogged,
    /// Durably, and possibly as tables. The engine then chooses the seqs of its operations.
    Bulk,
}

/// What is known about the commits since the last open.
#[derive(Default)]
pub(super) struct Commits {
    /// Logged writes up to this seq survive a power cut.
    pub(super) synced: Arc<AtomicU64>,
    /// All writes up to this seq are in tables.
    pub(super) flushed: Seq,
    /// The seq that the last repair took, also before this open. It has no write to flush.
    pub(super) repaired: Seq,
    /// The batches without a log record.
    pub(super) unlogged: Vec<RangeInclusive<Seq>>,
    /// The commits of several operations.
    pub(super) groups: Vec<RangeInclusive<Seq>>,
    /// A commit whose outcome is unknown.
    pub(super) in_doubt: Option<(Changes, Route)>,
}

impl Commits {
    /// The first batch that may be neither logged nor flushed.
    pub(super) fn first_unflushed(&self) -> Option<&RangeInclusive<Seq>> {
        self.unlogged.iter().find(|batch| *batch.start() > self.flushed)
    }

    /// No crash undoes a write up to this seq.
    pub(super) fn settled(&self) -> Seq {
        let logged = self.first_unflushed().map_or(u64::MAX, |batch| batch.start().0 - 1);
        Seq(self.synced.load(Ordering::SeqCst).min(logged))
    }

    pub(super) fn assert_between_commits(&self, seq: Seq) {
        let split = self.groups.iter().find(|group| (*group.start()..*group.end()).contains(&seq));
        assert_eq!(split, None, "the state at {seq} has a part of a commit");
    }
}

impl<V: Vfs, I: MemIndex> Run<V, I> {
    /// Takes the database's answer to a commit, which is its last seq. Any error but one means that nothing
    /// was written.
    pub(super) fn committed(&mut self, answer: Result<Seq>, changes: Changes, route: Route) -> Result<()> {
        match answer {
            Ok(last) => self.record(last, changes, route),
            Err(Error::OutcomeUnknown(_)) => self.commits.in_doubt = Some((changes, route)),
            Err(_) => {}
        }
        if answer.is_ok() && matches!(route, Route::Synced | Route::Bulk) {
            self.synced();
        }
        answer.map(drop)
    }

    pub(super) fn record(&mut self, last: Seq, changes: Changes, route: Route) {
        let seqs = Seq(self.model.seq().0 + 1)..=last;
        for (cf, key, change) in changes {
            if route == Route::Bulk {
                let seq = if matches!(change, Change::Range(_)) { seqs.start() } else { seqs.end() };
                self.model.rewind(Seq(seq.0 - 1));
            }
            match change {
                Change::Put { version, meta, expires_at, value } => {
                    self.model.put(cf, &key, version, meta, expires_at, value);
                }
                Change::Delete(version) => self.model.delete(cf, &key, version),
                Change::Purge(version) => self.model.purge(cf, &key, version),
                Change::Range(end) => self.model.delete_range(cf, &key, &end),
            }
        }
        assert!(!seqs.is_empty() && last == self.model.seq(), "{seqs:?} should end at {}", self.model.seq());
        match route {
            Route::Unlogged => self.commits.unlogged.push(seqs.clone()),
            Route::Bulk => self.model.add_bulk(seqs.clone()),
            Route::Logged | Route::Synced => {}
        }
        self.commits.groups.push(seqs);
    }

    pub(super) fn synced(&self) {
        self.commits.synced.store(self.model.seq().0, Ordering::SeqCst);
    }

    /// Without `manifest_sync`, a power cut can still undo the flush.
    pub(super) fn flushed(&mut self) {
        if self.db().options().manifest_sync && self.model.seq() != self.commits.repaired {
            self.commits.flushed = self.model.seq();
            self.synced();
        }
    }
}
