//! The server as one value. It holds the data of every layer, and every layer may use it.

use std::cell::RefCell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_redis_data::cursors::Cursors;

pub use self::parts::{Access, Clients, Diagnostics, Pause, Persistence};
use super::background::jobs::Jobs;
use super::background::syncer::SyncHandle;
use super::busy::Busy;
use super::clients::client::{Client, ClientRef, Close, Unblock};
use super::clients::monitor;
use super::clock::{Clock, now_ms};
use super::diagnostics::audit;
pub use super::diagnostics::counters::{CommandCounters, Counters};
use super::diagnostics::latency::{Slow, cut, without_values};
use super::dispatch::Scheduler;
use super::gateway::Frontend;
use super::net::descriptors;
use super::net::io::Threads;
use super::remote::{Event, Later, RemoteStatus, Topology};
use super::request::{Ledger, Pool, Watch};
use crate::acl::User;
use crate::commands::migrate::connections::Connections;
use crate::commands::{Command, Entry, Flags, Table};
use crate::config::Config;
use crate::replication::Replication;
use crate::resp::reply::Reply;
use crate::scripts::Scripts;
use crate::store::keyspace::Keyspace;

mod parts;

/// How long a closing client may take to read its pending replies.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The error sent to remote clients in protected mode.
const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode: the default user needs no password, so only this \
    machine may connect. Give it one (CONFIG SET requirepass, from this machine), or start the server with protected-mode \
    no.\r\n";

/// The keyspace and the server-wide state.
pub struct Server {
    /// The keys.
    pub keys: Keyspace,
    /// All state other than keys.
    pub state: State,
    /// The cached clock.
    pub clock: Clock,
}

/// Server-wide state, owned by the connection thread.
pub struct State {
    /// The commands.
    pub table: &'static Table,
    /// The settings.
    pub config: Config,
    pub clients: Clients,
    pub access: Access,
    pub persistence: Persistence,
    pub diagnostics: Diagnostics,
    /// Set if the data is in a cluster.
    pub(crate) gateway: Option<Rc<Frontend>>,
    pub remote_status: RemoteStatus,
    pub(crate) topology: Topology,
    /// Runs the units that cannot finish on the connection thread. Without it they all run there.
    pub scheduler: Option<Rc<Scheduler>>,
    /// Cursors of the `SCAN` family.
    pub cursors: Cursors,
    /// The random `run_id` of this server process, in hexadecimal.
    pub run_id: String,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// The command whose script is paused on the connection thread.
    pub busy: Option<Busy>,
    /// Shutdown was requested.
    pub shutdown: bool,
    pub(super) stopping: Option<super::shutdown::Stopping>,
    /// Background jobs.
    pub jobs: Jobs,
    /// Connections of MIGRATE.
    pub migrations: Arc<Connections>,
    /// Replicas, and the master.
    pub replication: Replication,
    /// The fatal error that stops the server.
    pub failure: Option<crate::ServeError>,
    pub(super) pool: Arc<Pool>,
    pub(crate) watch: Watch,
    pub(crate) ledger: Ledger,
}

/// The state that all connection tasks share.
pub struct Shared {
    pub server: RefCell<Server>,
    pub(super) pool: std::sync::Arc<Pool>,
    pub(super) sync: SyncHandle,
    spawner: Box<dyn Fn(Later<()>)>,
    pub(super) threads: RefCell<Threads>,
}

impl Shared {
    pub(super) fn new(server: Server, sync: SyncHandle, spawner: impl Fn(Later<()>) + 'static) -> Rc<Self> {
        Rc::new(Self {
            pool: server.state.pool.clone(),
            server: RefCell::new(server),
            sync,
            spawner: Box::new(spawner),
            threads: RefCell::default(),
        })
    }

    /// Whether connections should proceed in phases. On a cluster, dispatch already groups them.
    pub(super) fn has_many_local_clients(&self) -> bool {
        let state = &self.server.borrow().state;
        state.clients.by_id.len() > 1 && !state.is_gateway()
    }

    /// Runs a task on the server's thread.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        (self.spawner)(Box::pin(task));
    }
}

impl Diagnostics {
    /// Counts a rejected command.
    pub(crate) fn note_rejected(&mut self, entry: &Entry) {
        if let Some(counters) = self.counters.by_command.get_mut(entry.counted) {
            counters.rejected += 1;
        }
    }

    /// Counts an error reply.
    pub(crate) fn note_error(&mut self, line: &str) {
        self.counters.count_errors(line.split(' ').next().unwrap_or_default(), 1);
    }
}

impl Clients {
    /// Makes the ids of new clients start after `base`.
    pub(crate) const fn number_clients_from(&mut self, base: u64) {
        self.last_id = base;
    }

