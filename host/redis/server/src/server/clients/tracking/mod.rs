//! Client-side caching: `CLIENT TRACKING`.
//!
//! 1. A key is in the tracking table while a client may cache it. A commit that changes the key removes it
//!    and sends invalidations to its readers.
//! 2. Clients in broadcast mode need no entries: they get invalidations for all keys under their prefixes.
//! 3. The table is bounded. An evicted entry is invalidated, so no client caches an untracked key.
//! 4. While no client uses tracking, nothing is recorded, here or in transactions.
//!
//! A gateway learns of other writers later than of its own commits: see `server/gateway/tracking.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use nokv_db::internal::within_budget;

use super::client::Client;
use super::subscriptions::Names;
use crate::resp::reply::{Protocol, Reply};
use crate::server::state::{Clients, State};

/// The channel on which RESP2 clients receive redirected invalidations.
const CHANNEL: &str = "__redis__:invalidate";
/// Average size allowed per entry (key and reader ids) in a full table.
const KEY_BYTES: usize = 512;
/// Memory overhead per entry.
const ENTRY_BYTES: usize = 192;
/// Maximum entries evicted per call for `tracking-table-max-keys`.
pub(crate) const EVICTED_AT_ONCE: usize = 1000;

/// The keys for which a client receives invalidations.
#[derive(Debug)]
pub enum Mode {
    /// All keys that the client reads.
    Read,
    /// Keys read right after `CLIENT CACHING YES`.
    OptIn,
    /// All keys read, except right after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with one of these prefixes.
    Broadcast(Names),
}

/// A client's tracking options.
#[derive(Debug)]
pub struct Tracks {
    /// The id of the client that receives the invalidations; 0 for no redirection.
    pub redirect: u64,
    /// The redirect target has disconnected.
    pub is_broken: bool,
    /// The tracking mode.
    pub mode: Mode,
    /// `NOLOOP`: no invalidations for the client's own writes.
    pub no_loop: bool,
    /// `CLIENT CACHING` applies to the next command or transaction.
    pub is_asked: bool,
}

impl Tracks {
    /// Returns whether the current command's reads are tracked.
    pub(super) const fn notes_reads(&self) -> bool {
        match self.mode {
            Mode::Read => true,
            Mode::OptIn => self.is_asked,
            Mode::OptOut => !self.is_asked,
            Mode::Broadcast(_) => false,
        }
    }

    /// Returns whether a write to a key that the client read is reported to it. `is_own`: the client is the
    /// writer.
    const fn wants_invalidation(&self, is_own: bool) -> bool {
        let is_spared = self.no_loop && is_own;
        !is_spared && !matches!(self.mode, Mode::Broadcast(_))
    }
}

/// The clients that may cache a key.
#[derive(Debug, Default)]
struct Readers {
    ids: Vec<u64>,
    /// On a cluster: the oldest snapshot at which one of these clients read the key, and (`expires_at`) when
    /// to send them the invalidation for its expiry.
    snapshot: u64,
    expires_at: Option<u64>,
}

/// The tracking table.
#[derive(Debug, Default)]
pub struct Tracking {
    /// The number of clients with tracking enabled.
    pub clients: usize,
    keys: BTreeMap<Vec<u8>, Readers>,
    /// The keys that have [`Readers::expires_at`], by that time.
    expiries: BTreeSet<(u64, Vec<u8>)>,
    /// Total size of the keys and reader ids.
    bytes: usize,
    /// The number of (key, reader) pairs.
    items: usize,
    prefixes: BTreeMap<Vec<u8>, BTreeSet<u64>>,
    /// The last evicted key. Eviction continues after it.
    evicted: Vec<u8>,
}

impl Tracking {
    /// Returns whether any client has tracking enabled.
    pub const fn is_on(&self) -> bool {
        self.clients > 0
    }

    /// The numbers of keys, (key, reader) pairs and prefixes.
    pub fn sizes(&self) -> [usize; 3] {
        [self.keys.len(), self.items, self.prefixes.len()]
    }

