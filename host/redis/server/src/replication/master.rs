//! The master side of replication: `REPLCONF`, `PSYNC`, `WAIT` and full syncs.
//!
//! ```text
//! PSYNC id offset -> +CONTINUE id, the bytes since            if the backlog has them
//!                 -> +FULLRESYNC id offset, a dump, the bytes since
//! SYNC            -> a dump, the bytes since
//! ```
//! The dump is a snapshot taken at the request. Later writes wait in the backlog.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use super::dump::{self, Framing};
use super::feed::drop_outrun;
use super::replicas::{Feed, Replica, Stage, Waiting, push_command};
use super::{handover, new_id};
use crate::commands::Call;
use crate::commands::args::{integer, is, parse_integer};
use crate::fail::{Answer, Fail};
use crate::rdb::Target;
use crate::rdb::dump::{Source, not_written};
use crate::resp::reply::Reply;
use crate::server::clients::client::Client;
use crate::server::remote::Event;
use crate::server::state::Server;
use crate::server::state::State;

/// The keepalive interval for a replica that waits for its dump.
const DUMP_KEEPALIVE: Duration = Duration::from_secs(1);

const NO_REPLICAS: Fail = Fail::of("ERR this server has no replicas: its data is in a cluster");

/// `REPLCONF option value ...`: a replica's handshake options and acknowledgements.
///
/// # Errors
/// The Redis error for an invalid option.
pub(crate) fn replconf(call: &mut Call<'_>) -> Answer<Reply> {
    let id = call.client.borrow().id;
    let (options, []) = call.args[1..].as_chunks() else { return Err(Fail::SYNTAX) };

    let number = |value: &[u8]| parse_integer(value).and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
    let options: Vec<(String, &[u8])> = options
        .iter()
        .map(|&[name, value]| (String::from_utf8_lossy(name).to_ascii_lowercase(), value))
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
        if replica.stage >= Stage::Loading && !replica.is_rdb_only {
            replica.stage = Stage::Online;
            // `redis-cli --replica` acknowledges once, and has no port.
            replica.has_acked = replica.acked > 0 || replica.port != 0;
        }

        let acked = replica.acked;
        let synced = replica.synced;
        call.state.serve_acked(false, before.0..=acked);
        call.state.serve_acked(true, before.1..=synced);
        if call.state.replication.resync.failover.is_some() {
            call.state.replication.note_handover_ack(id);
            call.state.jobs.done.notify_one();
        }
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
            "capa" if is(value, "eof") => replica.knows_marks = true,
            // Detect the replica's RDB dialect: only Redis 8 offers this capability, and only Valkey sends
            // its version.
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
    if let Some(reply) = handover::answer_sync(call)? {
        return Ok(reply);
    }

    if let [_, name, _, word, ..] = call.args
        && is(word, "failover")
        && wants_stream
    {
        handover::take_over(call, name)?;
    }

    // This check follows the takeover, which makes a replica a master.
    if call.state.is_replica() && call.state.replication.link.state != super::LinkState::Up {
        return Err(Fail::of("NOMASTERLINK Can't SYNC while not connected with my master"));
    }

    if wants_stream {
        // A Redis server that has never been part of a stream asks for offset 1.
        let has_stream = matches!(call.args, [_, name, from, ..]
            if parse_integer(from) > Some(1) && continued_offset(call.state, name, from).is_none());
        super::unconfirmed::admit(call, has_stream)?;
        call.state.replication.resync.lineage.note_replica();
    }
    if let [_, name, from, ..] = call.args
        && wants_stream
    {
        if let Some(offset) = continued_offset(call.state, name, from) {
            let history = call.state.replication.id.clone();
            return Ok(partial_sync(call, id, offset, &history));
        }
        call.state.diagnostics.counters.totals.partial_syncs_refused += u64::from(*name != b"?");
    }

    start_dump(call, id, wants_stream)?;
    if call.args.len() == 1 {
        return Ok(Reply::None);
    }
    Ok(full_resync(&call.state.replication.id, call.state.replication.offset))
}

/// The reply to `PSYNC` that precedes a dump.
pub(super) fn full_resync(history: &str, offset: u64) -> Reply {
    Reply::Status(format!("FULLRESYNC {history} {offset}").into())
}

