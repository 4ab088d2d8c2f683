//! Limits the number of a store's connections and the memory that they hold.
//!
//! 1. Clients and other stores have separate quotas, so neither can starve the other. Unauthenticated
//!    connections use the remaining slots.
//! 2. A new connection is always admitted. If its class is full, the connection of that class that has been
//!    idle longest is evicted.
//! 3. Charging memory never blocks. Above the limit, the connection with the highest product of bytes and
//!    idle time is evicted. Flow control keeps clients that read their responses far below the limit.
//! 4. Until an evicted connection has freed its memory and socket, all others pause: see
//!    [`ConnectionQuota::is_evicting`].
//! 5. Charging memory takes no lock below the limit, because every thread does it for every request.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use nokv_db::internal::CacheLoan;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// A request is held twice: as it arrived, and decoded. It is charged once.
pub const REQUEST_COPIES: usize = 2;
/// Slots reserved for connections that have not authenticated yet.
pub const UNAUTHENTICATED_MIN: usize = 256;
/// Memory for the calls of those connections to public services.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 20;
/// Milliseconds added to each connection's idle time in its eviction score (bytes held times idle time).
/// Among active connections, the one that holds the most memory is then evicted first.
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

/// The classes, by their discriminant.
const CLASSES: [Class; 3] = [Class::Unauthenticated, Class::Client, Class::Store];
/// The position of the class in [`Usage::state`].
const CLASS_SHIFT: u32 = 62;
const BYTES_MASK: u64 = (1 << CLASS_SHIFT) - 1;

/// What one connection uses.
#[derive(Default)]
struct Usage {
    /// The connection's class and charged bytes. The top two bits are the index in [`CLASSES`], or one beyond
    /// the last once the connection is closed. Both share a word, so that a charge counts towards exactly one
    /// class even while the class changes.
    state: AtomicU64,
    /// The time of the last activity, in microseconds since [`ConnectionQuota::since`].
    active_us: AtomicU64,
}

/// Splits a value of [`Usage::state`] into the class, which a closed connection lacks, and the bytes.
fn unpack(state: u64) -> (Option<Class>, usize) {
    (CLASSES.get((state >> CLASS_SHIFT) as usize).copied(), (state & BYTES_MASK) as usize)
}

impl Usage {
    fn get(&self) -> (Option<Class>, usize) {
        unpack(self.state.load(Ordering::Relaxed))
    }
}

struct Entry {
    usage: Arc<Usage>,
    /// The connection's eviction signal: dropping this channel sender closes the connection.
    _open: oneshot::Sender<()>,
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    /// The last connection id that was assigned.
    last: u64,
    /// Connection counts, indexed by [`Class`].
    counts: [usize; 3],
    /// The number of evictions so far.
    closed: u64,
}

/// Tracks a store's connections, and evicts some when a limit is exceeded.
pub(super) struct ConnectionQuota {
    /// Connection and memory limits, indexed by [`Class`].
    counts_max: [usize; 3],
    bytes_max: [usize; 3],
    /// Memory totals, indexed by [`Class`]. A total follows the connection's own count, so it can be briefly
    /// negative.
    bytes: [AtomicI64; 3],
    table: Mutex<Table>,
    /// The number of evicted connections that have not freed their resources yet.
    closing: AtomicUsize,
    since: Instant,
    /// What the engine's caches have borrowed of the clients' memory.
    pub loan: OnceLock<CacheLoan>,
}