    /// Returns whether a client may cache a key: it has read the key, or has a prefix of it.
    pub fn has(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key) || self.prefixes.keys().any(|prefix| key.starts_with(prefix))
    }

    /// Returns whether a client may cache what a key held before a commit.
    pub(crate) fn was_read_before(&self, key: &[u8], commit: u64) -> bool {
        self.keys.get(key).is_some_and(|readers| readers.snapshot < commit)
    }

    fn note(&mut self, client: u64, key: Vec<u8>, snapshot: u64) {
        let len = key.len();
        let readers = self.keys.entry(key).or_insert_with(|| Readers { snapshot, ..Readers::default() });
        readers.snapshot = readers.snapshot.min(snapshot);
        if readers.ids.is_empty() {
            self.bytes += len;
        }
        if let Err(at) = readers.ids.binary_search(&client) {
            readers.ids.insert(at, client);
            self.bytes += size_of::<u64>();
            self.items += 1;
        }
    }

    fn take(&mut self, key: &[u8]) -> Vec<u64> {
        let Some(Readers { ids: readers, expires_at, .. }) = self.keys.remove(key) else { return Vec::new() };
        if let Some(time) = expires_at {
            self.expiries.remove(&(time, key.to_vec()));
        }
        self.items -= readers.len();
        self.bytes -= key.len() + readers.len() * size_of::<u64>();
        readers
    }

    fn forget_keys(&mut self) {
        self.keys.clear();
        self.expiries.clear();
        self.bytes = 0;
        self.items = 0;
    }

    /// Approximate memory usage. `expiries` holds copies of the keys.
    fn memory_bytes(&self) -> usize {
        (self.bytes + self.keys.len() * ENTRY_BYTES) * if self.expiries.is_empty() { 1 } else { 2 }
    }

    /// Returns whether the table exceeds `max` keys, or the size that is allowed for so many.
    fn exceeds(&self, max: usize) -> bool {
        max != 0 && (self.keys.len() > max || self.bytes > max.saturating_mul(KEY_BYTES))
    }

    /// Evicts one key, round-robin.
    fn evict(&mut self) -> Option<(Vec<u8>, Vec<u64>)> {
        let behind = (Excluded(&self.evicted[..]), Unbounded);
        let next = self.keys.range::<[u8], _>(behind).next().or_else(|| self.keys.first_key_value());
        self.evicted = next?.0.clone();
        let key = self.evicted.clone();
        let readers = self.take(&key);
        Some((key, readers))
    }

    /// Enables tracking or updates its options. Broadcast mode keeps the existing prefixes.
    pub fn start(&mut self, client: &mut Client, mut tracks: Tracks) {
        if let Mode::Broadcast(new) = &mut tracks.mode {
            for prefix in new.iter() {
                self.prefixes.entry(prefix.clone()).or_default().insert(client.id);
            }
            if let Some(Tracks { mode: Mode::Broadcast(old), .. }) = client.tracks.as_deref_mut() {
                for prefix in new.iter() {
                    old.insert(prefix);
                }
                std::mem::swap(new, old);
            }
        }
        self.clients += usize::from(client.tracks.is_none());
        client.tracks = Some(Box::new(tracks));
    }

    /// Disables tracking for a client. Its table entries are removed lazily.
    pub fn stop(&mut self, client: &mut Client) {
        let Some(tracks) = client.tracks.take() else { return };
        if let Mode::Broadcast(prefixes) = tracks.mode {
            for prefix in prefixes.iter() {
                super::pubsub::remove(&mut self.prefixes, prefix, client.id);
            }
        }
        self.clients -= 1;
        if self.clients == 0 {
            self.forget_keys();
        }
    }
}

/// The keys that a commit wrote and read, for invalidation.
pub struct Changed<'c> {
    /// The id of the client that committed.
    pub by: Option<u64>,
    /// Keys that were written, in order.
    pub written: &'c [(u8, Vec<u8>)],
    /// Indexes in `written` of expired keys. These are invalidated even with `NOLOOP`.
    pub overdue: &'c [usize],
    /// Keys that the client read and may cache, each with the length of `written` at the time of the read.
    pub read: Vec<(usize, Vec<u8>)>,
    /// A flush or swap invalidated all keys.
    pub are_all: bool,
}

impl Clients {
    fn has_tracks(&self, id: u64, test: impl FnOnce(&Tracks) -> bool) -> bool {
        self.by_id.get(&id).is_some_and(|client| client.borrow().tracks.as_deref().is_some_and(test))
    }

    /// Returns whether a client is in broadcast mode, with a prefix of `key`.
    fn has_prefix_of(&self, id: u64, key: &[u8]) -> bool {
        self.has_tracks(id, |tracks| match &tracks.mode {
            Mode::Broadcast(prefixes) => {
                prefixes.overlapping(key).is_some_and(|prefix| key.starts_with(prefix))
            }
            _ => false,
        })
    }

    fn is_reader(&self, id: u64, key: &[u8]) -> bool {
        self.tracking.keys.get(key).is_some_and(|readers| readers.ids.binary_search(&id).is_ok())
    }

