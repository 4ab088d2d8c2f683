//! The simulated network: delivers the stores' output, and randomly drops, duplicates and delays messages.

use std::collections::{BTreeMap, BTreeSet};

use nokv_db::Result;
use nokv_proto::v1::RaftBatch;
use nokv_proto::v1::response::Answer;
use nokv_raftstore::group::{Now, Reply, Ticket};
use nokv_raftstore::store::{Event, Outbox};
use nokv_vfs_mem::MemFs;

use super::{Scheduled, World};
use crate::node::Node;

/// The state of the connections between stores.
#[derive(Default)]
pub(super) struct Traffic {
    /// Links whose connections fail at once, as (sender, receiver).
    pub refused: BTreeSet<(u64, u64)>,
    batches: u64,
    snapshot_delay_ms: u64,
    /// See [`World::data_bytes_to`].
    data_bytes: BTreeMap<u64, usize>,
    bytes_per_ms: Option<u64>,
    /// When each connection has sent its queue, by sender, receiver and whether it is the express lane.
    idle_at_ms: BTreeMap<(u64, u64, bool), u64>,
    /// The regions and terms whose leader has stepped down without seeing a higher term.
    pub abdications: BTreeSet<(u64, u64)>,
}

impl World {
    pub(super) fn reply(&mut self, ticket: Ticket, answer: Answer) {
        if !self.loses(self.options.faults.calls_lost) {
            self.answers.insert(ticket, answer);
        }
    }

    /// Delivers the replies, Raft messages and snapshots in a store's outbox, and schedules its background
    /// work.
    pub(super) fn send(&mut self, from: u64, mut out: Outbox<MemFs>) -> Result<()> {
        if self.nodes.get(&from).is_some_and(Node::has_crashed) {
            return Ok(());
        }

        let now = self.now(from);
        let letters =
            self.store(from).map(|store| store.take_raft_batches(now, &mut out)).unwrap_or_default();

        for (ticket, reply) in out.replies {
            match reply {
                Reply::Answer(answer) => self.reply(ticket, answer),
                Reply::Read(permit) => {
                    let after = self.rng.below(3);
                    self.push(after, from, Scheduled::Read(ticket, Box::new(permit)));
                }
            }
        }

        for job in self.store(from).map(|store| store.take_cold_reads()).unwrap_or_default() {
            let faults = self.options.faults;
            let slowest = if self.rng.chance(faults.slow_sync) { faults.slow_sync_ms } else { 3 };
            let after = self.rng.below(slowest);
            self.push(after, from, Scheduled::ColdRead(Box::new(job)));
        }

        for reclaim in out.reclaims {
            reclaim.run();
        }

        for (region, install) in out.installs {
            self.phase = Some(("a snapshot", from));
            let after = 1 + self.rng.below(20);
            self.push(after, from, Scheduled::Install(region, Box::new(install)));
        }

        for (message, export) in out.snapshots {
            let mut frames = Vec::new();
            export.frames(None, |frame, _| {
                frames.push(frame);
                Ok(())
            })?;
            let to = message.to.unwrap_or_default().store;
            let region = message.region;
            let peer = message.to.unwrap_or_default().id;

            // Delay some snapshot transfers much longer than others, to simulate large snapshots.
            let late =
                if self.rng.chance(self.options.faults.late) { 10 * self.options.faults.late_ms } else { 20 };
            let after = 2 + self.traffic.snapshot_delay_ms + self.rng.below(late);
            let event = if self.arrives(from, to) {
                let now = self.now(from);
                let Some(store) = self.store(from) else { return Ok(()) };
                let batch = store.batch_to(to, vec![message], now);
                *self.traffic.data_bytes.entry(to).or_default() +=
                    frames.iter().map(|frame| frame.len()).sum::<usize>();
                self.push(after, to, Scheduled::Snapshot(Box::new(batch), frames));
                Event::SnapshotLeft { region, to: peer }
            } else {
                Event::SnapshotLost { region, to: peer }
            };
            self.push(after, from, Scheduled::event(event));
        }

        for batch in letters {
            match self.has_address(from, batch.to_store) {
                true => self.send_batch(from, batch.to_store, batch),
                false => self.send_astray(from, batch),
            }
        }
        Ok(())
    }

    /// Tells the other stores that their connections to store `id` have broken, as its kernel does when the
    /// process ends.
    pub(super) fn reset_connections(&mut self, id: u64) {
        let others =
            self.nodes.keys().copied().filter(|other| *other != id && !self.cuts.contains(&(id, *other)));
        for other in others.collect::<Vec<_>>() {
            self.push(1, other, Scheduled::event(Event::Unreachable(id)));
        }
    }

