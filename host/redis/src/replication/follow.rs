//! A replica's connection to its master.
//!
//! ```text
//! PING, AUTH, REPLCONF, PSYNC id offset
//!   +CONTINUE     the stream goes on
//!   +FULLRESYNC   a dump, then the stream
//! ```
//! A first copy takes the place of the data only when it is whole:
//!
//! ```text
//! a. the dump arrives in `replica.rdb.tmp`      crash, or an end of the connection: the data is as before
//! b. it is read to its end, synced, renamed     the same; the file is removed by the next start
//! c. the database is filled from it             see `rdb::start`: begun again after a crash, before anybody is served
//! ```
//! While c goes on the server answers `LOADING`. It goes on, too, when the server is told to follow another master, or none:
//! half of the data is no use to anybody.

use std::convert::Infallible;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::LinkState;
use super::apply::{Applied, Master};
use super::backlog::Backlog;
use super::load::{fill_from, keep};
use super::pause::Pause;
use super::replicas::push_command;
use crate::config::SyncPolicy;
use crate::server::connection::Shared;
use crate::server::exec::Server;

/// Bytes of the stream that are read while CLIENT PAUSE holds, and wait for its end.
const PAUSED_BYTES_MAX: usize = 64 << 20;
/// The file of a first copy.
pub const SYNC_FILE: &str = "replica.rdb";

const LOOK_EVERY: Duration = Duration::from_millis(100);
pub(crate) const ACK_EVERY: Duration = Duration::from_secs(1);
pub(crate) const READ_BYTES: usize = 64 << 10;
/// Bytes of the stream that are taken while a first copy is stored; the master keeps the rest.
const AHEAD_BYTES: usize = 128 << 20;
/// A buffer that was larger once is let go when it is empty.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// How long the stream waits before it looks again whether a script still runs.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
const LINE_BYTES_MAX: usize = 4096;
/// Bytes that end a dump whose length was not known.
const MARK_BYTES: usize = 40;

/// How the errors of a login begin: a wrong `masterauth`, or none.
const LOGIN_ERRORS: [&str; 2] = ["the master refuses masterauth: ", "the master refuses: NOAUTH"];

type Followed<T> = Result<T, String>;

/// Why a connection to the master ended.
pub(crate) enum Ended {
    /// The network, the handshake or a full sync failed.
    Link(String),
    /// A command of the stream could not be applied, after the stream had been up for so long.
    Rejected(String, Duration),
}

impl From<String> for Ended {
    fn from(error: String) -> Self {
        Self::Link(error)
    }
}

/// Follows whichever master the server has, as long as it runs.
pub(crate) async fn run(shared: Rc<Shared>) {
    let changed = shared.server.borrow().state.replication.changed.clone();
    let mut pause = Pause::NONE;
    // The command at which the stream stopped. INFO shows it until the replica follows again.
    let mut rejected = None::<String>;
    loop {
        if shared.server.borrow().state.loading.is_some() {
            tokio::time::sleep(LOOK_EVERY).await;
            continue;
        }
        let master = shared.server.borrow().state.config.replicated.master.clone();
        let Some((host, port)) = master else {
            changed.notified().await;
            continue;
        };
        let ended = tokio::select! {
            Err(ended) = follow(&shared, &host, port) => ended,
            () = changed.notified() => {
                rejected = None;
                continue;
            }
        };
        let wait = {
            let link = &mut shared.server.borrow_mut().state.replication.link;
            let copied = link.copied.take().map(|at| at.elapsed());
            let (wait, error) = match ended {
                Ended::Rejected(error, up_for) => {
                    let wait = pause.after_rejection(up_for);
                    let wait_seconds = wait.as_secs();
                    tracing::error!(
                        host,
                        port,
                        error,
                        wait_seconds,
                        "this replica stops following its master"
                    );
                    (wait, rejected.insert(error).clone())
                }
                Ended::Link(error) => {
                    let wait = pause.after(link.state, copied);
                    rejected.take_if(|_| link.state == LinkState::Up);
                    let error =
                        rejected.as_ref().map_or(error.clone(), |first| format!("{first}; then: {error}"));
                    if link.failure.as_ref() != Some(&error) {
                        let wait_seconds = wait.as_secs();
                        let said = "the connection to the master ended; it is tried again";
                        tracing::warn!(host, port, error, wait_seconds, "{said}");
                    }
                    (wait, error)
                }
            };
            link.state = LinkState::Down;
            link.down_since.get_or_insert_with(Instant::now);
            link.failure = Some(error);
            wait
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = changed.notified() => (pause, rejected) = (Pause::NONE, None),
        }
    }
}

