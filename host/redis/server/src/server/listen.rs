//! Binds the server's sockets, starts it, and runs its main loop.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nokv_db::internal::CacheLoan;
use nokv_db::stats::BackupStatistics;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use super::access::ports::{NativePort, Ports};
use super::background::syncer::Syncer;
use super::clock::{Clock, now_ms};
use super::diagnostics::role_status::SharedStanding;
use super::diagnostics::saturation::Saturation;
use super::dispatch::WORKER_STACK_BYTES;
use super::gateway::Router;
use super::memory::eviction;
use super::net::accept::accept;
use super::net::io::{DESCRIPTORS, Threads};
use super::net::listeners::{Host, Listening};
use super::net::tls::Tls;
use super::net::tls_client::TlsClient;
use super::net::unix_socket::UnixSocket;
use super::net::{descriptors, listeners};
use super::state::{Server, Shared, State};
use super::stop::{SHUTDOWN_TIMEOUT, stop_serving};
use super::tick::{TICK, expire};
use crate::acl::Acl;
use crate::config::{Config, SyncPolicy, TlsClients};
use crate::fail::Fail;
use crate::rdb::known::Known;
use crate::rdb::{start, unread};
use crate::replication::stored_role::StoredRole;
use crate::replication::temporary::remove_leftovers;
use crate::replication::unconfirmed::Directory;
use crate::replication::{follow, kept, load};
use crate::store::backend::Backend;
use crate::store::keyspace::Keyspace;

/// How long startup waits to discover the other gateways.
const BEFORE_SERVING: Duration = Duration::from_secs(2);
/// A server that has bound its sockets but is not serving yet.
pub struct Bound {
    listeners: Vec<std::net::TcpListener>,
    /// The TLS listeners.
    encrypted: Vec<std::net::TcpListener>,
    unix: Option<UnixSocket>,
    tls: Option<Tls>,
    config: Config,
    request_bytes: usize,
    loan: Option<CacheLoan>,
    /// File descriptors that the rest of the process needs.
    descriptors_kept: usize,
    host: Option<String>,
    backup: Option<Arc<std::sync::Mutex<BackupStatistics>>>,
    standing: Option<SharedStanding>,
    directory: Directory,
    native: Option<Arc<dyn NativePort>>,
}

/// An error that stops the server or prevents its start.
#[derive(Debug)]
#[non_exhaustive]
pub enum ServeError {
    /// An I/O error.
    Io(io::Error),
    /// The store failed, or its data or the configuration is unusable.
    Store(String),
    /// A dump or the append-only files could not be loaded. The message says how to go on.
    Load(String),
}

impl std::fmt::Display for ServeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Store(what) | Self::Load(what) => f.write_str(what),
        }
    }
}

impl std::error::Error for ServeError {}

impl From<io::Error> for ServeError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Fail> for ServeError {
    fn from(fail: Fail) -> Self {
        Self::Store(fail.line().into_owned())
    }
}

/// The loaded TLS configuration and the resolved bind addresses.
struct Checked {
    tls: Option<Tls>,
    hosts: Vec<Host>,
}

impl Bound {
    /// Validates the settings without binding any socket.
    ///
    /// # Errors
    /// Remote clients could connect without a password or certificate, an ACL rule is invalid, a required
    /// host does not resolve, the TLS files are invalid, or the build lacks TLS.
    pub fn check(config: &Config) -> io::Result<()> {
        Self::checked(config).map(drop)
    }

