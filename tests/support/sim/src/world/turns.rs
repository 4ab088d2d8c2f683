//! Drives a store's event loop as the real server does. A *turn* is one iteration of that loop.
//!
//! The log writer runs beside the turns. Its append, its sync and its report are separate events, so a turn,
//! a message or a crash can come before, between or after them.

use nokv_db::Result;
use nokv_proto::Bytes;
use nokv_proto::v1::RaftBatch;
use nokv_raftstore::group::control;
use nokv_raftstore::read;
use nokv_raftstore::snapshot::Receive;
use nokv_raftstore::store::{Event, Outbox, Store};
use nokv_vfs_mem::MemFs;

use super::{Scheduled, TICK_MS, World};
use crate::faults::Disk;
use crate::node::Node;

impl World {
    pub(super) fn handle(&mut self, id: u64, due: Scheduled) -> Result<()> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(store) = &mut node.store else { return Ok(()) };
        if node.paused {
            self.push(TICK_MS, id, due);
            return Ok(());
        }

        match due {
            Scheduled::Tick => {
                if node.disk != Disk::Stalled
                    && let Err(error) = store.db().run_background_work()
                    && !error.is_no_space()
                {
                    return Err(error);
                }
                // As in the real server, ticks that are missed during a slow iteration are coalesced into
                // one.
                if !node.inbox.iter().any(|event| matches!(**event, Event::Tick)) {
                    node.inbox.push_back(Box::new(Event::Tick));
                }
                self.push(TICK_MS, id, Scheduled::Tick);
            }
            Scheduled::Event(event) => node.inbox.push_back(event),
            Scheduled::Read(..) | Scheduled::ColdRead(_) if node.reads_hang => {
                let watched = store.read_watch().begin(matches!(due, Scheduled::Read(..)));
                self.push(TICK_MS, id, Scheduled::Hung(Box::new(due), watched));
            }
            Scheduled::Hung(..) if node.reads_hang => self.push(TICK_MS, id, due),
            Scheduled::Hung(read, _watched) => return self.handle(id, *read),
            Scheduled::Read(ticket, permit) => {
                let quick = if self.rng.chance(500) {
                    nokv_raftstore::internal::try_run(store.db(), &permit)?
                } else {
                    None
                };
                let answer = quick.map_or_else(|| read::run(store.db(), &permit), Ok)?;
                self.counts.follower_reads += u64::from(
                    store.groups().any(|group| group.peer() == permit.peer && group.leader_term().is_none()),
                );
                self.reply(ticket, answer);
            }
            Scheduled::ColdRead(job) => {
                let ended = Scheduled::ColdReadEnded(job.id());
                let after = self.rng.below(2);
                job.run();
                self.push(after, id, ended);
            }
            Scheduled::ColdReadEnded(job) => store.cold_read_ended(job),
            Scheduled::Snapshot(batch, frames) => match receive(store, &batch, &frames) {
                Ok(()) => node.inbox.push_back(Box::new(Event::Raft(*batch))),
                Err(error) if error.is_no_space() => {}
                Err(error) => return Err(error),
            },
            Scheduled::Install(region, install) => match install.run() {
                Err(error) if error.is_no_space() => self.push(1000, id, Scheduled::Install(region, install)),
                result => {
                    self.counts.snapshots += 1;
                    node.inbox.push_back(Box::new(Event::Installed(region, result)));
                }
            },
            Scheduled::Wake => node.has_timer = false,
            Scheduled::AppendLog(mut batch, sync_ms) => match batch.append(store.db())? {
                true => self.push(sync_ms, id, Scheduled::SyncLog(batch)),
                false => self.push(200, id, Scheduled::AppendLog(batch, sync_ms)),
            },
            Scheduled::SyncLog(batch) => {
                batch.sync(store.db())?;
                if self.rng.chance(self.options.faults.slow_sync) {
                    // The writer's thread is preempted between the sync and its report.
                    let after = self.rng.below(TICK_MS);
                    self.push(after, id, Scheduled::LogWritten(batch));
                } else {
                    node.written = Some(batch);
                }
            }
            Scheduled::LogWritten(batch) => node.written = Some(batch),
            Scheduled::Apply => {
                node.is_in_turn = false;
                let now = node.now(self.time);
                let store = node.store.as_mut().expect("the store is running");
                let mut out = Outbox::default();
                store.apply_on(&mut node.workers, now, &mut out)?;
                let is_shut_down = store.is_shut_down(now);
                self.send(id, out)?;
                if is_shut_down && !self.nodes.get(&id).is_some_and(Node::has_crashed) {
                    self.kill(id);
                }
            }
        }