/// Returns the offset of a partial resync, if one is possible.
pub(super) fn continued_offset(state: &State, name: &[u8], from: &[u8]) -> Option<u64> {
    let replication = &state.replication;
    let offset = parse_integer(from).and_then(|from| u64::try_from(from).ok())?.checked_sub(1)?;
    let is_known = replication.id.as_bytes() == name
        || replication.before.as_ref().is_some_and(|(id, end)| id.as_bytes() == name && offset <= *end);
    (is_known && (state.replication.backlog_start()?..=replication.offset).contains(&offset))
        .then_some(offset)
}

/// Continues the stream of client `id` from `offset`, under the replication id `history`.
pub(super) fn partial_sync(call: &mut Call<'_>, id: u64, offset: u64, history: &str) -> Reply {
    let state = &mut *call.state;
    let mut client = call.client.borrow_mut();
    client.replication.feed = Some(Box::default());
    let replica = state.replication.replicas.entry(id).or_insert_with(Replica::new);
    replica.attach(&client, Stage::Online, offset);
    // The request acknowledges this offset. Otherwise the backlog would drop what it has sent, although a
    // server that cannot apply it asks for it again.
    if replica.port != 0 {
        replica.has_acked = true;
        replica.acked = offset;
    }
    state.replication.resync.retention.note_return(&replica.name());
    state.diagnostics.counters.totals.partial_syncs += 1;
    if replica.knows_names {
        Reply::Status(format!("CONTINUE {history}").into())
    } else {
        Reply::Status("CONTINUE".into())
    }
}

/// Begins a full sync to client `id`.
pub(super) fn start_dump(call: &mut Call<'_>, id: u64, wants_stream: bool) -> Answer<()> {
    let now = call.keys.now();
    let mut source = Source::new(call.keys, now)?.ok_or(NO_REPLICAS)?;
    source.is_for_replica = wants_stream;
    let state = &mut *call.state;
    if wants_stream && state.replication.backlog.is_none() {
        // Earlier writes were not recorded, so a new id rules out partial resyncs from before them.
        state.begin_history_at(new_id(), state.replication.offset, None);
        state.replication.pinged = Some(Instant::now());
    }

    if state.is_replica() {
        // A sub-replica receives the master's stream verbatim.
        source.stream_db = state.replication.db;
    } else {
        // Force a `SELECT` for the new replica.
        state.replication.db = None;
    }

    let dir = state.dir().ok().filter(|dir| !dir.as_os_str().is_empty());
    let replica = state.replication.replicas.entry(id).or_insert_with(Replica::new);
    source.target = replica.target.unwrap_or(state.config.rdb_target);
    // A cluster does not keep a snapshot for as long as a slow reader may take.
    let framing = if replica.knows_marks && !call.keys.is_shared() {
        Framing::Mark
    } else {
        Framing::Length(dir.unwrap_or_else(std::env::temp_dir))
    };
    let pieces =
        dump::start(source, framing, replica.stop_dump.clone()).map_err(|error| not_written(&error))?;

    let mut client = call.client.borrow_mut();
    client.replication.feed =
        Some(Box::new(Feed { dump: Some(AssertUnwindSafe(pieces)), ..Feed::default() }));
    replica.attach(&client, Stage::Dumping, state.replication.offset);
    state.replication.resync.retention.note_return(&replica.name());
    state.diagnostics.counters.totals.full_syncs += 1;
    if wants_stream {
        state.replication.resync.syncs.note_full(format!("to {}", replica.name()));
    }
    tracing::info!(client = id, peer = client.link.peer, "a replica gets a dump");
    Ok(())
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
        (client.id, client.replication.written_to)
    };
    let wanted = Waiting { client, offset, replicas, is_for_sync };

    if call.state.is_gateway() {
        let reply = call.wait(seconds, wanted.reply(0));
        let count = u32::try_from(replicas.max(0)).unwrap_or(u32::MAX);
        if call.client.borrow().blocked.is_some() {
            let reply_of = Box::new(move |count: u32| wanted.reply(count.into()));
            call.state.notify_remote(Event::AwaitsReplicas(call.client, count, reply_of));
        }
        return Ok(reply);
    }

    let count = call.state.replication.count_acked(&wanted);
    if count >= replicas {
        return Ok(wanted.reply(count));
    }

    if call.state.replication.replicas().next().is_some() && !call.in_exec {
        let mut getack = Vec::new();
        push_command(&mut getack, &[&b"REPLCONF"[..], b"GETACK", b"*"]);
        call.state.push_stream(&getack);
    }
    let reply = call.wait(seconds, wanted.reply(count));
    if call.client.borrow().blocked.is_some() {
        call.state.replication.add_waiting(&mut call.client.borrow_mut(), wanted);
    }
    Ok(reply)
}

