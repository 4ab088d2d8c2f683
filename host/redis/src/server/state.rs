//! Server-wide state other than the keyspace.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_redis_data::cursors::Cursors;

use super::access::ports::Ports;
use super::background::expiry::CleanupLog;
use super::background::jobs::Jobs;
use super::background::syncer::SyncHandle;
use super::busy::Busy;
use super::clients::client::{ClientRef, Close, Common};
use super::clients::monitor;
use super::clients::pubsub::PubSub;
use super::clients::tracking::Tracking;
use super::clients::watching::{Rewatched, WatchPins};
use super::diagnostics::audit;
pub use super::diagnostics::counters::{CommandCounters, Counters, Rate};
use super::diagnostics::latency::{Latency, Slow, SlowLog, cut, without_values};
use super::diagnostics::metrics::CommandsRefresh;
pub use super::diagnostics::metrics::Shared;
use super::directory::Directory;
use super::dispatch::Scheduler;
use super::exec::now_ms;
use super::net::descriptors;
use super::net::listeners::Listeners;
use super::remote::{Remote, RemoteStatus, Topology};
use super::request::{Ledger, Pool, Watch};
use crate::acl::{Acl, User};
use crate::commands::figures::Memory;
use crate::commands::migrate::connections::Connections;
use crate::commands::sentinel::Sentinel;
use crate::commands::{Command, Entry, Flags, Table};
use crate::config::Config;
use crate::rdb::save::Saver;
use crate::rdb::start::Progress;
use crate::replication::{Replication, Resync};
use crate::resp::reply::Reply;
use crate::scripts::Scripts;

/// How long a closing client may take to read its pending replies.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The error sent to remote clients in protected mode.
const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode: the default user needs no password, so only this \
    machine may connect. Give it one (CONFIG SET requirepass, from this machine), or start the server with protected-mode \
    no.\r\n";

/// Server-wide state, owned by the connection thread.
pub struct State {
    /// The commands.
    pub table: &'static Table,
    /// The settings.
    pub config: Config,
    /// The users.
    pub acl: Acl,
    /// Set in the server that replays append-only files.
    pub(crate) replay_limits: Option<crate::aof::Limits>,
    /// Connected clients by id.
    pub clients: BTreeMap<u64, ClientRef>,
    /// Pub/Sub subscriptions.
    pub pubsub: PubSub,
    /// The store, if other servers share it.
    pub remote: Option<Rc<dyn Remote>>,
    pub remote_status: RemoteStatus,
    pub(crate) topology: Topology,
    pub(crate) health: super::diagnostics::health::Health,
    /// Runs the units that cannot finish on the connection thread. Without it they all run there.
    pub scheduler: Option<Rc<Scheduler>>,
    pub(crate) sentinel: Sentinel,
    /// The running command is known to reveal no write that still needs a sync.
    pub(crate) sees_only_durable: bool,
    pub(super) cleanup_log: CleanupLog,
    /// The `CLIENT TRACKING` table.
    pub tracking: Tracking,
    /// Effects of the open transaction on watched keys, other than its writes.
    pub rewatched: Rewatched,
    /// Some client may be watching keys.
    pub has_watches: bool,
    pub(super) watch_pins: WatchPins,
    /// State that every client references: output limits, wait queues and the last commit's seq.
    pub common: Rc<Common>,
    /// Cursors of the `SCAN` family.
    pub cursors: Cursors,
    /// Counters of `INFO`.
    pub counters: Counters,
    /// SLOWLOG.
    pub slow: SlowLog,
    /// LATENCY.
    pub latency: Latency,
    /// When the server started.
    pub started: Instant,
    /// The random `run_id` of this server process, in hexadecimal.
    pub run_id: String,
    /// The plaintext TCP port.
    pub tcp_port: u16,
    /// The plaintext TCP listeners.
    pub listeners: Listeners,
    pub(crate) ports: Ports,
    /// The number of `MONITOR` clients.
    pub monitors: usize,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// The command whose script is paused on the connection thread.
    pub busy: Option<Busy>,
    /// When the last warning about an HTTP request was logged.
    pub web_page_logged: Option<Instant>,
    /// File descriptors that clients must leave to the store.
    pub files_kept: usize,
    /// CLIENT PAUSE.
    pub pause: Option<Pause>,
    /// Shutdown was requested.
    pub shutdown: bool,
    pub(super) stopping: Option<super::shutdown::Stopping>,
    /// Background jobs.
    pub jobs: Jobs,
    /// Connections of MIGRATE.
    pub migrations: Arc<Connections>,
    /// SAVE and BGSAVE.
    pub saver: Saver,
    pub(crate) resync: Resync,
    pub(crate) eraser: super::background::erasure::Eraser,
    /// Replicas, and the master.
    pub replication: Replication,
    /// Set while an RDB is loading; keys are inaccessible meanwhile.
    pub loading: Option<Arc<Progress>>,
    /// The fatal error that stops the server.
    pub failure: Option<crate::ServeError>,
    /// The handle of the sync thread.
    pub sync: Option<SyncHandle>,
    /// Bytes of all clients' buffers.
    pub clients_bytes: usize,
    pub(super) pool: Arc<Pool>,
    pub(crate) watch: Watch,
    /// The execution state that the commands of the open pipeline share.
    pub(super) joined: Option<Box<super::dispatch::Execution>>,
    pub(crate) prepared_reads: super::prepare::ReadCounts,
    /// Sampled memory usage.
    pub memory: Memory,
    /// The tick counter that paces memory sampling.
    pub memory_ticks: u8,
    /// Metrics published to other threads.
    pub shared: Arc<Shared>,
    commands_refresh: CommandsRefresh,
    next_client: u64,
    directory: Directory,
    pub(crate) ledger: Ledger,
}

