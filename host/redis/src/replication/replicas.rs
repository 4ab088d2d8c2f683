//! The master's per-replica state, and propagation of the replication stream.

use std::fs::File;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Instant;

use crate::fail::Answer;
use crate::rdb::Target;
use crate::resp::reply::Reply;
use crate::server::client::Client;
use crate::server::state::State;
use crate::store::effects::Said;

/// Bytes of a dump that are sent at once.
const PIECE_BYTES: usize = 256 << 10;

/// The data that a replica must receive before the live replication stream.
#[derive(Debug, Default)]
pub struct Feed {
    /// The dump, and how many bytes of it are left.
    pub(super) dump: Option<(File, u64)>,
    /// Stream bytes buffered since the snapshot.
    pub(super) pending: Vec<u8>,
    /// The dump has been sent, so the stream goes directly to the output buffer.
    pub(super) is_online: bool,
}

impl Feed {
    /// The size of the stream data buffered until the dump has been sent.
    pub const fn waiting_bytes(&self) -> usize {
        self.pending.len()
    }
}

/// A replica's sync stage.
pub(super) enum Stage {
    /// In the handshake.
    Greeting,
    /// A thread writes its dump.
    Dumping { dump: Receiver<Answer<(File, u64)>>, stop: Arc<AtomicBool> },
    /// Receiving the dump or the stream.
    Fed,
}

/// A client that is a replica.
pub struct Replica {
    /// The announced listening port and address.
    pub(super) port: u16,
    pub(super) address: Option<String>,
    /// The replica supports `psync2`: the replication id may change on a partial resync.
    pub(super) knows_names: bool,
    /// The client wants only the RDB file and no replication stream, as `redis-cli --rdb` does.
    pub(super) is_rdb_only: bool,
    /// The RDB dialect that the replica's handshake indicates, if any.
    pub(super) target: Option<Target>,
    pub(super) stage: Stage,
    /// The acknowledged offsets: applied, and durable.
    pub(super) acked: u64,
    pub(super) synced: u64,
    pub(super) heard: Instant,
}

impl Replica {
    pub(super) fn new() -> Self {
        Self {
            port: 0,
            address: None,
            knows_names: false,
            is_rdb_only: false,
            target: None,
            stage: Stage::Greeting,
            acked: 0,
            synced: 0,
            heard: Instant::now(),
        }
    }

    /// Returns whether the client has sent `SYNC` or `PSYNC`.
    pub(super) const fn is_one(&self) -> bool {
        !matches!(self.stage, Stage::Greeting)
    }

