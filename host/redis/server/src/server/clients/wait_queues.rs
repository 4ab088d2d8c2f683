//! The wait queues: the clients blocked on each key, in arrival order. Every client references the queues, so
//! any code that closes a client can dequeue it. Keep borrows short.
//!
//! Clients of one `Class` compete for the same elements. Once one of them finds nothing, the rest are not
//! tried, so waking a client costs the same however many wait.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use super::client::Blocked;
use crate::planted::{self, Bug};

pub(crate) type Key = (u8, Vec<u8>);

/// The kind of data that a blocked client waits for. Clients of one class compete for the same elements.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    List,
    SortedSet,
    /// New entries for this consumer group.
    Group(Vec<u8>),
    /// Something that is not consumed, such as entries after an id. Every such client is tried.
    Each,
}

/// Client ids by their order of arrival.
type Queue = BTreeMap<u64, u64>;

/// The wait queues of blocked clients.
#[derive(Debug, Default)]
pub struct Waiting {
    by_key: RefCell<BTreeMap<Key, BTreeMap<Class, Queue>>>,
    /// The class, the order of arrival and the time of arrival of each client.
    clients: RefCell<HashMap<u64, (Class, u64, u32)>>,
    /// The arrival time given to the next blocked client: the low 32 bits of the store's clock, in
    /// milliseconds.
    pub(crate) now_ms: Cell<u32>,
    /// The queues whose first client has changed; `None` if no other server needs to know.
    pub(crate) new_heads: RefCell<Option<BTreeSet<(Key, Class)>>>,
    arrivals: Cell<u64>,
    /// Keys that were written since their clients were last tried.
    ready: RefCell<VecDeque<Key>>,
    /// For each key of in-flight blocking commands: the number of such commands, and a count of writes to the
    /// key.
    expected: RefCell<HashMap<Key, (usize, u64)>>,
    /// Clients that wait until the keys are counted.
    for_count: RefCell<BTreeSet<u64>>,
    /// The key after which [`Waiting::note_some_ready`] resumes.
    polled: RefCell<Option<Key>>,
}

/// An iteration's position among the clients blocked on one key.
#[derive(Default)]
pub(crate) struct Progress {
    /// For each class, the order of arrival from which its clients are untried. `None` before the first
    /// client.
    untried: Option<BTreeSet<(u64, Class)>>,
    /// The class of the client tried last, and the order of arrival from which its clients are untried.
    last: Option<(u64, Class)>,
}

impl Progress {
    /// Skips the remaining clients of the last client's class: it found no element, so they would find none
    /// either.
    pub(crate) fn found_nothing(&mut self) {
        if self.last.as_ref().is_some_and(|(_, class)| *class != Class::Each) {
            self.last = None;
        }
    }
}

/// The keys of a blocking command in flight, each with its count of writes at the start.
pub(crate) type Expected = Vec<(Key, u64)>;

impl Waiting {
    /// Returns whether no client is blocked on a key, or about to be.
    pub fn is_empty(&self) -> bool {
        self.by_key.borrow().is_empty() && self.expected.borrow().is_empty()
    }

    /// Returns whether a client is blocked on this key.
    pub(crate) fn is_for(&self, db: u8, key: &[u8]) -> bool {
        let by_key = self.by_key.borrow();
        !by_key.is_empty() && by_key.contains_key(&(db, key.to_vec()))
    }

    /// Returns whether clients are blocked on this key, and all of them take the elements that they get.
    #[cfg(feature = "gateway")]
    pub(crate) fn has_only_consumers(&self, key: &Key) -> bool {
        self.by_key.borrow().get(key).is_some_and(|classes| !classes.contains_key(&Class::Each))
    }

    /// Registers a blocked client, which is retried after every write to its keys.
    pub fn add(&self, client: u64, blocked: &Blocked) {
        self.add_in(client, blocked, Class::Each);
    }