/// An active `CLIENT PAUSE`.
#[derive(Debug, Clone, Copy)]
pub struct Pause {
    /// When the pause ends.
    pub until: Instant,
    /// All commands are paused, not only writes.
    pub is_for_all: bool,
}

impl State {
    /// Creates the initial state.
    ///
    /// # Errors
    /// The ACL configuration is invalid.
    pub fn new(config: Config) -> Result<Self, String> {
        let table = Table::renamed(&config.renamed);
        let counters = Counters {
            by_command: vec![CommandCounters::default(); table.entries().len()],
            ..Counters::default()
        };

        let mut random = [0u8; 20];
        // The run id is not a secret, so an RNG failure is harmless.
        let _ = getrandom::fill(&mut random);

        let state = Self {
            directory: Directory::open(&config.dir),
            table,
            acl: Acl::new(&config)?,
            replay_limits: None,
            common: Common::new(config.output_limits()),
            tcp_port: config.port,
            listeners: Listeners::default(),
            ports: Ports::default(),
            config,
            clients: BTreeMap::new(),
            pubsub: PubSub::default(),
            remote: None,
            topology: Topology::Standalone,
            remote_status: RemoteStatus::default(),
            health: Default::default(),
            scheduler: None,
            sentinel: Sentinel::default(),
            cleanup_log: CleanupLog::default(),
            tracking: Tracking::default(),
            rewatched: Rewatched::new(),
            has_watches: false,
            watch_pins: WatchPins::default(),
            cursors: Cursors::default(),
            counters,
            slow: SlowLog::default(),
            latency: Latency::default(),
            started: Instant::now(),
            run_id: base16ct::lower::encode_string(&random),
            monitors: 0,
            scripts: Scripts::default(),
            busy: None,
            web_page_logged: None,
            sees_only_durable: false,
            files_kept: 0,
            pause: None,
            shutdown: false,
            stopping: None,
            jobs: Jobs::default(),
            migrations: Arc::default(),
            saver: Saver::default(),
            resync: Resync::default(),
            eraser: Default::default(),
            replication: Replication::new(),
            loading: None,
            failure: None,
            sync: None,
            clients_bytes: 0,
            pool: Arc::default(),
            watch: Watch::default(),
            joined: None,
            prepared_reads: Default::default(),
            memory: Memory::default(),
            memory_ticks: 0,
            shared: Arc::default(),
            commands_refresh: CommandsRefresh::default(),
            next_client: 0,
            ledger: Ledger::new(),
        };

        state.resize_pool();
        Ok(state)
    }

    /// The present path of the directory that `dir` named at startup; empty without that setting.
    pub fn dir(&self) -> std::io::Result<std::path::PathBuf> {
        self.directory.locate(&self.config.dir)
    }

    /// Records an executed command in the counters, `SLOWLOG` and `LATENCY`.
    pub fn note_run(
        &mut self,
        client: &ClientRef,
        entry: &'static Entry,
        args: &[&[u8]],
        spent: Duration,
        has_failed: bool,
    ) {
        self.count_run(entry, spent, has_failed);
        self.note_slow(client, entry.command, args, spent);
    }

    /// Counts a command that ran.
    pub fn count_run(&mut self, entry: &Entry, spent: Duration, has_failed: bool) {
        self.counters.count_run(entry, spent, has_failed, self.config.latency_tracking);
    }

