//! Where texts, tables, functions and shared variables live, and who frees them.
//!
//! 1. Equal texts are one text: they are compared by their numbers.
//! 2. Memory is freed between instructions only, never inside a native function: what one holds stays good.
//! 3. `bytes` counts what is reachable and what is not freed yet. Over `limit` a program ends.

use std::cell::Cell;
use std::rc::Rc;

use hashbrown::HashTable;

use crate::code::Proto;
use crate::machine::thread::Thread;
use crate::table::Table;
use crate::value::{CellId, FunctionId, TableId, Text, ThreadId, Value};

mod collect;

/// Memory is looked through when it has doubled, but not below this.
const COLLECT_FROM: usize = 4 << 20;
/// What a text takes beside its bytes.
const TEXT_OVERHEAD: usize = 56;
/// Bytes of native work that count as one step of a program.
pub(crate) const STEP_BYTES: usize = 256;
/// Slots of a table that count as one.
pub(crate) const STEP_SLOTS: usize = 16;

#[derive(Debug, Default)]
struct Slot<T> {
    item: T,
    is_marked: bool,
    is_used: bool,
}

/// Things by their numbers.
#[derive(Debug)]
struct Arena<T> {
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
}

impl<T: Default> Arena<T> {
    const fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }

    fn add(&mut self, item: T) -> u32 {
        let slot = Slot { item, is_marked: false, is_used: true };
        if let Some(at) = self.free.pop() {
            self.slots[at as usize] = slot;
            return at;
        }
        self.slots.push(slot);
        self.slots.len() as u32 - 1
    }
}

/// A function with what it has captured.
#[derive(Debug)]
pub(crate) struct Closure {
    pub(crate) proto: Rc<Proto>,
    pub(crate) cells: Box<[CellId]>,
    /// Its global variables.
    pub(crate) globals: TableId,
}

impl Closure {
    /// What it takes, with its slot and the allocation of its cells.
    fn bytes(&self) -> usize {
        const ALLOCATION_BYTES: usize = 16;
        size_of::<Slot<Self>>() + ALLOCATION_BYTES + size_of_val(&*self.cells)
    }
}

/// What a free slot holds. All share one empty function: freeing must not take memory.
impl Default for Closure {
    fn default() -> Self {
        thread_local!(static EMPTY: Rc<Proto> = Rc::default());
        Self { proto: EMPTY.with(Rc::clone), cells: Box::default(), globals: TableId::default() }
    }
}

#[derive(Debug)]
struct Bytes {
    data: Rc<[u8]>,
    hash: u64,
    table_hash: u32,
}

impl Default for Bytes {
    fn default() -> Self {
        Self { data: Rc::from(&[][..]), hash: 0, table_hash: 0 }
    }
}

/// The memory of an interpreter.
#[derive(Debug)]
pub struct Heap {
    texts: Arena<Bytes>,
    interned: HashTable<u32>,
    tables: Arena<Table>,
    functions: Arena<Closure>,
    cells: Arena<Value>,
    threads: Arena<Thread>,
    /// Values that others hold on to, by what they were given for them.
    kept: Vec<Value>,
    kept_free: Vec<usize>,
    bytes: usize,
    collect_at: usize,
    limit: usize,
    /// Stacks of the threads that wait for a coroutine. They are part of `bytes`, but in no arena.
    waiting_bytes: usize,
    /// Steps that native code has used since [`Heap::take_steps`].
    steps: Cell<usize>,
    /// The metatable of all texts.
    pub(crate) text_meta: Option<TableId>,
    /// The names of the events in metatables, in their order.
    pub(crate) events: Vec<Value>,
    /// What `pairs` and `ipairs` give, and `next`: loops know them.
    pub(crate) iterators: [Value; 3],
    /// Set by a native function that has to be called again.
    pub(crate) unfinished: Option<crate::library::Progress>,
    pub(crate) random: crate::library::Random,
    pub(crate) json: crate::library::JsonSettings,
}

