//! Conformance tests for cursor moves that skip deleted keys: they must never skip a visible entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};
use nokv_core::{Cursor, MemIndex};

use super::{Course, key, put, sized};

fn delete(seq: u64) -> EntryRef<'static> {
    EntryRef { kind: Kind::Delete, ..put(Version::MAX.0, seq, b"") }
}

/// Does a read at `seq` see a delete at the cursor's key, and nothing else?
fn is_deleted<C: Cursor>(cursor: &C, seq: u64) -> bool {
    cursor.entry().is_some_and(|entry| entry.kind == Kind::Delete && entry.seq.0 <= seq)
}

/// A name among neighbours: many share their first bytes.
fn name(course: &mut Course) -> Vec<u8> {
    let length = 1 + course.below(4) as usize;
    let alphabet = [2, 5, 20, 256][course.below(4) as usize];
    (0..length).map(|_| course.below(alphabet) as u8).collect()
}

/// The seqs of a key's entries, ascending, and whether each is a delete.
type Histories = BTreeMap<Vec<u8>, Vec<(u64, bool)>>;

/// A step from a deleted key leaves out only keys of which the read sees no value, and none at or behind the
/// limit. So it is the first time, and when the same is walked again after more writes.
pub fn steps_leave_out_only_deleted_keys<I: MemIndex>(make: &impl Fn() -> I) {
    let (rounds, steps) = sized((15, 40), (2, 10));
    for round in 0..rounds {
        let mut course = Course::new(round + 77);
        let index = Arc::new(make());
        let mut model = Histories::new();
        let mut seq = 0;
        for _ in 0..steps {
            for _ in 0..course.below(60) {
                seq += 1;
                let name = name(&mut course);
                let is_delete = course.below(10) > 0;
                index.insert(key(&name), &if is_delete { delete(seq) } else { put(u64::MAX, seq, b"v") });
                model.entry(name).or_default().push((seq, is_delete));
            }
            let at = if course.below(4) == 0 { course.below(seq + 1) } else { seq };
            let limit = (course.below(3) == 0).then(|| name(&mut course));
            for is_forward in [true, false] {
                check_walk(&index, &model, at, limit.as_deref(), is_forward);
            }
        }
    }
}

fn check_walk<I: MemIndex>(
    index: &Arc<I>,
    model: &Histories,
    at: u64,
    limit: Option<&[u8]>,
    is_forward: bool,
) {
    let mut keys: Vec<_> = model.iter().collect();
    if !is_forward {
        keys.reverse();
    }
    let mut cursor = index.cursor();
    if is_forward { cursor.seek_first() } else { cursor.seek_last() }.unwrap();
    let mut left = keys.into_iter();
    let check = |name: &[u8], history: &[(u64, bool)]| {
        let seen = history.iter().rev().find(|(seq, _)| *seq <= at);
        assert!(seen.is_none_or(|(_, is_delete)| *is_delete), "{name:?} at {at}: {history:?}");
        let is_before = limit.is_none_or(|limit| (name < limit) == is_forward && name != limit);
        assert!(is_before, "{name:?} is not before {limit:?}");
    };
    while cursor.valid() {
        let stands_on = cursor.key().user_key.to_vec();
        left.by_ref()
            .take_while(|(name, _)| **name != stands_on)
            .for_each(|(name, history)| check(name, history));
        match (is_deleted(&cursor, at), is_forward) {
            (true, true) => cursor.next_living(Seq(at), limit.map(key)),
            (true, false) => cursor.prev_living(Seq(at), limit.map(key)),
            (false, true) => cursor.next_key(),
            (false, false) => cursor.prev_key(),
        }
        .unwrap();
        if cursor.valid() {
            let order = cursor.key().user_key.cmp(&stands_on[..]);
            assert!(if is_forward { order.is_gt() } else { order.is_lt() }, "a step must advance");
        }
    }
    left.for_each(|(name, history)| check(name, history));
}

/// What was written before a read begins is seen by it, beside walks that leave out what is deleted, and
/// writers that take back what they write.
pub fn readers_find_what_comes_back<I: MemIndex>(make: &impl Fn() -> I) {
    let (readers, count) = sized((3, 1500), (2, 20));
    let index = Arc::new(make());
    // The number of the last key that was written and is not yet deleted; 0: none.
    let there = AtomicU64::new(0);
    let name = |n: u64| Course::new(n).below(2000).to_be_bytes()[4..].to_vec();
    for n in 1..=count {
        index.insert(key(&name(n)), &delete(n));
    }
    let done = AtomicU64::new(0);
    thread::scope(|scope| {
        let (index, there, done) = (&index, &there, &done);
        for reader in 0..readers {
            scope.spawn(move || {
                let is_forward = reader % 2 == 0;
                while done.load(Ordering::Acquire) == 0 {
                    let seq = there.load(Ordering::Acquire);
                    let mut cursor = index.cursor();
                    if is_forward { cursor.seek_first() } else { cursor.seek_last() }.unwrap();
                    let mut has_seen = seq == 0;
                    while cursor.valid() {
                        let newest = cursor.entry().unwrap();
                        // Deleted since: the read does not see that, and must come by all the same.
                        has_seen |= newest.seq.0 >= seq && cursor.key().user_key == name(seq);
                        let is_deleted = is_deleted(&cursor, seq);
                        match (is_deleted, is_forward) {
                            (true, true) => cursor.next_living(Seq(seq), None),
                            (true, false) => cursor.prev_living(Seq(seq), None),
                            (false, true) => cursor.next_key(),
                            (false, false) => cursor.prev_key(),
                        }
                        .unwrap();
                    }
                    assert!(has_seen, "the key of seq {seq}");
                }
            });
        }
        for n in count + 1..=2 * count {
            let seq = 2 * n;
            index.insert(key(&name(seq)), &put(u64::MAX, seq, b"v"));
            there.store(seq, Ordering::Release);
            if n % 7 != 0 {
                thread::yield_now();
            }
            index.insert(key(&name(seq)), &delete(seq + 1));
        }
        done.store(1, Ordering::Release);
    });
}

/// A skip stops at every form of value, and at a limit in another column family, on the key's newest entry.
pub fn skips_stop_at_values_and_limits<I: MemIndex>(make: &impl Fn() -> I) {
    let value = put(u64::MAX, 9, b"v");
    let stop = KeyRef::new(CfId(1), b"m");
    for (entry, limit) in [
        (EntryRef { kind: Kind::Pointer, ..value }, None),
        (EntryRef { value: b"", ..value }, None),
        (EntryRef { expires_at: 1, ..value }, None),
        (delete(9), Some(stop)),
    ] {
        let index = Arc::new(make());
        for (seq, (cf, name)) in (1..).zip([(0, b"a"), (0, b"b"), (1, b"m"), (2, b"y"), (2, b"z")]) {
            index.insert(KeyRef::new(CfId(cf), name), &delete(seq));
        }
        index.insert(stop, &entry);
        for is_forward in [true, false] {
            let mut cursor = index.cursor();
            if is_forward { cursor.seek_first() } else { cursor.seek_last() }.unwrap();
            for _ in 0..2 {
                if cursor.valid() && cursor.key() != stop {
                    if is_forward {
                        cursor.next_living(Seq(9), limit)
                    } else {
                        cursor.prev_living(Seq(9), limit)
                    }
                    .unwrap();
                }
            }
            assert!(cursor.valid() && cursor.entry() == Some(entry), "a skip passed a value or its limit");
        }
    }
}