    /// Validates the settings. Resolves host names only once, so that the addresses checked are the addresses
    /// bound.
    fn checked(config: &Config) -> io::Result<Checked> {
        let wrong = |what: String| io::Error::new(io::ErrorKind::InvalidInput, what);
        let acl = Acl::new(config).map_err(wrong)?;
        let tls = Tls::load(&config.tls)?;
        if config.has_outgoing_tls() {
            TlsClient::new(config).load()?;
        }

        let has_plain = config.has_plain_port(tls.is_some());
        let is_known = tls.is_some() && config.tls.clients == TlsClients::Yes;
        let hosts = listeners::hosts(config)?;
        let listens_on_tcp = has_plain || tls.is_some();
        if !listens_on_tcp {
            return Ok(Checked { tls, hosts });
        }

        for Host { addresses, .. } in &hosts {
            // A host counts as local only if all its addresses are loopback.
            let open = addresses.iter().find(|at| !at.ip().is_loopback());
            if let Some(open) = open
                && config.is_protected
                && !acl.is_closed()
                && (has_plain || !is_known)
            {
                return Err(wrong(format!(
                    "{} lets other machines in, and there is no password: set requirepass, or ask for clients' \
                     certificates (tls-port, tls-auth-clients yes, and port 0), or say --insecure",
                    open.ip()
                )));
            }
        }
        Ok(Checked { tls, hosts })
    }

    /// Listens at the addresses of `config`. Clients that connect wait until it runs.
    ///
    /// # Errors
    /// As [`Bound::check`], or a socket cannot be bound.
    pub fn bind(config: Config) -> io::Result<Self> {
        let Checked { tls, hosts } = Self::checked(&config)?;
        let listen = |port: u16| listeners::listen(&hosts, port, config.backlog);
        let has_plain = config.has_plain_port(tls.is_some());
        let listeners = if has_plain { listen(config.port)? } else { Vec::new() };
        let encrypted = if tls.is_some() { listen(config.tls.port)? } else { Vec::new() };
        let unix = UnixSocket::listen(&config)?;
        Ok(Self {
            listeners,
            encrypted,
            unix,
            tls,
            config,
            request_bytes: crate::budget::REQUEST_BYTES,
            loan: None,
            descriptors_kept: 0,
            host: None,
            backup: None,
            standing: None,
            directory: Directory::default(),
            native: None,
        })
    }

    /// The bound TCP addresses, TLS last.
    pub fn local_addrs(&self) -> Vec<SocketAddr> {
        let all = self.listeners.iter().chain(&self.encrypted);
        all.filter_map(|listener| listener.local_addr().ok()).collect()
    }

    /// Returns whether there are TLS listeners and no plaintext TCP ones.
    pub const fn is_encrypted(&self) -> bool {
        self.listeners.is_empty() && !self.encrypted.is_empty()
    }

    /// The path of the Unix socket, if any.
    pub fn unix_socket(&self) -> Option<&std::path::Path> {
        self.config.unix_socket.as_deref()
    }

    /// Checks the dumps and append-only files that the server would start beside. [`Bound::run`] does so too.
    ///
    /// # Errors
    /// They have data that the server would not read, or a storage error.
    pub fn check_files(&self, backend: &dyn Backend) -> Result<(), ServeError> {
        Ok(unread::plan(backend, &self.config).map(drop)?)
    }

    /// Serves `backend` until `stop` fires or is dropped, or a client sends `SHUTDOWN`. Blocks the calling
    /// thread.
    ///
    /// # Errors
    /// [`ServeError`], also if `backend` is a cluster: `nokv redis --cluster` serves that.
    pub fn run(self, backend: Arc<dyn Backend>, stop: oneshot::Receiver<()>) -> Result<(), ServeError> {
        if backend.is_shared() {
            return Err(ServeError::Store("a cluster is served by nokv redis --cluster".to_owned()));
        }
        self.run_with(backend, None, stop)
    }