    /// As [`Waiting::add`], for a client that competes with others of its class.
    pub(crate) fn add_in(&self, client: u64, blocked: &Blocked, class: Class) {
        let mut by_key = self.by_key.borrow_mut();
        let mut clients = self.clients.borrow_mut();
        self.arrivals.set(self.arrivals.get() + 1);
        let (class, arrival, _) =
            clients.entry(client).or_insert((class, self.arrivals.get(), self.now_ms.get().max(1)));
        for key in &blocked.keys {
            let queue =
                by_key.entry((blocked.db, key.clone())).or_default().entry(class.clone()).or_default();
            if queue.is_empty() {
                self.note_new_head(blocked.db, key, class);
            }
            queue.insert(*arrival, client);
        }
    }

    /// Removes a client from all wait queues.
    pub fn remove(&self, client: u64, blocked: &Blocked) {
        self.for_count.borrow_mut().remove(&client);
        let Some((class, arrival, _)) = self.clients.borrow_mut().remove(&client) else { return };
        let mut by_key = self.by_key.borrow_mut();
        for key in &blocked.keys {
            let key = (blocked.db, key.clone());
            let Some(classes) = by_key.get_mut(&key) else { continue };
            if classes.get(&class).and_then(|queue| queue.keys().next()) == Some(&arrival) {
                self.note_new_head(key.0, &key.1, &class);
            }
            if classes
                .get_mut(&class)
                .is_some_and(|queue| queue.remove(&arrival).is_some() && queue.is_empty())
            {
                classes.remove(&class);
            }
            if classes.is_empty() {
                by_key.remove(&key);
            }
        }
    }

    fn note_new_head(&self, db: u8, key: &[u8], class: &Class) {
        if let Some(new_heads) = &mut *self.new_heads.borrow_mut() {
            new_heads.insert(((db, key.to_vec()), class.clone()));
        }
    }

    /// All wait queues.
    pub(crate) fn queues(&self) -> BTreeSet<(Key, Class)> {
        let by_key = self.by_key.borrow();
        by_key
            .iter()
            .flat_map(|(key, classes)| classes.keys().map(move |class| (key.clone(), class.clone())))
            .collect()
    }

    /// The class of a blocked client and its time of arrival, which is never 0.
    pub(crate) fn arrival_of(&self, client: u64) -> Option<(Class, u32)> {
        self.clients.borrow().get(&client).map(|(class, _, since_ms)| (class.clone(), *since_ms))
    }

    /// When the first client of a queue arrived.
    pub(crate) fn head_since_ms(&self, key: &Key, class: &Class) -> Option<u32> {
        let client = *self.by_key.borrow().get(key)?.get(class)?.values().next()?;
        Some(self.arrival_of(client)?.1)
    }

    /// Registers a client that waits for the key counts.
    pub(crate) fn add_for_count(&self, client: u64) {
        self.for_count.borrow_mut().insert(client);
    }

    /// Returns whether a client waits until the keys are counted.
    pub fn is_for_count(&self) -> bool {
        !self.for_count.borrow().is_empty()
    }

    /// Takes the clients that wait until the keys are counted.
    pub(crate) fn take_for_count(&self) -> Vec<u64> {
        self.for_count.take().into_iter().collect()
    }

    /// Marks written keys as ready, in the given order.
    pub(crate) fn note_ready(&self, keys: impl IntoIterator<Item = Key>) {
        let by_key = self.by_key.borrow();
        let mut ready = self.ready.borrow_mut();
        for key in keys {
            self.note_missed(&key);
            if by_key.contains_key(&key) && ready.back() != Some(&key) {
                ready.push_back(key);
            }
        }
    }

    /// Marks all keys of `db` that have blocked clients as ready.
    pub(crate) fn note_database_ready(&self, db: u8) {
        let mut expected = self.expected.borrow_mut();
        for (_, (_, writes)) in expected.iter_mut().filter(|((of, _), _)| *of == db) {
            *writes += 1;
        }
        drop(expected);
        self.note_ready(self.keys_of(db).into_iter().map(|key| (db, key)));
    }

