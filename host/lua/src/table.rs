//! Tables: a list from 1, and the other keys in the order in which they came.
//!
//! 1. The list has no hole at its end that the other part fills: a key of `len + 1` is in the list, or absent.
//! 2. A key whose value went stays in its place until the part grows, so that a loop over the table may clear it.

use hashbrown::HashTable;

use crate::value::{TableId, Value};

/// Keys that are looked for one by one; more have an index.
const SCANNED_MAX: usize = 8;
/// What an entry takes.
const ENTRY_BYTES: usize = size_of::<(Value, Value)>() + size_of::<u32>();

#[derive(Debug, Default)]
pub(crate) struct Table {
    list: Vec<Value>,
    entries: Vec<(Value, Value)>,
    /// Places in `entries`, if there are many.
    index: HashTable<u32>,
    pub(crate) meta: Option<TableId>,
    pub(crate) is_readonly: bool,
}

fn hash(key: Value) -> u64 {
    let (tag, bits) = match key {
        Value::Nil | Value::Null => (0, 0),
        Value::Bool(is) => (1, u64::from(is)),
        // 0 and -0 are the same key.
        Value::Number(number) => (2, (number + 0.0).to_bits()),
        Value::Text(id) => (3, u64::from(id.0)),
        Value::Table(id) => (4, u64::from(id.0)),
        Value::Function(id) => (5, u64::from(id.0)),
        Value::Native(id) => (6, u64::from(id.0)),
        Value::Thread(id) => (7, u64::from(id.0)),
        Value::Cell(id) => (8, u64::from(id.0)),
    };
    let mixed = (bits ^ (tag << 59)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// The place in a list that a key means.
#[inline]
fn place(key: Value) -> Option<usize> {
    match key {
        Value::Number(number) => {
            let at = number as usize;
            (at as f64 == number && at > 0).then(|| at - 1)
        }
        _ => None,
    }
}

impl Table {
    pub(crate) fn with_room(list: usize, entries: usize) -> Self {
        Self { list: Vec::with_capacity(list), entries: Vec::with_capacity(entries), ..Self::default() }
    }

    /// What it takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.list.capacity() * size_of::<Value>() + self.entries.capacity() * ENTRY_BYTES
    }

    /// Slots that a traversal passes, empty ones included.
    pub(crate) const fn slots(&self) -> usize {
        self.list.len() + self.entries.len()
    }

    fn find(&self, key: Value) -> Option<usize> {
        if self.index.is_empty() {
            return self.entries.iter().position(|(this, _)| *this == key);
        }
        let same = |at: &u32| self.entries[*at as usize].0 == key;
        self.index.find(hash(key), same).map(|at| *at as usize)
    }

    #[inline]
    pub(crate) fn get(&self, key: Value) -> Value {
        if let Some(at) = place(key)
            && let Some(value) = self.list.get(at)
        {
            return *value;
        }
        self.find(key).map_or(Value::Nil, |at| self.entries[at].1)
    }

    /// Sets a key that is neither `nil` nor NaN.
    pub(crate) fn set(&mut self, key: Value, value: Value) {
        if let Some(at) = place(key) {
            if let Some(old) = self.list.get_mut(at) {
                *old = value;
                return;
            }
            if at == self.list.len() {
                if !value.is_nil() {
                    self.push(value);
                }
                return;
            }
        }
        match self.find(key) {
            Some(at) => self.entries[at].1 = value,
            None if value.is_nil() => {}
            None => self.insert(key, value),
        }
    }

    fn push(&mut self, value: Value) {
        self.list.push(value);
        // What came before its turn follows.
        while !self.entries.is_empty() {
            let next = Value::Number(self.list.len() as f64 + 1.0);
            let Some(at) = self.find(next) else { return };
            let value = std::mem::take(&mut self.entries[at].1);
            if value.is_nil() {
                return;
            }
            self.list.push(value);
        }
    }

    fn insert(&mut self, key: Value, value: Value) {
        if self.entries.len() == self.entries.capacity() {
            let kept = self.entries.iter().filter(|(_, value)| !value.is_nil()).count();
            if kept < self.entries.len() {
                self.entries.retain(|(_, value)| !value.is_nil());
                self.index.clear();
            }
            if kept * 2 > self.entries.capacity() || kept < 4 {
                self.entries.reserve_exact(kept.max(4));
            }
        }
        self.entries.push((key, value));
        let entries = &self.entries;
        let hasher = |at: &u32| hash(entries[*at as usize].0);
        if self.index.is_empty() {
            if entries.len() > SCANNED_MAX {
                for at in 0..entries.len() as u32 {
                    self.index.insert_unique(hasher(&at), at, hasher);
                }
            }
        } else {
            let at = entries.len() as u32 - 1;
            self.index.insert_unique(hasher(&at), at, hasher);
        }
    }

    /// A number `n` with `t[n] ~= nil` and `t[n + 1] == nil`, or 0.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self.list.last() {
            Some(last) if last.is_nil() => {
                let (mut from, mut to) = (0, self.list.len());
                // `list[to - 1]` is nil; `from` is 0 or `list[from - 1]` is not.
                while to - from > 1 {
                    let middle = usize::midpoint(from, to);
                    if self.list[middle - 1].is_nil() { to = middle } else { from = middle }
                }
                from
            }
            _ => self.list.len(),
        }
    }

    /// What follows a key; `nil` begins. `None` if there is no such key.
    pub(crate) fn next(&self, key: Value) -> Option<(Value, Value)> {
        let mut at = match key {
            Value::Nil => 0,
            _ => match place(key) {
                Some(at) if at < self.list.len() => at + 1,
                _ => self.list.len() + self.find(key)? + 1,
            },
        };
        while let Some(value) = self.list.get(at) {
            at += 1;
            if !value.is_nil() {
                return Some((Value::Number(at as f64), *value));
            }
        }
        let rest = self.entries.get(at - self.list.len()..).unwrap_or_default();
        Some(rest.iter().find(|(_, value)| !value.is_nil()).copied().unwrap_or_default())
    }

    /// Makes room at a place of the list, or takes one out; both ends are in it.
    pub(crate) fn shift_up(&mut self, at: usize, value: Value) -> bool {
        let is_in_list = self.len() == self.list.len() && at <= self.list.len();
        if is_in_list {
            let last = self.list.last().copied();
            match last {
                Some(last) if at < self.list.len() => {
                    let len = self.list.len();
                    self.list.copy_within(at..len - 1, at + 1);
                    self.list[at] = value;
                    self.push(last);
                }
                _ => self.push(value),
            }
        }
        is_in_list
    }

    pub(crate) fn shift_down(&mut self, at: usize) -> Option<Value> {
        let len = self.len();
        if at >= len || len > self.list.len() {
            return None;
        }
        let taken = self.list.remove(at);
        // The places of the others stay what they are for a loop: the end becomes nil.
        self.list.insert(len - 1, Value::Nil);
        Some(taken)
    }

    pub(crate) fn list_mut(&mut self) -> &mut [Value] {
        let len = self.len();
        &mut self.list[..len]
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = Value> {
        let entries = self.entries.iter().flat_map(|(key, value)| [*key, *value]);
        self.list.iter().copied().chain(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(number: u32) -> Value {
        Value::Number(f64::from(number))
    }

    #[test]
    fn what_came_before_its_turn_joins_the_list() {
        let mut table = Table::default();
        for key in (1..=20).rev() {
            table.set(number(key), number(key * 2));
        }
        assert_eq!(table.len(), 20);
        assert_eq!((1..=20).map(|key| table.get(number(key))).collect::<Vec<_>>().len(), 20);
        assert_eq!(table.get(number(13)), number(26));
        assert!(table.find(number(13)).is_none_or(|at| table.entries[at].1.is_nil()));
    }

    #[test]
    fn a_loop_may_clear_what_it_meets() {
        let mut table = Table::default();
        for key in 0..100 {
            table.set(Value::Number(f64::from(key) + 0.5), number(key));
            table.set(number(key + 1), number(key));
        }
        let (mut key, mut met) = (Value::Nil, 0);
        loop {
            let (next, value) = table.next(key).expect("a known key");
            if next.is_nil() {
                break;
            }
            assert!(!value.is_nil());
            table.set(next, Value::Nil);
            (key, met) = (next, met + 1);
        }
        assert_eq!((met, table.len()), (200, 0));
        assert!(table.next(Value::Number(0.25)).is_none());
    }

    #[test]
    fn a_queue_does_not_grow_without_end() {
        let mut table = Table::default();
        for key in 0..100_000u32 {
            table.set(Value::Number(f64::from(key) + 0.5), number(1));
            table.set(Value::Number(f64::from(key) - 2.5), Value::Nil);
        }
        assert!(table.entries.capacity() < 64, "{}", table.entries.capacity());
    }
}
