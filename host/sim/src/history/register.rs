//! Is a history of reads and writes of one key one that a single copy could have had?
//!
//! One pass over the history keeps every state that the copy may be in. These rules keep the states few:
//!
//! 1. A read takes effect as soon as the copy has its value. Writes wait until some operation has to end.
//! 2. A value is *spent* when its last read has begun. Its writes take effect just before the next write, for free.
//! 3. Of several writes of one value, the one that ends first goes first. Those that never end are only counted.
//! 4. A state that overwrites a value for good before it is spent is dropped.
//!
//! The answer is always exact. The time is near linear if few values are written more than once, as 0 is by deletes.

use std::collections::{BTreeMap, BTreeSet};

/// What was done to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpKind {
    /// This value was set.
    Set(u64),
    /// This value was found; 0: none.
    Found(u64),
}

/// An operation. Times are any numbers that grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Op {
    /// What it did.
    pub did: OpKind,
    /// When it was begun.
    pub begun: u64,
    /// When it was answered. `None`: never, so it may have happened or not, or may still.
    pub ended: Option<u64>,
}

/// Could one copy of the key have answered like this: each operation at some moment between its begin and its end?
pub fn is_linearizable(history: &[Op]) -> bool {
    let mut ahead = Ahead::default();
    let mut events = Vec::new();
    for (at, op) in history.iter().enumerate() {
        let (last, value) = match op.did {
            OpKind::Found(_) if op.ended.is_none() => continue,
            OpKind::Found(value) => (&mut ahead.last_read, value),
            OpKind::Set(value) => (&mut ahead.last_write, value),
        };
        last.entry(value).and_modify(|last| *last = op.begun.max(*last)).or_insert(op.begun);
        events.push((op.begun, false, at));
        events.extend(op.ended.map(|ended| (ended.max(op.begun), true, at)));
    }
    events.sort_unstable();
    let mut states = vec![State::default()];
    for (now, is_end, at) in events {
        ahead.now = now;
        if is_end {
            states = settle(states, &ahead);
        } else {
            states.iter_mut().for_each(|state| state.begin(history[at]));
        }
    }
    !states.is_empty()
}

/// When the last read and the last write of each value begin.
#[derive(Default)]
struct Ahead {
    now: u64,
    last_read: BTreeMap<u64, u64>,
    last_write: BTreeMap<u64, u64>,
}

impl Ahead {
    fn is_spent(&self, value: u64) -> bool {
        self.last_read.get(&value).is_none_or(|begun| *begun <= self.now)
    }

    fn will_write(&self, value: u64) -> bool {
        self.last_write.get(&value).is_some_and(|begun| *begun > self.now)
    }
}

/// The copy, and the operations that have begun but not yet taken effect.
#[derive(Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: u64,
    /// (end, value), sorted.
    reads: Vec<(u64, u64)>,
    /// (end, value), sorted.
    writes: Vec<(u64, u64)>,
    /// The number of writes without an end, by value. Never 0.
    spare: BTreeMap<u64, usize>,
}

impl State {
    fn begin(&mut self, op: Op) {
        let (list, entry) = match (op.did, op.ended) {
            (OpKind::Set(value), None) => return *self.spare.entry(value).or_default() += 1,
            (OpKind::Set(value), Some(end)) => (&mut self.writes, (end, value)),
            (OpKind::Found(value), Some(end)) if value != self.value => (&mut self.reads, (end, value)),
            (OpKind::Found(_), _) => return,
        };
        list.insert(list.partition_point(|other| *other < entry), entry);
    }

    fn can_write(&self, value: u64) -> bool {
        self.spare.contains_key(&value) || self.writes.iter().any(|write| write.1 == value)
    }

    /// The state after a write of `value`, if there is such a write and the state has a future.
    fn write(&self, value: u64, ahead: &Ahead) -> Option<Self> {
        let old = self.value;
        if !self.can_write(value) || !(ahead.is_spent(old) || ahead.will_write(old) || self.can_write(old)) {
            return None;
        }
        let mut next = Self { value, ..self.clone() };
        match next.writes.iter().position(|write| write.1 == value) {
            Some(at) => _ = next.writes.remove(at),
            None => *next.spare.get_mut(&value)? -= 1,
        }
        next.reads.retain(|&(_, found)| found != value && !(ahead.is_spent(found) && self.can_write(found)));
        next.writes.retain(|write| !ahead.is_spent(write.1));
        next.spare.retain(|value, count| *count > 0 && !ahead.is_spent(*value));
        Some(next)
    }

    /// Is this `other`, but with at least its spare writes?
    fn covers(&self, other: &Self) -> bool {
        (self.value, &self.reads, &self.writes) == (other.value, &other.reads, &other.writes)
            && other.spare.iter().all(|(value, count)| self.spare.get(value) >= Some(count))
    }
}

/// The states that follow from `open` once every operation that has ended has taken effect.
fn settle(mut open: Vec<State>, ahead: &Ahead) -> Vec<State> {
    let mut settled: Vec<State> = Vec::new();
    let mut seen = BTreeSet::new();
    while let Some(state) = open.pop() {
        let waiting = || state.reads.iter().chain(&state.writes);
        if waiting().any(|(end, _)| *end <= ahead.now) {
            let next = waiting().filter_map(|(_, value)| state.write(*value, ahead));
            open.extend(next.filter(|next| seen.insert(next.clone())));
        } else if !settled.iter().any(|other| other.covers(&state)) {
            settled.retain(|other| !state.covers(other));
            settled.push(state);
        }
    }
    settled
}

#[cfg(test)]
mod tests;
