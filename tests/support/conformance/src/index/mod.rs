//! The laws of [`MemIndex`]: every index passes [`check_index`], or has a test of each law by
//! [`each_index_law`].
//!
//! Who may call it: the suites; each law gets a function that makes an empty index. Random parts run from
//! fixed seeds. Counts shrink under Miri (second number of `sized`), which runs the suite too; no law is left
//! out there.
//!
//! [`each_index_law`]: crate::each_index_law

mod engine;
mod entries;
mod living;
mod model;
mod order;
mod threads;

use nokv_core::formats::{CfId, EntryRef, KeyBuf, KeyRef, Kind, Seq, Version};
use nokv_core::{Cursor, MemIndex};

pub use entries::{
    empty_index, fields_are_kept, hints_change_nothing, memory_is_counted, moves_start_at_the_newest_entry,
    versions_within_a_key,
};
pub use living::{
    readers_find_what_comes_back, skips_stop_at_values_and_limits, steps_leave_out_only_deleted_keys,
};
pub use model::{Op, check_ops, random_operations, random_ops};
pub use order::{
    cursor_outlives_the_handle, cursor_stays_while_others_insert, every_byte_value, families_are_apart,
    long_keys, order_and_moves, prefixes_of_one_another,
};
pub use threads::{
    readers_beside_a_growing_node, readers_beside_writers, writers_in_one_place, writers_of_the_same_keys,
};

/// A count, and the one under Miri, where a second has a few thousand steps of an index.
const fn sized<T: Copy>(full: T, under_miri: T) -> T {
    if cfg!(miri) { under_miri } else { full }
}

/// Calls the macro `$with` with the names of all laws: each is a function of this module.
#[doc(hidden)]
#[macro_export]
macro_rules! each_index_law {
    ($with:ident) => {
        $with! {
            empty_index
            moves_start_at_the_newest_entry
            hints_change_nothing
            skips_stop_at_values_and_limits
            memory_is_counted
            order_and_moves
            versions_within_a_key
            prefixes_of_one_another
            every_byte_value
            long_keys
            fields_are_kept
            families_are_apart
            cursor_outlives_the_handle
            cursor_stays_while_others_insert
            random_operations
            steps_leave_out_only_deleted_keys
            readers_find_what_comes_back
            readers_beside_writers
            readers_beside_a_growing_node
            writers_of_the_same_keys
            writers_in_one_place
        }
    };
}

/// Checks an index against the documentation of [`MemIndex`] and [`Cursor`], and runs the engine on it.
///
/// `make` returns a new, empty index, and is called about 1,600 times. A size of 1 MiB suits it. Some checks
/// use several threads, and may miss a rare race.
///
/// # Panics
/// If a check fails. The message names it.
pub fn check_index<I: MemIndex>(make: impl Fn() -> I) {
    macro_rules! run {
        ($($law:ident)*) => { $(crate::run_named(stringify!($law), || $law(&make));)* };
    }
    each_index_law!(run);
    if !cfg!(miri) {
        crate::run_named("engine", || engine::run(&make));
    }
}

/// An xorshift64* generator. The model and crash campaigns keep it instead of `nokv_testkit::Rng`, because
/// their seeds must go on finding the planted bugs.
#[derive(Debug, Clone)]
pub struct Course(u64);

impl Course {
    /// The course of `seed`.
    pub const fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// The next number.
    pub const fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// A number below `end`.
    pub const fn below(&mut self, end: u64) -> u64 {
        (self.next() >> 16) % end
    }

    /// Puts `items` into a random order.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for i in (1..items.len()).rev() {
            items.swap(i, self.below(i as u64 + 1) as usize);
        }
    }
}

fn put(version: u64, seq: u64, value: &[u8]) -> EntryRef<'_> {
    EntryRef { version: Version(version), seq: Seq(seq), kind: Kind::Put, meta: 0, expires_at: 0, value }
}

fn key(user_key: &[u8]) -> KeyRef<'_> {
    KeyRef::new(CfId::DEFAULT, user_key)
}

/// All keys, forward.
fn keys_of<C: Cursor>(cursor: &mut C) -> Vec<KeyBuf> {
    let mut keys: Vec<KeyBuf> = Vec::new();
    cursor.seek_first().unwrap();
    while cursor.valid() {
        assert!(keys.last().is_none_or(|last| last.as_ref() < cursor.key()), "keys must ascend");
        keys.push(cursor.key().to_buf());
        cursor.next_key().unwrap();
    }
    keys
}

/// All keys, backward.
fn keys_back<C: Cursor>(cursor: &mut C) -> Vec<KeyBuf> {
    let mut keys: Vec<KeyBuf> = Vec::new();
    cursor.seek_last().unwrap();
    while cursor.valid() {
        assert!(keys.last().is_none_or(|last| last.as_ref() > cursor.key()), "keys must descend");
        keys.push(cursor.key().to_buf());
        cursor.prev_key().unwrap();
    }
    keys
}

/// The stamps and values of the entries that the cursor's key has.
fn stamps<C: Cursor>(cursor: &mut C) -> Vec<(u64, u64, Vec<u8>)> {
    let mut found: Vec<(u64, u64, Vec<u8>)> = Vec::new();
    while let Some(entry) = cursor.entry() {
        let stamp = (entry.version.0, entry.seq.0);
        assert!(found.last().is_none_or(|last| (last.0, last.1) > stamp), "entries must descend");
        found.push((entry.version.0, entry.seq.0, entry.value.to_vec()));
        cursor.next_entry().unwrap();
    }
    found
}
