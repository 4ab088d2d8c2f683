//! Checks of a key's entries, of hints, and of the counts of entries and memory.

use std::sync::Arc;

use nokv_core::formats::{EntryRef, Kind, Seq, Version};
use nokv_core::prefetch::KEYS_MAX;
use nokv_core::{Cursor, MemIndex};

use super::{Course, key, keys_of, put, sized, stamps};

/// An empty index has no key.
pub fn empty_index<I: MemIndex>(make: &impl Fn() -> I) {
    let index = &make();
    assert_eq!(index.len(), 0);
    assert!(index.is_empty());
    assert!(index.entries(key(b"")).next().is_none());
    assert!(index.entries(key(b"a")).next().is_none());
    index.insert(key(b""), &EntryRef { kind: Kind::Delete, ..put(u64::MAX, 1, b"") });
    assert_eq!((index.len(), index.is_empty()), (1, false), "a tombstone is an entry");
}

/// The entries of a key come newest first, in whatever order they were inserted.
pub fn versions_within_a_key<I: MemIndex>(make: &impl Fn() -> I) {
    let mut want: Vec<(u64, u64)> =
        vec![(u64::MAX, 3), (u64::MAX, 90), (0, 1), (0, 2), (7, 70), (7, 6), (8, 5)];
    want.extend((100..sized(160, 110)).map(|i| (i * 7 % 31, i)));
    let mut order = want.clone();
    want.sort();
    want.reverse();
    for seed in 0..4 {
        Course::new(seed).shuffle(&mut order);
        let index = Arc::new(make());
        for (i, (version, seq)) in order.iter().enumerate() {
            index.insert(key(b"k"), &put(*version, *seq, &seq.to_le_bytes()));
            assert_eq!(index.len(), i + 1);
        }
        index.insert(key(b"j"), &put(1, 1000, b""));
        index.insert(key(b"l"), &put(1, 1001, b""));
        let got: Vec<_> = index.entries(key(b"k")).map(|e| (e.version.0, e.seq.0)).collect();
        assert_eq!(got, want);
        assert!(index.entries(key(b"k")).all(|e| e.value == e.seq.0.to_le_bytes()));
        let mut cursor = index.cursor();
        cursor.seek(key(b"k")).unwrap();
        let walked: Vec<_> = stamps(&mut cursor).iter().map(|s| (s.0, s.1)).collect();
        assert_eq!(walked, want);
        assert!(cursor.valid() && cursor.key() == key(b"k") && cursor.entry().is_none());
        cursor.prev_key().unwrap();
        assert_eq!(cursor.key(), key(b"j"));
        cursor.next_key().unwrap();
        assert_eq!(cursor.entry().map(|e| (e.version.0, e.seq.0)), want.first().copied());
        cursor.next_entry().unwrap();
        cursor.next_key().unwrap();
        assert_eq!(cursor.key(), key(b"l"));
    }
}

/// Every field of an entry, and its value, comes back.
pub fn fields_are_kept<I: MemIndex>(make: &impl Fn() -> I) {
    let index = Arc::new(make());
    let kinds = [Kind::Put, Kind::Pointer, Kind::Delete, Kind::Purge];
    let large = vec![0x5a; sized(3 << 20, 9000)];
    let mut inserted = Vec::new();
    for meta in 0..=255u8 {
        inserted.push(EntryRef {
            version: Version(u64::MAX - u64::from(meta)),
            seq: Seq(Seq::MAX.0 - u64::from(meta)),
            kind: kinds[meta as usize % 4],
            meta,
            expires_at: [0, 1, u64::MAX][meta as usize % 3],
            value: match meta {
                0 => &large,
                meta => &large[..meta as usize % 40],
            },
        });
    }
    for entry in inserted.iter().rev() {
        index.insert(key(b"meta"), entry);
    }
    assert!(index.entries(key(b"meta")).eq(inserted.iter().copied()));
    assert_eq!(index.len(), inserted.len());
    let mut cursor = index.cursor();
    cursor.seek_last().unwrap();
    for entry in inserted {
        assert!(cursor.entry() == Some(entry), "the cursor's entry with meta {}", entry.meta);
        cursor.next_entry().unwrap();
    }
    assert!(cursor.entry().is_none());
}

/// Every move lands on the newest entry, even if the cursor had read that key's entries before the insert.
pub fn moves_start_at_the_newest_entry<I: MemIndex>(make: &impl Fn() -> I) {
    let index = Arc::new(make());
    let mut cursor = index.cursor();
    for seq in 1..=8 {
        index.insert(key(b"k"), &put(u64::MAX, seq, b"v"));
        match seq % 4 {
            0 => cursor.seek_first(),
            1 => cursor.seek_last(),
            2 => cursor.seek(key(b"k")),
            _ => cursor.seek_for_prev(key(b"k")),
        }
        .unwrap();
        assert!(stamps(&mut cursor).iter().map(|stamp| stamp.1).eq((1..=seq).rev()), "at seq {seq}");
    }
    index.insert(key(b"l"), &put(u64::MAX, 9, b"v"));
    cursor.next_key().unwrap();
    assert_eq!(stamps(&mut cursor).len(), 1);
    cursor.prev_key().unwrap();
    assert_eq!(stamps(&mut cursor).len(), 8);
}

/// Hints work on an empty index and for absent keys, and change no result.
pub fn hints_change_nothing<I: MemIndex>(make: &impl Fn() -> I) {
    let index = Arc::new(make());
    let names: Vec<_> = (0..KEYS_MAX).map(usize::to_be_bytes).collect();
    let keys: Vec<_> = names.iter().map(|name| key(name)).collect();
    let mut cursor = index.cursor();
    for (i, &new) in keys.iter().enumerate() {
        index.prefetch(&keys[..i]);
        index.prefetch(&keys);
        if index.wants_memory() {
            index.prepare_memory();
        }
        cursor.prepare_seek(new);
        index.insert(new, &put(u64::MAX, i as u64 + 1, b"v"));
        cursor.seek(new).unwrap();
        assert!(cursor.valid() && cursor.key() == new, "a seek sees inserts since its hint");
        for hint in [new, keys[0]] {
            cursor.prepare_seek(hint);
            cursor.seek(new).unwrap();
            assert_eq!(cursor.key(), new);
            cursor.prepare_seek(hint);
            cursor.seek_for_prev(new).unwrap();
            assert_eq!(cursor.key(), new);
        }
        assert_eq!(keys_of(&mut cursor).len(), i + 1);
    }
}

/// The reported memory covers keys and values, also beyond what was preallocated. Flushes depend on it.
pub fn memory_is_counted<I: MemIndex>(make: &impl Fn() -> I) {
    for is_in_key in [false, true] {
        let index = make();
        let empty = index.memory_bytes();
        assert!(empty <= 1 << 30, "an empty index reports {empty} bytes");
        let (mut rng, mut payload) = (Course::new(5), 0);
        while payload < empty + sized(1 << 20, 2000) {
            let bytes: Vec<u8> = (0..64).flat_map(|_| rng.next().to_le_bytes()).collect();
            let (name, value) = bytes.split_at(if is_in_key { bytes.len() } else { 8 });
            // Keys may share the storage of their first bytes.
            payload += bytes.len() - 8;
            index.insert(key(name), &put(u64::MAX, payload as u64, value));
        }
        let held = index.memory_bytes();
        assert!(held >= payload, "{held} bytes are reported for {payload} inserted");
        assert!(held / 256 <= payload, "{held} bytes are reported for only {payload} inserted");
    }
}