/// The connection.
pub(crate) struct Wire {
    pub(crate) stream: TcpStream,
    pub(crate) input: Vec<u8>,
    pub(crate) timeout: Duration,
}

impl Wire {
    pub(crate) async fn send(&mut self, args: &[&[u8]]) -> Followed<()> {
        let mut out = Vec::new();
        push_command(&mut out, args);
        self.stream.write_all(&out).await.map_err(|error| error.to_string())
    }

    /// Reads some more bytes.
    async fn read(&mut self) -> Followed<()> {
        self.input.reserve(READ_BYTES);
        match tokio::time::timeout(self.timeout, self.stream.read_buf(&mut self.input)).await {
            Err(_) => Err("the master is silent".to_owned()),
            Ok(Ok(0)) => Err("the master ended the connection".to_owned()),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(error.to_string()),
        }
    }

    /// The next line that is not empty: empty ones are signs of life.
    async fn line(&mut self) -> Followed<String> {
        loop {
            if let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.input.drain(..=end).collect();
                let line = line.trim_ascii();
                if !line.is_empty() {
                    return Ok(String::from_utf8_lossy(line).into_owned());
                }
            } else if self.input.len() > LINE_BYTES_MAX {
                return Err("the master sent no line".to_owned());
            } else {
                self.read().await?;
            }
        }
    }

    async fn ask(&mut self, args: &[&[u8]]) -> Followed<String> {
        self.send(args).await?;
        self.line().await
    }

    /// Takes bytes of the stream, and shows signs of life, until `work` is done.
    pub(crate) async fn meanwhile<T>(&mut self, work: impl Future<Output = T>) -> Followed<T> {
        let mut work = std::pin::pin!(work);
        let mut life = tokio::time::interval(ACK_EVERY);
        loop {
            let has_room = self.input.len() < AHEAD_BYTES;
            self.input.reserve(READ_BYTES);
            tokio::select! {
                done = &mut work => return Ok(done),
                read = self.stream.read_buf(&mut self.input), if has_room => match read {
                    Ok(0) => return Err("the master ended the connection".to_owned()),
                    Ok(_) => {}
                    Err(error) => return Err(error.to_string()),
                },
                _ = life.tick() => {
                    self.stream.write_all(b"\n").await.map_err(|error| error.to_string())?;
                }
            }
        }
    }
}

async fn follow(shared: &Rc<Shared>, host: &str, port: u16) -> Result<Infallible, Ended> {
    let (mut wire, full_sync) = handshake(shared, host, port).await?;
    if let Some((id, offset)) = full_sync {
        first_copy(shared, &mut wire, &id, offset).await?;
    }
    take_stream(shared, &mut wire).await
}

/// Logs in and asks for the stream. If a dump comes first, also returns its history and offset.
pub(crate) async fn handshake(
    shared: &Rc<Shared>,
    host: &str,
    port: u16,
) -> Followed<(Wire, Option<(String, u64)>)> {
    let (timeout, own_port, user, password) = {
        let state = &mut shared.server.borrow_mut().state;
        state.replication.link.state = LinkState::Connecting;
        state.replication.link.down_since.get_or_insert_with(Instant::now);
        let of = &state.config.replicated;
        (Duration::from_secs(of.timeout_seconds), state.tcp_port, of.user.clone(), of.password.clone())
    };
    let stream = tokio::time::timeout(timeout, TcpStream::connect((host, port))).await;
    let stream = stream.map_err(|_| "the master does not answer".to_owned())?.map_err(|e| e.to_string())?;
    // Acknowledgements are small.
    let _ = stream.set_nodelay(true);
    let mut wire = Wire { stream, input: Vec::new(), timeout };
    let hello = wire.ask(&[b"PING"]).await?;
    if !(hello.starts_with('+') || hello.starts_with("-NOAUTH") || hello.starts_with("-NOPERM")) {
        return Err(format!("the master refuses: {}", hello.trim_start_matches('-')));
    }
    if let Some(password) = password {
        let said = match &user {
            Some(user) => wire.ask(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?,
            None => wire.ask(&[b"AUTH", password.as_bytes()]).await?,
        };
        if !said.starts_with('+') {
            return Err(format!("the master refuses masterauth: {}", said.trim_start_matches('-')));
        }
    }
    // Old masters know none of these, and do without.
    let said = wire.ask(&[b"REPLCONF", b"listening-port", own_port.to_string().as_bytes()]).await?;
    if said.starts_with('+') {
        // Other errors stay until the replica follows: this connection may end with the same one.
        let link = &mut shared.server.borrow_mut().state.replication.link;
        let is_over = |failure: &mut String| LOGIN_ERRORS.iter().any(|error| failure.starts_with(error));
        link.failure.take_if(is_over);
    }
    wire.ask(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]).await?;
    // Without this, Valkey 9 sends RDB 11, and fails if hash fields expire. Redis refuses the option.
    wire.ask(&[b"REPLCONF", b"version", b"9.0.0"]).await?;
    let (id, from) = {
        let of = &shared.server.borrow().state.replication;
        if of.is_anchored {
            (of.id.clone(), (of.offset + 1).to_string())
        } else {
            ("?".to_owned(), "-1".to_owned())
        }
    };
    let said = wire.ask(&[b"PSYNC", id.as_bytes(), from.as_bytes()]).await?;
    let words: Vec<&str> = said.split_whitespace().collect();
    match words[..] {
        ["+CONTINUE", ..] if id == "?" => {
            return Err("the master answered a request for a full sync with CONTINUE".to_owned());
        }
        ["+CONTINUE"] => {}
        ["+CONTINUE", id] if id.len() == MARK_BYTES => {
            let of = &mut shared.server.borrow_mut().state.replication;
            if of.id != id {
                of.before = Some((std::mem::replace(&mut of.id, id.to_owned()), of.offset));
            }
        }
        ["+FULLRESYNC", id, offset] if id.len() == MARK_BYTES => {
            let offset =
                offset.parse().map_err(|_| format!("the master's offset makes no sense: {offset}"))?;
            return Ok((wire, Some((id.to_owned(), offset))));
        }
        _ => return Err(format!("the master refuses: {}", said.trim_start_matches('-'))),
    }
    Ok((wire, None))
}

