//! The master's per-replica state, and propagation of the replication stream.

use std::io::Write;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Instant;

use tokio::sync::oneshot;

use super::failover::Address;
pub use super::feed::Feed;
use super::report::Lag;
use super::role::UNSTORED_BYTES_MAX;
use crate::rdb::Target;
use crate::replication::Replication;
use crate::resp::reply::Reply;
use crate::server::clients::client::Client;
use crate::server::clients::client::Unblock;
use crate::server::state::State;
use crate::store::effects::Said;

/// A replica that syncs rarely is assumed to lose no more than this in a power failure.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;

/// A replica's sync stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// In the handshake.
    Greeting,
    /// It waits for the first bytes of its dump.
    Dumping,
    Sending,
    /// The replica is loading its dump. It finds the dump's end only if nothing follows the mark, so the
    /// stream waits for its first acknowledgement.
    Loading,
    /// It receives the stream.
    Online,
}

/// A client that is a replica.
pub struct Replica {
    /// The announced listening port and address.
    pub(super) port: u16,
    pub(super) address: Option<String>,
    /// The replica supports `psync2`: the replication id may change on a partial resync.
    pub(super) knows_names: bool,
    /// It supports `eof`: a dump may end with a mark, instead of beginning with its length.
    pub(super) knows_marks: bool,
    /// The client wants only the RDB file and no replication stream, as `redis-cli --rdb` does.
    pub(super) is_rdb_only: bool,
    /// The RDB dialect that the replica's handshake indicates, if any.
    pub(super) target: Option<Target>,
    pub(super) stage: Stage,
    pub(super) stop_dump: Arc<AtomicBool>,

    /// The offset of the next byte to send.
    pub(super) cursor: u64,
    /// A read from the disk at the cursor. A panic leaves a channel intact.
    pub(super) reading: AssertUnwindSafe<Option<oneshot::Receiver<Vec<u8>>>>,
    /// The waker of its connection, set while there is nothing to send.
    pub(super) waker: Option<Waker>,
    /// When its output buffer was last seen empty.
    pub(super) drained: Instant,

    /// Whether the replica has acknowledged an offset. A client of `SYNC` never does.
    pub(super) has_acked: bool,
    /// The acknowledged offsets: applied, and durable.
    pub(super) acked: u64,
    pub(super) synced: u64,
    pub(super) heard: Instant,
    pub(super) lag: Lag,
}

impl Replica {
    pub(super) fn new() -> Self {
        Self {
            port: 0,
            address: None,
            knows_names: false,
            knows_marks: false,
            is_rdb_only: false,
            target: None,
            stage: Stage::Greeting,
            stop_dump: Arc::default(),
            cursor: 0,
            reading: AssertUnwindSafe(None),
            waker: None,
            drained: Instant::now(),
            has_acked: false,
            acked: 0,
            synced: 0,
            heard: Instant::now(),
            lag: Lag::default(),
        }
    }

    /// Ends the handshake.
    pub(super) fn attach(&mut self, client: &Client, stage: Stage, cursor: u64) {
        self.address = Some(self.host(client));
        self.stage = stage;
        self.cursor = cursor;
        self.heard = Instant::now();
        self.drained = Instant::now();
    }

    /// The announced host, or else the source of its connection.
    fn host(&self, client: &Client) -> String {
        let host = |at: SocketAddr| at.ip().to_canonical().to_string();
        self.address
            .clone()
            .unwrap_or_else(|| client.link.peer.parse().map_or_else(|_| client.link.peer.clone(), host))
    }

    /// Returns whether the handshake on the connection of `client` gives this address.
    pub(super) fn announces(&self, client: &Client, (host, port): &Address) -> bool {
        !self.is_rdb_only && self.port == *port && self.host(client).eq_ignore_ascii_case(host)
    }

    /// Returns the replica's address, or `None` for a client that only reads the stream.
    pub(super) fn server_address(&self) -> Option<Address> {
        let host = self.address.clone()?;
        (self.reads_stream() && self.port != 0).then_some((host, self.port))
    }

    pub(super) fn is_at(&self, (host, port): &Address) -> bool {
        self.server_address().is_some_and(|own| own.0.eq_ignore_ascii_case(host) && own.1 == *port)
    }

    /// Identifies a replica across its connections.
    pub(super) fn name(&self) -> String {
        format!("{}:{}", self.address.as_deref().unwrap_or_default(), self.port)
    }

    /// Returns whether the client has sent `SYNC` or `PSYNC`.
    pub(super) const fn is_one(&self) -> bool {
        !matches!(self.stage, Stage::Greeting)
    }

    pub(super) const fn reads_stream(&self) -> bool {
        self.is_one() && !self.is_rdb_only
    }

    pub(super) const fn stage_after_dump(&self) -> Stage {
        if self.knows_marks || self.is_rdb_only { Stage::Loading } else { Stage::Online }
    }