/// Returns the connection limit of each class. If file descriptors are short, the limits shrink
/// proportionally, but connections always get at least a quarter of the descriptors.
fn slot_limits(limits: ConnectionLimits, stores: usize) -> [usize; 3] {
    let counts = [UNAUTHENTICATED_MIN, limits.clients.min(1 << 20), stores].map(|count| count as u64);
    let wanted = counts.iter().sum::<u64>();
    let files = limits.files as u64;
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
            bytes: Default::default(),
            table: Mutex::default(),
            closing: AtomicUsize::new(0),
            since: Instant::now(),
            loan: OnceLock::new(),
        })
    }

    /// Allocates a slot for a new, unauthenticated connection. The receiver completes when the connection is
    /// evicted.
    pub fn take(self: &Arc<Self>) -> (Slot, oneshot::Receiver<()>) {
        let mut table = self.table.lock();
        if table.entries.len() >= self.counts_max.iter().sum() {
            self.evict_one(&mut table, Class::Unauthenticated, "connections", |_| 1);
        }
        table.last += 1;
        let id = table.last;
        let (_open, closed) = oneshot::channel();
        let usage = Arc::new(Usage { active_us: self.now_us().into(), ..Usage::default() });
        table.counts[Class::Unauthenticated as usize] += 1;
        table.entries.insert(id, Entry { usage: usage.clone(), _open });
        (Slot(Account { shared: Arc::new(Shared { quota: self.clone(), usage }), id }), closed)
    }

    fn now_us(&self) -> u64 {
        self.since.elapsed().as_micros() as u64
    }

    fn bytes(&self, class: Class) -> usize {
        usize::try_from(self.bytes[class as usize].load(Ordering::Relaxed)).unwrap_or(0)
    }

    /// The memory that the clients use, with both forms of each request.
    pub fn client_memory(&self) -> usize {
        REQUEST_COPIES * self.bytes(Class::Client)
    }

    /// Moves a connection and its bytes to another class, or with `None` out of the quota.
    fn reclassify(&self, table: &mut Table, usage: &Usage, to: Option<Class>) {
        let index = to.map_or(CLASSES.len(), |class| class as usize) as u64;
        let change = |state| Some((state & BYTES_MASK) | (index << CLASS_SHIFT));
        let (Ok(before) | Err(before)) = usage.state.try_update(Ordering::Relaxed, Ordering::Relaxed, change);
        let (from, bytes) = unpack(before);
        if let Some(from) = from {
            table.counts[from as usize] -= 1;
            self.bytes[from as usize].fetch_sub(bytes as i64, Ordering::Relaxed);
        }
        if let Some(to) = to {
            table.counts[to as usize] += 1;
            self.bytes[to as usize].fetch_add(bytes as i64, Ordering::Relaxed);
        }
    }

    /// Removes a connection. Returns false if it was removed before.
    fn remove(&self, table: &mut Table, id: u64) -> bool {
        table.entries.remove(&id).map(|entry| self.reclassify(table, &entry.usage, None)).is_some()
    }

    /// Returns whether an evicted connection still holds resources. It frees them when its task next runs.
    pub fn is_evicting(&self) -> bool {
        self.closing.load(Ordering::Relaxed) > 0
    }

    /// Evicts the connection of `class` with the highest score; `weight` maps its bytes to a factor of the
    /// score. Returns false if the class is empty.
    fn evict_one(
        &self,
        table: &mut Table,
        class: Class,
        lack: &str,
        weight: impl Fn(usize) -> usize,
    ) -> bool {
        let now_us = self.now_us();
        let score = |usage: &Usage| {
            let idle_ms = now_us.saturating_sub(usage.active_us.load(Ordering::Relaxed)) / 1000;
            (u128::from(idle_ms) + IDLE_MS_MIN) * weight(usage.get().1) as u128
        };
        // `max_by_key` returns the last of equal scores, so reversing makes the oldest connection lose a tie.
        let of_class = table.entries.iter().rev().filter(|(_, entry)| entry.usage.get().0 == Some(class));
        let Some((&id, _)) = of_class.max_by_key(|(_, entry)| score(&entry.usage)) else { return false };

        self.closing.fetch_add(1, Ordering::Relaxed);
        self.remove(table, id);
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
        true
    }
}

/// A connection's slot in the quota, released on drop.
pub(super) struct Slot(pub Account);

