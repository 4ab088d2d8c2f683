//! Frees what no program can reach any more: marks from the roots, then looks through everything.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::{COLLECT_FROM, Closure, Heap, Slot, TEXT_OVERHEAD};
use crate::code::Proto;
use crate::machine::Event;
use crate::value::{CellId, FunctionId, TableId, Text, ThreadId, Value};

/// What is marked, but not looked into yet.
type Open = Vec<Value>;

/// The compiled functions that were reached, each counted once.
#[derive(Default)]
struct Code {
    seen: BTreeSet<*const Proto>,
    bytes: usize,
}

fn mark<T>(slots: &mut [Slot<T>], at: u32) -> bool {
    let Some(slot) = slots.get_mut(at as usize) else { return false };
    !std::mem::replace(&mut slot.is_marked, true)
}

impl Heap {
    /// Frees everything that neither `roots`, nor what they reach, nor what is kept needs.
    pub(crate) fn collect(&mut self, roots: impl Iterator<Item = Value>) {
        let mut open: Open = Vec::new();
        for value in roots {
            self.reach(value, &mut open);
        }
        for at in 0..self.kept.len() {
            self.reach(self.kept[at], &mut open);
        }
        if let Some(meta) = self.text_meta {
            self.reach(Value::Table(meta), &mut open);
        }

        let mut inside = Vec::new();
        let mut code = Code::default();
        let mut weak = Vec::new();
        while let Some(value) = open.pop() {
            if let Value::Table(table) = value
                && self.weakness(table) != [false; 2]
            {
                weak.push(table);
            }
            self.look_into(value, &mut inside, &mut code);
            for value in inside.drain(..) {
                self.reach(value, &mut open);
            }
        }

        for table in weak {
            self.clear_unreached(table);
        }

        self.sweep();
        self.bytes += code.bytes + self.waiting_bytes;
        // Garbage counts against the limit, so it may take only half of the room that is left.
        let garbage = self.bytes.min(self.limit.saturating_sub(self.bytes) / 2).max(self.bytes / 16);
        self.collect_at = (self.bytes + garbage).min(self.limit).max(COLLECT_FROM);
    }

    fn reach(&mut self, value: Value, open: &mut Open) {
        let is_new = match value {
            // Nothing is in a text.
            Value::Text(Text { id, .. }) => {
                mark(&mut self.texts.slots, id);
                false
            }
            Value::Table(TableId(at)) => mark(&mut self.tables.slots, at),
            Value::Function(FunctionId(at)) => mark(&mut self.functions.slots, at),
            Value::Cell(CellId(at)) => mark(&mut self.cells.slots, at),
            Value::Thread(ThreadId(at)) => mark(&mut self.threads.slots, at),
            Value::Nil | Value::Bool(_) | Value::Number(_) | Value::Native(_) | Value::Null => false,
        };
        if is_new {
            open.push(value);
        }
    }

    fn look_into(&self, value: Value, inside: &mut Vec<Value>, code: &mut Code) {
        match value {
            Value::Table(id) => {
                let table = self.at(id);
                let [has_weak_keys, has_weak_values] = self.weakness(id);
                for (key, value) in (0..table.slots()).filter_map(|at| table.slot(at)) {
                    // The key of an empty slot may be freed: its position depends only on its id. That of a
                    // string does not.
                    for (part, is_weak) in [(key, has_weak_keys || value.is_nil()), (value, has_weak_values)]
                    {
                        match part {
                            Value::Text(_) => inside.push(part),
                            Value::Table(_) | Value::Function(_) | Value::Thread(_) if !is_weak => {
                                inside.push(part)
                            }
                            _ => {}
                        }
                    }
                }
                inside.extend(table.meta.map(Value::Table));
            }

            Value::Function(id) => {
                let Closure { proto, cells, globals } = self.closure(id);
                inside.push(Value::Table(*globals));
                inside.extend(cells.iter().copied().map(Value::Cell));
                // Functions within it are in the program's text; they can be made any time.
                let mut protos = vec![proto];
                while let Some(proto) = protos.pop() {
                    if !code.seen.insert(Rc::as_ptr(proto)) {
                        continue;
                    }
                    code.bytes += proto.bytes();
                    inside.extend_from_slice(&proto.constants);
                    protos.extend(&proto.protos);
                }
            }
            Value::Cell(id) => inside.push(self.load(id)),
            Value::Thread(ThreadId(at)) => inside.extend(self.threads.slots[at as usize].item.values()),
            _ => {}
        }
    }

    /// Whether the keys, and the values, of a table are weak.
    fn weakness(&self, table: TableId) -> [bool; 2] {
        const MODE_BYTES_MAX: usize = 64;
        match self.event(Value::Table(table), Event::Mode) {
            Some(Value::Text(mode)) => {
                b"kv".map(|part| self.bytes(mode).iter().take(MODE_BYTES_MAX).any(|byte| *byte == part))
            }
            _ => [false; 2],
        }
    }

    fn clear_unreached(&mut self, table: TableId) {
        for at in 0..self.slots(table) {
            let is_unreached = |value| match value {
                Value::Table(TableId(at)) => !self.tables.slots[at as usize].is_marked,
                Value::Function(FunctionId(at)) => !self.functions.slots[at as usize].is_marked,
                Value::Thread(ThreadId(at)) => !self.threads.slots[at as usize].is_marked,
                _ => false,
            };
            if let Some((key, value)) = self.at(table).slot(at)
                && !value.is_nil()
                && (is_unreached(key) || is_unreached(value))
            {
                self.set(table, key, Value::Nil);
            }
        }
    }

    fn sweep(&mut self) {
        self.bytes = 0;
        let texts = &self.texts;
        self.interned.retain(|at| texts.slots[*at as usize].is_marked);
        free(&mut self.texts, |text| text.data.len() + TEXT_OVERHEAD, &mut self.bytes);
        free(&mut self.tables, crate::table::Table::bytes, &mut self.bytes);

        free(&mut self.functions, Closure::bytes, &mut self.bytes);
        free(&mut self.cells, |_| size_of::<Slot<Value>>(), &mut self.bytes);
        free(&mut self.threads, crate::machine::thread::Thread::bytes, &mut self.bytes);
    }
}

fn free<T: Default>(arena: &mut super::Arena<T>, size: impl Fn(&T) -> usize, bytes: &mut usize) {
    for (at, slot) in arena.slots.iter_mut().enumerate() {
        if std::mem::take(&mut slot.is_marked) {
            *bytes += size(&slot.item);
        } else if slot.is_used {
            *slot = Slot::default();
            arena.free.push(at as u32);
        }
    }
    // Room at the end is given back, so that one large program does not slow all later ones.
    let used = arena.slots.iter().rposition(|slot| slot.is_used).map_or(0, |last| last + 1);
    if used < arena.slots.len() / 2 {
        arena.slots.truncate(used);
        arena.slots.shrink_to_fit();
        arena.free.retain(|at| (*at as usize) < used);
    }
}
