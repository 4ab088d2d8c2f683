//! A client's subscriptions and watched keys. Both collections track their memory usage incrementally.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

pub use nokv_redis_data::unit::Watched;

/// Memory overhead per subscription. The name is stored both here and in the subscriber registry.
const NAME_OVERHEAD: usize = 128;
/// Memory overhead per watched key.
const WATCH_OVERHEAD: usize = size_of::<Watched>();

const fn name_bytes(name: &[u8]) -> usize {
    2 * name.len() + NAME_OVERHEAD
}

/// Names of channels, or patterns.
#[derive(Debug, Default)]
pub struct Names {
    names: BTreeSet<Vec<u8>>,
    bytes: usize,
}

impl Names {
    /// Adds a name; false if it was there.
    pub fn insert(&mut self, name: &[u8]) -> bool {
        let is_new = self.names.insert(name.to_vec());
        self.bytes += if is_new { name_bytes(name) } else { 0 };
        is_new
    }

    /// Finds a name that is a prefix of `prefix` or starts with it. The stored names must not overlap each
    /// other.
    pub(crate) fn overlapping(&self, prefix: &[u8]) -> Option<&Vec<u8>> {
        let before = self.names.range::<[u8], _>((Unbounded, Included(prefix))).next_back();
        let behind = self.names.range::<[u8], _>((Included(prefix), Unbounded)).next();
        before.filter(|name| prefix.starts_with(name)).or(behind.filter(|name| name.starts_with(prefix)))
    }

    /// Removes a name. Returns false if it was absent.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let was_there = self.names.remove(name);
        self.bytes -= if was_there { name_bytes(name) } else { 0 };
        was_there
    }

    /// Removes all names.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Iterates in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.names.iter()
    }

    /// The number of names.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Returns whether there are no names.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Approximate memory usage.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Keys of WATCH.
#[derive(Debug, Clone, Default)]
pub struct Watches {
    keys: Vec<Watched>,
    bytes: usize,
}

impl Watches {
    /// Adds a watch.
    pub fn push(&mut self, watched: Watched) {
        self.bytes += watched.condition.key.len() + WATCH_OVERHEAD;
        self.keys.push(watched);
    }

    /// Removes all watches.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Iterates in insertion order.
    pub fn iter(&self) -> impl Iterator<Item = &Watched> {
        self.keys.iter()
    }

    pub(in crate::server) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Watched> {
        self.keys.iter_mut()
    }

    /// Finds the watch on `key` in `db`.
    pub fn get_mut(&mut self, db: u8, key: &[u8]) -> Option<&mut Watched> {
        self.keys.iter_mut().find(|watched| watched.db == db && watched.condition.key == key)
    }

    /// The number of watches.
    pub const fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns whether no key is watched.
    pub const fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Approximate memory usage.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl IntoIterator for Watches {
    type Item = Watched;
    type IntoIter = std::vec::IntoIter<Watched>;

    fn into_iter(self) -> Self::IntoIter {
        self.keys.into_iter()
    }
}