    /// Allocates a client id.
    pub(crate) const fn next_client(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Applies a changed user to the clients authenticated as it. Disconnects those with subscriptions that
    /// are now forbidden, or all if the user was deleted (`None`). `me` receives its pending replies first.
    pub(crate) fn replace_user(&mut self, me: &ClientRef, name: &str, user: Option<&Rc<User>>) {
        for other in self.by_id.values() {
            let mut client = other.borrow_mut();
            if client.user.as_ref().is_some_and(|old| old.name == name) {
                client.user = user.cloned();
                if !user.is_some_and(|user| user.may_keep(&client)) {
                    client.end(if Rc::ptr_eq(me, other) { Close::AfterReplies } else { Close::Now });
                }
            }
        }
    }

    /// Pauses writes for as long as [`State::own_pause`] says so.
    pub(crate) fn pause_writes(&mut self) {
        self.pause.get_or_insert(Pause { until: Instant::now(), is_for_all: false });
    }
}

impl State {
    /// Creates the initial state.
    ///
    /// # Errors
    /// The ACL configuration is invalid.
    pub fn new(config: Config) -> Result<Self, String> {
        let table = Table::renamed(&config.renamed);
        let state = Self {
            table,
            clients: Clients::new(&config),
            access: Access::new(&config)?,
            persistence: Persistence::new(&config),
            diagnostics: Diagnostics::new(table),
            replication: Replication::new(),
            config,
            gateway: None,
            remote_status: RemoteStatus::default(),
            topology: Topology::Standalone,
            scheduler: None,
            cursors: Cursors::default(),
            run_id: crate::replication::new_id(),
            scripts: Scripts::default(),
            busy: None,
            shutdown: false,
            stopping: None,
            failure: None,
            jobs: Jobs::default(),
            migrations: Arc::default(),
            pool: Arc::default(),
            watch: Watch::default(),
            ledger: Ledger::new(),
        };
        state.resize_pool();
        Ok(state)
    }

    /// The present path of the directory that `dir` named at startup; empty without that setting.
    pub fn dir(&self) -> std::io::Result<std::path::PathBuf> {
        self.persistence.directory.locate(&self.config.dir)
    }

