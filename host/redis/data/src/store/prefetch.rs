//! Prefetch hints for upcoming keys and members. They do not enter any transaction's read set.

use nokv_core::formats::redis::{self, Head, Kind};

use super::backend::Table;
use super::keyspace::Keyspace;

/// Up to this many members are probably those of a packed collection, so reading its head ahead does not pay
/// off.
const PACKED_MEMBERS_MAX: usize = 16;

impl Keyspace {
    /// Hints that commands are about to look up these keys.
    pub fn prefetch(&self, db: u8, keys: &[&[u8]]) {
        self.txn_ref().backend().prefetch(Table::Keys(self.space(db)), keys);
    }

    /// Hints that commands are about to look up these members of the set, hash or sorted set at `key`, if it
    /// exists.
    pub fn prefetch_members(&self, db: u8, key: &[u8], members: &[&[u8]]) {
        if members.len() <= PACKED_MEMBERS_MAX && !self.is_shared() && self.may_pack(Kind::Hash) {
            return;
        }
        let backend = self.txn_ref().backend();
        let space = self.space(db);
        // Check the type first: a string may be huge, and the client's permissions have not been checked yet.
        if let Ok(Some(found)) = backend.measure(Table::Keys(space), key)
            && [Kind::Set, Kind::Hash, Kind::SortedSet].map(|kind| kind as u8).contains(&found.kind)
            && let Ok(Some(stored)) = backend.get(Table::Keys(space), key)
            && !redis::packed::is_packed(&stored.value)
            && let Ok(head) = Head::decode(&stored.value)
        {
            let prefix = redis::collection_prefix(space, head.collection);
            with_prefix(&prefix, members, |elements| backend.prefetch(Table::Elements, elements));
        }
    }
}

/// Calls `look` with `prefix` prepended to each of `names`.
pub(super) fn with_prefix(prefix: &[u8], names: &[&[u8]], look: impl FnOnce(&[&[u8]])) {
    let mut all = Vec::with_capacity(names.iter().map(|name| prefix.len() + name.len()).sum());
    names.iter().flat_map(|name| [prefix, name]).for_each(|part| all.extend_from_slice(part));
    let mut rest = &all[..];
    let keys: Vec<_> = names.iter().filter_map(|name| rest.split_off(..prefix.len() + name.len())).collect();
    look(&keys);
}