    /// Makes connections from store `from` to store `to` fail at once, until [`World::heal`].
    pub fn refuse(&mut self, from: u64, to: u64) {
        self.log(format!("store {to} refuses the connections of store {from}"));
        self.traffic.refused.insert((from, to));
    }

    /// Limits the rate at which each connection between stores carries Raft entries. Later batches queue
    /// behind them.
    pub fn limit_bandwidth(&mut self, bytes_per_ms: Option<u64>) {
        self.log(format!("the links carry {bytes_per_ms:?} bytes per ms"));
        self.traffic.bytes_per_ms = bytes_per_ms;
    }

    /// How often a leader has stepped down for want of a quorum, or has restarted.
    pub(crate) fn lost_quorums(&self) -> usize {
        self.traffic.abdications.len()
    }

    /// Whether a TCP connection from machine `from` to machine `to` works.
    pub(crate) fn connects(&self, from: u64, to: u64) -> bool {
        !self.cuts.contains(&(from, to))
            && !self.cuts.contains(&(to, from))
            && !self.traffic.refused.contains(&(from, to))
    }

    /// The number of Raft batches sent so far.
    pub const fn batches(&self) -> u64 {
        self.traffic.batches
    }

    /// All requests of clients, Raft batches, and messages of data regions so far.
    pub const fn all_messages(&self) -> u64 {
        self.calls + self.traffic.batches + self.counts.messages
    }

    /// The bytes of Raft entries and snapshots sent to a store while it was reachable.
    pub fn data_bytes_to(&self, store: u64) -> usize {
        self.traffic.data_bytes.get(&store).copied().unwrap_or(0)
    }

    /// Adds `ms` milliseconds to each later snapshot transfer.
    pub const fn delay_snapshots(&mut self, ms: u64) {
        self.traffic.snapshot_delay_ms = ms;
    }

    fn now(&self, id: u64) -> Now {
        self.nodes.get(&id).map_or_else(Now::default, |node| node.now(self.time))
    }

    fn arrives(&mut self, from: u64, to: u64) -> bool {
        self.has_address(from, to)
            && !self.cuts.contains(&(from, to))
            && !self.loses(self.options.faults.lost)
    }

    fn loses(&mut self, thousandths: u64) -> bool {
        let is_lost = self.rng.chance(thousandths);
        self.counts.lost += u64::from(is_lost);
        is_lost
    }

    /// Draws the extra delays of a message and of its duplicate. `None` means that this copy is not
    /// delivered.
    pub(super) fn arrivals(&mut self, lost: u64) -> [Option<u64>; 2] {
        let faults = self.options.faults;
        let is_doubled = self.rng.chance(faults.doubled);
        self.counts.doubled += u64::from(is_doubled);
        [true, is_doubled].map(|is_sent| {
            if !is_sent || self.loses(lost) {
                return None;
            }
            let late = if self.rng.chance(faults.late) { self.rng.below(faults.late_ms) } else { 0 };
            self.counts.late += u64::from(late > 0);
            Some(self.message_delay_ms + late)
        })
    }

    pub(super) fn send_batch(&mut self, from: u64, to: u64, batch: RaftBatch) {
        self.counts.messages += batch.messages.iter().filter(|message| message.region != 1).count() as u64;

        self.traffic.batches += 1;
        if self.incarnation(to).is_none() || self.traffic.refused.contains(&(from, to)) {
            // The connection is refused.
            return self.push(1, from, Scheduled::event(Event::Unreachable(to)));
        }
        if self.cuts.contains(&(from, to)) {
            return;
        }

        let entries =
            batch.messages.iter().flat_map(|message| &message.message).flat_map(|raft| &raft.entries);
        let bytes = entries.map(|entry| entry.data.len()).sum::<usize>();
        *self.traffic.data_bytes.entry(to).or_default() += bytes;
        let queued_ms = self.traffic.bytes_per_ms.map_or(0, |rate| {
            let idle_at_ms = self.traffic.idle_at_ms.entry((from, to, batch.express)).or_default();
            *idle_at_ms = self.time.max(*idle_at_ms) + bytes as u64 / rate.max(1);
            *idle_at_ms - self.time
        });

        let [first, double] = self.arrivals(self.options.faults.lost);
        if let Some(late) = double {
            self.push(1 + queued_ms + late, to, Scheduled::event(Event::Raft(batch.clone())));
        }
        if let Some(late) = first {
            self.push(1 + queued_ms + late, to, Scheduled::event(Event::Raft(batch)));
        }
    }
}
