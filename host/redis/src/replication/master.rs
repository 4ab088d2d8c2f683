//! The master side of replication: `REPLCONF`, `PSYNC`, `WAIT` and full syncs.
//!
//! ```text
//! PSYNC id offset -> +CONTINUE id, the bytes since            if the backlog has them
//!                 -> +FULLRESYNC id offset, $length, a dump, the bytes since
//! SYNC            -> $length, a dump, the bytes since
//! ```
//! 1. The dump is a snapshot taken at the request. Later writes are buffered behind it, within the replica's
//!    output limits.
//! 2. Writes are sent to a replica only once they are as durable as `appendfsync` promises to clients.

use std::io::Seek;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::{Duration, Instant};

use nokv_db::internal::BulkFile;

use super::backlog::Backlog;
use super::new_id;
use super::replicas::{Feed, Replica, Stage, Waiting, push_command};
use crate::commands::Call;
use crate::commands::args::{integer, is, parse_integer};
use crate::fail::{Answer, Fail};
use crate::rdb::Target;
use crate::rdb::dump::{Source, not_written, write};
use crate::resp::reply::Reply;
use crate::server::client::Close;
use crate::server::exec::Server;
use crate::server::remote::Event;
use crate::server::state::State;

/// The write buffer size of a dump.
const BUFFER_BYTES: usize = 256 << 10;
/// The keepalive interval for a replica that waits for its dump.
const DUMP_KEEPALIVE: Duration = Duration::from_secs(1);

const NO_REPLICAS: Fail = Fail::of("ERR this server has no replicas: its data is in a cluster");

/// `REPLCONF option value ...`: a replica's handshake options and acknowledgements.
///
/// # Errors
/// The Redis error for an invalid option.
pub fn replconf(call: &mut Call<'_>) -> Answer<Reply> {
    let id = call.client.borrow().id;
    let options = call.args[1..].chunks_exact(2);
    if !options.remainder().is_empty() {
        return Err(Fail::SYNTAX);
    }
    let number = |value: &[u8]| parse_integer(value).and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
    let options: Vec<(String, &[u8])> = options
        .filter_map(|pair| Some((String::from_utf8_lossy(pair.first()?).to_ascii_lowercase(), *pair.get(1)?)))
        .collect();
    if options.first().is_some_and(|(name, _)| name == "ack") {
        let Some(replica) = call.state.replication.replicas.get_mut(&id) else { return Ok(Reply::None) };
        let before = (replica.acked, replica.synced);
        for (name, value) in &options {
            match name.as_str() {
                "ack" => replica.acked = replica.acked.max(number(value)),
                "fack" => replica.synced = replica.synced.max(number(value)),
                _ => {}
            }
        }
        replica.heard = Instant::now();
        let (acked, synced) = (replica.acked, replica.synced);
        call.state.serve_acked(false, before.0..=acked);
        call.state.serve_acked(true, before.1..=synced);
        return Ok(Reply::None);
    }
    let replica = call.state.replication.replicas.entry(id).or_insert_with(Replica::new);
    for (name, value) in &options {
        match name.as_str() {
            "listening-port" => {
                let port = integer(value)?;
                replica.port = u16::try_from(port).map_err(|_| Fail::OUT_OF_RANGE)?;
            }
            "ip-address" => replica.address = Some(String::from_utf8_lossy(value).into_owned()),
            "capa" if is(value, "psync2") => replica.knows_names = true,
            // Detect the replica's RDB dialect: only Redis 8 offers this capability, and only Valkey sends its
            // version.
            "capa" if is(value, "rdb-channel-repl") => replica.target = Some(Target::Redis),
            "version" => replica.target = Some(Target::Valkey),
            "rdb-only" => replica.is_rdb_only = *value == b"1",
            "capa" | "getack" => {}
            _ => {
                return Err(Fail::text(format!("ERR Unrecognized REPLCONF option: {name}")));
            }
        }
    }
    Ok(Reply::Ok)
}

