//! The connections of a store, and the memory that each one holds.
//!
//! 1. Clients and other stores have separate bounds, so neither shuts the other out. Strangers take the places that are left.
//! 2. A newcomer always gets a place: the connection of its class that was quiet for longest is closed.
//! 3. Counting memory never waits. Above the bound, the connection with the highest bytes × quiet time is closed. Flow control
//!    keeps callers that read their answers far below that.
//! 4. While a closed connection still has its memory and socket, nobody takes more: see [`Seats::is_clearing`].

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
const STRANGERS_MIN: usize = 256;
/// Added to each quiet time, so that size decides among connections that are all active.
const QUIET_MS_MIN: u128 = 100;

/// What the clients of a store may take.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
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
    Stranger,
    Client,
    /// It carries Raft messages or snapshots.
    Store,
}

struct Taken {
    class: Class,
    bytes: usize,
    active: Instant,
    /// The connection ends when this is dropped.
    _open: oneshot::Sender<()>,
}

#[derive(Default)]
struct Table {
    taken: BTreeMap<u64, Taken>,
    last: u64,
    /// By class.
    counts: [usize; 3],
    bytes: [usize; 3],
    closed: u64,
}

impl Table {
    fn insert(&mut self, id: u64, taken: Taken) {
        self.counts[taken.class as usize] += 1;
        self.bytes[taken.class as usize] += taken.bytes;
        self.taken.insert(id, taken);
    }

    fn remove(&mut self, id: u64) -> Option<Taken> {
        let taken = self.taken.remove(&id)?;
        self.counts[taken.class as usize] -= 1;
        self.bytes[taken.class as usize] -= taken.bytes;
        Some(taken)
    }
}

/// See the module.
pub(super) struct Seats {
    /// By class.
    counts_max: [usize; 3],
    bytes_max: [usize; 3],
    table: Mutex<Table>,
    closing: AtomicUsize,
}

/// Places by class. If descriptors are short, all classes shrink alike, down to a quarter of the descriptors.
fn places(bounds: Bounds) -> [usize; 3] {
    let counts = [STRANGERS_MIN, bounds.clients.min(1 << 20), STORES_MAX].map(|count| count as u64);
    let (wanted, files) = (counts.iter().sum::<u64>(), bounds.files as u64);
    let limit = crate::raise_descriptor_limit(wanted.saturating_add(files));
    let room = limit.saturating_sub(files).max(limit / 4).min(wanted);
    let places = counts.map(|count| (count * room / wanted).max(1) as usize);
    if room < wanted {
        let clients = places[Class::Client as usize];
        tracing::warn!(limit, clients, "the limit of open files allows fewer clients: raise ulimit -n");
    }
    places
}

impl Seats {
    pub fn new(bounds: Bounds) -> Arc<Self> {
        Arc::new(Self {
            counts_max: places(bounds),
            bytes_max: [0, bounds.client_bytes, STORE_BYTES_MAX],
            table: Mutex::default(),
            closing: AtomicUsize::new(0),
        })
    }

    /// A place for a stranger, and what ends when it has to leave.
    pub fn take(self: &Arc<Self>) -> (Seat, oneshot::Receiver<()>) {
        let mut table = self.table.lock();
        if table.taken.len() >= self.counts_max.iter().sum() {
            self.close_one(&mut table, Class::Stranger, "connections", |_| 1);
        }
        table.last += 1;
        let (id, (_open, closed)) = (table.last, oneshot::channel());
        table.insert(id, Taken { class: Class::Stranger, bytes: 0, active: Instant::now(), _open });
        (Seat(Account { seats: self.clone(), id }), closed)
    }

    /// Is a connection closed and not gone yet? It goes when its task runs next.
    pub fn is_clearing(&self) -> bool {
        self.closing.load(Ordering::Relaxed) > 0
    }

    fn close_one(&self, table: &mut Table, class: Class, lack: &str, weight: impl Fn(&Taken) -> usize) {
        let now = Instant::now();
        let score = |taken: &Taken| ((now - taken.active).as_millis() + QUIET_MS_MIN) * weight(taken) as u128;
        let of_class = table.taken.iter().rev().filter(|(_, taken)| taken.class == class);
        let Some((&id, _)) = of_class.max_by_key(|(_, taken)| score(taken)) else { return };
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
pub(super) struct Seat(pub Account);

impl Drop for Seat {
    fn drop(&mut self) {
        if self.0.seats.table.lock().remove(self.0.id).is_none() {
            self.0.seats.closing.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Counts the memory of one connection. After the connection's end it counts nothing.
#[derive(Clone)]
pub struct Account {
    pub(super) seats: Arc<Seats>,
    id: u64,
}

impl Account {
    /// The number of the connection. A server never uses one twice.
    #[doc(hidden)]
    pub const fn connection(&self) -> u64 {
        self.id
    }

    /// Counts so many bytes until the result is dropped. That may close this connection, or another one.
    pub fn hold(&self, bytes: usize) -> Held {
        let mut held = Held { account: self.clone(), bytes: 0 };
        held.set(bytes);
        held
    }

    /// Is half of the clients' memory in use? Then nothing should be done ahead of need.
    pub fn is_crowded(&self) -> bool {
        let class = Class::Client as usize;
        self.seats.table.lock().bytes[class] > self.seats.bytes_max[class] / 2
    }

    /// Class and bytes; `None` once it is closed.
    pub(super) fn state(&self) -> Option<(Class, usize)> {
        self.seats.table.lock().taken.get(&self.id).map(|taken| (taken.class, taken.bytes))
    }

    /// Notes that data has moved.
    pub(super) fn touch(&self) {
        if let Some(taken) = self.seats.table.lock().taken.get_mut(&self.id) {
            taken.active = Instant::now();
        }
    }

    /// Raises the connection to `class`.
    pub(super) fn promote(&self, class: Class) {
        let mut table = self.seats.table.lock();
        if table.taken.get(&self.id).is_some_and(|taken| taken.class < class)
            && let Some(taken) = table.remove(self.id)
        {
            if table.counts[class as usize] >= self.seats.counts_max[class as usize] {
                self.seats.close_one(&mut table, class, "connections", |_| 1);
            }
            table.insert(self.id, Taken { class, active: Instant::now(), ..taken });
        }
    }
}

/// Bytes that count against a connection.
pub struct Held {
    account: Account,
    bytes: usize,
}

impl Held {
    /// How many.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes how many. See [`Account::hold`].
    pub fn set(&mut self, bytes: usize) {
        let (before, seats) = (std::mem::replace(&mut self.bytes, bytes), &self.account.seats);
        let mut table = seats.table.lock();
        let Some(taken) = table.taken.get_mut(&self.account.id) else { return };
        taken.bytes = taken.bytes - before + bytes;
        let (class, at) = (taken.class, taken.class as usize);
        table.bytes[at] = table.bytes[at] - before + bytes;
        while table.bytes[at] > seats.bytes_max[at] {
            seats.close_one(&mut table, class, "memory", |taken| taken.bytes);
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}