    /// Records an executed command in the counters, `SLOWLOG` and `LATENCY`.
    pub(crate) fn note_run(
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
    pub(crate) fn count_run(&mut self, entry: &Entry, spent: Duration, has_failed: bool) {
        self.diagnostics.counters.count_run(entry, spent, has_failed, self.config.latency_tracking);
    }

    /// How long a command has to take for SLOWLOG or LATENCY to keep it.
    pub(crate) fn slow_from(&self) -> Option<Duration> {
        let slow = if self.config.slow_kept > 0 { u64::try_from(self.config.slow_micros).ok() } else { None };
        let spike = (self.config.latency_ms != 0).then(|| Duration::from_millis(self.config.latency_ms));
        slow.map(Duration::from_micros).into_iter().chain(spike).min()
    }

    /// Records a command in `SLOWLOG` and `LATENCY` if it reached their thresholds.
    pub(crate) fn note_slow(
        &mut self,
        client: &ClientRef,
        command: &Command,
        args: &[&[u8]],
        spent: Duration,
    ) {
        let micros = u64::try_from(spent.as_micros()).unwrap_or(u64::MAX);
        self.note_spike(if command.flags.has(Flags::FAST) { "fast-command" } else { "command" }, spent);
        let is_slow = u64::try_from(self.config.slow_micros).is_ok_and(|from| micros >= from);
        if is_slow && self.config.slow_kept > 0 && !command.flags.has(Flags::SKIP_SLOWLOG) {
            let client = client.borrow();
            let peer = client.link.peer.clone();
            let name = client.profile.name.clone();
            let at_unix = now_ms() / 1000;
            let shown = without_values(self.table, client.db, args, at_unix, micros);
            let args = cut(&monitor::shown(self.table, args));
            let slow = Slow { id: 0, at_unix, micros, args, peer, name, shown };
            self.diagnostics.slow.note(slow, self.config.slow_kept);
        }
    }

    /// Records a `LATENCY` event if it reached the threshold.
    pub(crate) fn note_spike(&mut self, event: &'static str, spent: Duration) {
        let threshold = u128::from(self.config.latency_ms);
        if threshold != 0 && spent.as_millis() >= threshold {
            self.diagnostics.latency.note(
                event,
                now_ms() / 1000,
                u64::try_from(spent.as_millis()).unwrap_or(u64::MAX),
            );
        }
    }

    /// Ends a client's blocked command. Returns false if it was not blocked.
    pub(crate) fn stop_waiting(&mut self, client: &ClientRef, unblock: Unblock) -> bool {
        // A command in flight may have taken an element, which must not be lost.
        if client.borrow().is_in_flight() && client.borrow().blocked.is_some() {
            client.borrow_mut().unblocked = Some(unblock);
            return true;
        }
        let Some(blocked) = client.borrow_mut().stop_waiting() else { return false };
        let acks = self.replication.take_waiting(&mut client.borrow_mut());
        let reply = match unblock {
            Unblock::With(reply) => reply,
            Unblock::AsTimeout => acks.unwrap_or(blocked.otherwise),
        };
        if let Reply::Error(line) = &reply {
            self.diagnostics.note_error(line);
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

    /// Returns the protected mode error for a non-loopback peer while the default user needs no password.
    /// `is_known` exempts a peer that must present a client certificate.
    pub fn refusal(&self, peer: IpAddr, is_known: bool) -> Option<&'static [u8]> {
        let is_open = self.config.is_protected && self.access.acl.at_start().is_some();
        (is_open && !is_known && !peer.to_canonical().is_loopback()).then_some(PROTECTED)
    }

    /// Periodic client checks: idle timeout, buffer limits, memory accounting and the end of `CLIENT PAUSE`.
    pub(crate) fn look_at_clients(&mut self) {
        let timeout = self.config.timeout;
        let clients: Vec<ClientRef> = self.clients.awake.values().cloned().collect();
        for client in &clients {
            let mut client = client.borrow_mut();
            client.hold_to_limits();
            let is_idle = timeout != 0 && client.link.active.elapsed().as_secs() > timeout;
            if is_idle && !client.is_in_flight() && client.held_up_by(false).is_none() && !client.is_fed() {
                client.end(Close::AfterReplies);
            }
            if client.link.closing.is_some_and(|since| since.elapsed() > CLOSE_TIMEOUT) {
                client.drop_now();
            }
            self.trim_client(&mut client);
        }
        self.resize_pool();
        self.shed_clients();
        if let Some(loan) = &self.ledger.loan {
            loan.tick(self.clients.bytes + self.pool.reserved());
        }
        self.end_pause_if_due();
    }

    /// Reserves `kept` file descriptors for the store, lowering `maxclients` if necessary.
    pub(crate) fn leave_files(&mut self, kept: usize) {
        self.clients.files_kept = kept;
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

    /// The pause of a shutdown or a failover, which remains when that of `CLIENT PAUSE` ends.
    pub(crate) fn own_pause(&self) -> Option<Pause> {
        let is_needed = self.stopping.is_some() || self.replication.pauses_for_failover();
        is_needed.then(|| Pause { until: Instant::now(), is_for_all: false })
    }

    pub(crate) fn end_pause_if_due(&mut self) {
        if self.clients.pause.is_some_and(|pause| pause.until <= Instant::now()) {
            self.end_pause();
        }
    }

    /// Ends `CLIENT PAUSE` and wakes all clients. During a shutdown or a failover, writes stay paused.
    pub(crate) fn end_pause(&mut self) {
        self.clients.pause = self.own_pause();
        self.resume_tasks();
        for client in self.clients.by_id.values() {
            client.borrow().wake.notify_one();
        }
    }
}

impl Server {
    /// Removes a disconnected client.
    pub fn forget(&mut self, client: &ClientRef) {
        self.abort_script(client);
        client.borrow_mut().stop_waiting();
        self.state.forget(&mut client.borrow_mut());
        self.state.notify_remote(Event::RequestEnded);
    }
}

impl State {
    fn forget(&mut self, client: &mut Client) {
        self.clients.tracking.stop(client);
        self.replication.take_waiting(client);
        self.clients.by_id.remove(&client.id);
        self.clients.awake.remove(&client.id);
        client.link.is_resting = false;
        self.forget_replica(client.id);
        self.release_buffers(client);
        if client.subscribed.is_monitor {
            self.clients.monitors = self.clients.monitors.saturating_sub(1);
        }
        self.forget_subscriptions(client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_client_is_evicted_one_byte_over_the_limit() {
        let mut state = State::new(Config { clients_bytes_max: 100, ..Config::default() }).expect("a state");
        for (id, bytes) in [(1, 40), (2, 60)] {
            let mut client = Client::new(id, String::new(), String::new(), state.clients.common.clone());
            client.input.bytes = bytes;
            state.clients.insert(&Rc::new(RefCell::new(client)));
        }
        state.look_at_clients();
        assert_eq!((state.clients.bytes, state.diagnostics.counters.totals.evicted_clients), (100, 0));
        state.clients.by_id[&1].borrow_mut().input.bytes = 41;
        state.look_at_clients();
        assert_eq!((state.clients.bytes, state.diagnostics.counters.totals.evicted_clients), (41, 1));
        assert_eq!(state.clients.by_id[&2].borrow().close, Some(Close::Now));
        // The evicted connection reports its size once more; that must not evict another client.
        let gone = state.clients.by_id[&2].clone();
        state.note_bytes(&mut gone.borrow_mut());
        state.shed_clients();
        assert_eq!((state.clients.bytes, state.diagnostics.counters.totals.evicted_clients), (41, 1));
    }
}