/// How much of the stream is durable here.
#[derive(Default)]
struct Synced {
    /// Up to this offset it is.
    offset: u64,
    /// The next offset that will be, and the last write before it.
    next: Option<(u64, u64)>,
}

impl Synced {
    /// How much has run, and how much of that is durable. `is_asked`: the master waits for it.
    fn look(&mut self, server: &mut Server, is_asked: bool) -> (u64, u64) {
        let offset = server.state.replication.offset;
        let seq = server.keys.txn().backend().seq();
        let Some(sync) = &server.state.sync else { return (offset, self.offset) };
        let durable = sync.durable().seq;
        if let Some((until, _)) = self.next.take_if(|(_, seq)| *seq <= durable) {
            self.offset = until;
        }
        if seq <= durable {
            self.offset = offset;
        } else {
            self.next.get_or_insert((offset, seq));
            // Other policies sync when a client's reply waits for it.
            if is_asked || server.state.config.sync == SyncPolicy::Always {
                sync.now();
            }
        }
        (offset, self.offset)
    }
}

/// Runs the master's commands as they come; after CLIENT PAUSE, where that holds.
async fn take_stream(shared: &Rc<Shared>, wire: &mut Wire) -> Result<Infallible, Ended> {
    let mut master = {
        let server = &mut *shared.server.borrow_mut();
        let of = &mut server.state.replication;
        of.is_anchored = true;
        if of.backlog.is_none() {
            of.backlog = Some(Backlog::new(of.offset));
        }
        of.link.state = LinkState::Up;
        (of.link.down_since, of.link.failure) = (None, None);
        of.link.heard = Some(Instant::now());
        let db = of.db.unwrap_or(0);
        tracing::info!(offset = of.offset, "this replica follows its master");
        Master::new(server, db)
    };
    let up_since = Instant::now();
    let rejected = |error| Ended::Rejected(error, up_since.elapsed());
    let mut acked = None::<Instant>;
    let mut heard = Instant::now();
    let mut synced = Synced::default();
    // So many bytes of the input were taken: they go when they are half of it, so that none is moved again and again.
    let mut taken = 0;
    loop {
        let bytes = wire.input.get(taken..).unwrap_or_default();
        let is_paused = shared.server.borrow().state.pause.is_some();
        let applied = match is_paused {
            true => Applied { taken: 0, is_more: false },
            false => master.apply(&mut shared.server.borrow_mut(), bytes).map_err(rejected)?,
        };
        taken += applied.taken;
        {
            let of = &mut shared.server.borrow_mut().state.replication;
            of.link.read_offset = of.offset + (wire.input.len() - taken) as u64;
        }
        if taken == wire.input.len() && wire.input.capacity() > KEPT_BYTES_MAX {
            (wire.input, taken) = (Vec::new(), 0);
        } else if taken * 2 >= wire.input.len() {
            wire.input.drain(..std::mem::take(&mut taken));
        }
        let is_asked = std::mem::take(&mut master.wants_ack);
        if is_asked || acked.is_none_or(|last| last.elapsed() >= ACK_EVERY) {
            acked = Some(Instant::now());
            let (offset, durable) = synced.look(&mut shared.server.borrow_mut(), is_asked);
            let (offset, durable) = (offset.to_string(), durable.to_string());
            wire.send(&[b"REPLCONF", b"ACK", offset.as_bytes(), b"FACK", durable.as_bytes()]).await?;
        }
        if applied.is_more {
            tokio::task::yield_now().await;
            continue;
        }
        if shared.server.borrow().is_busy() {
            // Nothing is taken meanwhile, and nothing more is read.
            tokio::time::sleep(BUSY_PAUSE).await;
            heard = Instant::now();
            continue;
        }
        let has_room = !is_paused || wire.input.len() < PAUSED_BYTES_MAX;
        if !has_room {
            heard = Instant::now();
        }
        wire.input.reserve(READ_BYTES);
        tokio::select! {
            read = wire.stream.read_buf(&mut wire.input), if has_room => match read {
                Ok(0) => return Err("the master ended the connection".to_owned().into()),
                Ok(_) => {
                    heard = Instant::now();
                    let link = &mut shared.server.borrow_mut().state.replication.link;
                    link.heard = Some(heard);
                }
                Err(error) => return Err(error.to_string().into()),
            },
            () = tokio::time::sleep(ACK_EVERY) => {
                if heard.elapsed() > wire.timeout {
                    return Err("the master is silent".to_owned().into());
                }
            }
        }
    }
}