        self.turn(id)
    }

    /// Starts an event loop iteration if the store has work and the previous iteration has ended.
    fn turn(&mut self, id: u64) -> Result<()> {
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let now = node.now(self.time);
        let Some(store) = node.store.as_mut() else { return Ok(()) };
        if node.is_in_turn {
            return Ok(());
        }

        let wait_ms = store.next_deadline_ms().map(|at_ms| at_ms.saturating_sub(now.mono_ms));
        if node.inbox.is_empty() && node.written.is_none() && !store.is_busy() && wait_ms != Some(0) {
            if wait_ms.is_some() && !std::mem::replace(&mut node.has_timer, true) {
                // One timer at a time, and a short one, because the deadline may move either way.
                self.push(wait_ms.unwrap_or(0).min(2), id, Scheduled::Wake);
            }
            return Ok(());
        }

        let mut out = Outbox::default();
        let mut probes = Vec::new();
        if std::mem::take(&mut node.is_terminated) {
            store.begin_shutdown(now, &mut out)?;
        }

        // The log writer's report has no fixed place among the other inputs.
        let mut written = node.written.take();
        for event in node.inbox.drain(..) {
            if let Some(batch) = written.take_if(|_| node.workers.coin()) {
                store.log_written(now, *batch);
            }
            let is_tick = matches!(*event, Event::Tick);
            store.step(now, *event, &mut out)?;
            if is_tick {
                probes = store.probes(now);
            }
        }
        if let Some(batch) = written {
            store.log_written(now, *batch);
        }

        store.work_on(&mut node.workers, now, &mut out)?;
        for group in store.groups() {
            let Some(term) = group.leader_term() else {
                let led = (group.region().id, group.raft().term());
                if self.leaders.get(&led) == Some(&id) {
                    self.traffic.abdications.insert(led);
                }
                continue;
            };

            let new = group.region();
            if new.id == control::REGION && group.serves() {
                self.control.led(self.time);
            }

            let old = self.regions.entry(new.id).or_insert_with(|| new.clone());
            if (old.version, old.members_version) < (new.version, new.members_version) {
                let growth = (new.end.is_empty(), &new.end).cmp(&(old.end.is_empty(), &old.end));
                self.counts.splits += u64::from(growth.is_lt());
                self.counts.merges += u64::from(growth.is_gt());
                self.counts.freezes += u64::from(group.is_frozen());
                self.counts.changes += new.members_version - old.members_version;
                let is_merge = new.version > old.version;
                let phase = if growth.is_lt() {
                    "a split"
                } else if is_merge {
                    "a merge"
                } else {
                    "a change of members"
                };
                self.phase = Some((phase, id));
                old.clone_from(new);
            }

            let leader = *self.leaders.entry((group.region().id, term)).or_insert(id);
            if leader != id {
                let region = group.region().id;
                self.ended.push(format!("region {region} has two leaders in term {term}: {leader} and {id}"));
            }
        }

        node.is_in_turn = true;
        if let Some(batch) = store.take_log_batch() {
            let faults = self.options.faults;
            let sync_ms = match node.disk {
                Disk::Slow(ms) => ms,
                _ if self.rng.chance(faults.slow_sync) => {
                    self.counts.slow_syncs += 1;
                    self.rng.below(faults.slow_sync_ms)
                }
                _ => self.options.turn_ms,
            };
            let append_ms = if node.workers.coin() { 0 } else { sync_ms };
            self.push(append_ms, id, Scheduled::AppendLog(Box::new(batch), sync_ms - append_ms));
        }

        self.send_probes(id, probes);
        self.send(id, out)?;
        self.push(self.options.turn_ms, id, Scheduled::Apply);
        Ok(())
    }
}

/// Writes the data of a Raft snapshot to the store's disk. The data arrives before the snapshot's Raft
/// message.
fn receive(store: &Store<MemFs>, batch: &RaftBatch, frames: &[Bytes]) -> Result<()> {
    let Some(message) = batch.messages.first() else { return Ok(()) };
    let snapshot = message.message.as_ref().and_then(|message| message.snapshot.as_ref());
    let file = snapshot.map_or(0, |snapshot| snapshot.file);
    let mut receive = Receive::new(store.db(), message.to.unwrap_or_default().id, file)?;
    let mut offset = 0;
    for frame in frames {
        receive.piece(offset, frame)?;
        offset += frame.len() as u64;
    }
    receive.finish()
}
