//! Checks of memory maps. They pass if maps are unsupported.

use nokv_core::vfs::{Vfs, VfsFile, join};

use super::{Check, allocated, bytes_of, contents, map_of};

pub(super) fn checks<V: Vfs>() -> Vec<Check<V>> {
    named![map, map_threads, map_flushes]
}

fn map<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = allocated(vfs, &path, 20_000);
    file.write_at(b"before", 10).unwrap();
    let Some(map) = map_of(vfs, &file, 16_384) else { return };
    assert_eq!((map.len(), map.is_empty()), (16_384, false));
    let mut buf = [0; 6];
    map.load(10, &mut buf);
    assert_eq!(&buf, b"before", "a map shows what was written");
    map.store(4_093, b"stored");
    map.try_store(16_380, b"last").expect("try_store within the map");
    map.store(16_384, b"");
    file.read_exact_at(&mut buf, 4_093).unwrap();
    assert_eq!(&buf, b"stored", "reads see stores");
    file.write_at(b"WRITE", 4_093).unwrap();
    map.load(4_093, &mut buf);
    assert_eq!(&buf, b"WRITEd", "the map sees later writes");
    for (offset, len) in [(0, 16_384), (4_093, 6), (1, 0), (16_384, 0)] {
        map.flush(offset, len).unwrap();
    }
    let before = bytes_of(&file);
    for (offset, len) in [(0, 0), (4_096, 4_096), (0, 16_384)] {
        map.populate(offset, len);
        assert!(bytes_of(&file) == before, "populate changes no byte");
    }
    map.store(0, b"unflushed");
    drop((map, file));
    assert!(contents(vfs, &path).starts_with(b"unflushed"), "stores outlive the map");
}

fn map_threads<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = allocated(vfs, &path, 64 * 1024);
    let Some(map) = map_of(vfs, &file, 64 * 1024) else { return };
    std::thread::scope(|scope| {
        for thread in 0..4u8 {
            let map = &map;
            scope.spawn(move || {
                for i in 0..128u64 {
                    map.store((i * 4 + u64::from(thread)) * 100, &[thread + 1; 100]);
                }
            });
        }
    });
    map.flush(0, 64 * 1024).unwrap();
    let bytes = contents(vfs, &path);
    for (i, chunk) in bytes[..51_200].chunks(100).enumerate() {
        assert!(chunk.iter().all(|b| usize::from(*b) == i % 4 + 1));
    }
    assert!(bytes[51_200..].iter().all(|b| *b == 0));
}

/// Few stores and many between two flushes, the next ones in the page that the last flush ended in.
fn map_flushes<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = allocated(vfs, &path, 256 * 1024);
    let Some(map) = map_of(vfs, &file, 256 * 1024) else { return };
    let mut stored = Vec::new();
    for stores in [300, 1, 1, 63, 64, 65, 2, 1000, 0, 70] {
        let from = stored.len() as u64;
        for _ in 0..stores {
            let bytes = [(stored.len() % 251) as u8 + 1; 101];
            map.store(stored.len() as u64, &bytes);
            stored.extend(bytes);
        }
        map.flush(from, stored.len() as u64 - from).unwrap();
        let mut loaded = vec![0; stored.len()];
        map.load(0, &mut loaded);
        assert!(loaded == stored && contents(vfs, &path).starts_with(&stored), "after {stores} stores");
    }
}