impl Server {
    /// Sends keepalives, disconnects replicas that timed out, and trims the backlog.
    pub(crate) fn look_at_replicas(&mut self) {
        let state = &mut self.state;
        if state.replication.backlog.is_none() && state.replication.replicas.is_empty() {
            return;
        }
        state.expire_absent_replicas(|| self.keys.txn_ref().backend().space().disk.unwrap_or(0));
        state.trim_backlog();

        let timeout = Duration::from_secs(state.config.replicated.timeout_seconds);
        let backlog_start = state.replication.backlog_start().unwrap_or(0);
        for (id, replica) in state.replication.replicas.iter_mut().filter(|(_, replica)| replica.is_one()) {
            replica.lag.update(state.replication.offset, replica.acked);
            if let Some(client) = state.clients.by_id.get(id).filter(|client| client.borrow().close.is_none())
            {
                watch(replica, &mut client.borrow_mut(), timeout, backlog_start);
            }
        }

        // A replica only passes its master's stream on.
        if !state.is_replica() {
            let has_replicas = state.replication.replicas().any(|(_, replica)| replica.reads_stream());
            if has_replicas {
                ping_if_due(state);
            } else {
                end_backlog_if_unused(state);
            }
        }
    }
}

fn watch(replica: &mut Replica, client: &mut Client, timeout: Duration, backlog_start: u64) {
    // A replica that is loading sends keepalives, after each of which its connection asks for output.
    let is_awaited = client.waiting_bytes() > 0 || replica.stage == Stage::Loading;
    let is_stuck = is_awaited && replica.drained.elapsed() > timeout;
    if replica.reads_stream() && replica.cursor < backlog_start {
        drop_outrun(client);
    } else if replica.has_acked && replica.heard.elapsed() > timeout {
        tracing::warn!(client = client.id, "a replica is not heard of; it is let go");
        client.drop_now();
    } else if !replica.has_acked && is_stuck {
        // It would keep the snapshot of its dump, and the backlog.
        tracing::warn!(client = client.id, "a sync has made no progress for repl-timeout; it is let go");
        client.drop_now();
    } else if replica.stage == Stage::Dumping && replica.heard.elapsed() >= DUMP_KEEPALIVE {
        client.output.buffer.push(b'\n');
        client.wake.notify_one();
        replica.heard = Instant::now();
        replica.drained = Instant::now();
    }
}

fn ping_if_due(state: &mut State) {
    let period = Duration::from_secs(state.config.replicated.ping_seconds);
    // A master that stops or hands over ahead of its replica could not follow it without a full sync.
    let is_stopping = state.own_pause().is_some();
    // After a restart or a promotion, the first period begins with the first replica.
    let last = *state.replication.pinged.get_or_insert_with(Instant::now);
    if !is_stopping && last.elapsed() >= period {
        state.replication.pinged = Some(Instant::now());
        let mut ping = Vec::new();
        push_command(&mut ping, &[b"PING"]);
        state.push_stream(&ping);
    }
}

fn end_backlog_if_unused(state: &mut State) {
    let seconds = state.config.replicated.backlog_seconds;
    let is_old = state.replication.alone_since.is_some_and(|since| since.elapsed().as_secs() > seconds);
    if seconds != 0 && is_old {
        state.replication.reset_backlog(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn a_resumed_master_pings_only_after_the_period() {
        let mut state = State::new(Config::default()).expect("a state");
        state.begin_history_at(new_id(), 100, None);
        state.config.replicated.ping_seconds = 3600;
        ping_if_due(&mut state);
        assert_eq!(state.replication.offset, 100);

        state.config.replicated.ping_seconds = 0;
        ping_if_due(&mut state);
        assert!(state.replication.offset > 100);
    }
}
