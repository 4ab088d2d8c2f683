//! Linearizability checker for the reads and writes of one key (a register).
//!
//! One pass over the history tracks every state that the register may be in. These rules keep the number of
//! states small:
//!
//! 1. A read takes effect as soon as the register has its value. Writes are deferred until some operation
//!    must complete.
//! 2. A value is *spent* once its last read has begun. Its writes take effect just before the next write,
//!    without branching.
//! 3. Of several writes of one value, the one that ends first is applied first. Unacknowledged writes are
//!    only counted.
//! 4. A state is dropped if it overwrites a value that is not spent and cannot be written again.
//!
//! The result is exact. The running time is near linear if few values are written more than once (deletes all
//! write 0).

use std::collections::{BTreeMap, BTreeSet};

/// A read or write of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpKind {
    /// A write of this value.
    Set(u64),
    /// A read that returned this value. 0 means that the key was absent.
    Found(u64),
}

/// One operation in the history of a register. Times come from any monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Op {
    /// Whether the operation is a read or a write, and the value read or written.
    pub did: OpKind,
    /// The time at which the client invoked the operation, in the history's time unit.
    pub begun: u64,
    /// The time at which the client received the response, in the history's time unit. `None` if no response
    /// arrived: the operation may have taken effect, or may still do so.
    pub ended: Option<u64>,
}

/// Returns whether the history is linearizable: each operation appears to take effect atomically between its
/// request and its response.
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
            for state in &mut states {
                state.begin(history[at]);
            }
        }
    }
    !states.is_empty()
}

/// Look-ahead for pruning: the start times of the last read and the last write of each value.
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

/// A possible state: the register's value, and the operations that have begun but not yet taken effect.
#[derive(Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: u64,
    /// Reads that have begun but are not yet linearized, as sorted (response time, value read) pairs.
    reads: Vec<(u64, u64)>,
    /// Acknowledged writes that have begun but are not yet linearized, as sorted (response time, value
    /// written) pairs.
    writes: Vec<(u64, u64)>,
    /// For each value, the number of its writes that never got a response and are not yet linearized. Counts
    /// are never 0.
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

    /// Returns the register state after linearizing a pending write of `value`. `None` if no such write is
    /// pending, or if it would overwrite a value that a later read returns and that cannot be written again.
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

    /// Returns whether this register state makes `other` redundant in the search: the two are equal, except
    /// that this one may have more unacknowledged writes left to linearize.
    fn covers(&self, other: &Self) -> bool {
        (self.value, &self.reads, &self.writes) == (other.value, &other.reads, &other.writes)
            && other.spare.iter().all(|(value, count)| self.spare.get(value) >= Some(count))
    }
}

/// Returns the register states reachable from the candidate states `open` by linearizing every operation
/// whose response has arrived.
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
