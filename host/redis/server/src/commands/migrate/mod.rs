//! `MIGRATE`: transfers keys to another server.
//!
//! A background thread sends a copy of the keys, so other clients are not blocked. A key that is written
//! meanwhile is not deleted here, and the reply reports that.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use self::connections::{Connections, Line, Target};
use super::args::{integer, is};
use super::{Answer, Call, Command, Fail, Flags, Keys, Reply, dump};
use crate::replication::replicas::push_command;
use crate::server::net::tls_client::TlsClient;
use crate::server::state::Server;
use crate::store::backend::{Table, Unchanged};
use crate::store::effects::Class;

pub mod connections;

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "migrate",
    arity: -6,
    flags: Flags::WRITE.and(Flags::MOVABLE_KEYS).and(Flags::NO_MULTI).and(Flags::NO_SCRIPT),
    keys: Keys::Migrated,
    handler: migrate,
    since: "2.6.0",
    summary: "Sends keys to another server without blocking other clients.",
    usage: "host port <key | \"\"> destination-db timeout [COPY] [REPLACE] [AUTH password | AUTH2 username password] \
            [KEYS key [key ...]]",
    ..Command::NEW
}];

const LINE_BYTES_MAX: u64 = 4096;
const TARGET_HINT: &str = " (the target may need another RDB dialect: see CONFIG SET nokv-rdb-target)";

#[derive(Default)]
struct Options {
    copies: bool,
    replaces: bool,
    login: Vec<Vec<u8>>,
}

