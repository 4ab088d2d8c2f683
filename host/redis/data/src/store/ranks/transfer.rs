//! Moves rank indexes between the server's keyspace and its forks. An index checks its own validity when it
//! is used.

use nokv_db::internal::within_budget;

use super::{Index, Name, Ranks};

impl Ranks {
    /// Moves the indexes of `keys` into a new cache.
    pub(in crate::store) fn lend(&mut self, keys: &[Name]) -> Self {
        let mut lent = Self { sizes: self.sizes, ..Self::new() };
        for name in if self.by_key.is_empty() { &[] } else { keys } {
            if let Some(index) = self.by_key.remove(name) {
                self.bytes -= index.fences.bytes;
                self.covered.remove(&(index.table, index.prefix));
                lent.adopt(name.clone(), index);
            }
        }
        lent
    }

    /// Takes over all indexes of `lent`. If both caches have an index for a key, the newer one is kept.
    pub(in crate::store) fn take_back(&mut self, lent: &mut Self) {
        for (name, index) in std::mem::take(&mut lent.by_key) {
            if self.by_key.get(&name).is_none_or(|own| own.as_of < index.as_of) {
                self.adopt(name, index);
            }
        }
    }

    /// Adds an index, and evicts the least recently used ones if they take too much memory.
    pub(super) fn adopt(&mut self, name: Name, mut index: Index) {
        self.remove(&name);
        self.uses += 1;
        index.used = self.uses;
        self.bytes += index.fences.bytes;
        self.covered.insert((index.table, index.prefix));
        self.by_key.insert(name, index);
        while self.bytes > within_budget(self.sizes.bytes_max) && self.by_key.len() > 1 {
            let Some((oldest, _)) = self.by_key.iter().min_by_key(|(_, index)| index.used) else { break };
            self.remove(&oldest.clone());
        }
    }
}
