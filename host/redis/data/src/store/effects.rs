//! Side effects to publish after a commit: notifications, modified keys, replicated commands and count
//! deltas.

use nokv_core::formats::redis::SPACES;

/// Classes of keyspace events, as `notify-keyspace-events` names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Class(pub u32);

impl Class {
    /// `K`: events are published on the channel of the key.
    pub const KEYSPACE: Self = Self(1);
    /// `E`: events are published on the channel of the event.
    pub const KEYEVENT: Self = Self(1 << 1);
    /// `g`: DEL, EXPIRE, RENAME, ...
    pub const GENERIC: Self = Self(1 << 2);
    /// `$`: string commands.
    pub const STRING: Self = Self(1 << 3);
    /// `l`: list commands.
    pub const LIST: Self = Self(1 << 4);
    /// `s`: set commands.
    pub const SET: Self = Self(1 << 5);
    /// `h`: hash commands.
    pub const HASH: Self = Self(1 << 6);
    /// `z`: sorted set commands.
    pub const SORTED_SET: Self = Self(1 << 7);
    /// `x`: a key expired.
    pub const EXPIRED: Self = Self(1 << 8);
    /// `e`: a key was evicted.
    pub const EVICTED: Self = Self(1 << 9);
    /// `t`: stream commands.
    pub const STREAM: Self = Self(1 << 10);
    /// `m`: a read missed its key.
    pub const KEY_MISS: Self = Self(1 << 11);
    /// `d`: commands of module types, such as JSON.
    pub const MODULE: Self = Self(1 << 13);
    /// `n`: a key was created.
    pub const NEW: Self = Self(1 << 14);

    /// Returns whether the two sets have a class in common.
    pub const fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// A keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Its class.
    pub class: Class,
    /// Its name.
    pub name: &'static str,
    /// Database.
    pub db: u8,
    /// Key.
    pub key: Vec<u8>,
}

/// The audience of a Pub/Sub message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listeners {
    /// Subscribers of the channel and of matching patterns.
    Channels,
    /// Subscribers of the shard channel.
    Shards,
}

/// A notification for subscribers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// A keyspace event.
    Event(Event),
    /// PUBLISH or SPUBLISH.
    Message {
        /// The audience.
        to: Listeners,
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        message: Vec<u8>,
    },
}

/// Per-space deltas of key counts and data sizes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CountChanges {
    /// Whether the space was flushed before the deltas apply.
    pub zeroed: [bool; SPACES],
    /// Key count deltas.
    pub by: [i64; SPACES],
    /// Data size deltas, in bytes.
    pub bytes: [i64; SPACES],
}

impl CountChanges {
    /// Records that a space was flushed.
    pub fn zero(&mut self, space: u8) {
        self.zeroed[usize::from(space) % SPACES] = true;
        self.by[usize::from(space) % SPACES] = 0;
        self.bytes[usize::from(space) % SPACES] = 0;
    }

    /// Adds `more` bytes to the size of a space and subtracts `fewer`.
    pub fn weigh(&mut self, space: u8, more: u64, fewer: u64) {
        self.bytes[usize::from(space) % SPACES] += more as i64 - fewer as i64;
    }
}

impl std::ops::Index<usize> for CountChanges {
    type Output = i64;

    fn index(&self, space: usize) -> &i64 {
        &self.by[space % SPACES]
    }
}

impl std::ops::IndexMut<usize> for CountChanges {
    fn index_mut(&mut self, space: usize) -> &mut i64 {
        &mut self.by[space % SPACES]
    }
}

/// A deterministic command to propagate to replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Said {
    /// The id of the enclosing command, transaction or script. Commands with the same id are applied
    /// atomically.
    pub unit: u64,
    /// Database.
    pub db: u8,
    /// The command with its arguments.
    pub args: Vec<Vec<u8>>,
}

/// Commands to propagate to replicas.
#[derive(Debug, Default)]
pub struct Stream {
    /// Whether propagation is enabled: replicas are attached, or may be soon.
    pub is_on: bool,
    /// Commands, in order.
    pub said: Vec<Said>,
    /// Number of key writes made by commands so far.
    pub writes: u64,
    /// The transaction's changes, as Redis counts them for `rdb_changes_since_last_save`.
    pub changes: u64,
    unit: u64,
    /// Command nesting depth, for example 2 for a command inside `EXEC`.
    depth: u32,
    /// Whether the last command is suspended. It resumes in the same unit.
    pub is_paused: bool,
    /// Commands to propagate instead of the current one, if its handler rewrote it.
    pub replacement: Option<Vec<Vec<Vec<u8>>>>,
    /// The commands took too much memory, and were dropped. Replicas cannot follow this commit.
    pub is_lost: bool,
}

