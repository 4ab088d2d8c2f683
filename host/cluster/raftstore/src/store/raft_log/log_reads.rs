//! Reads entries for lagging followers from the shared log, on the read pool.
//!
//! 1. A region has one read at a time, and the regions take turns.
//! 2. A read pins no segment. If it fails, the log is released through the failed span, and the followers
//!    that need that part get a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;

use nokv_db::{Db, Error, MemIndex, RecordKind, Result, Vfs};
use nokv_proto::Message;
use nokv_proto::v1::{RaftEntry, RaftRecord};

use super::log_index::Span;
use crate::group::background::Slot;
use crate::group::raft::Fetch;
use crate::group::{ColdRead, ColdReadId};
use crate::store::Store;

/// The maximum number of a store's appends that are being read from the disk or are unacknowledged.
pub(crate) const FETCHES_MAX: usize = 12;
/// The maximum size of such an append in bytes, unless it is a single entry.
const FETCH_BYTES_MAX: u64 = 1 << 20;

enum Outcome {
    Fetched(Fetch),
    /// The highest index of the span that could not be read, and why.
    Failed(u64, Error),
}

#[derive(Default)]
pub(in crate::store) struct LogReads {
    /// The regions that want a read.
    pub waiting: BTreeSet<u64>,
    /// The region whose turn was last.
    last: u64,
    /// The unfinished reads by region, each with the peer id of the leader.
    running: BTreeMap<u64, (u64, Slot<Outcome>)>,
    /// The regions whose appends may be unacknowledged.
    sending: BTreeSet<u64>,
}

impl LogReads {
    fn next_waiting(&mut self) -> Option<u64> {
        self.last = *self.waiting.range(self.last + 1..).next().or(self.waiting.first())?;
        self.waiting.take(&self.last)
    }
}

/// Passes the entries that a replica has in `span` to `take`, in the order of the shared log.
pub(super) fn read_span<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    peer: u64,
    generation: u64,
    span: &Span,
    mut take: impl FnMut(RaftEntry),
) -> Result<()> {
    db.engine().read_typed(span.from, span.last_offset, &mut |group, kind, at, bytes| {
        if (group, kind) == (peer, RecordKind::RaftEntries) {
            let record = RaftRecord::decode(bytes).map_err(|_| {
                Error::corrupt(format!("log segment {}", at.segment), at.offset, "a Raft record")
            })?;
            if record.generation == generation {
                record.entries.into_iter().for_each(&mut take);
            }
        }
        Ok(())
    })
}

/// Offers `fetch` the entries that a replica has in `spans`.
fn read<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    peer: u64,
    generation: u64,
    spans: &[Span],
    mut fetch: Fetch,
) -> Outcome {
    for span in spans {
        if let Err(error) = read_span(db, peer, generation, span, |entry| fetch.offer(entry)) {
            return Outcome::Failed(span.high, error);
        }
        if fetch.is_complete() {
            break;
        }
    }
    Outcome::Fetched(fetch)
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Starts the reads that leaders want, as far as the limit allows.
    pub(in crate::store) fn start_log_reads(&mut self) {
        let mut count = self.log.reads.running.len();
        self.log.reads.sending.retain(|region| {
            let appends = self.groups.get(region).map_or(0, |group| group.raft().fetched_in_flight());
            count += appends;
            appends > 0
        });
        while count < FETCHES_MAX
            && let Some(region) = self.log.reads.next_waiting()
        {
            let Some(job) = self.new_log_read(region) else { continue };
            count += 1;
            if let Some(pool) = self.resources.read_pool() {
                pool.jobs().push(job);
            } else {
                job.run();
                self.log_read_ended(region);
            }
        }
    }

    fn new_log_read(&mut self, region: u64) -> Option<ColdRead> {
        if self.log.reads.running.contains_key(&region) {
            return None;
        }
        let group = self.groups.get(&region)?;
        let bytes_max = self.options.raft.message_bytes_max.min(FETCH_BYTES_MAX);
        let fetch = group.raft().fetch(group.raft().member_to_fetch_for()?, bytes_max)?;
        let db = self.db.clone();
        let peer = group.peer();
        let generation = group.state().generation;
        let spans = self.log.index.find(peer, fetch.next());
        let (own, slot) = Slot::pair();
        let previous = self.log.reads.running.insert(region, (peer, own));
        debug_assert!(previous.is_none(), "a region has one read at a time (invariant 1)");
        let job = Box::new(move || slot.fill(Ok(read(&db, peer, generation, &spans, fetch))));
        Some(ColdRead { id: ColdReadId::of_log(region), job })
    }

    pub(in crate::store) fn log_read_ended(&mut self, region: u64) {
        let Some((peer, mut slot)) = self.log.reads.running.remove(&region) else { return };
        let runs = self.wake(region);
        let Some(group) = self.groups.get_mut(&region).filter(|group| runs && group.peer() == peer) else {
            return;
        };
        let outcome = match slot.poll() {
            Poll::Ready(Some(Ok(outcome))) => outcome,
            // The job was dropped or has panicked, so its span is unknown.
            _ => Outcome::Failed(u64::MAX, Error::Closed),
        };
        match outcome {
            Outcome::Fetched(fetch) => {
                group.raft_mut().send_fetched(fetch);
                self.log.reads.sending.insert(region);
            }
            Outcome::Failed(up_to, error) => {
                tracing::error!(region, up_to, %error, "failed to read the Raft log: lagging replicas get a snapshot");
                group.raft_mut().release_log(up_to);
            }
        }
    }
}
