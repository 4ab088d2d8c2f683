//! Limits the number of a store's connections and the memory that they hold.
//!
//! 1. Clients and other stores have separate quotas, so neither can starve the other. Unauthenticated connections use
//!    the remaining slots.
//! 2. A new connection is always admitted. If its class is full, the connection of that class that has been idle
//!    longest is evicted.
//! 3. Charging memory never blocks. Above the limit, the connection with the highest product of bytes and idle time is
//!    evicted. Flow control keeps clients that read their responses far below the limit.
//! 4. Until an evicted connection has freed its memory and socket, all others pause: see
//!    [`ConnectionQuota::is_evicting`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Slots reserved for connections that have not authenticated yet.
#[doc(hidden)]
pub const UNAUTHENTICATED_MIN: usize = 256;
/// Memory for the calls of those connections to public services.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 20;
/// Milliseconds added to each connection's idle time in its eviction score (bytes held times idle time). Among active
/// connections, the one that holds the most memory is then evicted first.
const IDLE_MS_MIN: u128 = 100;

/// Resource limits for the client connections of a store.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Maximum number of client connections.
    pub clients: usize,
    /// Maximum total memory of client requests and responses, in bytes.
    pub client_bytes: usize,
    /// Number of file descriptors reserved for the rest of the process.
    pub files: usize,
}

/// Resource limits for the connections from other stores.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct StoreLimits {
    /// Maximum number of connections.
    pub connections: usize,
    /// Maximum total memory of their messages, in bytes.
    pub bytes: usize,
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self { connections: 512, bytes: 512 << 20 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    /// No request on the connection has been authenticated yet.
    Unauthenticated,
    Client,
    /// A connection from another store, which carries Raft messages or snapshots.
    Store,
}

struct Entry {
    class: Class,
    bytes: usize,
    active: Instant,
    /// The connection's eviction signal: dropping this channel sender closes the connection.
    _open: oneshot::Sender<()>,
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    last: u64,
    /// Connection counts and memory totals, indexed by [`Class`].
    counts: [usize; 3],
    bytes: [usize; 3],
    closed: u64,
}

impl Table {
    fn insert(&mut self, id: u64, entry: Entry) {
        self.counts[entry.class as usize] += 1;
        self.bytes[entry.class as usize] += entry.bytes;
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.counts[entry.class as usize] -= 1;
        self.bytes[entry.class as usize] -= entry.bytes;
        Some(entry)
    }
}

/// Tracks a store's connections, and evicts some when a limit is exceeded.
pub(super) struct ConnectionQuota {
    /// Connection and memory limits, indexed by [`Class`].
    counts_max: [usize; 3],
    bytes_max: [usize; 3],
    table: Mutex<Table>,
    closing: AtomicUsize,
}

/// Returns the connection limit of each class. If file descriptors are short, the limits shrink proportionally, but
/// connections always get at least a quarter of the descriptors.
fn slot_limits(limits: ConnectionLimits, stores: usize) -> [usize; 3] {
    let counts = [UNAUTHENTICATED_MIN, limits.clients.min(1 << 20), stores].map(|count| count as u64);
    let (wanted, files) = (counts.iter().sum::<u64>(), limits.files as u64);
    let limit = crate::raise_descriptor_limit(wanted.saturating_add(files));
    let available = limit.saturating_sub(files).max(limit / 4).min(wanted);
    let slots = counts.map(|count| (count * available / wanted).max(1) as usize);
    if available < wanted {
        let clients = slots[Class::Client as usize];
        tracing::warn!(limit, clients, "the limit of open files allows fewer clients: raise ulimit -n");
    }
    slots
}

impl ConnectionQuota {
    pub fn new(limits: ConnectionLimits, stores: StoreLimits) -> Arc<Self> {
        Arc::new(Self {
            counts_max: slot_limits(limits, stores.connections),
            bytes_max: [UNAUTHENTICATED_BYTES_MAX, limits.client_bytes, stores.bytes],
            table: Mutex::default(),
            closing: AtomicUsize::new(0),
        })
    }

