//! Decides how much of the replication stream is kept, and where.
//!
//! | kept for | from | unless |
//! |---|---|---|
//! | anyone | the last `repl-backlog-size` bytes | |
//! | a connected replica | its cursor | it exceeds a `client-output-buffer-limit` that the user has set |
//! | its restart | what it has made durable | the user has set `repl-backlog-size` |
//! | an absent replica | the same | also after `repl-backlog-ttl`, or once a full sync would send less |
//!
//! What exceeds a few MiB goes to the disk. So while all replicas keep up with moderate writes, nothing does.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_db::internal::within_budget;
use tokio::sync::oneshot;

use super::backlog::{Backlog, CHUNK_BYTES};
use super::spill::Spill;
use crate::config::{REPLICA_OUTPUT, Replicated};
use crate::replication::Replication;
use crate::server::state::State;
use crate::store::backend::Backend;

/// The backlog's memory limit on a server without a directory.
const DISKLESS_BYTES: usize = 256 << 20;
/// An absent replica may be this far behind, however little data there is.
const ABSENT_BYTES_MIN: u64 = 1 << 30;
const ABSENT_REPLICAS_MAX: usize = 64;
/// Stands for the replicas of the former master, or of this server before its restart.
pub(super) const UNKNOWN_REPLICAS: &str = "";
/// Once one replica is there, the others are awaited only this long.
const UNKNOWN_WAIT: Duration = Duration::from_secs(300);

/// 8 MiB, or a 16th of the memory budget.
fn memory_bytes_max() -> usize {
    within_budget(16 << 20) / 2
}

#[derive(Default)]
pub(crate) struct Retention {
    /// The store whose disk the backlog may share. `None` keeps it in memory.
    pub backend: Option<Arc<dyn Backend>>,
    pub(super) spill: Option<Spill>,
    /// The disconnected replicas that are expected back, by address and port.
    absent: BTreeMap<String, Absent>,
    /// The stream before this offset may have erased data, so it must not reach the disk.
    erased_before: u64,
}

struct Absent {
    offset: u64,
    since: Instant,
}

impl Retention {
    pub(super) fn expect_back(&mut self, name: String, offset: u64) {
        if self.absent.len() < ABSENT_REPLICAS_MAX {
            self.absent.insert(name, Absent { offset, since: Instant::now() });
        }
    }

    /// Absent replicas follow the new master from now on. If that is this server, it keeps the stream from
    /// `offset` for them.
    pub(super) fn note_new_role(&mut self, is_master: bool, offset: u64) {
        self.absent.clear();
        if is_master {
            self.expect_back(UNKNOWN_REPLICAS.to_owned(), offset);
        }
    }

    pub(super) fn note_return(&mut self, name: &str) {
        self.absent.remove(name);
    }

    /// The replicas whose link has broken.
    pub(super) fn absent(&self) -> impl Iterator<Item = &str> {
        self.absent.keys().map(String::as_str).filter(|name| *name != UNKNOWN_REPLICAS)
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.spill.as_ref().map(Spill::offsets).map_or(0, |offsets| offsets.end - offsets.start)
    }

    /// Deletes the files, and lets go of the store.
    pub fn stop(&mut self) {
        self.backend = None;
        if let Some(spill) = self.spill.take() {
            spill.stop();
        }
    }
}

impl Replication {
    /// Begins to record the stream at the present offset, or ends that. Either drops what was recorded.
    pub(super) fn reset_backlog(&mut self, records: bool) {
        self.backlog = records.then(|| Backlog::new(self.offset));
        self.is_anchored = records;
        if let Some(spill) = &mut self.resync.retention.spill {
            spill.clear();
        }
        self.resync.retention.absent.clear();
        self.resync.retention.erased_before = 0;
    }

    /// The lowest offset from which a replica can continue.
    pub(crate) fn backlog_start(&self) -> Option<u64> {
        let in_memory = self.backlog.as_ref()?.start();
        let on_disk = self.resync.retention.spill.as_ref().map(Spill::offsets);
        Some(on_disk.filter(|offsets| offsets.end == in_memory).map_or(in_memory, |offsets| offsets.start))
    }

    /// Takes the stream so far off the disk. The result arrives when its files are deleted.
    pub(crate) fn erase_backlog(&mut self) -> Option<oneshot::Receiver<io::Result<()>>> {
        self.resync.retention.erased_before = self.offset;
        self.resync.retention.spill.as_mut().map(Spill::erase)
    }

    /// The start of what the backlog has and some replica may lack.
    pub(crate) fn first_unacknowledged_offset(&self) -> Option<u64> {
        let servers = self.replicas().filter(|(_, replica)| replica.has_acked && replica.port != 0);
        let absent = self.resync.retention.absent.values().map(|absent| absent.offset);
        let first = servers.map(|(_, replica)| replica.acked).chain(absent).min()?;
        // What an erasure has removed from the disk must not return to it.
        let first = first.max(self.backlog_start()?).max(self.resync.retention.erased_before);
        Some(first).filter(|first| *first < self.offset)
    }
}