/// `PSYNC id offset` and `SYNC`.
///
/// # Errors
/// This server cannot have replicas now.
pub fn sync(call: &mut Call<'_>) -> Answer<Reply> {
    let id = call.client.borrow().id;
    if call.state.replication.replicas.get(&id).is_some_and(Replica::is_one) {
        return Ok(Reply::None);
    }
    let wants_stream = !call.state.replication.replicas.get(&id).is_some_and(|replica| replica.is_rdb_only);
    if wants_stream && call.keys.is_shared() {
        return Err(NO_REPLICAS);
    }
    if call.state.is_replica() && call.state.replication.link.state != super::LinkState::Up {
        return Err(Fail::of("NOMASTERLINK Can't SYNC while not connected with my master"));
    }
    if let [_, name, from, ..] = call.args
        && let Some(bytes) = since(call.state, name, from)
    {
        let replica = call.state.replication.replicas.entry(id).or_insert_with(Replica::new);
        replica.stage = Stage::Fed;
        replica.heard = Instant::now();
        let reply = match replica.knows_names {
            true => format!("CONTINUE {}", call.state.replication.id),
            false => "CONTINUE".to_owned(),
        };
        let mut client = call.client.borrow_mut();
        client.reply(&Reply::Status(reply.into()));
        client.feed = Some(Box::new(Feed { is_online: true, ..Feed::default() }));
        client.push_stream(&bytes);
        return Ok(Reply::None);
    }
    full_sync(call, id)
}

/// Returns the backlog bytes for a partial resync, if one is possible.
fn since(state: &State, name: &[u8], from: &[u8]) -> Option<Vec<u8>> {
    let replication = &state.replication;
    let offset = parse_integer(from).and_then(|from| u64::try_from(from).ok())?.checked_sub(1)?;
    let is_known = replication.id.as_bytes() == name
        || replication.before.as_ref().is_some_and(|(id, end)| id.as_bytes() == name && offset <= *end);
    replication.backlog.as_ref().filter(|_| is_known)?.since(offset)
}

fn full_sync(call: &mut Call<'_>, id: u64) -> Answer<Reply> {
    let now = call.keys.now();
    let mut source = Source::new(call.keys, now)?.ok_or(NO_REPLICAS)?;
    let detected = call.state.replication.replicas.get(&id).and_then(|replica| replica.target);
    source.target = detected.unwrap_or_else(|| call.state.config.rdb_target());
    if call.state.replication.backlog.is_none() && !call.keys.is_shared() {
        // Earlier writes were not recorded, so use a new replication id to rule out partial resyncs from
        // them.
        let replication = &mut call.state.replication;
        (replication.id, replication.before) = (new_id(), None);
        replication.backlog = Some(Backlog::new(replication.offset));
        replication.pinged = Some(Instant::now());
    }
    if call.state.is_replica() {
        // A sub-replica receives the master's stream verbatim.
        source.stream_db = call.state.replication.db;
    } else {
        // Force a `SELECT` for the new replica.
        call.state.replication.db = None;
        call.state.replication.is_anchored = true;
    }
    let dir = call.state.dir().ok().filter(|dir| !dir.as_os_str().is_empty());
    let path = dir.unwrap_or_else(std::env::temp_dir).join(format!("replica-{}.rdb.tmp", new_id()));
    let stop = Arc::new(AtomicBool::new(false));
    let replication_form = stop.clone();
    let write_dump = move || {
        let failed = |error: std::io::Error| not_written(&error);
        let file = std::fs::File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)
            .map_err(failed)?;
        // The unlinked file stays usable until it is closed.
        let _ = std::fs::remove_file(&path);
        let mut out = std::io::BufWriter::with_capacity(BUFFER_BYTES, BulkFile::new(file));
        let written = write(&source, &mut out, &replication_form)?;
        let mut file = out.into_inner().map_err(|error| not_written(error.error()))?.file;
        file.rewind().map_err(failed)?;
        Ok((file, written.bytes))
    };
    let (sender, dump) = channel();
    let done = call.state.jobs.done.clone();
    let run = move || {
        // The replica may be gone.
        let _ = sender.send(write_dump());
        done.notify_one();
    };
    std::thread::Builder::new()
        .name("nokv-redis-replica".to_owned())
        .spawn(run)
        .map_err(|error| not_written(&error))?;
    let replica = call.state.replication.replicas.entry(id).or_insert_with(Replica::new);
    replica.stage = Stage::Dumping { dump, stop };
    replica.heard = Instant::now();
    let mut client = call.client.borrow_mut();
    client.feed = Some(Box::default());
    tracing::info!(client = id, peer = client.peer, "a replica gets a dump");
    if call.args.len() == 1 {
        return Ok(Reply::None);
    }
    let replication = &call.state.replication;
    Ok(Reply::Status(format!("FULLRESYNC {} {}", replication.id, replication.offset).into()))
}