    /// Allocates a slot for a new, unauthenticated connection. The receiver completes when the connection is evicted.
    pub fn take(self: &Arc<Self>) -> (Slot, oneshot::Receiver<()>) {
        let mut table = self.table.lock();
        if table.entries.len() >= self.counts_max.iter().sum() {
            self.evict_one(&mut table, Class::Unauthenticated, "connections", |_| 1);
        }
        table.last += 1;
        let (id, (_open, closed)) = (table.last, oneshot::channel());
        table.insert(id, Entry { class: Class::Unauthenticated, bytes: 0, active: Instant::now(), _open });
        (Slot(Account { quota: self.clone(), id }), closed)
    }

    /// Returns whether an evicted connection still holds resources. It frees them when its task next runs.
    pub fn is_evicting(&self) -> bool {
        self.closing.load(Ordering::Relaxed) > 0
    }

    fn evict_one(&self, table: &mut Table, class: Class, lack: &str, weight: impl Fn(&Entry) -> usize) {
        let now = Instant::now();
        let score = |entry: &Entry| ((now - entry.active).as_millis() + IDLE_MS_MIN) * weight(entry) as u128;
        let of_class = table.entries.iter().rev().filter(|(_, entry)| entry.class == class);
        let Some((&id, _)) = of_class.max_by_key(|(_, entry)| score(entry)) else { return };
        self.closing.fetch_add(1, Ordering::Relaxed);
        table.remove(id);
        table.closed += 1;
        // Log with exponentially decreasing frequency, so that a connection flood cannot fill the log.
        if table.closed.is_power_of_two() {
            tracing::warn!(
                ?class,
                lack,
                so_far = table.closed,
                "evicted a connection because a quota is exhausted"
            );
        }
    }
}

/// A connection's slot in the quota, released on drop.
pub(super) struct Slot(pub Account);

impl Drop for Slot {
    fn drop(&mut self) {
        if self.0.quota.table.lock().remove(self.0.id).is_none() {
            self.0.quota.closing.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The memory account of one connection. Charges are ignored after the connection has closed.
#[derive(Clone)]
pub struct Account {
    pub(super) quota: Arc<ConnectionQuota>,
    id: u64,
}

impl Account {
    /// Returns the connection id, which a server never reuses.
    #[doc(hidden)]
    pub const fn connection(&self) -> u64 {
        self.id
    }

    /// Charges `bytes` to the connection until the result is dropped. This may evict this connection or another one.
    pub fn charge(&self, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge { account: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Returns whether more than half of the client memory quota is in use. Services should then stop working ahead of
    /// their clients.
    pub fn is_under_memory_pressure(&self) -> bool {
        let class = Class::Client as usize;
        self.quota.table.lock().bytes[class] > self.quota.bytes_max[class] / 2
    }

    /// Returns the connection's class and charged bytes; `None` once it is closed.
    pub(super) fn state(&self) -> Option<(Class, usize)> {
        self.quota.table.lock().entries.get(&self.id).map(|entry| (entry.class, entry.bytes))
    }

    /// Resets the connection's idle time.
    pub(super) fn touch(&self) {
        if let Some(entry) = self.quota.table.lock().entries.get_mut(&self.id) {
            entry.active = Instant::now();
        }
    }

    /// Moves the connection to the quota of `class`, if that ranks higher (unauthenticated < client < store). Evicts
    /// another connection of that class if its quota is full.
    pub(super) fn promote(&self, class: Class) {
        let mut table = self.quota.table.lock();
        if table.entries.get(&self.id).is_some_and(|entry| entry.class < class)
            && let Some(entry) = table.remove(self.id)
        {
            if table.counts[class as usize] >= self.quota.counts_max[class as usize] {
                self.quota.evict_one(&mut table, class, "connections", |_| 1);
            }
            table.insert(self.id, Entry { class, active: Instant::now(), ..entry });
        }
    }
}

/// Memory charged to a connection, released on drop.
pub struct MemoryCharge {
    account: Account,
    bytes: usize,
}

impl MemoryCharge {
    /// Returns the size of the charge, in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size of the charge. See [`Account::charge`].
    pub fn set(&mut self, bytes: usize) {
        let (before, quota) = (std::mem::replace(&mut self.bytes, bytes), &self.account.quota);
        let mut table = quota.table.lock();
        let Some(entry) = table.entries.get_mut(&self.account.id) else { return };
        entry.bytes = entry.bytes - before + bytes;
        let (class, at) = (entry.class, entry.class as usize);
        table.bytes[at] = table.bytes[at] - before + bytes;
        while table.bytes[at] > quota.bytes_max[at] {
            quota.evict_one(&mut table, class, "memory", |entry| entry.bytes);
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}
