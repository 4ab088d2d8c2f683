//! The Raft stage: each group with work handles its inputs and proposes, and its Ready becomes messages and
//! log records.

use nokv_db::core::formats::versions::CLUSTER_STEP;
use nokv_db::{Db, MemIndex, Result, Vfs};
use nokv_proto::v1::{GroupMessage, Peer, PeerTerm, RaftEntry, RaftEntryKind, RaftMessage, RaftVote};

use super::workers::{Stage, Workers, run_stage};
use crate::group::raft::{LogProgress, Work};
use crate::group::reads::confirm::Question;
use crate::group::{Group, Now, control};
use crate::store::network::directory::Directory;
use crate::store::network::raft_batch::range_for;
use crate::store::raft_log::log::Record;
use crate::store::reads::confirm::Questions;
use crate::store::shared::Shared;
use crate::store::{Outbox, Store};

struct RaftStage<'a, V: Vfs, I: MemIndex> {
    shared: Shared<'a, V, I>,
    /// The time for the control region's proposals, whose wall clock is corrected.
    control_now: Now,
    directory: &'a Directory,
    questions: &'a Questions,
    log: LogProgress,
    /// The id of the ReadIndex requests that followers send in this iteration.
    read_index_id: u64,
}

#[derive(Default)]
struct Output {
    messages: Vec<GroupMessage>,
    /// Snapshot messages, which the coordinator sends with their data.
    snapshots: Vec<GroupMessage>,
    /// ReadIndex questions, each with the id of the store to ask.
    questions: Vec<(u64, Question)>,
    records: Vec<Record>,
    /// The regions whose terms have changed.
    terms: Vec<(u64, PeerTerm)>,
    /// True if a group waits for the next log batch.
    needs_batch: bool,
    /// The Readies that begin with a received snapshot, by region.
    installs: Vec<(u64, Work)>,
    /// The regions that were run, each with whether it had a Ready or completed a ReadIndex round.
    active: Vec<(u64, bool)>,
    /// The regions to run again after the log batch in flight, or after the next if there is none.
    waiting: Vec<u64>,
    /// The regions with a follower that waits for entries from the disk.
    fetching: Vec<u64>,
    elections: u64,
    /// The elections that replace a silent leader.
    failovers: u64,
}

impl<V: Vfs, I: MemIndex> Stage for RaftStage<'_, V, I> {
    type Output = Output;

    fn step(&self, groups: &mut [Box<Group>], output: &mut Output) -> Result<usize> {
        let group = &mut *groups[0];
        let region = group.region().id;
        let mut ctx = self.shared.context();

        let messages = group.stored_up_to(self.log.durable);
        self.send(group, messages, output);
        group.drain_inbox(&ctx)?;
        if group.transfer_target().is_some_and(|store| self.shared.health.is_stopping(store)) {
            group.abort_transfer();
        }

        if region == control::REGION {
            ctx.now = self.control_now;
        }
        group.propose(&ctx, self.log)?;
        group.take_questions(|store| self.questions.delay(store), &mut output.questions);
        group.request_read_index(|| self.read_index_id);
        send_notes(group, &mut output.messages);

        output.terms.extend(group.take_new_term().map(|term| (region, term)));
        let before = group.vote();
        let work = group.work_at(self.log);
        let has_progressed = group.take_completed_round() || work.is_some();
        if let Some(mut work) = work {
            self.send(group, std::mem::take(&mut work.messages), output);
            if work.snapshot.is_some() {
                output.installs.push((region, work));
                return Ok(1);
            }

            let vote = group.vote();
            let stands = vote.term > before.term && vote.vote == group.peer();
            output.elections += u64::from(stands);
            let has_timed_out =
                group.ticks_without_leader() >= self.shared.options.raft.election_ticks as u64;
            output.failovers += u64::from(stands && has_timed_out && group.has_followed());

            output.needs_batch |= work.stores();
            add_records(self.shared.db, group, before, work, &mut output.records);
            // A Ready with nothing to persist is complete at once.
            let messages = group.stored_up_to(self.log.durable);
            self.send(group, messages, output);
        }

        output.active.push((region, has_progressed));
        if group.raft().member_to_fetch_for().is_some() {
            output.fetching.push(region);
        }
        if group.waits_for_log() {
            output.waiting.push(region);
        }
        Ok(1)
    }
}