    async fn serve(
        mut self,
        backend: Arc<dyn Backend>,
        router: Option<Arc<dyn Router>>,
        stop: oneshot::Receiver<()>,
    ) -> Result<(), ServeError> {
        // ORDER: what is loaded depends on the role.
        let stored_role = if backend.is_shared() {
            StoredRole::default()
        } else {
            StoredRole::recall(&mut self.config, start::is_new(&*backend)?, self.directory.owns_role)?
        };
        let unread::Start { dir: load_dir, load: to_load, unrecorded } =
            unread::plan(&*backend, &self.config)?;
        let mut keys = Keyspace::open(backend.clone(), now_ms())?;
        // ORDER: an earlier write would count as that of another program, and end the replication position.
        if !backend.is_shared() && Known::of(&*backend)?.is_incomplete {
            Known::update(&backend, |known| {
                known.add_read(&unrecorded);
                known.is_incomplete = false;
            })?;
        }
        if backend.wants_synced_writes() {
            if self.config.sync != SyncPolicy::Always && self.config.is_chosen("appendfsync") {
                tracing::warn!(
                    "appendfsync is always, because the option sync_writes overrides it: remove that option, or pass --sync"
                );
            }
            self.config.derive("appendfsync", |config| config.sync = SyncPolicy::Always);
        }
        let syncer = Syncer::start(backend.clone(), self.config.sync)?;

        let mut state = State::new(self.config).map_err(ServeError::Store)?;
        if let Some(native) = self.native {
            state.access.ports = Ports::beside(native, &state.config).map_err(ServeError::Store)?;
        }

        state.ledger.request_bytes_min = self.request_bytes;
        state.ledger.loan = self.loan;
        state.persistence.loading = to_load.is_some().then(Arc::default);
        state.diagnostics.health.backup = self.backup;
        state.diagnostics.health.standing = self.standing;
        state.config.log_ignored_settings();
        super::memory::oom::follow_role(&state.config);
        eviction::configure(&mut keys, &state.config, router.is_some())?;
        state.persistence.sync = Some(syncer.handle());
        let io_threads = state.config.io_threads - 1;
        let kept = self.descriptors_kept.saturating_add(io_threads * DESCRIPTORS);
        state.leave_files(descriptors::needed_by(&*backend).saturating_add(kept));
        state.access.tcp_port =
            self.listeners.first().and_then(|l| l.local_addr().ok()).map_or(0, |at| at.port());
        backend.attach(state.diagnostics.published.clone());

        let configured_master = state.config.replicated.master.clone();
        if !backend.is_shared() {
            remove_leftovers(&state.config, to_load.as_deref());
            state.replication.resync.retention.backend = Some(backend.clone());
            state.replication.resume_role(stored_role);
            state.recall_master(&mut keys)?;
            self.directory.note_restore(&mut keys)?;
            state.replication.copied_file = self.directory.copied_file.take();
            kept::remove(&state.config.dir);
        }
        state.scripts.libraries.restore(backend.as_ref())?;
        state.remote_status.host.clone_from(&self.host);

        let clock = Clock::of(&*backend);
        let mut server = Server { keys, state, clock };
        if to_load.is_none() {
            server.adopt_dump()?;
        }

        let shared = Shared::new(server, syncer.handle(), |task| drop(tokio::task::spawn_local(task)));
        let bound = self.listeners.iter().chain(&self.encrypted).find_map(|l| l.local_addr().ok());
        let start_worker = |work| drop(tokio::task::spawn_blocking(work));
        let timeout = tokio::time::sleep(BEFORE_SERVING);
        super::dispatch::attach(&shared, router, start_worker, bound.map(|at| at.ip()), timeout).await?;
        if let Some(name) = to_load {
            tokio::task::spawn_local(load::load_at_start(shared.clone(), load_dir, name));
        }

        let routed = shared.server.borrow().state.gateway.clone();
        let following = match routed {
            Some(gateway) => tokio::task::spawn_local(gateway.follow(configured_master).await?),
            None => tokio::task::spawn_local(follow::run(shared.clone())),
        };

        shared.threads.replace(Threads::start(&shared, io_threads)?);
        let mut saturation = (io_threads == 0).then(Saturation::default);
        let measuring = tokio::task::spawn_local(super::diagnostics::pauses::measure(shared.clone()));

        let mut accepting = Vec::new();
        shared.server.borrow_mut().state.access.listeners.add(self.listeners);
        serve_fresh(&shared)?;
        for listener in self.encrypted {
            let listening = Listening::new(listener)?;
            accepting.push(tokio::task::spawn_local(accept(shared.clone(), listening, self.tls.clone())));
        }
        accepting.extend(self.tls.map(|tls| tokio::task::spawn_local(tls.watch())));
        accepting.extend(self.unix.map(|unix| tokio::task::spawn_local(unix.accept(shared.clone()))));

        let mut stop = stop;
        let mut is_signalled = false;
        let mut ticks = tokio::time::interval(TICK);
        // After a pause of the process, a burst of ticks would count as a long silence of the cluster.
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let done = shared.server.borrow().state.jobs.done.clone();
        loop {
            tokio::select! {
                _ = &mut stop, if !is_signalled => {
                    is_signalled = true;
                    shared.server.borrow_mut().state.stop_for_signal();
                }
                () = done.notified() => shared.server.borrow_mut().poll_threads(),
                _ = ticks.tick() => {
                    shared.server.borrow_mut().tick();
                    if saturation.as_mut().is_some_and(Saturation::report) {
                        saturation = None;
                    }
                    serve_fresh(&shared)?;
                    expire(&shared).await;
                }
            }
            shared.server.borrow_mut().state.advance_shutdown();
            if shared.server.borrow().state.shutdown {
                break;
            }
        }

        for task in &accepting {
            task.abort();
        }
        following.abort();
        // Read this before the replicas are disconnected, which discards their acknowledged offsets.
        let needed_from = shared.server.borrow().state.replication.first_unacknowledged_offset();
        measuring.abort();
        stop_serving(&shared, needed_from).await
    }
}