    /// Takes the key that was written first.
    pub(crate) fn next_ready(&self) -> Option<Key> {
        self.ready.borrow_mut().pop_front()
    }

    /// Starts counting writes to the keys of a blocking command that leaves the connection thread, so that a
    /// write made before its result arrives is not missed.
    pub(crate) fn expect(&self, keys: &[Key]) -> Expected {
        let mut expected = self.expected.borrow_mut();
        let expect = |key: &Key| {
            let (commands, writes) = expected.entry(key.clone()).or_default();
            *commands += 1;
            (key.clone(), *writes)
        };
        keys.iter().map(expect).collect()
    }

    /// Makes the in-flight commands on this key retry.
    pub(crate) fn note_missed(&self, key: &Key) {
        if let Some((_, writes)) = self.expected.borrow_mut().get_mut(key) {
            *writes += 1;
        }
    }

    /// Ends the counting begun by `expect`. If the command blocked, marks the keys that were written
    /// meanwhile as ready.
    pub(crate) fn arrived(&self, keys: Expected, is_blocked: bool) {
        let mut expected = self.expected.borrow_mut();
        for (key, before) in keys {
            let Some((commands, writes)) = expected.get_mut(&key) else { continue };
            *commands -= 1;
            let was_written = *writes != before;
            if *commands == 0 {
                expected.remove(&key);
            }
            if was_written && is_blocked && !planted::is(Bug::OvertakingWritesAreIgnored) {
                self.ready.borrow_mut().push_back(key);
            }
        }
    }

    /// The next client to try for a key: the earliest one that has not been tried.
    pub(crate) fn next(&self, key: &Key, progress: &mut Progress) -> Option<u64> {
        let by_key = self.by_key.borrow();
        let classes = by_key.get(key)?;
        let untried =
            progress.untried.get_or_insert_with(|| classes.keys().map(|class| (0, class.clone())).collect());
        untried.extend(progress.last.take());
        loop {
            let (from, class) = untried.pop_first()?;
            match classes.get(&class).and_then(|queue| queue.range(from..).next()) {
                Some((arrival, client)) if *arrival == from => {
                    progress.last = Some((from + 1, class));
                    return Some(*client);
                }
                Some((arrival, _)) => drop(untried.insert((*arrival, class))),
                None => {}
            }
        }
    }

    /// The clients that are blocked on a key, in the order of arrival.
    pub fn of(&self, db: u8, key: &[u8]) -> Vec<u64> {
        let key = (db, key.to_vec());
        let mut progress = Progress::default();
        std::iter::from_fn(|| self.next(&key, &mut progress)).collect()
    }

    /// The keys of a database on which clients are blocked.
    pub(crate) fn keys_of(&self, db: u8) -> Vec<Vec<u8>> {
        let by_key = self.by_key.borrow();
        by_key
            .range((db, Vec::new())..)
            .take_while(|((of, _), _)| *of == db)
            .map(|((_, key), _)| key.clone())
            .collect()
    }

    /// Marks the next `max` keys as ready, round-robin, in case another server has written them.
    pub(crate) fn note_some_ready(&self, max: usize) {
        let after = self.polled.take().map_or(Unbounded, Excluded);
        let keys: Vec<Key> =
            self.by_key.borrow().range((after, Unbounded)).take(max).map(|(key, _)| key.clone()).collect();
        let is_at_end = keys.last() == self.by_key.borrow().keys().next_back();
        *self.polled.borrow_mut() = if is_at_end { None } else { keys.last().cloned() };
        self.note_ready(keys);
    }

    /// The number of keys on which clients are blocked.
    pub fn keys(&self) -> usize {
        self.by_key.borrow().len()
    }
}