impl Drop for Slot {
    fn drop(&mut self) {
        let quota = self.0.quota();
        if !quota.remove(&mut quota.table.lock(), self.0.id) {
            quota.closing.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The state behind an [`Account`]. Each connection has its own, so that threads do not share a reference
/// count.
struct Shared {
    quota: Arc<ConnectionQuota>,
    usage: Arc<Usage>,
}

/// The memory account of one connection. Charges are ignored after the connection has closed.
#[derive(Clone)]
pub struct Account {
    shared: Arc<Shared>,
    id: u64,
}

impl Account {
    pub(super) fn quota(&self) -> &ConnectionQuota {
        &self.shared.quota
    }

    /// Returns the connection id, which a server never reuses.
    pub const fn connection(&self) -> u64 {
        self.id
    }

    /// Charges `bytes` to the connection until the result is dropped. This may evict this connection or
    /// another one.
    pub fn charge(&self, bytes: usize) -> MemoryCharge {
        let mut charge = MemoryCharge { account: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Returns whether more than half of the client memory quota is in use. Services should then stop working
    /// ahead of their clients.
    pub fn is_under_memory_pressure(&self) -> bool {
        self.quota().bytes(Class::Client) > self.quota().bytes_max[Class::Client as usize] / 2
    }

    /// Returns the connection's class and charged bytes; `None` once it is closed.
    pub(super) fn state(&self) -> Option<(Class, usize)> {
        let (class, bytes) = self.shared.usage.get();
        Some((class?, bytes))
    }

    /// Resets the connection's idle time.
    pub fn touch(&self) {
        self.shared.usage.active_us.store(self.quota().now_us(), Ordering::Relaxed);
    }

    /// Moves the connection to the quota of `class`, if that ranks higher (unauthenticated < client < store).
    /// Evicts another connection of that class if its quota is full.
    pub(super) fn promote(&self, class: Class) {
        let is_lower = || self.state().is_some_and(|(own, _)| own < class);
        if !is_lower() {
            return;
        }
        let quota = self.quota();
        let mut table = quota.table.lock();
        // Another thread may have evicted the connection before the lock was taken.
        if is_lower() {
            if table.counts[class as usize] >= quota.counts_max[class as usize] {
                quota.evict_one(&mut table, class, "connections", |_| 1);
            }
            quota.reclassify(&mut table, &self.shared.usage, Some(class));
            self.touch();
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
        let change = bytes as i64 - std::mem::replace(&mut self.bytes, bytes) as i64;
        if change == 0 {
            return;
        }
        let Shared { quota, usage } = &*self.account.shared;
        let (Some(class), _) = unpack(usage.state.fetch_add(change.cast_unsigned(), Ordering::Relaxed))
        else {
            return;
        };
        quota.bytes[class as usize].fetch_add(change, Ordering::Relaxed);
        if let Some(loan) = quota.loan.get() {
            loan.recall(quota.client_memory());
        }

        let is_exceeded = || quota.bytes(class) > quota.bytes_max[class as usize];
        if change > 0 && is_exceeded() {
            let mut table = quota.table.lock();
            while is_exceeded() && quota.evict_one(&mut table, class, "memory", |bytes| bytes) {}
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_requests_takes_its_memory_back_from_the_caches_at_once() {
        let limits = ConnectionLimits { clients: 8, client_bytes: 16 << 20, files: 0 };
        let quota = ConnectionQuota::new(limits, StoreLimits::default());
        let caches = Arc::new(nokv_db::core::table::TableShared::new(1 << 20, 1));
        let loan = quota.loan.get_or_init(|| CacheLoan::new(caches.clone(), REQUEST_COPIES * (16 << 20)));
        (0..100).for_each(|_| loan.tick(0));

        let (slot, _closed) = quota.take();
        slot.0.promote(Class::Client);
        let mut charge = slot.0.charge(0);
        for (charged_mib, lent_mib) in [(0, 16), (1, 12), (3, 4), (4, 0)] {
            charge.set(charged_mib << 20);
            assert_eq!(caches.loans().1 >> 20, lent_mib);
        }
    }

    #[test]
    fn totals_stay_exact_while_connections_change_class_and_close() {
        let limits = ConnectionLimits { clients: 8, client_bytes: 1 << 20, files: 0 };
        let quota = ConnectionQuota::new(limits, StoreLimits::default());
        for _ in 0..50 {
            let (slot, _closed) = quota.take();
            let account = slot.0.clone();
            std::thread::scope(|scope| {
                for _ in 0..2 {
                    scope.spawn(|| (0..1000).for_each(|bytes| account.charge(bytes).set(2 * bytes)));
                }
                let kept = account.charge(7);
                account.promote(Class::Client);
                account.promote(Class::Store);
                drop((slot, kept));
            });
            assert_eq!(quota.bytes.each_ref().map(|bytes| bytes.load(Ordering::Relaxed)), [0; 3]);
        }
        assert_eq!((quota.table.lock().counts, quota.is_evicting()), ([0; 3], false));
    }
}