/// `WAIT replicas timeout`.
///
/// # Errors
/// This server is a replica.
pub fn wait(call: &mut Call<'_>, replicas: i64, seconds: f64, is_for_sync: bool) -> Answer<Reply> {
    if call.state.is_replica() {
        return Err(Fail::of(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is \
             configured to be writable (which is not the default) writes to replicas are just local and are not \
             propagated.",
        ));
    }
    let (client, offset) = {
        let client = call.client.borrow();
        (client.id, client.written_to)
    };
    let wanted = Waiting { client, offset, replicas, is_for_sync };
    if call.state.is_gateway() {
        let reply = call.wait_for(&[], seconds, wanted.reply(0));
        let count = u32::try_from(replicas.max(0)).unwrap_or(u32::MAX);
        if call.client.borrow().blocked.is_some() {
            let reply_of = Box::new(move |count: u32| wanted.reply(count.into()));
            call.state.notify_remote(Event::AwaitsReplicas(call.client, count, reply_of));
        }
        return Ok(reply);
    }
    let count = call.state.count_acked(&wanted);
    if count >= replicas {
        return Ok(wanted.reply(count));
    }
    if call.state.replicas().next().is_some() && !call.in_exec {
        let mut getack = Vec::new();
        push_command(&mut getack, &[&b"REPLCONF"[..], b"GETACK", b"*"]);
        call.state.push_stream(&getack);
    }
    let reply = call.wait_for(&[], seconds, wanted.reply(count));
    if call.client.borrow().blocked.is_some() {
        call.state.add_waiting(&mut call.client.borrow_mut(), wanted);
    }
    Ok(reply)
}

impl Server {
    /// Starts sending finished dumps, sends keepalives, and disconnects replicas that timed out.
    pub fn look_at_replicas(&mut self) {
        if self.state.replication.backlog.is_none() && self.state.replication.replicas.is_empty() {
            return;
        }
        let state = &mut self.state;
        let timeout = Duration::from_secs(state.config.replicated.timeout_seconds);
        for (id, replica) in &mut state.replication.replicas {
            let Some(client) = state.clients.get(id) else { continue };
            let dump = match &replica.stage {
                Stage::Dumping { dump, .. } => Some(dump.try_recv()),
                _ => None,
            };
            if let Some(dump @ (Ok(_) | Err(TryRecvError::Disconnected))) = dump {
                replica.stage = Stage::Fed;
                let mut client = client.borrow_mut();
                match dump.unwrap_or(Err(Fail::of("ERR the dump ended early"))) {
                    Ok((file, bytes)) => {
                        client.out.extend_from_slice(format!("${bytes}\r\n").as_bytes());
                        if let Some(feed) = &mut client.feed {
                            feed.dump = Some((file, bytes));
                        }
                        client.wake.notify_one();
                    }
                    Err(fail) => {
                        tracing::error!(error = %fail.line(), "a replica gets no dump; it is let go");
                        client.out.extend_from_slice(format!("-{}\r\n", fail.line()).as_bytes());
                        client.end(Close::AfterReplies);
                    }
                }
                replica.heard = Instant::now();
            }
            let is_waiting = matches!(replica.stage, Stage::Dumping { .. });
            if is_waiting && replica.heard.elapsed() >= DUMP_KEEPALIVE {
                let mut client = client.borrow_mut();
                client.out.push(b'\n');
                client.wake.notify_one();
                replica.heard = Instant::now();
            }
            let is_sent = client.borrow().feed.as_ref().is_some_and(|feed| feed.is_online);
            if is_sent && replica.acked > 0 && replica.heard.elapsed() > timeout {
                tracing::warn!(client = id, "a replica is not heard of; it is let go");
                client.borrow_mut().drop_now();
            }
        }
        let has_any = state.replicas().next().is_some();
        if state.is_replica() {
            return;
        }
        let period = Duration::from_secs(state.config.replicated.ping_seconds);
        if has_any && state.replication.pinged.is_none_or(|last| last.elapsed() >= period) {
            state.replication.pinged = Some(Instant::now());
            let mut ping = Vec::new();
            push_command(&mut ping, &[b"PING"]);
            state.push_stream(&ping);
        }
        let keep = state.config.replicated.backlog_seconds;
        let is_old = state.replication.alone_since.is_some_and(|since| since.elapsed().as_secs() > keep);
        if !has_any && keep != 0 && is_old {
            state.replication.backlog = None;
            state.replication.is_anchored = false;
        }
    }
}
