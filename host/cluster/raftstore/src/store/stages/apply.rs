//! The apply stage: writes committed entries to the engine, and collects the groups' replies.
//!
//! A worker writes the data entries of many groups in one engine batch. The coordinator applies what affects
//! the store or another group: admin entries, membership changes and the control region. It also applies long
//! backlogs.

use nokv_db::{Db, Error, MemIndex, Result, Seq, Vfs, WriteBatch};
use nokv_proto::v1::{GroupMessage, RaftVote};

use super::ready::{merge, send_notes};
use super::workers::{Inline, Stage, Workers, run_stage};
use crate::group::{Applying, Group, Neighbour, Now, Reply, Ticket, control};
use crate::limits::apply_bytes;
use crate::region::epoch;
use crate::rows;
use crate::store::raft_log::log::Record;
use crate::store::shared::Shared;
use crate::store::{Outbox, Store};

/// The bytes reserved in an engine batch for a replica's applied state.
const APPLIED_ROW_BYTES: usize = 128;

struct ApplyStage<'a, V: Vfs, I: MemIndex> {
    shared: Shared<'a, V, I>,
}

/// A replica has applied its log up to `index`, in the engine's write `seq`.
struct AppliedUpTo {
    peer: u64,
    seq: Seq,
    index: u64,
}

#[derive(Default)]
struct Output {
    replies: Vec<(Ticket, Reply)>,
    messages: Vec<GroupMessage>,
    applied: Vec<AppliedUpTo>,
    applied_bytes: u64,
    /// Whether the engine accepted the last batch; `None` if there was none.
    is_accepted: Option<bool>,
    /// The regions whose entries the coordinator must apply.
    left: Vec<u64>,
    /// The regions that have more work without a new input.
    busy: Vec<u64>,
    /// The regions with a follower that needs a snapshot.
    lagging: Vec<u64>,
}

impl<V: Vfs, I: MemIndex> Stage for ApplyStage<'_, V, I> {
    type Output = Output;

    fn step(&self, groups: &mut [Box<Group>], output: &mut Output) -> Result<usize> {
        let db = self.shared.db;
        let ctx = self.shared.context();
        let bytes_max = apply_bytes(db.options().mem_table_bytes);

        let mut batch = WriteBatch::new();
        let mut included = Vec::new();
        let mut count = 0;
        for group in groups.iter_mut() {
            if group.has_unapplied() {
                let region = group.region().id;
                let data_bytes = if region == control::REGION {
                    None
                } else {
                    group.raft().committed_data_bytes(bytes_max)
                };
                match data_bytes {
                    None => output.left.push(region),
                    // The batch is full. The next step continues with this group.
                    Some(bytes) if batch.bytes() + bytes > bytes_max => break,
                    Some(bytes) => {
                        if included.is_empty() {
                            batch = WriteBatch::with_capacity(bytes + APPLIED_ROW_BYTES);
                        }
                        included.extend(group.batch(&mut batch, bytes_max)?.map(|all| (count, all.last)))
                    }
                }
            }
            count += 1;
        }

        if !included.is_empty() {
            self.shared.recent_writes.record(&batch);
            // If the engine is stalled or the disk is full, the entries stay in the log, and the next tick
            // retries.
            let written = try_write(db, &batch)?;
            output.is_accepted = Some(written.is_some());
            if let Some(seq) = written {
                output.applied_bytes += batch.bytes() as u64;
                for (at, last) in included {
                    groups[at].applied(last, &ctx)?;
                    output.applied.push(AppliedUpTo { peer: groups[at].peer(), seq, index: last.index });
                }
            }
        }

        for group in &mut groups[..count] {
            merge(&mut output.replies, group.replies(ctx.now));
            send_notes(group, &mut output.messages);
            if group.has_work() {
                output.busy.push(group.region().id);
            }
            if group.raft().snapshot_wanted(|_| false).is_some() {
                output.lagging.push(group.region().id);
            }
        }
        Ok(count)
    }
}

