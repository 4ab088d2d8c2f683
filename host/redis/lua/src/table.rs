//! Tables, with the layout of Lua 5.1: an array part, and a chained scatter table for the other keys.
//!
//! Scripts can observe the layout through `#` of a table with holes and through the order of `pairs`. So the
//! sizes of both parts, the time of a rehash and the position of each key follow the reference
//! implementation.
//!
//! 1. A key whose value is `nil` keeps its node until another key takes it, so a traversal may clear fields.
//! 2. A key that is not in its main position is in the chain that starts there.

use crate::value::{TableId, Value};

/// Keys up to 2 to this power may be in the array part.
const ARRAY_BITS_MAX: usize = 26;
/// The end of a chain.
const NO_NODE: u32 = u32::MAX;

#[derive(Debug, Clone, Copy)]
struct Node {
    key: Value,
    value: Value,
    next: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    array: Vec<Value>,
    /// None, or a power of two.
    nodes: Box<[Node]>,
    /// No node from here on is unused.
    free_end: u32,
    /// Values in `array` that are not `nil`.
    filled: u32,
    /// So many values at the start of `array` are known not to be `nil`. If this equals `filled`, there are
    /// no holes.
    prefix: u32,
    pub(crate) meta: Option<TableId>,
    pub(crate) is_readonly: bool,
}

/// The offset in an array part that a key means.
#[inline]
fn offset(key: Value) -> Option<usize> {
    match key {
        Value::Number(number) => {
            let at = number as u32;
            (f64::from(at) == number && at > 0).then(|| at as usize - 1)
        }
        _ => None,
    }
}

const fn key_at(offset: usize) -> Value {
    Value::Number((offset + 1) as f64)
}

impl Table {
    pub(crate) fn with_sizes(array: usize, nodes: usize) -> Self {
        let mut table = Self { array: vec![Value::Nil; array], ..Self::default() };
        table.replace_nodes(nodes);
        table
    }

