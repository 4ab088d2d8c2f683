//! A server without a block cache, on a file system at which workers can be held.

use std::net::SocketAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use nokv_db::Options;
use nokv_db::core::Vfs;
use nokv_redis::store::embedded::Embedded;
use nokv_redis::{Bound, Config, ServeError, conf_file};
use nokv_testkit::resp::Client;
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::{FaultFs, MemFs, Op};
use tracing::span::{Attributes, Id, Record};

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);
const WORKER: &str = "nokv-redis-work";
/// Both kinds of background thread can take a flush.
const HELD_THREADS: [&str; 3] = [WORKER, "nokv-flush", "nokv-compact"];
const CONNECTION_THREAD: &str = "connections";

#[derive(Default)]
struct GateState {
    /// Workers wait at calls of these kinds, except for the next `passes` calls.
    closed_for: &'static [Op],
    passes: usize,
    /// Only this thread waits, if there is one.
    only: Option<ThreadId>,
    last_held: Option<ThreadId>,
    held: usize,
    worker_reads: usize,
    connection_reads: usize,
}

#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

impl Gate {
    fn state(&self) -> MutexGuard<'_, GateState> {
        self.state.lock().expect("no panic")
    }

    fn observe(&self, op: Op) {
        let (thread, mut state) = (std::thread::current(), self.state());
        state.connection_reads += usize::from(op == Op::Read && thread.name() == Some(CONNECTION_THREAD));
        if !thread.name().is_some_and(|name| HELD_THREADS.contains(&name)) {
            return;
        }
        state.worker_reads += usize::from(op == Op::Read);
        if state.only.is_some_and(|only| only != thread.id()) {
            return;
        }
        state.held += 1;
        if state.closed_for.contains(&op) {
            state.last_held = Some(thread.id());
        }
        self.changed.notify_all();
        let must_wait = |state: &mut GateState| state.closed_for.contains(&op) && state.passes == 0;
        state = self.changed.wait_while(state, must_wait).expect("no panic");
        state.passes = state.passes.saturating_sub(usize::from(state.closed_for.contains(&op)));
        state.held -= 1;
        self.changed.notify_all();
    }
}

/// Collects what the connection thread logs.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<String>>);

impl tracing::Subscriber for Log {
    fn enabled(&self, _: &tracing::Metadata<'_>) -> bool {
        true
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &tracing::Event<'_>) {
        self.0.lock().expect("no panic").push_str(&format!("{event:?}\n"));
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

pub struct Server {
    pub at: SocketAddr,
    pub db: TestDb,
    gate: Arc<Gate>,
    log: Log,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), ServeError>>>,
    _dir: tempfile::TempDir,
}

impl Server {
    pub fn start(conf: &str) -> Self {
        // Without background threads no compaction changes the number of reads.
        let options = Options {
            block_cache_bytes: 0,
            background_threads: false,
            mem_table_bytes: 8 << 20,
            wal_segment_bytes: 16 << 20,
            ..Options::new("db")
        };
        Self::start_with(conf, options)
    }

    /// With background threads, a flush is held like a worker.
    pub fn start_with(conf: &str, options: Options) -> Self {
        let (fs, gate) = (FaultFs::new(MemFs::new()), Arc::<Gate>::default());
        let observer = gate.clone();
        fs.observe(move |op, _| observer.observe(op));
        let mut server = Self::start_on(fs, conf, options);
        server.gate = gate;
        server
    }

    /// A server whose workers cannot be held.
    pub fn start_on(fs: impl Vfs, conf: &str, options: Options) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = Config { port: 0, dir: dir.path().to_owned(), ..Config::default() };
        conf_file::read(format!("busy-reply-threshold 0\n{conf}"), &mut config).expect("settings");
        let (gate, log) = (Arc::default(), Log::default());
        let db = open_db(fs, options).expect("a database");
        let backend = Arc::new(Embedded::new(db.clone()).expect("families"));
        let bound = Bound::bind(config).expect("a port");
        let at = bound.local_addrs()[0];
        let ((stop, stopped), subscriber) = (tokio::sync::oneshot::channel(), log.clone());
        #[cfg(feature = "planted")]
        let bug = nokv_redis::planted::ALL.iter().copied().find(|bug| nokv_redis::planted::is(*bug));
        let run = move || {
            // The server has the bug that its test has planted.
            #[cfg(feature = "planted")]
            nokv_redis::planted::plant(bug);
            tracing::subscriber::with_default(subscriber, || bound.run(backend, stopped))
        };
        let thread = std::thread::Builder::new().name(CONNECTION_THREAD.to_owned()).spawn(run);
        Self { at, db, gate, log, stop: Some(stop), thread: Some(thread.expect("a thread")), _dir: dir }
    }

    /// Runs commands, and moves all data to disk.
    pub fn store_cold(&self, commands: &[&str]) {
        self.store(commands);
        self.db.flush().expect("a flush");
    }