/// Writes a batch to the memtable without blocking. Returns `None` if writes are stalled or the disk is full.
fn try_write<V: Vfs, I: MemIndex>(db: &Db<V, I>, batch: &WriteBatch) -> Result<Option<Seq>> {
    match db.try_apply(batch) {
        Err(Error::Busy(_)) => Ok(None),
        Err(error) if error.is_no_space() => Ok(None),
        written => written.map(Some),
    }
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Completes an iteration after [`Store::work_on`]: applies the entries that are committed and durable,
    /// and emits replies. It does not depend on the log batch in flight.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    pub fn apply_on(&mut self, workers: &mut dyn Workers, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        // ORDER: the fence reaches the engine before the loader's rows.
        self.save_fence()?;
        let mut left = self.run_apply_stage(workers, now, out)?;
        if !left.is_empty() {
            left.sort_unstable();
            for region in left {
                self.apply(region, now, out)?;
            }
            self.run_apply_stage(&mut Inline, now, out)?;
        }
        self.feeds.on_applied(&mut out.replies);
        self.advance_stamped(now, 0, out);
        for (_, reply) in &mut out.replies {
            self.report_skews(now, reply);
            self.address_redirect(reply);
        }
        Ok(())
    }

    /// Runs the stage for the active regions. Returns those whose entries the coordinator must apply.
    fn run_apply_stage(
        &mut self,
        workers: &mut dyn Workers,
        now: Now,
        out: &mut Outbox<V, I>,
    ) -> Result<Vec<u64>> {
        let active = self.run_queue.take_active();
        let mut left = Vec::new();
        let stage = ApplyStage { shared: shared!(self, now) };
        for output in run_stage(&stage, &mut self.groups, active.keys().copied(), workers)? {
            merge(&mut out.replies, output.replies);
            merge(&mut out.messages, output.messages);

            for AppliedUpTo { peer, seq, index } in output.applied {
                self.log.retention.applied(peer, seq, index, true);
            }
            self.activity.applied_bytes += output.applied_bytes;
            if let Some(is_accepted) = output.is_accepted {
                self.health.applied(is_accepted, now.mono_ms);
            }

            // A group that made no progress waits for something else, such as a tick. Running it again would
            // spin.
            let has_progressed = |region: &u64| active.get(region) == Some(&true);
            self.run_queue.schedule_all(output.busy.into_iter().filter(has_progressed));
            for region in output.lagging {
                self.offer_snapshot(region)?;
            }
            left.extend(output.left);
        }

        self.run_queue.recycle_active(active);
        Ok(left)
    }

    pub(in crate::store) fn try_write(&self, batch: &WriteBatch) -> Result<Option<Seq>> {
        try_write(&self.db, batch)
    }

    /// Applies a region's committed entries on the coordinator, and carries out their effects on the store.
    pub(in crate::store) fn apply(&mut self, region: u64, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        let mut batch = WriteBatch::new();
        let bytes_max = apply_bytes(self.db.options().mem_table_bytes);
        while let Some(group) = self.groups.get_mut(&region)
            && let Some(Applying { last, changes_region, neighbour }) = group.batch(&mut batch, bytes_max)?
        {
            let peer = group.peer();
            let before = epoch(group.region());
            let readable_from = group.state().readable_from;
            let tombstones = group.state().tombstones.len();

            let mut child = None;
            let mut merged = None;
            match neighbour {
                Some(Neighbour::Born(state)) => child = self.child(*state, &mut batch)?,
                Some(Neighbour::Merged(right)) => {
                    // The right region's replica has not reached its frozen state yet, so the merge waits.
                    let Some(right) = self.merged(right) else { return Ok(()) };
                    rows::remove_peer(&mut batch, right)?;
                    merged = Some(right.region);
                }
                None => {}
            }

            self.feeds.recent.record(&batch);
            let written = self.try_write(&batch)?;
            self.health.applied(written.is_some(), now.mono_ms);
            let Some(seq) = written else { return Ok(()) };
            self.activity.applied_bytes += batch.bytes() as u64;
            batch.clear();
            self.log.retention.applied(peer, seq, last.index, true);

            if region == control::REGION {
                self.reload_cluster_version()?;
                self.clock.raise_limit(control::time_limit(&self.db)?);
                self.reload_settings()?;
                self.reload_fence()?;
            }

            let Some(group) = self.groups.get_mut(&region) else { return Ok(()) };
            group.applied(last, &context!(self, now))?;
            let leads = group.leader_term().is_some();
            let gc_follows = group.state().readable_from > readable_from;
            let is_purged = group.state().tombstones.len() < tombstones;
            if group.state().tombstones.len() > tombstones {
                self.feeds.wake_all(&mut out.replies);
            }
            if epoch(group.region()) != before {
                self.reports.forget_size(region);
                self.reports.send_soon();
            }

            if changes_region {
                // ORDER: after applying a change to the region's membership or range, persist the commit
                // index before the next membership change and before any WAL record of a newly split region.
                // Otherwise a replica could forget in a crash that the change is committed, and elect a
                // leader with an outdated membership.
                self.log.push(Record::vote(peer, RaftVote { commit: last.index, ..group.vote() }));
            }

            self.run_queue.activate([(region, true)]);
            if gc_follows {
                self.flush_soon();
            }
            if is_purged {
                self.flush_at_next_tick();
            }

            if let Some(right) = merged {
                tracing::info!(region, right, "two regions were merged");
                self.release_requests(right, out);
                self.tombstone(right, seq);
            }
            if let Some(child) = child {
                self.start_child(child, seq, leads)?;
            }
        }
        Ok(())
    }
}