    /// Schedules an invalidation at `time` for a key that client `id` read at `snapshot`, if the client may
    /// cache the key.
    pub(crate) fn invalidate_at(&mut self, id: u64, key: &[u8], snapshot: u64, mut time: u64) {
        /// Clients in broadcast mode get an invalidation when the key is deleted, which normally happens
        /// within this time after its expiry.
        const DELETION_MS: u64 = 1000;
        if self.has_prefix_of(id, key) {
            self.tracking.note(id, key.to_vec(), snapshot);
            time = time.saturating_add(DELETION_MS);
        }
        let Tracking { keys, expiries, .. } = &mut self.tracking;
        if let Some(readers) =
            keys.get_mut(key).filter(|readers| readers.expires_at.is_none_or(|old| time < old))
        {
            if let Some(old) = readers.expires_at.replace(time) {
                expiries.remove(&(old, key.to_vec()));
            }
            expiries.insert((time, key.to_vec()));
        }
    }
}

impl State {
    /// Sends the invalidations for a commit and registers its reads.
    pub(crate) fn tell_trackers(&mut self, changed: Changed<'_>) {
        self.send_invalidations(None, changed);
    }

    /// Sends invalidations and registers reads, like [`State::tell_trackers`]. On a cluster, `timestamp` is
    /// that of the transaction.
    pub(crate) fn send_invalidations(&mut self, timestamp: Option<u64>, changed: Changed<'_>) {
        let snapshot = timestamp.unwrap_or_default();
        let Changed { by, written, overdue, read, are_all } = changed;

        if are_all {
            self.clients.tracking.forget_keys();
            let tracks =
                |id: &&u64| self.clients.by_id.get(id).is_some_and(|client| client.borrow().tracks.is_some());
            let ids: Vec<u64> = self.clients.by_id.keys().filter(tracks).copied().collect();
            for id in ids {
                self.invalidate(id, &Reply::Nil);
            }
        }

        // Reads and writes are replayed in their order, so that a write invalidates only the reads before it.
        let is_own = |at: usize| overdue.binary_search(&at).is_err();
        let mut read = read.into_iter().peekable();
        for (at, (_, key)) in written.iter().enumerate() {
            while let Some((_, key)) = read.next_if(|(before, _)| *before <= at) {
                by.inspect(|id| self.clients.tracking.note(*id, key, snapshot));
            }
            let read_at =
                timestamp.and_then(|_| self.clients.tracking.keys.get(key)).map(|readers| readers.snapshot);
            let readers = self.clients.tracking.take(key);
            let writer = if is_own(at) { by } else { None };
            self.invalidate_readers(&readers, key, writer);
            // A `NOLOOP` writer gets no invalidation for its own write. Keep tracking the key for it, since
            // an earlier write through another gateway may not have been seen here yet.
            if let (Some(read_at), Some(id)) = (read_at, writer)
                && readers.contains(&id)
                && self.clients.has_tracks(id, |tracks| tracks.no_loop)
            {
                self.clients.tracking.note(id, key.clone(), read_at);
            }
        }
        // These reads follow the last write.
        for (_, key) in read {
            by.inspect(|id| self.clients.tracking.note(*id, key, snapshot));
        }

        self.broadcast(written, by, is_own);
        self.shrink_tracking();
    }

    /// Sends invalidations for other gateways' writes. Each key's flag says whether its readers have an older
    /// value.
    pub(crate) fn invalidate_remote_writes(&mut self, written: Vec<(bool, (u8, Vec<u8>))>) {
        for (_, (_, key)) in written.iter().filter(|(is_newer, _)| *is_newer) {
            let readers = self.clients.tracking.take(key);
            self.invalidate_readers(&readers, key, None);
        }
        self.broadcast(&written.into_iter().map(|(_, key)| key).collect::<Vec<_>>(), None, |_| false);
    }

    /// Sends one client an invalidation for a key, if the client may have cached the key.
    pub(crate) fn invalidate_for(&self, id: u64, key: &[u8]) {
        if self.clients.has_prefix_of(id, key)
            || (self.clients.is_reader(id, key) && self.clients.has_tracks(id, |_| true))
        {
            self.invalidate(id, &Reply::Array(vec![Reply::bulk(key)]));
        }
    }