    /// Runs commands. What they write stays in memory.
    pub fn store(&self, commands: &[&str]) {
        let mut client = self.client();
        for command in commands {
            let reply = client.ask(command);
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
    }

    pub fn client(&self) -> Client {
        let client = Client::new(self.at).bare();
        client.stream().set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        client
    }

    pub fn ask(&self, command: &str) -> String {
        self.client().ask(command)
    }

    /// Asks until the reply contains `part`.
    pub fn until(&self, command: &str, part: &str) {
        let (mut client, end) = (self.client(), Instant::now() + TIMEOUT);
        loop {
            let reply = client.ask(command);
            if reply.contains(part) {
                return;
            }
            assert!(Instant::now() < end, "{command}: {reply}");
            std::thread::yield_now();
        }
    }

    /// Sends a command on a new connection, and checks that the server admits it and does not answer it.
    #[track_caller]
    pub fn pending(&self, command: &str) -> Client {
        let mut client = self.client();
        let id = client.ask("CLIENT ID");
        client.send(command);
        let name = command.split(' ').next().expect("a name").to_lowercase();
        self.until(&format!("CLIENT LIST ID {id}"), &format!("cmd={name}"));
        assert_eq!(self.ask("PING"), "PONG");
        assert!(client.is_silent(), "{command:.60} was answered");
        client
    }

    /// From now on workers wait at these calls.
    pub fn close(&self, ops: &'static [Op]) {
        let mut state = self.gate.state();
        (state.closed_for, state.passes, state.connection_reads, state.only) = (ops, 0, 0, None);
    }

    /// Keeps holding the worker that was held last, and lets all that come later pass.
    pub fn hold_no_others(&self) {
        let mut state = self.gate.state();
        state.only = state.last_held;
    }

    /// Sends a command on a new connection, and holds its worker at its first read.
    pub fn hold(&self, command: &str) -> Client {
        let mut client = self.client();
        self.hold_on(&mut client, command);
        client
    }

    pub fn hold_on(&self, client: &mut Client, command: &str) {
        self.close(&[Op::Read]);
        client.send(command);
        self.until_held(1);
    }

    pub fn until_held(&self, workers: usize) {
        let is_early = |state: &mut GateState| state.held < workers || state.passes > 0;
        let waited = self.gate.changed.wait_timeout_while(self.gate.state(), TIMEOUT, is_early);
        let is_late = waited.expect("no panic").1.timed_out();
        assert!(!is_late, "fewer than {workers} workers are held");
    }

    /// Lets so many calls pass, and waits until a worker is held again.
    pub fn pass(&self, calls: usize) {
        self.gate.state().passes = calls;
        self.gate.changed.notify_all();
        self.until_held(1);
    }

    /// Lets all workers go on. The connection thread must not have read the disk since [`Server::close`].
    #[track_caller]
    pub fn open(&self) {
        let reads = self.release();
        assert_eq!(reads, 0, "the connection thread has read the disk");
    }

    /// As [`Server::open`], but returns the reads of the connection thread.
    pub fn release(&self) -> usize {
        let mut state = self.gate.state();
        state.closed_for = &[];
        self.gate.changed.notify_all();
        state.connection_reads
    }

    pub fn worker_reads(&self) -> usize {
        self.gate.state().worker_reads
    }

    /// The reads that a worker needs for a command, once the tables are open.
    pub fn reads_of(&self, command: &str) -> usize {
        self.ask(command);
        let before = self.worker_reads();
        self.ask(command);
        self.worker_reads() - before
    }

    pub fn log(&self) -> String {
        self.log.0.lock().expect("no panic").clone()
    }

    /// Starts a replica, and waits until it follows.
    pub fn replica(&self) -> Self {
        let replica = self.new_replica();
        replica.until("INFO replication", "master_link_status:up");
        replica
    }

    pub fn new_replica(&self) -> Self {
        Self::start(&format!("replicaof 127.0.0.1 {}", self.at.port()))
    }

    /// Waits until the replica has applied everything, and compares their data.
    #[track_caller]
    pub fn assert_equals_replica(&self, replica: &Self) {
        self.store(&["SET last-write 1"]);
        replica.until("INFO replication", "master_link_status:up");
        replica.until("EXISTS last-write", "1");
        assert!(self.contents() == replica.contents(), "the replica differs");
        assert!(
            replica.log().matches("follows its master").count() == 1,
            "the replica has synchronized again"
        );
    }

    /// The keys of databases 0 and 1 with their expiries and values. Checks `DBSIZE`.
    pub fn contents(&self) -> Vec<String> {
        let (mut client, mut all) = (self.client(), Vec::new());
        for db in 0..2 {
            client.ask(&format!("SELECT {db}"));
            let keys = client.ask("KEYS *");
            assert_eq!(client.ask("DBSIZE"), keys.split_whitespace().count().to_string(), "{keys}");
            for key in keys.split_whitespace() {
                let read = match &client.ask(&format!("TYPE {key}"))[..] {
                    "string" => format!("GET {key}"),
                    "list" => format!("LRANGE {key} 0 -1"),
                    "set" => format!("SMEMBERS {key}"),
                    "hash" => format!("HGETALL {key}"),
                    "zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
                    "stream" => format!("XRANGE {key} - +"),
                    "ReJSON-RL" => format!("JSON.GET {key}"),
                    _ => format!("BF.CARD {key}"),
                };
                let expiry = client.ask(&format!("PEXPIRETIME {key}"));
                all.push(format!("{db} {read} {expiry} {}", client.ask(&read)));
            }
        }
        all
    }

    /// Waits until the server has stopped by itself.
    pub fn join(&mut self) {
        if let Some(thread) = self.thread.take() {
            thread.join().expect("no panic").expect("a clean stop");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.release();
        self.stop = None;
        if !std::thread::panicking() {
            self.join();
        }
    }
}
