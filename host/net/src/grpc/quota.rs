//! The connections of a store, and the memory that each one holds.
//!
//! 1. Clients and other stores have separate bounds, so neither shuts the other out. Strangers take the places that are left.
//! 2. A newcomer always gets a place: the connection of its class that was quiet for longest is closed.
//! 3. Counting memory never waits. Above the bound, the connection with the highest bytes × quiet time is closed. Flow control
//!    keeps callers that read their answers far below that.
//! 4. While a closed connection still has its memory and socket, nobody takes more: see [`ConnectionQuota::is_evicting`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Connections of other stores, and their memory.
const STORES_MAX: usize = 512;
const STORE_BYTES_MAX: usize = 512 << 20;
/// Places that only strangers can have.
const UNAUTHENTICATED_MIN: usize = 256;
/// Added to each quiet time, so that size decides among connections that are all active.
const IDLE_MS_MIN: u128 = 100;

/// What the clients of a store may take.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Connections.
    pub clients: usize,
    /// Bytes of their requests and answers.
    pub client_bytes: usize,
    /// File descriptors that connections leave to the rest of the process.
    pub files: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    /// None of its requests was let in yet.
    Unauthenticated,
    Client,
    /// It carries Raft messages or snapshots.
    Store,
}

struct Entry {
    class: Class,
    bytes: usize,
    active: Instant,
    /// The connection ends when this is dropped.
    _open: oneshot::Sender<()>,
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    last: u64,
    /// By class.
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

/// See the module.
pub(super) struct ConnectionQuota {
    /// By class.
    counts_max: [usize; 3],
    bytes_max: [usize; 3],
    table: Mutex<Table>,
    closing: AtomicUsize,
}

/// Places by class. If descriptors are short, all classes shrink alike, down to a quarter of the descriptors.
fn slot_limits(limits: ConnectionLimits) -> [usize; 3] {
    let counts = [UNAUTHENTICATED_MIN, limits.clients.min(1 << 20), STORES_MAX].map(|count| count as u64);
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
    pub fn new(limits: ConnectionLimits) -> Arc<Self> {
        Arc::new(Self {
            counts_max: slot_limits(limits),
            bytes_max: [0, limits.client_bytes, STORE_BYTES_MAX],
            table: Mutex::default(),
            closing: AtomicUsize::new(0),
        })
    }

    /// A place for a stranger, and what ends when it has to leave.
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

    /// Is a connection closed and not gone yet? It goes when its task runs next.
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
        // A flood must not fill the log.
        if table.closed.is_power_of_two() {
            tracing::warn!(?class, lack, so_far = table.closed, "a connection was closed to make room");
        }
    }
}

/// The place of a connection, until it is dropped.
pub(super) struct Slot(pub Account);

impl Drop for Slot {
    fn drop(&mut self) {
        if self.0.quota.table.lock().remove(self.0.id).is_none() {
            self.0.quota.closing.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Counts the memory of one connection. After the connection's end it counts nothing.
#[derive(Clone)]
pub struct Account {
    pub(super) quota: Arc<ConnectionQuota>,
    id: u64,
}

impl Account {
    /// The number of the connection. A server never uses one twice.
    #[doc(hidden)]
    pub const fn connection(&self) -> u64 {
        self.id
    }

    /// Counts so many bytes until the result is dropped. That may close this connection, or another one.
    pub fn charge(&self, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge { account: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Is half of the clients' memory in use? Then nothing should be done ahead of need.
    pub fn is_under_memory_pressure(&self) -> bool {
        let class = Class::Client as usize;
        self.quota.table.lock().bytes[class] > self.quota.bytes_max[class] / 2
    }

    /// Class and bytes; `None` once it is closed.
    pub(super) fn state(&self) -> Option<(Class, usize)> {
        self.quota.table.lock().entries.get(&self.id).map(|entry| (entry.class, entry.bytes))
    }

    /// Notes that data has moved.
    pub(super) fn touch(&self) {
        if let Some(entry) = self.quota.table.lock().entries.get_mut(&self.id) {
            entry.active = Instant::now();
        }
    }

    /// Raises the connection to `class`.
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

/// Bytes that count against a connection.
pub struct MemoryCharge {
    account: Account,
    bytes: usize,
}

impl MemoryCharge {
    /// How many.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes how many. See [`Account::charge`].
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