impl<V: Vfs, I: MemIndex> RaftStage<'_, V, I> {
    /// Wraps a group's Raft messages with their destination and region range.
    fn send(&self, group: &Group, messages: Vec<RaftMessage>, output: &mut Output) {
        let from = group.state().peer;
        let own = group.region();
        for message in messages {
            let known = own.peers.iter().find(|peer| peer.id == message.to).map(|peer| peer.store);
            let Some(store) = known.or_else(|| self.directory.store_of(message.to)) else { continue };
            if crate::group::raft::Raft::offers_entries(&message)
                && self.shared.health.withholds_data(store, group)
            {
                continue;
            }
            let list = if message.snapshot.is_some() { &mut output.snapshots } else { &mut output.messages };
            let to = Some(Peer { id: message.to, store });
            let range = range_for(group, &message);
            list.push(GroupMessage { region: own.id, from, to, message: Some(message), range, note: None });
        }
    }
}

/// Adds the log records of a group's Ready. `before` is the vote that the log already has.
pub(in crate::store) fn add_records<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    group: &Group,
    before: RaftVote,
    work: Work,
    records: &mut Vec<Record>,
) {
    let peer = group.peer();
    let vote = group.vote();
    if vote != before {
        records.push(Record::vote(peer, vote));
    }

    let changes_region = |entry: &RaftEntry| {
        entry.kind != RaftEntryKind::Normal as i32 || entry.data.first() == Some(&CLUSTER_STEP)
    };
    let commit = match work.hard {
        Some(hard) if work.entries.iter().any(changes_region) => Some(hard.commit),
        _ => None,
    };

    let previous_term = group.raft().term_before(&work.entries);
    records.extend(Record::entries(db, peer, group.state().generation, previous_term, work.entries));
    // ORDER: persist the commit index together with a membership change entry. A replica that has such an
    // entry in its log then always knows that the previous membership change is committed.
    records.extend(commit.map(|commit| Record::vote(peer, RaftVote { commit, ..vote })));
}

/// Adds a group's control messages (hibernation, wake-up and ReadIndex) to `messages`.
pub(in crate::store) fn send_notes(group: &mut Group, messages: &mut Vec<GroupMessage>) {
    for (to, note) in group.notes() {
        let region = group.region();
        let from = group.state().peer;
        let Some(to) = region.peers.iter().find(|peer| peer.id == to).copied() else { continue };
        messages.push(GroupMessage {
            region: region.id,
            from,
            to: Some(to),
            note: Some(note),
            ..GroupMessage::default()
        });
    }
}

/// Moves the elements of `from` to the end of `to`, without copying them if `to` is empty.
pub(in crate::store) fn merge<T>(to: &mut Vec<T>, mut from: Vec<T>) {
    if to.is_empty() {
        *to = from;
    } else {
        to.append(&mut from);
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Runs every group with pending work on `workers`: queues its log records, and emits the messages that
    /// need not wait for the sync. Then [`Store::take_log_batch`] may have a batch. Send the messages with
    /// [`Store::take_raft_batches`], and call this again by [`Store::next_deadline_ms`].
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    pub fn work_on(&mut self, workers: &mut dyn Workers, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.run_raft_stage(workers, now, out)?;
        self.seal_log_batch(now, out);
        Ok(())
    }

    fn run_raft_stage(&mut self, workers: &mut dyn Workers, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        let mut awake = self.run_queue.take_scheduled();
        for region in self.snapshots.paused() {
            awake.remove(region);
        }

        let control_now = if awake.contains(&control::REGION) { self.keep_time(now)? } else { now };
        let read_index_id = self.contacts.new_read_index_id();
        let stage = RaftStage {
            shared: shared!(self, now),
            control_now,
            directory: &self.directory,
            questions: &self.contacts.questions,
            log: self.log.progress(),
            read_index_id,
        };

        let mut installs = Vec::new();
        let outputs = run_stage(&stage, &mut self.groups, awake.iter().copied(), workers)?;
        self.run_queue.recycle_scheduled(awake);

        for output in outputs {
            // ORDER: publish a term before its messages leave.
            self.publish_terms(output.terms);
            merge(&mut out.messages, output.messages);
            for message in output.snapshots {
                self.send_snapshot(message, out);
            }
            self.contacts.questions.extend(output.questions);
            self.log.extend(output.records);
            self.log.is_due |= output.needs_batch;
            self.log.waiting.extend(output.waiting);
            self.log.reads.waiting.extend(output.fetching);
            self.run_queue.activate(output.active);
            self.activity.elections += output.elections;
            self.contacts.suspects.unlogged_failovers += output.failovers;
            installs.extend(output.installs);
        }

        self.start_installs(installs, out);
        self.advance_stamped(now, 0, out);
        self.start_log_reads();
        self.send_questions(now);
        Ok(())
    }
}