    /// Its memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.array.capacity() * size_of::<Value>() + size_of_val(&*self.nodes)
    }

    /// Slots that a traversal passes, empty ones included.
    pub(crate) fn slots(&self) -> usize {
        self.array.len() + self.nodes.len()
    }

    /// Where the chain of a key starts. There must be nodes.
    #[inline]
    fn main_position(&self, key: Value) -> usize {
        let mask = self.nodes.len() as u32 - 1;
        let scattered = match key {
            Value::Text(text) => return (text.hash & mask) as usize,
            Value::Bool(is) => return (u32::from(is) & mask) as usize,
            Value::Nil | Value::Null | Value::Cell(_) => 0,
            Value::Number(number) => {
                // 0 and -0 are the same key.
                let bits = (number + 0.0).to_bits();
                (bits as u32).wrapping_add((bits >> 32) as u32)
            }
            Value::Table(id) => id.0,
            Value::Function(id) => id.0,
            Value::Native(id) => id.0,
            Value::Thread(id) => id.0,
        };
        (scattered % (mask | 1)) as usize
    }

    #[inline]
    fn find(&self, key: Value) -> Option<usize> {
        if self.nodes.is_empty() {
            return None;
        }
        let mut at = self.main_position(key);
        loop {
            let node = self.nodes.get(at)?;
            if node.key == key {
                return Some(at);
            }
            at = node.next as usize;
        }
    }

    #[inline]
    pub(crate) fn get(&self, key: Value) -> Value {
        if let Some(at) = offset(key)
            && let Some(value) = self.array.get(at)
        {
            return *value;
        }
        self.find(key).map_or(Value::Nil, |at| self.nodes[at].value)
    }

    /// Sets a key that is neither `nil` nor NaN, unless that needs a [`Table::rehash`]. A new key takes a
    /// node even for `nil`.
    #[inline]
    pub(crate) fn try_set(&mut self, key: Value, value: Value) -> bool {
        if let Some(at) = offset(key)
            && at < self.array.len()
        {
            self.set_in_array(at, value);
            return true;
        }
        let Some(at) = self.find(key).or_else(|| self.add_key(key)) else { return false };
        self.nodes[at].value = value;
        true
    }

    #[inline]
    fn set_in_array(&mut self, at: usize, value: Value) {
        match (std::mem::replace(&mut self.array[at], value).is_nil(), value.is_nil()) {
            (true, false) => {
                self.filled += 1;
                self.prefix += u32::from(self.prefix as usize == at);
            }
            (false, true) => {
                self.filled -= 1;
                self.prefix = self.prefix.min(at as u32);
            }
            _ => {}
        }
    }

    /// Gives a new key its node. An occupant of its main position that belongs to another chain moves away.
    fn add_key(&mut self, key: Value) -> Option<usize> {
        if self.nodes.is_empty() {
            return None;
        }

        let mut at = self.main_position(key);
        let occupant = self.nodes[at];
        if !occupant.value.is_nil() {
            let free = self.nodes[..self.free_end as usize].iter().rposition(|node| node.key.is_nil())?;
            self.free_end = free as u32;

            // An occupant in its own main position stays, and the new key takes the free node.
            let mut before = self.main_position(occupant.key);
            if before == at {
                self.nodes[free].next = occupant.next;
                self.nodes[at].next = free as u32;
                at = free;
            } else {
                while self.nodes[before].next as usize != at {
                    before = self.nodes[before].next as usize;
                }
                self.nodes[before].next = free as u32;
                self.nodes[free] = occupant;
                self.nodes[at].next = NO_NODE;
            }
        }

        self.nodes[at].key = key;
        Some(at)
    }

    /// Makes room for a new key. The array part gets the largest size, a power of two, of which more than
    /// half would be used. Returns the slots that were visited.
    pub(crate) fn rehash(&mut self, new: Value) -> usize {
        let is_append = self.nodes.is_empty() && self.filled as usize == self.array.len();
        if is_append && offset(new) == Some(self.array.len()) && self.array.len() < 1 << ARRAY_BITS_MAX {
            self.array.resize((self.array.len() + 1).next_power_of_two(), Value::Nil);
            return self.array.len();
        }

        // `counts[n]`: integer keys above 2^(n-1), up to 2^n.
        let mut counts = [0; ARRAY_BITS_MAX + 1];
        let mut from = 0;
        for (bits, count) in counts.iter_mut().enumerate() {
            let to = self.array.len().min(1 << bits);
            *count = if to <= self.prefix as usize {
                to - from
            } else {
                self.array[from..to].iter().filter(|value| !value.is_nil()).count()
            };
            from = to;
        }

        let mut total = self.filled as usize;
        for key in self.nodes.iter().filter(|node| !node.value.is_nil()).map(|node| node.key).chain([new]) {
            total += 1;
            let bits = offset(key).map(|at| at.bit_width() as usize);
            if let Some(count) = bits.and_then(|bits| counts.get_mut(bits)) {
                *count += 1;
            }
        }

        let mut size = 0;
        let mut used = 0;
        let mut sum = 0;
        for (bits, count) in counts.into_iter().enumerate() {
            sum += count;
            if count > 0 && sum > (1 << bits) / 2 {
                size = 1 << bits;
                used = sum;
            }
        }

        let visited = self.slots();
        self.resize(size, total - used);
        visited
    }

    /// Makes the array part at least so long, for the items of a constructor.
    pub(crate) fn grow_array(&mut self, size: usize) {
        if size > self.array.len() {
            self.resize(size, self.nodes.len());
        }
    }

    fn replace_nodes(&mut self, count: usize) -> Box<[Node]> {
        let count = if count == 0 { 0 } else { count.next_power_of_two() };
        self.free_end = count as u32;
        let unused = Node { key: Value::Nil, value: Value::Nil, next: NO_NODE };
        std::mem::replace(&mut self.nodes, vec![unused; count].into())
    }

    fn resize(&mut self, array: usize, nodes: usize) {
        let old = self.replace_nodes(nodes);
        let mut cut = Vec::new();
        if array < self.array.len() {
            cut.extend(self.array.drain(array..));
            self.array.shrink_to_fit();
            self.filled -= cut.iter().filter(|value| !value.is_nil()).count() as u32;
            self.prefix = self.prefix.min(array as u32);
        }
        self.array.resize(array, Value::Nil);
        let cut = cut.into_iter().enumerate().map(|(at, value)| (key_at(array + at), value));
        for (key, value) in cut.chain(old.iter().rev().map(|node| (node.key, node.value))) {
            let has_room = value.is_nil() || self.try_set(key, value);
            assert!(has_room, "the keys were counted");
        }
        let more = self.array[self.prefix as usize..].iter().take_while(|value| !value.is_nil()).count();
        self.prefix += more as u32;
    }

    /// A border: a number `n` with `t[n] ~= nil` and `t[n + 1] == nil`, or 0.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        let size = self.array.len();
        if self.array.last().is_some_and(|last| last.is_nil()) {
            return if self.prefix == self.filled {
                self.filled as usize
            } else {
                self.border_between(0, size)
            };
        }
        if self.nodes.is_empty() { size } else { self.border_after(size) }
    }

    fn has(&self, index: usize) -> bool {
        !self.get(Value::Number(index as f64)).is_nil()
    }

    fn border_after(&self, mut present: usize) -> usize {
        let mut absent = present + 1;
        while self.has(absent) {
            present = absent;
            absent *= 2;
            if absent > i32::MAX as usize - 2 {
                return (1..=self.slots()).take_while(|index| self.has(*index)).count();
            }
        }
        self.border_between(present, absent)
    }

    fn border_between(&self, mut present: usize, mut absent: usize) -> usize {
        while absent - present > 1 {
            let middle = usize::midpoint(present, absent);
            if self.has(middle) { present = middle } else { absent = middle }
        }
        present
    }

    /// The slot at which a traversal continues after a key; `nil` begins. `None` if there is no such key.
    pub(crate) fn slot_after(&self, key: Value) -> Option<usize> {
        match offset(key) {
            _ if key.is_nil() => Some(0),
            Some(at) if at < self.array.len() => Some(at + 1),
            _ => Some(self.array.len() + self.find(key)? + 1),
        }
    }

    /// The key and value of a slot. The value of an empty one is `nil`.
    pub(crate) fn slot(&self, at: usize) -> Option<(Value, Value)> {
        match self.array.get(at) {
            Some(value) => Some((key_at(at), *value)),
            None => self.nodes.get(at - self.array.len()).map(|node| (node.key, node.value)),
        }
    }

    /// The first `len` values, if they are known to be in the array part and not `nil`. They must stay so.
    pub(crate) fn sequence_mut(&mut self, len: usize) -> Option<&mut [Value]> {
        self.array[..self.prefix as usize].get_mut(..len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(table: &mut Table, key: f64, value: Value) {
        if !table.try_set(key.into(), value) {
            table.rehash(key.into());
            assert!(table.try_set(key.into(), value));
        }
    }

    #[test]
    fn keys_set_in_reverse_move_to_the_array_part() {
        let mut table = Table::default();
        for key in (1..=32).rev().map(f64::from) {
            set(&mut table, key, Value::Number(key * 2.0));
        }
        set(&mut table, 33.0, true.into());
        assert_eq!((table.len(), table.array.len(), table.nodes.len()), (33, 64, 0));
        assert_eq!(table.get(13.0.into()), Value::Number(26.0));
    }

    #[test]
    fn random_changes_match_a_map() {
        let mut table = Table::default();
        let mut model = [false; 300];
        let mut state = 1u32;
        let key = |at: usize| if at < 200 { at as f64 + 1.0 } else { at as f64 + 0.5 };
        for turn in 0..50_000 {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let at = (state >> 8) as usize % model.len();
            // The table fills and empties in turn.
            model[at] = (state >> 28) < [15, 1][turn / 2000 % 2];
            set(&mut table, key(at), if model[at] { true.into() } else { Value::Nil });
            let len = table.len();
            assert!((len == 0 || table.has(len)) && !table.has(len + 1));
            if turn % 100 == 0 {
                assert!((0..300).all(|at| table.get(key(at).into()).is_true() == model[at]));
            }
        }
    }

    #[test]
    fn a_queue_does_not_grow_without_end() {
        let mut table = Table::default();
        for key in (0..100_000).map(f64::from) {
            set(&mut table, key + 0.5, true.into());
            set(&mut table, key - 2.5, Value::Nil);
        }
        assert!(table.slots() < 64, "{}", table.slots());
    }
}
