//! What the leader has proposed and not applied yet, over what is stored.
//!
//! Who may call it: evaluation. Invariants
//! 1. A key is in it from the proposal that writes it until that entry is applied.
//! 2. It holds nothing of another term: it is emptied when the term or the leader changes, or a proposal is dropped.

use std::collections::{BTreeMap, VecDeque};

use nokv_percolator::{Lock, Outcome};
use nokv_proto::Bytes;
use nokv_proto::v1::Value;

/// What is pending for a key. What is not known here stands in the store.
#[derive(Debug, Clone, Default)]
pub struct Pending {
    /// The last entry that writes the key.
    until: u64,
    /// The newest version.
    newest: Option<Value>,
    /// Its lock, or that it has none.
    lock: Option<Option<Lock>>,
    /// Outcomes of transactions whose first key it is: the entry that writes it, the start, which, and a program's reply.
    outcomes: Vec<(u64, u64, Outcome, Bytes)>,
}

/// See the module.
#[derive(Debug, Clone, Default)]
pub struct Overlay {
    keys: BTreeMap<Bytes, Pending>,
    /// Which entry wrote which key, in order.
    order: VecDeque<(u64, Bytes)>,
}

impl Overlay {
    /// The newest pending version of a key.
    pub fn newest(&self, key: &[u8]) -> Option<&Value> {
        self.keys.get(key)?.newest.as_ref()
    }

    /// The keys in `start..end` for which something is pending.
    pub fn keys(&self, start: &Bytes, end: &Bytes) -> impl Iterator<Item = &Bytes> + use<'_> {
        self.keys.range::<Bytes, _>(start..end).map(|(key, _)| key)
    }

    /// The pending lock of a key: `Some(None)` if it goes.
    pub fn lock(&self, key: &[u8]) -> Option<&Option<Lock>> {
        self.keys.get(key)?.lock.as_ref()
    }

    /// A pending outcome, with its reply.
    pub fn outcome(&self, first_key: &[u8], start: u64) -> Option<(Outcome, Bytes)> {
        let outcomes = &self.keys.get(first_key)?.outcomes;
        outcomes.iter().find(|(_, of, ..)| *of == start).map(|(.., outcome, reply)| (*outcome, reply.clone()))
    }

    /// What the entry `index` writes to a key.
    fn pending(&mut self, key: &[u8], index: u64) -> &mut Pending {
        if self.keys.get(key).is_none_or(|pending| pending.until != index) {
            let name = match self.keys.get_key_value(key) {
                Some((name, _)) => name.clone(),
                None => Bytes::copy_from_slice(key),
            };
            self.order.push_back((index, name.clone()));
            self.keys.entry(name).or_default().until = index;
        }
        self.keys.get_mut(key).expect("it was just put there")
    }

    /// A version is written by entry `index`.
    pub fn set_newest(&mut self, key: &[u8], index: u64, version: Value) {
        self.pending(key, index).newest = Some(version);
    }

    /// A lock is set or goes by entry `index`.
    pub fn set_lock(&mut self, key: &[u8], index: u64, lock: Option<Lock>) {
        self.pending(key, index).lock = Some(lock);
    }

    /// An outcome is written by entry `index`.
    pub fn set_outcome(&mut self, first_key: &[u8], index: u64, start: u64, outcome: Outcome, reply: Bytes) {
        self.pending(first_key, index).outcomes.push((index, start, outcome, reply));
    }

    /// Entries up to `index` are applied.
    pub fn applied(&mut self, index: u64) {
        while self.order.front().is_some_and(|(at, _)| *at <= index) {
            let Some((at, key)) = self.order.pop_front() else { return };
            match self.keys.get_mut(&key) {
                Some(pending) if pending.until == at => drop(self.keys.remove(&key)),
                // A key that is written without a pause must not collect what is stored long since.
                Some(pending) => pending.outcomes.retain(|(of, ..)| *of > index),
                None => {}
            }
        }
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        self.keys.clear();
        self.order.clear();
    }
}