    /// The stage under its name in Redis.
    pub(crate) const fn state(&self) -> &'static str {
        match self.stage {
            Stage::Greeting | Stage::Dumping => "wait_bgsave",
            Stage::Sending | Stage::Loading => "send_bulk",
            Stage::Online => "online",
        }
    }

    /// The lowest offset that it would probably ask for after a power failure.
    pub(super) fn restart_offset(&self) -> u64 {
        let durable = match self.synced {
            _ if !self.has_acked => self.cursor,
            0 => self.acked,
            synced => synced.max(self.acked.saturating_sub(UNSYNCED_BYTES_MAX)),
        };
        durable.min(self.cursor).saturating_sub(UNSTORED_BYTES_MAX)
    }

    pub(super) fn wake(&mut self) {
        if self.stage == Stage::Online
            && let Some(waker) = self.waker.take()
        {
            waker.wake();
        }
    }

    /// Cancels the dump being written for this replica.
    pub fn stop(&self) {
        self.stop_dump.store(true, Ordering::Relaxed);
    }
}

/// A replica as shown by `INFO` and `ROLE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shown {
    /// The replica's address.
    pub address: String,
    /// The replica's listening port.
    pub port: u16,
    /// The acknowledged offset.
    pub offset: u64,
    /// The replica is receiving the live replication stream.
    pub is_online: bool,
    /// Seconds since the last acknowledgement.
    pub silent_seconds: u64,
}

/// A client of WAIT or WAITAOF.
#[derive(Debug, Clone, Copy)]
pub struct Waiting {
    pub(super) client: u64,
    /// The offset that replicas must acknowledge.
    pub(super) offset: u64,
    pub(super) replicas: i64,
    /// `WAITAOF`: the offset must be durable on the replicas.
    pub(super) is_for_sync: bool,
}

impl Waiting {
    /// The sort key of [`super::Replication::waiting`].
    const fn order(&self) -> (bool, u64, u64) {
        (self.is_for_sync, self.offset, self.client)
    }

    pub(super) fn reply(&self, count: i64) -> Reply {
        if self.is_for_sync {
            Reply::Array(vec![Reply::Int(1), Reply::Int(count)])
        } else {
            Reply::Int(count)
        }
    }
}

impl Replication {
    /// The replicas that have completed the handshake.
    pub fn replicas(&self) -> impl Iterator<Item = (&u64, &Replica)> {
        self.replicas.iter().filter(|(_, replica)| replica.is_one())
    }

    /// Counts the replicas that have acknowledged the wanted offset.
    pub(super) fn count_acked(&self, wanted: &Waiting) -> i64 {
        let has = |replica: &&Replica| {
            replica.stage == Stage::Online
                && (if wanted.is_for_sync { replica.synced } else { replica.acked }) >= wanted.offset
        };
        self.replicas.values().filter(has).count() as i64
    }

    /// Registers a client as blocked in `WAIT` or `WAITAOF`.
    pub(super) fn add_waiting(&mut self, client: &mut Client, wanted: Waiting) {
        let at = self.waiting.partition_point(|other| other.order() < wanted.order());
        self.waiting.insert(at, wanted);
        client.replication.awaited_acks = Some(wanted);
    }

    /// Ends a client's `WAIT` or `WAITAOF`, if it is in one, and returns the reply.
    pub(crate) fn take_waiting(&mut self, client: &mut Client) -> Option<Reply> {
        let wanted = client.replication.awaited_acks.take()?;
        if let Ok(at) = self.waiting.binary_search_by_key(&wanted.order(), Waiting::order) {
            self.waiting.remove(at);
        }
        Some(wanted.reply(self.count_acked(&wanted)))
    }

    /// Replicas as INFO and ROLE show them.
    pub(crate) fn replicas_shown(&self) -> Vec<Shown> {
        let shown = |(_, replica): (&u64, &Replica)| Shown {
            address: replica.address.clone().unwrap_or_default(),
            port: replica.port,
            offset: replica.acked,
            is_online: replica.stage == Stage::Online,
            silent_seconds: replica.heard.elapsed().as_secs(),
        };
        self.replicas().map(shown).collect()
    }
}

impl State {
    /// Returns whether commands must be recorded for replication.
    pub(crate) const fn feeds_replicas(&self) -> bool {
        self.replication.backlog.is_some() && self.config.replicated.master.is_none()
    }

    /// Returns whether a master is configured.
    pub const fn is_replica(&self) -> bool {
        self.config.replicated.master.is_some()
    }

