//! Fault injection for tests: stops and starts stores, and manipulates their disks, clocks and network links.

use nokv_db::Result;
use nokv_proto::v1::StoreInfo;
use nokv_vfs_mem::MemFs;

use super::{Event, Scheduled, TICK_MS, World};
use crate::faults::Disk;
use crate::node::Node;

impl World {
    /// Adds `ms` milliseconds to the transit time of each later Raft batch and request. Without this, a batch
    /// takes 1 ms and a request 1 or 2 ms. Responses arrive at once in either case.
    pub const fn delay_messages(&mut self, ms: u64) {
        self.message_delay_ms = ms;
    }

    /// Makes followers catch up from the log on disk, as on real nodes, with a log cache of `cache_bytes`.
    /// Without this, a short outage leads to a snapshot.
    pub fn retain_logs(&mut self, cache_bytes: usize) {
        for node in self.nodes.values_mut() {
            node.log_cache_bytes = Some(cache_bytes);
            node.configure_logs();
        }
    }

    /// Makes a store support the newest cluster version from its next start.
    pub fn upgrade(&mut self, id: u64) {
        self.options.old_builds.retain(|old| *old != id);
    }

    /// Sets `write_hot_key_limit` for the next start of each store.
    pub fn limit_hot_writes(&mut self, limit: u32) {
        for node in self.nodes.values_mut() {
            node.write_hot_key_limit = limit;
        }
    }

    /// Starts a store that is down. If the store is running, only cancels a scheduled power failure.
    ///
    /// # Panics
    /// Panics if the store fails to open.
    pub fn start(&mut self, id: u64) {
        self.try_start(id).unwrap_or_else(|error| panic!("store {id} failed to start: {error}"));
    }

    /// Like [`World::start`], for a store whose disk may be corrupt.
    ///
    /// # Errors
    /// Returns the error with which the database or the store fails to open.
    pub fn try_start(&mut self, id: u64) -> Result<()> {
        if let Some(node) = self.nodes.get(&id) {
            node.keep_power();
        }
        self.open(id)
    }

    fn open(&mut self, id: u64) -> Result<()> {
        self.open_with(id, self.stores())
    }