    /// How long a command has to take for SLOWLOG or LATENCY to keep it.
    pub fn slow_from(&self) -> Option<Duration> {
        let slow = if self.config.slow_kept > 0 { u64::try_from(self.config.slow_micros).ok() } else { None };
        let spike = (self.config.latency_ms != 0).then(|| Duration::from_millis(self.config.latency_ms));
        slow.map(Duration::from_micros).into_iter().chain(spike).min()
    }

    /// Records a command in `SLOWLOG` and `LATENCY` if it reached their thresholds.
    pub fn note_slow(&mut self, client: &ClientRef, command: &Command, args: &[&[u8]], spent: Duration) {
        let micros = u64::try_from(spent.as_micros()).unwrap_or(u64::MAX);
        self.note_spike(if command.flags.has(Flags::FAST) { "fast-command" } else { "command" }, spent);
        let is_slow = u64::try_from(self.config.slow_micros).is_ok_and(|from| micros >= from);
        if is_slow && self.config.slow_kept > 0 && !command.flags.has(Flags::SKIP_SLOWLOG) {
            let client = client.borrow();
            let peer = client.peer.clone();
            let name = client.name.clone();
            let at_unix = now_ms() / 1000;
            let shown = without_values(self.table, args, at_unix, micros);
            let args = cut(&monitor::shown(self.table, args));
            let slow = Slow { id: 0, at_unix, micros, args, peer, name, shown };
            self.slow.note(slow, self.config.slow_kept);
        }
    }

    /// Records a `LATENCY` event if it reached the threshold.
    pub fn note_spike(&mut self, event: &'static str, spent: Duration) {
        let threshold = u128::from(self.config.latency_ms);
        if threshold != 0 && spent.as_millis() >= threshold {
            self.latency.note(event, now_ms() / 1000, u64::try_from(spent.as_millis()).unwrap_or(u64::MAX));
        }
    }

    /// Counts a rejected command.
    pub fn note_rejected(&mut self, entry: &Entry) {
        if let Some(counters) = self.counters.by_command.get_mut(entry.counted) {
            counters.rejected += 1;
        }
    }

    /// Counts an error reply.
    pub fn note_error(&mut self, line: &str) {
        self.counters.count_errors(line.split(' ').next().unwrap_or_default(), 1);
    }

    /// Makes the ids of new clients start after `base`.
    pub const fn number_clients_from(&mut self, base: u64) {
        self.next_client = base;
    }

    /// Allocates a client id.
    pub const fn next_client(&mut self) -> u64 {
        self.next_client += 1;
        self.next_client
    }

    /// Unblocks a client with the reply `instead`, or with its timeout reply. Returns false if it was not
    /// blocked.
    pub fn stop_waiting(&mut self, client: &ClientRef, instead: Option<Reply>) -> bool {
        // A command in flight may have taken an element, which must not be lost.
        if client.borrow().is_in_flight() && client.borrow().blocked.is_some() {
            client.borrow_mut().unblocked = Some(instead);
            return true;
        }
        let Some(blocked) = client.borrow_mut().stop_waiting() else { return false };
        let acks = self.take_waiting(&mut client.borrow_mut());
        let reply = instead.or(acks).unwrap_or(blocked.otherwise);
        if let Reply::Error(line) = &reply {
            self.note_error(line);
        }
        let args: Vec<&[u8]> = blocked.args.iter().map(Vec::as_slice).collect();
        if let Ok(entry) = self.table.resolve(&args) {
            audit::finished(client, entry, &args, &reply);
            self.note_run(client, entry, &args, blocked.spent, reply.is_error());
        }
        let mut client = client.borrow_mut();
        client.reply(&reply);
        client.wake.notify_one();
        true
    }

    /// Applies a changed user to the clients authenticated as it. Disconnects those with subscriptions that
    /// are now forbidden, or all if the user was deleted (`None`). `me` receives its pending replies first.
    pub fn replace_user(&mut self, me: &ClientRef, name: &str, user: Option<&Rc<User>>) {
        for other in self.clients.values() {
            let mut client = other.borrow_mut();
            if client.user.as_ref().is_some_and(|old| old.name == name) {
                client.user = user.cloned();
                if !user.is_some_and(|user| user.may_keep(&client)) {
                    client.end(if Rc::ptr_eq(me, other) { Close::AfterReplies } else { Close::Now });
                }
            }
        }
    }