impl Options {
    fn parse(mut rest: &[&[u8]]) -> Answer<Self> {
        let mut of = Self::default();
        loop {
            rest = match rest {
                [] => return Ok(of),
                [word, ..] if is(word, "keys") => return Ok(of),
                [word, after @ ..] if is(word, "copy") => {
                    of.copies = true;
                    after
                }
                [word, after @ ..] if is(word, "replace") => {
                    of.replaces = true;
                    after
                }
                [word, password, after @ ..] if is(word, "auth") => {
                    of.login = vec![password.to_vec()];
                    after
                }
                [word, user, password, after @ ..] if is(word, "auth2") => {
                    of.login = vec![user.to_vec(), password.to_vec()];
                    after
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
    }
}

/// A transfer: the target, and each key with its encoded `RESTORE` command.
struct Transfer {
    target: Target,
    tls: Option<TlsClient>,
    timeout: Duration,
    /// The encoded `AUTH` and `SELECT` commands that precede the keys, and their number.
    greeting: Vec<u8>,
    greetings: usize,
    keys: Vec<(Vec<u8>, Vec<u8>)>,
}

fn migrate(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let options = Options::parse(&args[6..])?;
    let db = integer(args[4])?;
    let timeout = integer(args[5])?;
    let timeout = u64::try_from(timeout).ok().filter(|ms| *ms > 0).unwrap_or(1000);
    let positions = Keys::Migrated.positions(args).ok_or(Fail::of(
        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
    ))?;
    let port = integer(args[2])?;
    let port = u16::try_from(port).map_err(|_| Fail::of("ERR Invalid port"))?;

    let mut greeting = Vec::new();
    if !options.login.is_empty() {
        push_command(&mut greeting, &[&[b"AUTH".to_vec()][..], &options.login[..]].concat());
    }
    push_command(&mut greeting, &[&b"SELECT"[..], db.to_string().as_bytes()]);
    let greetings = 1 + usize::from(!options.login.is_empty());
    let mut transfer = Transfer {
        target: Target { host: String::from_utf8_lossy(args[1]).into_owned(), port, login: options.login },
        tls: call.state.config.has_outgoing_tls().then(|| TlsClient::new(&call.state.config)),
        timeout: Duration::from_millis(timeout),
        greeting,
        greetings,
        keys: Vec::new(),
    };

    let now = call.keys.now();
    for key in positions.iter().map(|at| args[*at]) {
        let Some(payload) = call.with_data(|call| dump::payload(call, key))? else { continue };
        call.keys.budget().work_item(payload.len())?;
        let expires_at = call.keys.expiry_of(call.db, key)?.unwrap_or(0);
        // `RESTORE` takes a TTL of 0 as no expiry, so a key that is about to expire gets 1 ms.
        let left = if expires_at == 0 { 0 } else { expires_at.saturating_sub(now).max(1) };
        let mut restore = vec![b"RESTORE".to_vec(), key.to_vec(), left.to_string().into_bytes(), payload];
        if options.replaces {
            restore.push(b"REPLACE".to_vec());
        }
        let mut command = Vec::new();
        push_command(&mut command, &restore);
        transfer.keys.push((key.to_vec(), command));
    }
    if transfer.keys.is_empty() {
        return Ok(Reply::Status("NOKEY".into()));
    }

    let source_db = call.db;
    let space = call.keys.space(call.db);
    let since = call.keys.txn().since();
    let connections = call.state.migrations.clone();
    call.work(move || {
        let (sent, result) = send(&transfer, &connections);
        Box::new(move |server| {
            let kept = if options.copies { Vec::new() } else { server.drop_migrated(source_db, space, sent, since)? };
            result?;
            match kept.first() {
                None => Ok(Reply::Ok),
                Some(key) => Err(Fail::text(format!(
                    "ERR {} of the keys were written meanwhile and are still here, such as {}: migrate them again \
                     with REPLACE",
                    kept.len(),
                    key.escape_ascii()
                ))),
            }
        })
    })
}

/// Sends all keys. Returns those that the target accepted, and any error.
fn send(transfer: &Transfer, connections: &Connections) -> (Vec<Vec<u8>>, Answer<()>) {
    let mut sent = Vec::new();
    let result = send_all(transfer, connections, &mut sent);
    (sent, result)
}

fn send_all(transfer: &Transfer, connections: &Connections, sent: &mut Vec<Vec<u8>>) -> Answer<()> {
    // The pool holds only plain connections.
    if let Some(tls) = &transfer.tls {
        let stream = tls.connect_blocking(&transfer.target.host, connect(transfer)?);
        let stream = stream.map_err(|error| Fail::text(format!("IOERR {error}")))?;
        return restore(transfer, &mut handshake(transfer, BufReader::new(stream))?, sent)?;
    }
    let reuse = |line: Line| set_timeouts(transfer, line.get_ref()).and_then(|()| handshake(transfer, line));
    let mut line = match connections.take(&transfer.target).map(reuse) {
        // The peer may have closed a pooled connection.
        None | Some(Err(_)) => handshake(transfer, BufReader::new(connect(transfer)?))?,
        Some(Ok(line)) => line,
    };
    let result = restore(transfer, &mut line, sent)?;
    connections.keep(transfer.target.clone(), Instant::now(), line);
    result
}

/// Sends the keys. The outer error is a broken connection, and the inner one a refused key.
fn restore<S: Read + Write>(
    transfer: &Transfer,
    line: &mut BufReader<S>,
    sent: &mut Vec<Vec<u8>>,
) -> Answer<Answer<()>> {
    let mut result = Ok(());
    for (key, command) in &transfer.keys {
        line.get_mut().write_all(command).map_err(not_written)?;
        match reply(line) {
            Ok(()) => sent.push(key.clone()),
            // The remaining keys may still succeed.
            Err(ReplyError::Refused(fail)) => result = Err(fail),
            Err(ReplyError::Broken(fail)) => return Err(fail),
        }
    }
    Ok(result)
}

fn connect(transfer: &Transfer) -> Answer<TcpStream> {
    const LOST: Fail = Fail::of("IOERR error or timeout connecting to the client");
    let Target { host, port, .. } = &transfer.target;
    let mut addresses = (host.as_str(), *port).to_socket_addrs().map_err(|_| LOST)?;
    let socket =
        addresses.find_map(|at| TcpStream::connect_timeout(&at, transfer.timeout).ok()).ok_or(LOST)?;
    set_timeouts(transfer, &socket)?;
    Ok(socket)
}

fn set_timeouts(transfer: &Transfer, socket: &TcpStream) -> Answer<()> {
    socket.set_read_timeout(Some(transfer.timeout)).map_err(not_written)?;
    socket.set_write_timeout(Some(transfer.timeout)).map_err(not_written)
}

/// Authenticates and selects the database.
fn handshake<S: Read + Write>(transfer: &Transfer, mut line: BufReader<S>) -> Answer<BufReader<S>> {
    let advice = if transfer.tls.is_some() {
        "it may want another certificate: see tls-client-cert-file"
    } else {
        "if that port speaks TLS, set tls-replication yes"
    };
    line.get_mut().write_all(&transfer.greeting).map_err(not_written)?;
    for _ in 0..transfer.greetings {
        reply(&mut line).map_err(|error| match error {
            ReplyError::Refused(fail) => fail,
            ReplyError::Broken(fail) => Fail::text(format!("{} ({advice})", fail.line())),
        })?;
    }
    Ok(line)
}

fn not_written(_: std::io::Error) -> Fail {
    Fail::of("IOERR error or timeout writing to target instance")
}

/// Why the target has not confirmed a command.
enum ReplyError {
    /// It has replied with an error. The connection is still usable.
    Refused(Fail),
    /// No valid reply has arrived.
    Broken(Fail),
}

/// Reads a reply of one line.
fn reply(from: &mut impl BufRead) -> Result<(), ReplyError> {
    let mut line = Vec::new();
    let read = Read::take(from, LINE_BYTES_MAX).read_until(b'\n', &mut line);
    if read.is_err() || !line.ends_with(b"\n") {
        return Err(ReplyError::Broken(Fail::of("IOERR error or timeout reading from target instance")));
    }
    match line.trim_ascii() {
        [b'-', error @ ..] => {
            let error = String::from_utf8_lossy(error);
            let is_format = error.contains("payload version") || error.contains("Bad data format");
            let hint = if is_format { TARGET_HINT } else { "" };
            let line = format!("ERR Target instance replied with error: {error}{hint}");
            Err(ReplyError::Refused(Fail::text(line)))
        }
        [b'+', ..] => Ok(()),
        // The reply is neither a status nor an error, so the target is not a Redis server and has not stored
        // the key.
        _ => Err(ReplyError::Broken(Fail::of("IOERR the target instance did not reply as a Redis server"))),
    }
}

impl Server {
    /// Deletes migrated keys. Returns those that were kept, because they or the server's role changed
    /// meanwhile.
    fn drop_migrated(&mut self, db: u8, space: u8, keys: Vec<Vec<u8>>, since: u64) -> Answer<Vec<Vec<u8>>> {
        // The server became a replica or began loading meanwhile, so it must not delete the keys.
        if self.state.persistence.loading.is_some()
            || (self.state.is_replica() && self.state.config.replicated.is_read_only)
        {
            return Ok(keys);
        }

        let mut kept = Vec::new();
        for key in keys {
            self.begin();
            self.keys.starts(true);
            let table = Table::Keys(self.keys.space(db));
            let condition = Unchanged { table, key: key.clone(), since };
            // Keep the key if it was written meanwhile, or if `SWAPDB` made its name refer to a different
            // key.
            if table != Table::Keys(space) || !self.keys.txn().backend().is_unchanged(&condition)? {
                kept.push(key);
                continue;
            }

            let slot = self.keys.slot(db, &key)?;
            if self.keys.remove(&slot)? {
                self.keys.event(Class::GENERIC, "del", db, &key);
                let stream = &mut self.keys.effects().stream;
                if stream.is_on {
                    stream.say(db, vec![b"DEL".to_vec(), key.clone()]);
                }
            }

            if !self.commit_deletions()? {
                kept.push(key);
            }
        }
        Ok(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Bench;

    #[test]
    fn only_a_status_reply_confirms_a_key() {
        assert!(reply(&mut &b"+OK\r\n"[..]).is_ok());
        let Err(ReplyError::Broken(fail)) = reply(&mut &b"HTTP/1.1 400 Bad Request\r\n"[..]) else {
            panic!("the target is no Redis server")
        };
        assert!(fail.line().starts_with("IOERR"), "{}", fail.line());
        let refused = reply(&mut &b"-ERR DUMP payload version or checksum are wrong\r\n"[..]);
        assert!(matches!(refused, Err(ReplyError::Refused(fail)) if fail.line().contains("nokv-rdb-target")));
    }

    #[test]
    fn migrated_key_is_not_deleted_after_swapdb_or_replicaof() {
        for meanwhile in ["SWAPDB 0 1", "REPLICAOF master 1"] {
            let mut bench = Bench::new();
            bench.script("> SELECT 1\n+OK\n> SET k 1\n+OK\n> SELECT 0\n+OK\n> SET k 0\n+OK");
            bench.server.begin();
            let space = bench.server.keys.space(0);
            let since = bench.server.keys.txn().since();
            assert_eq!(bench.run(meanwhile), "+OK");
            let kept = bench.server.drop_migrated(0, space, vec![b"k".to_vec()], since).expect("a store");
            assert_eq!((kept.len(), bench.run("EXISTS k").as_str()), (1, ":1"), "{meanwhile}");
        }
    }
}
