//! The parts of the server's state. A function that needs only one of them takes that one.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use crate::acl::Acl;
use crate::commands::Table;
use crate::commands::info::memory::Samples;
use crate::config::Config;
use crate::rdb::save::Saver;
use crate::rdb::start::Progress;
use crate::server::access::ports::Ports;
use crate::server::background::expiry::CleanupLog;
use crate::server::background::syncer::SyncHandle;
use crate::server::clients::client::{ClientRef, Common};
use crate::server::clients::pubsub::PubSub;
use crate::server::clients::tracking::Tracking;
use crate::server::clients::watching::WatchPins;
use crate::server::diagnostics::counters::{CommandCounters, Counters};
use crate::server::diagnostics::latency::{Latency, SlowLog};
use crate::server::diagnostics::metrics::{Published, Refresh};
use crate::server::directory::Directory;
use crate::server::net::listeners::Listeners;

/// An active `CLIENT PAUSE`.
#[derive(Debug, Clone, Copy)]
pub struct Pause {
    /// When the pause ends.
    pub until: Instant,
    /// All commands are paused, not only writes.
    pub is_for_all: bool,
}

/// The connected clients, and the tables that refer to them.
pub struct Clients {
    /// Connected clients by id.
    pub by_id: BTreeMap<u64, ClientRef>,
    /// The clients that the next tick visits: see `clients::resting`.
    pub(in crate::server) awake: BTreeMap<u64, ClientRef>,
    pub(in crate::server) ticks_since_sweep: u8,
    pub(super) last_id: u64,
    /// State that every client references: output limits, wait queues and the last commit's seq.
    pub common: Rc<Common>,
    /// Pub/Sub subscriptions.
    pub pubsub: PubSub,
    /// The `CLIENT TRACKING` table.
    pub tracking: Tracking,
    /// Some client may be watching keys.
    pub has_watches: bool,
    pub(in crate::server) watch_pins: WatchPins,
    /// The number of `MONITOR` clients.
    pub monitors: usize,
    /// CLIENT PAUSE.
    pub pause: Option<Pause>,
    /// Bytes of all clients' buffers.
    pub bytes: usize,
    /// File descriptors that clients must leave to the store.
    pub files_kept: usize,
}

impl Clients {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            by_id: BTreeMap::new(),
            awake: BTreeMap::new(),
            ticks_since_sweep: 0,
            last_id: 0,
            common: Common::new(config.output_limits()),
            pubsub: PubSub::default(),
            tracking: Tracking::default(),
            has_watches: false,
            watch_pins: WatchPins::default(),
            monitors: 0,
            pause: None,
            bytes: 0,
            files_kept: 0,
        }
    }
}

/// Who may connect, and where.
pub struct Access {
    /// The users.
    pub acl: Acl,
    pub(crate) ports: Ports,
    /// The plaintext TCP listeners.
    pub listeners: Listeners,
    /// The plaintext TCP port.
    pub tcp_port: u16,
    /// When the last warning about an HTTP request was logged.
    pub web_page_logged: Option<Instant>,
}

impl Access {
    pub(super) fn new(config: &Config) -> Result<Self, String> {
        Ok(Self {
            acl: Acl::new(config)?,
            ports: Ports::default(),
            listeners: Listeners::default(),
            tcp_port: config.port,
            web_page_logged: None,
        })
    }
}

/// Syncs, dumps and loads.
pub struct Persistence {
    /// SAVE and BGSAVE.
    pub saver: Saver,
    pub(crate) eraser: crate::server::background::erasure::Eraser,
    /// Set while an RDB is loading; keys are inaccessible meanwhile.
    pub loading: Option<Arc<Progress>>,
    /// The handle of the sync thread.
    pub sync: Option<SyncHandle>,
    /// The running command is known to reveal no write that still needs a sync.
    pub(crate) sees_only_durable: bool,
    /// Set in the server that replays append-only files.
    pub(crate) replay_limits: Option<crate::aof::Limits>,
    pub(super) directory: Directory,
}

impl Persistence {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            saver: Saver::default(),
            eraser: Default::default(),
            loading: None,
            sync: None,
            sees_only_durable: false,
            replay_limits: None,
            directory: Directory::open(&config.dir),
        }
    }
}

/// What the server reports about itself. No command's effect depends on it.
pub struct Diagnostics {
    /// Counters of `INFO`.
    pub counters: Counters,
    /// SLOWLOG.
    pub slow: SlowLog,
    /// LATENCY.
    pub latency: Latency,
    pub(crate) health: crate::server::diagnostics::health::Health,
    /// When the server started.
    pub started: Instant,
    /// Metrics published to other threads.
    pub published: Arc<Published>,
    pub(in crate::server) refresh: Refresh,
    /// Sampled memory usage.
    pub memory: Samples,
    /// The tick counter that paces memory sampling.
    pub memory_ticks: u8,
    pub(in crate::server) cleanup_log: CleanupLog,
}

impl Diagnostics {
    pub(super) fn new(table: &Table) -> Self {
        let by_command = vec![CommandCounters::default(); table.entries().len()];
        Self {
            counters: Counters { by_command, ..Counters::default() },
            slow: SlowLog::default(),
            latency: Latency::default(),
            health: Default::default(),
            started: Instant::now(),
            published: Arc::default(),
            refresh: Refresh::default(),
            memory: Samples::default(),
            memory_ticks: 0,
            cleanup_log: CleanupLog::default(),
        }
    }
}