    /// Returns the protected mode error for a non-loopback peer while the default user needs no password.
    /// `is_known` exempts a peer that must present a client certificate.
    pub fn refusal(&self, peer: IpAddr, is_known: bool) -> Option<&'static [u8]> {
        let is_open = self.config.is_protected && self.acl.at_start().is_some();
        (is_open && !is_known && !peer.to_canonical().is_loopback()).then_some(PROTECTED)
    }

    /// Periodic client checks: idle timeout, buffer limits, memory accounting and the end of `CLIENT PAUSE`.
    pub fn look_at_clients(&mut self) {
        let timeout = self.config.timeout;
        let clients: Vec<ClientRef> = self.clients.values().cloned().collect();
        for client in &clients {
            let mut client = client.borrow_mut();
            client.hold_to_limits();
            let is_idle = timeout != 0 && client.active.elapsed().as_secs() > timeout;
            if is_idle && !client.is_in_flight() && client.held_up_by(false).is_none() && !client.is_fed() {
                client.end(Close::AfterReplies);
            }
            if client.closing.is_some_and(|since| since.elapsed() > CLOSE_TIMEOUT) {
                client.drop_now();
            }
            self.trim_client(&mut client);
        }
        self.resize_pool();
        self.shed_clients();
        if let Some(loan) = &mut self.ledger.loan {
            loan.tick(self.clients_bytes + self.pool.reserved());
        }
        self.end_pause_if_due();
    }

    /// Reserves `kept` file descriptors for the store, lowering `maxclients` if necessary.
    pub fn leave_files(&mut self, kept: usize) {
        self.files_kept = kept;
        let wanted = self.config.clients_max;
        let most = descriptors::room_for(self.config.clients_max, kept);
        if most < wanted {
            tracing::warn!(
                maxclients = most,
                wanted,
                "the limit of open files (ulimit -n) is too low for all clients that maxclients allows"
            );
            self.config.derive("maxclients", |config| config.clients_max = most);
        }
    }

    /// Pauses writes for as long as [`State::own_pause`] says so.
    pub(crate) fn pause_writes(&mut self) {
        self.pause.get_or_insert(Pause { until: Instant::now(), is_for_all: false });
    }

    /// The pause of a shutdown or a failover, which remains when that of `CLIENT PAUSE` ends.
    pub(crate) fn own_pause(&self) -> Option<Pause> {
        let is_needed = self.stopping.is_some() || self.pauses_for_failover();
        is_needed.then(|| Pause { until: Instant::now(), is_for_all: false })
    }

    pub(crate) fn end_pause_if_due(&mut self) {
        if self.pause.is_some_and(|pause| pause.until <= Instant::now()) {
            self.end_pause();
        }
    }

    /// Ends `CLIENT PAUSE` and wakes all clients. During a shutdown or a failover, writes stay paused.
    pub fn end_pause(&mut self) {
        self.pause = self.own_pause();
        self.resume_tasks();
        for client in self.clients.values() {
            client.borrow().wake.notify_one();
        }
    }

    /// Publishes the counters to other threads.
    pub fn publish_counters(&mut self) {
        self.counters.rate.look(self.counters.commands);
        self.counters.rate_in.look(self.counters.bytes_in);
        self.counters.rate_out.look(self.counters.bytes_out);
        if self.commands_refresh.start_if_due() {
            *self.shared.waits.lock() = self.waits();
            *self.shared.replication.lock() = self.is_standalone().then(|| self.replication_metrics());
            self.shared.publish_commands(self.table, &self.counters, &self.slow, &self.config);
        }
        self.shared.publish_totals(self.table, &self.counters, self.clients.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::clients::client::Client;
    use std::cell::RefCell;

    #[test]
    fn largest_client_is_evicted_one_byte_over_the_limit() {
        let mut state = State::new(Config { clients_bytes_max: 100, ..Config::default() }).expect("a state");
        for (id, bytes) in [(1, 40), (2, 60)] {
            let mut client = Client::new(id, String::new(), String::new(), state.common.clone());
            client.query_bytes = bytes;
            state.clients.insert(id, Rc::new(RefCell::new(client)));
        }
        state.look_at_clients();
        assert_eq!((state.clients_bytes, state.counters.evicted_clients), (100, 0));
        state.clients[&1].borrow_mut().query_bytes = 41;
        state.look_at_clients();
        assert_eq!((state.clients_bytes, state.counters.evicted_clients), (41, 1));
        assert_eq!(state.clients[&2].borrow().close, Some(Close::Now));
        // The evicted connection reports its size once more; that must not evict another client.
        let gone = state.clients[&2].clone();
        state.note_bytes(&mut gone.borrow_mut());
        state.shed_clients();
        assert_eq!((state.clients_bytes, state.counters.evicted_clients), (41, 1));
    }
}