#[doc(hidden)]
impl Bound {
    /// Sets the host under which other gateways list this one, unless `cluster-announce-ip` is set. The
    /// default is the address that it listens on.
    pub fn set_host(&mut self, host: Option<String>) {
        self.host = host;
    }

    /// Declares that the caller runs `nokv-backup`. The caller keeps `statistics` current, for `INFO persistence`,
    /// and the server keeps `standing` current.
    pub fn report_backup(
        &mut self,
        statistics: Arc<std::sync::Mutex<BackupStatistics>>,
        standing: SharedStanding,
    ) {
        self.backup = Some(statistics);
        self.standing = Some(standing);
    }

    /// Says what is known about the database's directory.
    pub fn declare_directory(&mut self, directory: Directory) {
        self.directory = directory;
    }

    /// Names the native port of this process, which must be as closed as the server's own ports.
    pub fn run_beside(&mut self, native: Arc<dyn NativePort>) {
        self.native = Some(native);
    }

    /// Lowers the memory limit of one request. The effective limit is still at least an eighth of
    /// `maxmemory-clients`.
    pub fn limit_requests(&mut self, bytes: usize) {
        self.request_bytes = self.request_bytes.min(bytes);
    }

    /// Lets `caches` use the part of `maxmemory-clients` that clients leave idle.
    pub fn lend_to(&mut self, caches: Arc<nokv_core::table::TableShared>) {
        self.loan = Some(CacheLoan::new(caches, self.config.clients_limit()));
    }

    /// Reserves `count` file descriptors for the rest of the process. Clients get fewer if the limit cannot
    /// be raised.
    pub fn keep_descriptors(&mut self, count: usize) {
        self.descriptors_kept = count;
    }

    /// Serves `backend` like [`Bound::run`]. Given the `router` of a remote `backend`, the server is its
    /// gateway.
    ///
    /// # Errors
    /// [`ServeError`].
    pub fn run_with(
        self,
        backend: Arc<dyn Backend>,
        router: Option<Arc<dyn Router>>,
        stop: oneshot::Receiver<()>,
    ) -> Result<(), ServeError> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.thread_name("nokv-redis-work").thread_stack_size(WORKER_STACK_BYTES);
        let runtime = runtime.enable_io().enable_time().build()?;
        let result = LocalSet::new().block_on(&runtime, self.serve(backend, router, stop));
        // A worker may be waiting for a region that is down.
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        result
    }
}

/// Spawns accept tasks for newly bound listeners.
fn serve_fresh(shared: &Rc<Shared>) -> io::Result<()> {
    let fresh = shared.server.borrow_mut().state.access.listeners.take_fresh();
    for listener in fresh {
        let listening = Listening::new(listener)?;
        let task = tokio::task::spawn_local(accept(shared.clone(), listening.clone(), None));
        shared.server.borrow_mut().state.access.listeners.serve(listening, task.abort_handle());
    }
    Ok(())
}