impl Stream {
    /// Called when a command, possibly nested, starts or resumes.
    pub const fn enter(&mut self) {
        if self.depth == 0 && !std::mem::replace(&mut self.is_paused, false) {
            self.unit += 1;
        }
        self.depth += 1;
    }

    /// Called when a command returns.
    pub const fn leave(&mut self) {
        self.depth = self.depth.saturating_sub(1);
    }

    /// Queues a command for replicas.
    pub fn say(&mut self, db: u8, args: Vec<Vec<u8>>) {
        if self.depth == 0 {
            self.unit += 1;
        }
        if !self.is_lost {
            self.said.push(Said { unit: self.unit, db, args });
        }
    }
}

/// The side effects of a transaction.
#[derive(Debug, Default)]
pub struct Effects {
    /// Commands to propagate to replicas.
    pub stream: Stream,
    /// Keyspace events of the enabled classes, and Pub/Sub messages, in order.
    pub notices: Vec<Notice>,
    /// Modified keys. Recorded only if `is_watched` is set.
    pub touched: Vec<(u8, Vec<u8>)>,
    /// Pairs of swapped databases. A flushed database is paired with itself.
    pub swapped: Vec<(u8, u8)>,
    /// Whether a database was flushed.
    pub is_flushed: bool,
    /// Indexes into `touched` of the keys that expired.
    pub overdue: Vec<usize>,
    /// Keys read for client-side caching, each with the length of `touched` at the time, which orders the
    /// read among the writes.
    pub read: Vec<(usize, Vec<u8>)>,
    /// Key count and data size deltas.
    pub counts: CountChanges,
    /// Number of expired keys.
    pub expired: u64,
    /// Number of evicted keys.
    pub evicted: u64,
    /// Number of collections whose elements are reclaimed in the background.
    pub freed_lazily: u64,
    /// The event classes to record.
    pub listened: Class,
    /// Whether any client is blocked on keys or uses client-side caching.
    pub is_watched: bool,
}

impl Effects {
    /// Discards the recorded effects but keeps the listener settings.
    pub fn clear(&mut self) {
        self.notices.clear();
        self.touched.clear();
        self.swapped.clear();
        self.is_flushed = false;
        self.overdue.clear();
        self.read.clear();
        self.counts = CountChanges::default();
        self.expired = 0;
        self.stream.said.clear();
        self.stream.is_lost = false;
        self.stream.changes = 0;
        self.stream.depth = 0;
        self.stream.is_paused = false;
        self.evicted = 0;
        self.freed_lazily = 0;
    }

    /// Records a write to a key.
    #[inline]
    pub fn touch(&mut self, db: u8, key: &[u8]) {
        self.stream.writes += 1;
        if self.is_watched {
            self.touched.push((db, key.to_vec()));
        }
    }

    /// Records that a key expired, and propagates a `DEL`.
    pub fn gone(&mut self, db: u8, key: &[u8]) {
        self.expire(db, key);
        if self.stream.is_on {
            self.stream.say(db, vec![b"DEL".to_vec(), key.to_vec()]);
        }
    }

    /// Records that a key changed because it, or one of its hash fields, expired.
    pub(crate) fn expire(&mut self, db: u8, key: &[u8]) {
        if self.is_watched {
            self.overdue.push(self.touched.len());
        }
        self.touch(db, key);
        // Expiry does not count as a write by the running command.
        self.stream.writes -= 1;
    }

    /// Records a keyspace event if its class is enabled.
    pub fn event(&mut self, class: Class, name: &'static str, db: u8, key: &[u8]) {
        if self.listened.meets(class) {
            self.notices.push(Notice::Event(Event { class, name, db, key: key.to_vec() }));
        }
    }

    /// Records a published message.
    pub fn message(&mut self, to: Listeners, channel: &[u8], message: &[u8]) {
        self.notices.push(Notice::Message { to, channel: channel.to_vec(), message: message.to_vec() });
    }
}