/// Receives a dump, and fills the database from it.
async fn first_copy(shared: &Rc<Shared>, wire: &mut Wire, id: &str, offset: u64) -> Followed<()> {
    let dir = {
        let state = &mut shared.server.borrow_mut().state;
        state.replication.link.state = LinkState::Syncing;
        state.replication.link.copied = Some(Instant::now());
        state.config.dir.clone()
    };
    if dir.as_os_str().is_empty() {
        return Err("a replica needs a directory (dir) for the master's data".to_owned());
    }
    tracing::info!(offset, "the master sends all its data");
    let arriving = dir.join(format!("{SYNC_FILE}.tmp"));
    receive(shared, wire, &arriving, |path| File::create(path)).await?;
    let path = dir.join(SYNC_FILE);
    let skips = shared.server.borrow().state.config.skips_unsupported();
    let checked = tokio::task::spawn_blocking(move || keep(&arriving, &path, skips));
    wire.meanwhile(checked).await?.map_err(|error| error.to_string())??;
    // A running script would go on to read partial data.
    let script_ends = async {
        while shared.server.borrow().state.slow_script().is_some() {
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    };
    wire.meanwhile(script_ends).await?;
    // ORDER: before the task runs, so that no client and no other connection comes between.
    shared.server.borrow_mut().state.loading.get_or_insert_default();
    let filled = tokio::task::spawn_local(fill_from(shared.clone(), dir, id.to_owned(), offset));
    wire.meanwhile(filled).await?.map_err(|error| error.to_string())?
}

/// Writes what arrives to the file that `create` makes at `path`.
pub(crate) async fn receive(
    shared: &Rc<Shared>,
    wire: &mut Wire,
    path: &Path,
    create: fn(&Path) -> std::io::Result<File>,
) -> Followed<File> {
    let failed = |error: std::io::Error| format!("{} cannot be written: {error}", path.display());
    let header = wire.line().await?;
    let wrong = || format!("the master sent no dump: {header}");
    let length = header.strip_prefix('$').ok_or_else(wrong)?;
    let mark = length.strip_prefix("EOF:").map(str::as_bytes);
    if mark.is_some_and(|mark| mark.len() != MARK_BYTES) {
        return Err(wrong());
    }
    let mut left: u64 = if mark.is_some() { u64::MAX } else { length.parse().map_err(|_| wrong())? };
    let mut file = create(path).map_err(failed)?;
    let (mut bytes, mut tail) = (0, Vec::new());
    while left > 0 {
        if wire.input.is_empty() {
            wire.read().await?;
            shared.server.borrow_mut().state.replication.link.heard = Some(Instant::now());
        }
        let piece = usize::try_from(left).map_or(wire.input.len(), |left| left.min(wire.input.len()));
        file.write_all(&wire.input[..piece]).map_err(failed)?;
        (bytes, left) = (bytes + piece as u64, left - piece as u64);
        if let Some(mark) = mark {
            // The master waits for an acknowledgement before it goes on: nothing comes behind the mark.
            tail.extend_from_slice(&wire.input[piece.saturating_sub(MARK_BYTES)..piece]);
            tail.drain(..tail.len().saturating_sub(MARK_BYTES));
            if tail == mark {
                file.set_len(bytes - MARK_BYTES as u64).map_err(failed)?;
                left = 0;
            }
        }
        wire.input.drain(..piece);
    }
    Ok(file)
}