    /// Sends the scheduled invalidations that are due.
    pub(crate) fn invalidate_expired(&mut self, now_ms: u64) {
        while let Some((_, key)) =
            self.clients.tracking.expiries.first().filter(|(time, _)| *time <= now_ms).cloned()
        {
            let readers = self.clients.tracking.keys.get(&key).map(|readers| &readers.ids);
            for id in readers.into_iter().flatten() {
                self.invalidate_for(*id, &key);
            }
            self.clients.tracking.take(&key);
        }
    }

    /// Invalidates `key` for its readers, except those that have since switched to broadcast mode.
    fn invalidate_readers(&self, readers: &[u64], key: &[u8], by: Option<u64>) {
        if readers.is_empty() {
            return;
        }
        let keys = Reply::Array(vec![Reply::bulk(key)]);
        for id in readers {
            let is_notified = self.clients.by_id.get(id).is_some_and(|client| {
                client
                    .borrow()
                    .tracks
                    .as_ref()
                    .is_some_and(|tracks| tracks.wants_invalidation(by == Some(*id)))
            });
            if is_notified {
                self.invalidate(*id, &keys);
            }
        }
    }

    /// Sends one invalidation per matching prefix to the clients in broadcast mode.
    fn broadcast(&self, written: &[(u8, Vec<u8>)], by: Option<u64>, is_own: impl Fn(usize) -> bool) {
        for (prefix, ids) in &self.clients.tracking.prefixes {
            let places = written.iter().enumerate().filter(|(_, (_, key))| key.starts_with(prefix));
            let places: Vec<(usize, &[u8])> = places.map(|(at, (_, key))| (at, &key[..])).collect();
            if places.is_empty() {
                continue;
            }

            let reply = |is_meant: &dyn Fn(usize) -> bool| {
                let keys = places.iter().filter(|(at, _)| is_meant(*at)).map(|(_, key)| *key);
                let keys: BTreeSet<&[u8]> = keys.collect();
                Reply::Array(keys.into_iter().map(Reply::bulk).collect())
            };
            let all = reply(&|_| true);

            for id in ids {
                let is_spared = by == Some(*id)
                    && self
                        .clients
                        .by_id
                        .get(id)
                        .is_some_and(|c| c.borrow().tracks.as_ref().is_some_and(|t| t.no_loop));
                if !is_spared {
                    self.invalidate(*id, &all);
                } else if places.iter().any(|(at, _)| !is_own(*at)) {
                    self.invalidate(*id, &reply(&|at| !is_own(at)));
                }
            }
        }
    }

    /// Evicts keys from an oversized tracking table.
    pub(crate) fn shrink_tracking(&mut self) {
        self.shrink_tracking_to(within_budget(usize::MAX));
    }

    /// Evicts keys until the table is within its limits. The memory limit is enforced at once, because one
    /// command can add more than [`EVICTED_AT_ONCE`] keys.
    fn shrink_tracking_to(&mut self, bytes_max: usize) {
        let mut evicted = 0;
        while (self.clients.tracking.memory_bytes() > bytes_max
            || (evicted < EVICTED_AT_ONCE && self.clients.tracking.exceeds(self.config.tracked_keys_max)))
            && let Some((key, readers)) = self.clients.tracking.evict()
        {
            evicted += 1;
            self.invalidate_readers(&readers, &key, None);
        }
    }

    /// Sends an invalidation to a client or its redirect target. [`Reply::Nil`] means all keys.
    fn invalidate(&self, id: u64, keys: &Reply) {
        let Some(client) = self.clients.by_id.get(&id) else { return };
        let redirect = client.borrow().tracks.as_ref().map_or(0, |tracks| tracks.redirect);
        let push = |kind: &'static str, what: Reply| Reply::Push(vec![Reply::Text(kind), what]);
        if redirect == 0 {
            if client.borrow().protocol == Protocol::V3 {
                self.push(client, &push("invalidate", keys.clone()), Client::push);
            }
            return;
        }

        match self.clients.by_id.get(&redirect).filter(|other| other.borrow().close.is_none()) {
            Some(other) => {
                if other.borrow().protocol == Protocol::V3 {
                    self.push(other, &push("invalidate", keys.clone()), Client::push);
                } else if other.borrow().subscriptions() > 0 {
                    let parts = vec![Reply::Text("message"), Reply::Text(CHANNEL), keys.clone()];
                    self.push(other, &Reply::Push(parts), Client::push);
                }
            }
            None => {
                let mut client = client.borrow_mut();
                if let Some(tracks) = &mut client.tracks {
                    tracks.is_broken = true;
                }
                if client.protocol == Protocol::V3 {
                    client.push(&push("tracking-redir-broken", Reply::count(redirect)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
