//! Checks of the methods that have a default.

use std::ops::Range;

use nokv_core::vfs::{IoErrorKind, OpenMode, ReadRequest, Vfs, VfsFile, join};

use super::{Check, allocated, bytes_of, contents, map_of, pattern, put, refused};

pub(super) fn checks<V: Vfs>() -> Vec<Check<V>> {
    named![read_many, try_read_exact_at, write_back, is_exclusive, anchor]
}

fn read_many<V: Vfs>(vfs: &V, dir: &str) {
    let (path, data) = (join(dir, "a"), pattern(10_000));
    for file in [put(vfs, &path, &data), vfs.open(&path, OpenMode::Read).unwrap()] {
        // Unordered, overlapping, adjacent and empty ranges, and more than fit a typical submission queue.
        let mut ranges = vec![5_000..5_005, 100..4_196, 4_196..4_200, 0..0, 100..200];
        ranges.extend((0..300).map(|i| i * 31..i * 31 + 9));
        let mut bufs: Vec<_> = ranges.iter().map(|range: &Range<usize>| vec![0u8; range.len()]).collect();
        let mut requests = Vec::new();
        for (range, buf) in ranges.iter().zip(&mut bufs) {
            requests.push(ReadRequest { offset: range.start as u64, buf });
        }
        file.read_many(&mut requests).unwrap();
        for (range, buf) in ranges.into_iter().zip(bufs) {
            assert_eq!(buf, data[range]);
        }
        for offsets in [[0, 9_999], [9_999, 0]] {
            let (mut a, mut b) = ([0; 5], [0; 5]);
            let mut requests = [
                ReadRequest { offset: offsets[0], buf: &mut a },
                ReadRequest { offset: offsets[1], buf: &mut b },
            ];
            refused(file.read_many(&mut requests), IoErrorKind::UnexpectedEof);
        }
        file.read_many(&mut []).unwrap();
    }
}

fn try_read_exact_at<V: Vfs>(vfs: &V, dir: &str) {
    let (path, mut data) = (join(dir, "a"), pattern(100_000));
    let writer = put(vfs, &path, &data);
    let reader = vfs.open(&path, OpenMode::Read).unwrap();
    let compare = |data: &[u8]| {
        let end = data.len();
        // Each handle twice: a cache may serve only what was read before.
        for file in [&writer, &reader, &writer, &reader] {
            for range in [0..1, 0..4_096, 4_090..4_102, 4_096..8_192, 0..end, end - 1..end + 1, end..end + 1]
            {
                let mut buf = vec![0xee; range.len()];
                if file.try_read_exact_at(&mut buf, range.start as u64) {
                    assert!(data.get(range.clone()) == Some(&buf[..]), "wrong bytes at {range:?} of {end}");
                }
            }
            assert!(!file.try_read_exact_at(&mut [0], 1 << 32), "a read past the end is declined");
            assert!(bytes_of(file) == data, "every handle sees the latest bytes and length");
        }
    };
    compare(&data);
    data.reverse();
    data.extend_from_slice(b"appended");
    writer.write_at(&data, 0).unwrap();
    compare(&data);
    writer.set_len(9_000).unwrap();
    writer.sync().unwrap();
    compare(&data[..9_000]);
}

fn write_back<V: Vfs>(vfs: &V, dir: &str) {
    let (file, data) = (vfs.create(&join(dir, "a")).unwrap(), pattern(15_000));
    for start in [0, 5_000, 10_000] {
        file.write_at(&data[start..start + 5_000], start as u64).unwrap();
        file.write_back().unwrap();
        file.write_back().unwrap();
    }
    file.sync().unwrap();
    assert!(bytes_of(&file) == data, "write_back changes no byte");
}

/// A wrong `true` lets the WAL overwrite a segment that a reader or a backup still uses.
fn is_exclusive<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    drop(allocated(vfs, &path, 4_096));
    let file = vfs.open(&path, OpenMode::ReadWrite).unwrap();
    for mode in [OpenMode::Read, OpenMode::ReadWrite] {
        let other = vfs.clone().open(&path, mode).unwrap();
        assert!(!file.is_exclusive() && !other.is_exclusive(), "another handle is open");
    }
    let map = map_of(vfs, &vfs.open(&path, OpenMode::ReadWrite).unwrap(), 4_096);
    assert!(map.is_none() || !file.is_exclusive(), "the file is mapped");
    drop(map);
    if vfs.capabilities().hard_links {
        vfs.link(&path, &join(dir, "b")).unwrap();
        assert!(!file.is_exclusive(), "the file has a hard link");
    }
}

fn anchor<V: Vfs>(vfs: &V, dir: &str) {
    let [inner, inside, beside, lock] = ["db", "db/a", "db2", "db/LOCK"].map(|name| join(dir, name));
    vfs.create_dir_all(&inner).unwrap();
    put(vfs, &inside, b"inside");
    let (anchored, guard) = vfs.anchor(&inner).unwrap();
    guard.check().unwrap();
    assert_eq!(contents(&anchored, &inside), b"inside", "paths keep their meaning");
    put(&anchored, &beside, b"beside");
    assert_eq!(contents(vfs, &beside), b"beside", "other directories stay accessible");
    let _held = anchored.lock(&lock).unwrap();
    let (second, _second_guard) = vfs.anchor(&inner).unwrap();
    refused(second.lock(&lock), IoErrorKind::WouldBlock);
    refused(vfs.lock(&lock), IoErrorKind::WouldBlock);
    anchored.sync_dir(&inner).unwrap();
    guard.check().unwrap();
}