    /// Propagates the commands of a commit to replicas.
    pub fn feed(&mut self, said: &[Said]) {
        let mut out = Vec::new();
        for unit in said.chunk_by(|a, b| a.unit == b.unit) {
            let is_one = unit.len() == 1;
            for (at, said) in unit.iter().enumerate() {
                if self.replication.db != Some(said.db) {
                    self.replication.db = Some(said.db);
                    push_command(&mut out, &[&b"SELECT"[..], said.db.to_string().as_bytes()]);
                }
                if at == 0 && !is_one {
                    push_command(&mut out, &[b"MULTI"]);
                }
                push_command(&mut out, &said.args);
            }
            if !is_one {
                push_command(&mut out, &[b"EXEC"]);
            }
        }
        self.push_stream(&out);
    }

    /// Returns whether `min-replicas-to-write` is satisfied.
    pub(crate) fn has_replicas(&self) -> bool {
        let settings = &self.config.replicated;
        !settings.requires_replicas()
            || self.is_replica()
            || self.count_good_replicas() >= settings.replicas_min
    }

    /// Counts the replicas that are online and within `min-replicas-max-lag`.
    pub(crate) fn count_good_replicas(&self) -> u64 {
        let lag = self.config.replicated.lag_seconds_max;
        let is_good =
            |replica: &&Replica| replica.stage == Stage::Online && replica.heard.elapsed().as_secs() <= lag;
        self.replication.replicas.values().filter(is_good).count() as u64
    }

    /// Unblocks the `WAIT` or `WAITAOF` clients that now have enough acknowledgements. `offsets` is the range
    /// that one replica has just acknowledged.
    pub(super) fn serve_acked(&mut self, is_for_sync: bool, offsets: std::ops::RangeInclusive<u64>) {
        let waiting = &self.replication.waiting;
        let (first, last) = offsets.into_inner();
        let from = waiting.partition_point(|wanted| wanted.order() < (is_for_sync, first, 0));
        let passed =
            waiting[from..].iter().take_while(|wanted| wanted.order() <= (is_for_sync, last, u64::MAX));
        let done = passed.filter(|wanted| self.replication.count_acked(wanted) >= wanted.replicas);
        let clients: Vec<_> =
            done.filter_map(|wanted| self.clients.by_id.get(&wanted.client).cloned()).collect();
        for client in clients {
            self.stop_waiting(&client, Unblock::AsTimeout);
        }
    }

    /// Removes the replica state of a disconnected client.
    pub(crate) fn forget_replica(&mut self, id: u64) {
        if let Some(replica) = self.replication.replicas.remove(&id) {
            replica.stop();
            let name = replica.name();
            let is_server = replica.reads_stream() && replica.port != 0;
            // A dead connection may time out after its successor has come.
            let is_back = self.replication.replicas().any(|(_, other)| other.name() == name);
            // After a failover, it does not come back as a replica.
            let is_master =
                self.config.replicated.master.as_ref().is_some_and(|master| replica.is_at(master));
            if is_server && replica.stage >= Stage::Loading && !is_back && !is_master {
                self.replication.resync.retention.expect_back(name, replica.restart_offset());
            }
            if replica.reads_stream() {
                self.replication.alone_since = Some(Instant::now());
            }
        }
    }

    /// Disconnects all replicas, forcing them to resync.
    pub(crate) fn drop_replicas(&mut self) {
        let ids: Vec<u64> = self
            .replication
            .replicas()
            .filter(|(_, replica)| replica.reads_stream())
            .map(|(id, _)| *id)
            .collect();
        for client in ids.iter().filter_map(|id| self.clients.by_id.get(id)) {
            client.borrow_mut().drop_now();
        }
    }
}

/// Appends a command in RESP encoding.
pub fn push_command(out: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    // Writing to a `Vec` cannot fail.
    let _ = write!(out, "*{}\r\n", args.len());
    for arg in args {
        let arg = arg.as_ref();
        let _ = write!(out, "${}\r\n", arg.len());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing::Bench;

    #[test]
    fn a_max_lag_of_zero_turns_min_replicas_off() {
        let mut bench = Bench::new();
        assert_eq!(bench.run("CONFIG SET min-replicas-to-write 1"), "+OK");
        assert!(bench.run("SET a 1").starts_with("-NOREPLICAS"));
        assert!(bench.run("INFO replication").contains("min_slaves_good_slaves:0"));

        assert_eq!(bench.run("CONFIG SET min-replicas-max-lag 0"), "+OK");
        assert_eq!(bench.run("SET a 1"), "+OK");
        assert!(!bench.run("INFO replication").contains("min_slaves_good_slaves"));
    }

    #[test]
    fn a_replica_has_no_lag_during_its_full_sync() {
        let mut bench = Bench::new();
        let heard = Instant::now().checked_sub(Duration::from_secs(5)).expect("an earlier time");
        for (stage, has_lag) in [(Stage::Sending, false), (Stage::Loading, false), (Stage::Online, true)] {
            bench.server.state.replication.replicas.insert(99, Replica { stage, heard, ..Replica::new() });
            let info = bench.run("INFO replication");
            assert_eq!(!info.contains(",lag=0"), has_lag, "{info}");
        }
    }
}