    /// Cancels the dump being written for this replica.
    pub fn stop(&self) {
        if let Stage::Dumping { stop, .. } = &self.stage {
            stop.store(true, Ordering::Relaxed);
        }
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

impl Client {
    /// Sends bytes of the stream to a replica.
    pub fn push_stream(&mut self, bytes: &[u8]) {
        let Some(feed) = self.feed.as_mut().filter(|_| self.close.is_none()) else { return };
        let to = if feed.is_online { &mut self.out } else { &mut feed.pending };
        to.extend_from_slice(bytes);
        self.needs_durable = self.needs_durable.max(self.common.committed.get());
        self.hold_to_limits();
        self.wake.notify_one();
    }

    /// Moves the next chunk of the dump to the output buffer. Returns false if there is none.
    pub fn send_dump(&mut self) -> bool {
        let Some(feed) = &mut self.feed else { return false };
        let Some((file, left)) = &mut feed.dump else { return false };
        if *left == 0 {
            feed.dump = None;
            feed.is_online = true;
            self.out.append(&mut feed.pending);
            return true;
        }
        let piece = usize::try_from(*left).map_or(PIECE_BYTES, |left| left.min(PIECE_BYTES));
        let from = self.out.len();
        self.out.resize(from + piece, 0);
        if let Err(error) = file.read_exact(&mut self.out[from..]) {
            tracing::error!(%error, "the dump for a replica cannot be read; it is let go");
            self.drop_now();
            return false;
        }
        *left -= piece as u64;
        true
    }
}

impl State {
    /// Returns whether commands must be recorded for replication.
    pub const fn feeds_replicas(&self) -> bool {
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

    /// Adds bytes to the stream.
    pub fn push_stream(&mut self, bytes: &[u8]) {
        let replication = &mut self.replication;
        replication.offset += bytes.len() as u64;
        if let Some(backlog) = &mut replication.backlog {
            backlog.push(bytes, self.config.replicated.backlog_bytes);
        }
        for (id, replica) in &replication.replicas {
            if let Some(client) = self.clients.get(id).filter(|_| replica.is_one()) {
                client.borrow_mut().push_stream(bytes);
            }
        }
    }

    /// The replicas that have completed the handshake.
    pub fn replicas(&self) -> impl Iterator<Item = (&u64, &Replica)> {
        self.replication.replicas.iter().filter(|(_, replica)| replica.is_one())
    }

    /// Returns whether `min-replicas-to-write` is satisfied.
    pub fn has_replicas(&self) -> bool {
        let settings = &self.config.replicated;
        let (min, lag) = (settings.replicas_min, settings.lag_seconds_max);
        let is_good = |replica: &&Replica| {
            matches!(replica.stage, Stage::Fed) && (lag == 0 || replica.heard.elapsed().as_secs() <= lag)
        };
        min == 0
            || self.is_replica()
            || self.replication.replicas.values().filter(is_good).count() as u64 >= min
    }

    /// Counts the replicas that have acknowledged the wanted offset.
    pub(super) fn count_acked(&self, wanted: &Waiting) -> i64 {
        let has = |replica: &&Replica| {
            matches!(replica.stage, Stage::Fed)
                && (if wanted.is_for_sync { replica.synced } else { replica.acked }) >= wanted.offset
        };
        self.replication.replicas.values().filter(has).count() as i64
    }

    /// Registers a client as blocked in `WAIT` or `WAITAOF`.
    pub(super) fn add_waiting(&mut self, client: &mut Client, wanted: Waiting) {
        let at = self.replication.waiting.partition_point(|other| other.order() < wanted.order());
        self.replication.waiting.insert(at, wanted);
        client.awaited_acks = Some(wanted);
    }

    /// Ends a client's `WAIT` or `WAITAOF`, if it is in one, and returns the reply.
    pub(crate) fn take_waiting(&mut self, client: &mut Client) -> Option<Reply> {
        let wanted = client.awaited_acks.take()?;
        if let Ok(at) = self.replication.waiting.binary_search_by_key(&wanted.order(), Waiting::order) {
            self.replication.waiting.remove(at);
        }
        Some(wanted.reply(self.count_acked(&wanted)))
    }

    /// Unblocks the `WAIT` or `WAITAOF` clients that now have enough acknowledgements. `offsets` is the range that one
    /// replica has just acknowledged.
    pub(super) fn serve_acked(&mut self, is_for_sync: bool, offsets: std::ops::RangeInclusive<u64>) {
        let (waiting, (first, last)) = (&self.replication.waiting, offsets.into_inner());
        let from = waiting.partition_point(|wanted| wanted.order() < (is_for_sync, first, 0));
        let passed =
            waiting[from..].iter().take_while(|wanted| wanted.order() <= (is_for_sync, last, u64::MAX));
        let done = passed.filter(|wanted| self.count_acked(wanted) >= wanted.replicas);
        let clients: Vec<_> = done.filter_map(|wanted| self.clients.get(&wanted.client).cloned()).collect();
        for client in clients {
            self.stop_waiting(&client, None);
        }
    }

    /// Removes the replica state of a disconnected client.
    pub fn forget_replica(&mut self, id: u64) {
        if let Some(replica) = self.replication.replicas.remove(&id) {
            replica.stop();
            if self.replicas().next().is_none() {
                self.replication.alone_since = Some(Instant::now());
            }
        }
    }

    /// Disconnects all replicas, forcing them to resync.
    pub fn drop_replicas(&mut self) {
        let ids: Vec<u64> = self.replicas().map(|(id, _)| *id).collect();
        for client in ids.iter().filter_map(|id| self.clients.get(id)) {
            client.borrow_mut().drop_now();
        }
    }

    /// Replicas as INFO and ROLE show them.
    pub fn replicas_shown(&self) -> Vec<Shown> {
        let shown = |(id, replica): (&u64, &Replica)| {
            let peer = self.clients.get(id).map(|client| client.borrow().peer.clone()).unwrap_or_default();
            let own = peer.parse().map_or(peer, |at: SocketAddr| at.ip().to_canonical().to_string());
            Shown {
                address: replica.address.clone().unwrap_or(own),
                port: replica.port,
                offset: replica.acked,
                is_online: matches!(replica.stage, Stage::Fed),
                silent_seconds: replica.heard.elapsed().as_secs(),
            }
        };
        self.replicas().map(shown).collect()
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