/// A value that stays although no program reaches it.
#[derive(Debug, PartialEq, Eq)]
pub struct Kept(usize);

fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, word: u64| (hash.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95);
    let (words, rest) = bytes.as_chunks::<8>();
    let start = words.iter().fold(bytes.len() as u64, |hash, word| step(hash, u64::from_le_bytes(*word)));
    let hash = rest.iter().fold(start, |hash, byte| step(hash, u64::from(*byte)));
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The hash that Lua 5.1 gives a string, which decides the order of `pairs`. It is slow, so long strings use
/// the other one.
fn table_hash(bytes: &[u8], hash: u64) -> u32 {
    const EXACT_BYTES_MAX: usize = 128;
    if bytes.len() > EXACT_BYTES_MAX {
        return (hash >> 32) as u32;
    }
    let step =
        |hash: u32, byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(u32::from(*byte));
    bytes.iter().rev().fold(bytes.len() as u32, step)
}

impl Heap {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            texts: Arena::new(),
            interned: HashTable::new(),
            tables: Arena::new(),
            functions: Arena::new(),
            cells: Arena::new(),
            threads: Arena::new(),
            kept: Vec::new(),
            kept_free: Vec::new(),
            bytes: 0,
            collect_at: COLLECT_FROM,
            limit,
            waiting_bytes: 0,
            steps: Cell::new(0),
            text_meta: None,
            events: Vec::new(),
            iterators: [Value::Nil; 3],
            unfinished: None,
            random: crate::library::Random::default(),
            json: crate::library::JsonSettings::default(),
        }
    }

    /// What is in use, with what was not freed yet.
    pub const fn bytes_used(&self) -> usize {
        self.bytes
    }

    /// Is there room for so much more?
    pub const fn has_room(&self, bytes: usize) -> bool {
        self.bytes.saturating_add(bytes) <= self.limit
    }

    /// Changes how many bytes may be in use.
    pub fn set_limit(&mut self, bytes_max: usize) {
        self.limit = bytes_max;
        self.collect_at = self.collect_at.min(bytes_max);
    }

    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    /// Counts native work as steps, so that a loop over expensive calls is paused as often as any other.
    pub(crate) fn spend(&self, steps: usize) {
        self.steps.set(self.steps.get().saturating_add(steps));
    }

    #[inline]
    pub(crate) fn take_steps(&self) -> u32 {
        u32::try_from(self.steps.take()).unwrap_or(u32::MAX)
    }

    /// Counts newly compiled code.
    pub(crate) fn add_code(&mut self, proto: &Proto) {
        self.bytes += proto.bytes();
        for inner in &proto.protos {
            self.add_code(inner);
        }
    }

    /// Takes a coroutine out to run it. The thread that resumes it is counted in its place.
    pub(crate) fn resume(&mut self, id: ThreadId, parent: &Thread) -> Thread {
        let thread = std::mem::take(self.thread_mut(id));
        self.bytes = self.bytes.saturating_sub(thread.bytes()) + parent.bytes();
        self.waiting_bytes += parent.bytes();
        thread
    }

    /// Reverses [`Heap::resume`]; the stack of the coroutine may have grown.
    pub(crate) fn suspend(&mut self, id: ThreadId, thread: Thread, parent: &Thread) {
        self.bytes = self.bytes.saturating_sub(parent.bytes()) + thread.bytes();
        self.waiting_bytes = self.waiting_bytes.saturating_sub(parent.bytes());
        *self.thread_mut(id) = thread;
    }

    /// No thread waits for a coroutine any more.
    pub(crate) const fn end_waiting(&mut self) {
        self.bytes = self.bytes.saturating_sub(self.waiting_bytes);
        self.waiting_bytes = 0;
    }

    pub(crate) const fn is_due(&self) -> bool {
        self.bytes > self.collect_at
    }

    pub(crate) const fn is_over(&self) -> bool {
        self.bytes > self.limit
    }

    /// A text as a value.
    pub fn text(&mut self, bytes: &[u8]) -> Value {
        self.spend(bytes.len() / STEP_BYTES);
        let hash = hash(bytes);
        let texts = &self.texts;
        let same = |at: &u32| {
            let text = &texts.slots[*at as usize].item;
            text.hash == hash && *text.data == *bytes
        };
        if let Some(&id) = self.interned.find(hash, same) {
            return Value::Text(Text { id, hash: texts.slots[id as usize].item.table_hash });
        }
        let table_hash = table_hash(bytes, hash);
        let at = self.texts.add(Bytes { data: bytes.into(), hash, table_hash });
        self.bytes += bytes.len() + TEXT_OVERHEAD;
        let texts = &self.texts;
        self.interned.insert_unique(hash, at, |at| texts.slots[*at as usize].item.hash);
        Value::Text(Text { id: at, hash: table_hash })
    }

    /// The bytes of a text.
    #[inline]
    pub fn bytes(&self, text: Text) -> &[u8] {
        &self.texts.slots[text.id as usize].item.data
    }

    /// The same, to hold while the heap changes.
    pub fn shared(&self, text: Text) -> Rc<[u8]> {
        Rc::clone(&self.texts.slots[text.id as usize].item.data)
    }

    /// A new table.
    pub fn table(&mut self) -> TableId {
        self.table_with_sizes(0, 0)
    }

    pub(crate) fn table_with_sizes(&mut self, array: usize, nodes: usize) -> TableId {
        let table = Table::with_sizes(array, nodes);
        self.bytes += table.bytes();
        TableId(self.tables.add(table))
    }

    #[inline]
    pub(crate) fn at(&self, table: TableId) -> &Table {
        &self.tables.slots[table.0 as usize].item
    }

    #[inline]
    pub(crate) fn at_mut(&mut self, table: TableId) -> &mut Table {
        &mut self.tables.slots[table.0 as usize].item
    }

    /// What a table has under a key, whatever its metatable says.
    #[inline]
    pub fn get(&self, table: TableId, key: Value) -> Value {
        self.at(table).get(key)
    }

    /// The same under a name.
    pub fn field(&mut self, table: TableId, name: &str) -> Value {
        let key = self.text(name.as_bytes());
        self.get(table, key)
    }

    /// Puts a value under a key, whatever the metatable says, and even if the table is read-only. Neither
    /// `nil` nor NaN is a key: nothing happens then.
    pub fn set(&mut self, table: TableId, key: Value, value: Value) {
        if matches!(key, Value::Nil) || matches!(key, Value::Number(number) if number.is_nan()) {
            return;
        }
        while !self.at_mut(table).try_set(key, value) {
            let visited = self.resize(table, |table| table.rehash(key));
            self.spend(visited / STEP_SLOTS);
        }
    }

    /// Stores the items of a constructor after the first `start`. They all go to the array part, `nil`
    /// included.
    pub(crate) fn set_items(&mut self, table: TableId, start: usize, items: &[Value]) {
        self.resize(table, |table| table.grow_array(start + items.len()));
        for (at, item) in items.iter().enumerate() {
            self.set(table, Value::Number((start + at + 1) as f64), *item);
        }
        self.spend(items.len() / STEP_SLOTS);
    }

    /// Makes a change that may alter the memory of a table.
    fn resize<T>(&mut self, table: TableId, change: impl FnOnce(&mut Table) -> T) -> T {
        let before = self.at(table).bytes();
        let result = change(self.at_mut(table));
        self.bytes = (self.bytes + self.at(table).bytes()).saturating_sub(before);
        result
    }

    /// The same under a name.
    pub fn set_field(&mut self, table: TableId, name: &str, value: Value) {
        let key = self.text(name.as_bytes());
        self.set(table, key, value);
    }

    /// Puts a value under the next number.
    pub fn push(&mut self, table: TableId, value: Value) {
        self.set(table, Value::Number(self.len(table) as f64 + 1.0), value);
    }

    /// The length of a table, as `#` says it.
    pub fn len(&self, table: TableId) -> usize {
        self.at(table).len()
    }

    /// The slots that a traversal of a table passes, those of removed keys included.
    pub fn slots(&self, table: TableId) -> usize {
        self.at(table).slots()
    }

    /// The entry after a key; `nil` begins and ends. `None` if there is no such key.
    pub fn next(&self, table: TableId, key: Value) -> Option<(Value, Value)> {
        let table = self.at(table);
        let from = table.slot_after(key)?;
        let mut at = from;
        while table.slot(at).is_some_and(|(_, value)| value.is_nil()) {
            at += 1;
        }
        self.spend((at - from) / STEP_SLOTS);
        Some(table.slot(at).unwrap_or_default())
    }

    /// Lets no program change a table, or lets it again.
    pub fn set_readonly(&mut self, table: TableId, is_readonly: bool) {
        self.at_mut(table).is_readonly = is_readonly;
    }

    /// May no program change it?
    pub fn is_readonly(&self, table: TableId) -> bool {
        self.at(table).is_readonly
    }

    /// The metatable of a value.
    pub fn meta_of(&self, value: Value) -> Option<TableId> {
        self.meta(value)
    }

    /// Begins the numbers of `math.random` anew.
    pub fn seed(&mut self, seed: i32) {
        self.random = crate::library::Random::new(seed);
    }

    /// Gives a table a metatable.
    pub fn set_meta(&mut self, table: TableId, meta: Option<TableId>) {
        self.at_mut(table).meta = meta;
    }

    pub(crate) fn function(&mut self, closure: Closure) -> Value {
        self.bytes += closure.bytes();
        Value::Function(FunctionId(self.functions.add(closure)))
    }

    #[inline]
    pub(crate) fn closure(&self, id: FunctionId) -> &Closure {
        &self.functions.slots[id.0 as usize].item
    }

    /// Is it a function that a program has defined, and not one of the libraries?
    pub(crate) fn is_of_program(&self, value: Value) -> bool {
        matches!(value, Value::Function(id) if !self.closure(id).proto.is_library())
    }

    pub(crate) fn closure_mut(&mut self, id: FunctionId) -> &mut Closure {
        &mut self.functions.slots[id.0 as usize].item
    }

    pub(crate) fn cell(&mut self, value: Value) -> CellId {
        self.bytes += size_of::<Slot<Value>>();
        CellId(self.cells.add(value))
    }

    #[inline]
    pub(crate) fn load(&self, cell: CellId) -> Value {
        self.cells.slots[cell.0 as usize].item
    }

    #[inline]
    pub(crate) fn store(&mut self, cell: CellId, value: Value) {
        self.cells.slots[cell.0 as usize].item = value;
    }

    pub(crate) fn thread(&mut self, thread: Thread) -> ThreadId {
        self.bytes += thread.bytes();
        ThreadId(self.threads.add(thread))
    }

    pub(crate) fn thread_mut(&mut self, id: ThreadId) -> &mut Thread {
        &mut self.threads.slots[id.0 as usize].item
    }

    /// Holds on to a value until [`Heap::release`].
    pub fn keep(&mut self, value: Value) -> Kept {
        if let Some(at) = self.kept_free.pop() {
            self.kept[at] = value;
            return Kept(at);
        }
        self.kept.push(value);
        Kept(self.kept.len() - 1)
    }

    /// What is held on to.
    pub fn kept(&self, kept: &Kept) -> Value {
        self.kept.get(kept.0).copied().unwrap_or_default()
    }

    /// Lets it go.
    #[expect(clippy::needless_pass_by_value, reason = "nobody can use it again")]
    pub fn release(&mut self, kept: Kept) {
        if let Some(value) = self.kept.get_mut(kept.0) {
            *value = Value::Nil;
            self.kept_free.push(kept.0);
        }
    }
}