    pub(super) fn open_with(&mut self, id: u64, others: Vec<StoreInfo>) -> Result<()> {
        let seed = self.rng.next();
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.store.is_none()) else { return Ok(()) };
        node.now(self.time);
        node.start(others, seed, &self.options)?;
        self.log(format!("store {id} starts"));
        let first = self.rng.below(TICK_MS);
        self.push(first, id, Scheduled::Tick);
        self.end_if_crashed(id);
        Ok(())
    }

    pub(super) fn end_if_crashed(&mut self, id: u64) {
        if self.nodes.get_mut(&id).is_some_and(Node::end_if_crashed) {
            self.log(format!("store {id} loses power"));
            self.counts.deaths += 1;
            self.counts.torn_steps += 1;
        }
    }

    /// Kills a store process. Its disk keeps all written data, synced or not.
    pub fn kill(&mut self, id: u64) {
        self.log(format!("store {id} is killed"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.kill();
            self.counts.deaths += 1;
        }
        self.reset_connections(id);
    }

    /// Kills a store and starts it again. It still gets the batches that were on their way, as from a sender
    /// that had them in its queue.
    pub fn restart_with_batches_in_flight(&mut self, id: u64) {
        self.kill(id);
        self.start(id);
        let incarnation = self.incarnation(id).expect("the store runs");
        for queued in self.due.values_mut().flatten().filter(|queued| queued.to == id) {
            if matches!(&queued.event, Scheduled::Event(event) if matches!(**event, Event::Raft(_))) {
                queued.incarnation = incarnation;
            }
        }
    }

    /// Asks a store to shut down gracefully, as SIGTERM does. Its process ends when it has done so.
    pub fn terminate(&mut self, id: u64) {
        self.log(format!("store {id} is terminated"));
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.store.is_some()) {
            node.is_terminated = true;
        }
    }

    /// Cuts a store's power. Its disk keeps all synced data and a random part of the unsynced data.
    pub fn power_cut(&mut self, id: u64) {
        self.log(format!("store {id} loses power"));
        let seed = self.rng.next();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.power_cut(seed);
            self.counts.deaths += 1;
        }
    }

    /// Schedules a power failure at a random one of the store's next 200 disk operations.
    pub fn power_cut_soon(&mut self, id: u64) {
        self.log(format!("store {id} is scheduled to lose power"));
        let most = if self.rng.chance(500) { 30 } else { 200 };
        let changes = 1 + self.rng.below(most);
        let seed = self.rng.next();
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.store.is_some()) {
            node.power_cut_within(changes, seed);
        }
    }

    /// Cuts a store's power and restarts it, with a second power failure scheduled during or soon after
    /// recovery.
    ///
    /// # Panics
    /// Panics if the store fails to open.
    pub fn power_cut_twice(&mut self, id: u64) {
        self.power_cut(id);
        let changes = 1 + self.rng.below(30);
        let seed = self.rng.next();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.power_cut_within(changes, seed);
        }
        self.open(id).unwrap_or_else(|error| panic!("store {id} failed to start: {error}"));
    }

    /// Returns a copy of a store's current disk. The database is in the directory `db`.
    pub fn copy_disk(&self, id: u64) -> MemFs {
        self.nodes.get(&id).map_or_else(MemFs::new, |node| node.fs.kill_clone())
    }

    /// Stops a store and replaces its disk.
    pub fn replace_disk(&mut self, id: u64, disk: MemFs) {
        self.log(format!("store {id} gets another disk"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.stop(disk);
            self.counts.deaths += 1;
        }
    }

    /// Restarts a store on an older copy of its disk, until [`World::restore_disk`]. If the store detects the
    /// stale disk and exits, that is not reported by [`World::ended`].
    pub fn roll_back_disk(&mut self, id: u64, older: MemFs) {
        let own = self.copy_disk(id);
        self.replace_disk(id, older);
        self.nodes.entry(id).and_modify(|node| node.set_aside = Some(own));
        self.start(id);
    }

    /// Undoes [`World::roll_back_disk`]: restarts the store on the disk that it had before.
    pub fn restore_disk(&mut self, id: u64) {
        if let Some(own) = self.nodes.get_mut(&id).and_then(|node| node.set_aside.take()) {
            self.replace_disk(id, own);
            self.start(id);
        }
    }

    /// Suspends a store process until [`World::resume`]. Messages for the store are queued.
    pub fn pause(&mut self, id: u64) {
        self.log(format!("store {id} is paused"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused = true;
        }
    }

    /// Like [`World::pause`], but also stops the store's monotonic clock, as in a paused virtual machine.
    pub fn freeze(&mut self, id: u64) {
        self.pause(id);
        self.nodes.entry(id).and_modify(|node| node.frozen_since = node.frozen_since.or(Some(self.time)));
    }

    /// Resumes a store after [`World::pause`] or [`World::freeze`].
    pub fn resume(&mut self, id: u64) {
        self.log(format!("store {id} resumes"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.paused = false;
            node.lost_ms += node.frozen_since.take().map_or(0, |since| self.time - since);
        }
    }

    /// Changes the state of a store's disk, until the store starts again.
    pub fn set_disk(&mut self, id: u64, disk: Disk) {
        self.log(format!("the disk of store {id} is {disk:?}"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.set_disk(disk);
        }
    }

    /// Makes the reads of a store's read pool hang, or lets them continue.
    pub fn hang_reads(&mut self, id: u64, do_hang: bool) {
        self.log(format!("the reads of store {id} {}", if do_hang { "hang" } else { "work" }));
        self.nodes.entry(id).and_modify(|node| node.reads_hang = do_hang);
    }

    /// Sets the error of a store's wall clock to `ms` milliseconds.
    pub fn skew(&mut self, id: u64, ms: i64) {
        self.log(format!("the clock of store {id} is {ms} ms off"));
        if let Some(node) = self.nodes.get_mut(&id) {
            node.skew_ms = ms;
        }
    }

    /// Drops all messages from store `from` to store `to`, until [`World::heal`].
    pub fn cut(&mut self, from: u64, to: u64) {
        self.log(format!("the link from store {from} to store {to} is cut"));
        self.cuts.insert((from, to));
    }

    /// Restores all network links between stores.
    pub fn heal(&mut self) {
        self.log("all network links are restored".to_owned());
        self.cuts.clear();
        self.traffic.refused.clear();
    }
}