impl State {
    /// Adds bytes to the stream.
    pub(crate) fn push_stream(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(CHUNK_BYTES) {
            self.replication.offset += part.len() as u64;
            if self.replication.backlog.as_mut().is_some_and(|backlog| backlog.append(part)) {
                self.trim_backlog();
            }
        }
        for replica in self.replication.replicas.values_mut() {
            replica.wake();
        }
    }

    /// Stops waiting for the absent replicas that need a full sync, or are better served by one.
    pub(super) fn expire_absent_replicas(&mut self, stored_bytes: impl Fn() -> u64) {
        let seconds = self.config.replicated.backlog_seconds;
        self.replication
            .resync
            .retention
            .absent
            .retain(|_, absent| seconds == 0 || absent.since.elapsed().as_secs() <= seconds);
        let unknown = self.replication.resync.retention.absent.get(UNKNOWN_REPLICAS);
        if self.replication.replicas().next().is_some()
            && unknown.is_some_and(|absent| absent.since.elapsed() > UNKNOWN_WAIT)
        {
            self.replication.resync.retention.note_return(UNKNOWN_REPLICAS);
        }
        for absent in self.replication.resync.retention.absent.values_mut() {
            let missed = self.replication.offset.saturating_sub(absent.offset);
            if missed > ABSENT_BYTES_MIN && missed > stored_bytes() {
                // It is still reported as absent.
                absent.offset = u64::MAX;
            }
        }
    }

    fn first_needed_offset(&self) -> u64 {
        let size = self.config.replicated.backlog_bytes;
        let for_anyone = self.replication.offset.saturating_sub(size as u64);
        let connected = self.replication.replicas.values().filter(|replica| replica.reads_stream());
        if size != Replicated::default().backlog_bytes {
            return connected.map(|replica| replica.cursor).fold(for_anyone, u64::min);
        }
        let absent = self.replication.resync.retention.absent.values().map(|absent| absent.offset);
        connected.map(|replica| replica.restart_offset()).chain(absent).fold(for_anyone, u64::min)
    }

    pub(super) fn trim_backlog(&mut self) {
        self.hold_replicas_to_limits();
        let needed = self.first_needed_offset();
        if let Some(spill) = &mut self.replication.resync.retention.spill {
            spill.drop_before(needed);
        }
        let Some(backlog) = &mut self.replication.backlog else { return };
        backlog.drop_before(needed);
        if backlog.len() > memory_bytes_max() {
            self.start_spill();
            self.move_backlog_out();
        }
    }

    fn move_backlog_out(&mut self) {
        let Some(backlog) = &mut self.replication.backlog else { return };
        let bytes_max = match self.replication.resync.retention.spill {
            Some(_) => memory_bytes_max(),
            None => within_budget(DISKLESS_BYTES).max(self.config.replicated.backlog_bytes),
        };
        while backlog.len() > bytes_max
            && let Some((offset, chunk)) = backlog.pop_chunk()
        {
            if let Some(spill) = &mut self.replication.resync.retention.spill
                && offset >= self.replication.resync.retention.erased_before
            {
                spill.append(offset, chunk);
            }
        }
    }

    /// Starts the on-disk part of the backlog. It is tried only once.
    fn start_spill(&mut self) {
        let Some(backend) = self.replication.resync.retention.backend.take() else { return };
        if self.config.dir.as_os_str().is_empty() {
            return;
        }
        match self.dir().and_then(|dir| Spill::start(dir, backend)) {
            Ok(spill) => self.replication.resync.retention.spill = Some(spill),
            Err(error) => tracing::error!(%error, "the replication backlog is limited to memory"),
        }
    }

    /// Enforces `client-output-buffer-limit` on the stream that replicas have yet to receive. Redis's default
    /// limits protect its memory, so they do not apply to the backlog.
    fn hold_replicas_to_limits(&self) {
        let is_limited = self.config.output.replica != REPLICA_OUTPUT;
        for (id, replica) in self.replication.replicas().filter(|(_, replica)| replica.reads_stream()) {
            let Some(mut client) = self.clients.by_id.get(id).map(|client| client.borrow_mut()) else {
                continue;
            };
            let unsent = self.replication.offset.saturating_sub(replica.cursor);
            if client.close.is_none()
                && let Some(feed) = &mut client.replication.feed
            {
                feed.limited_bytes =
                    if is_limited { usize::try_from(unsent).unwrap_or(usize::MAX) } else { 0 };
                client.hold_to_limits();
            }
        }
    }
}
