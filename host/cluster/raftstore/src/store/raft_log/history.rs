//! A replica's entries in the shared log, for the continuation of a [snapshot](crate::snapshot).
//!
//! It pins no segment, so a read can fail at any time.

use nokv_db::{Db, Error, MemIndex, Result, Vfs};
use nokv_proto::v1::RaftEntry;

use super::log_index::{LogIndex, Span};
use super::log_reads::read_span;
use crate::group::Group;
use crate::group::raft::{LogPosition, Terms};

/// A new leader that has a quorum learns the commit index within this many ticks.
const NEW_LEADER_TICKS: u64 = 40;

/// Where the entries of one replica are. It can be read on any thread.
pub(crate) struct History {
    peer: u64,
    generation: u64,
    terms: Terms,
    spans: Vec<Span>,
    /// Whether the replica may soon have applied more of its log, without the receiver of the snapshot.
    pub is_catching_up: bool,
}

impl History {
    pub(in crate::store) fn of(group: &Group, index: &LogIndex) -> Self {
        Self {
            peer: group.peer(),
            generation: group.state().generation,
            terms: group.raft().terms().clone(),
            spans: index.spans(group.peer(), group.raft().first_index()).copied().collect(),
            is_catching_up: group.has_unapplied() || group.ticks_as_leader() < NEW_LEADER_TICKS,
        }
    }

    /// Returns whether the log has this entry, or begins right after it.
    pub fn contains(&self, at: LogPosition) -> bool {
        self.terms.contains(at)
    }

    fn spans_after(&self, index: u64) -> impl Iterator<Item = &Span> {
        self.spans.iter().filter(move |span| span.high > index)
    }

    /// The size of the entries after `index`, rounded up to whole spans.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.spans_after(index).map(|span| span.bytes).sum()
    }

    /// Passes the entries after index `after`, up to `last`, to `take`. All of them must be committed.
    pub fn read<V: Vfs, I: MemIndex>(
        &self,
        db: &Db<V, I>,
        after: u64,
        last: u64,
        mut take: impl FnMut(RaftEntry) -> Result<()>,
    ) -> Result<()> {
        let mut next = after + 1;
        for span in self.spans_after(after) {
            if next > last {
                break;
            }
            // `take` may wait for the network, so it is not called during the read.
            let mut entries = Vec::new();
            read_span(db, self.peer, self.generation, span, |entry| entries.push(entry))?;

            // The disk also holds overwritten entries and copies. A term and an index identify an entry.
            for entry in entries {
                if entry.index == next
                    && next <= last
                    && self.contains(LogPosition { term: entry.term, index: next })
                {
                    take(entry)?;
                    next += 1;
                }
            }
        }
        if next > last { Ok(()) } else { Err(Error::Busy("the Raft log lacks an entry")) }
    }
}
