//! Checks of the required methods of an open file.

use std::sync::Arc;

use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};

use super::{Check, bytes_of, contents, is_large, pattern, put, refused, supported};

pub(super) fn checks<V: Vfs>() -> Vec<Check<V>> {
    named![read, write, read_only, length, allocate, sync, large_transfers, read_threads, write_threads]
}

fn read<V: Vfs>(vfs: &V, dir: &str) {
    let data = pattern(10_000);
    let file = put(vfs, &join(dir, "a"), &data);
    for (offset, len) in [(0, 10), (4090, 12), (511, 2), (0, 10_000), (9_999, 1), (10_000, 0), (3, 0)] {
        let mut buf = vec![0; len];
        assert_eq!(file.read_at(&mut buf, offset as u64).unwrap(), len);
        assert_eq!(buf, data[offset..offset + len]);
    }
    let mut buf = [0xee; 16];
    assert_eq!(file.read_at(&mut buf, 9_990).unwrap(), 10);
    assert_eq!(buf[..10], data[9_990..]);
    for behind in [10_000, 10_001, 1 << 32, 1 << 40] {
        assert_eq!(file.read_at(&mut buf, behind).unwrap(), 0);
        refused(file.read_exact_at(&mut buf, behind), IoErrorKind::UnexpectedEof);
    }
    refused(file.read_exact_at(&mut buf, 9_990), IoErrorKind::UnexpectedEof);
}

fn write<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = vfs.create(&path).unwrap();
    file.write_at(b"end", 5_000).unwrap();
    assert_eq!(file.size().unwrap(), 5_003);
    assert_eq!(vfs.size(&path).unwrap(), 5_003, "the length by name is the same without a sync");
    let mut expected = vec![0; 5_000];
    expected.extend_from_slice(b"end");
    assert_eq!(bytes_of(&file), expected, "a gap reads as zeros");
    file.write_at(b"start", 0).unwrap();
    file.write_at(b"middle", 4_094).unwrap();
    expected[..5].copy_from_slice(b"start");
    expected[4_094..4_100].copy_from_slice(b"middle");
    assert_eq!(bytes_of(&file), expected);
}

fn read_only<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    put(vfs, &path, b"fixed");
    let file = vfs.open(&path, OpenMode::Read).unwrap();
    assert!(file.write_at(b"x", 0).is_err());
    assert!(file.set_len(1).is_err());
    assert!(file.allocate(0, 100).is_err());
    assert!(!vfs.capabilities().maps || file.map(5).is_err());
    assert_eq!(bytes_of(&file), b"fixed");
    assert_eq!(file.size().unwrap(), 5);
}

fn length<V: Vfs>(vfs: &V, dir: &str) {
    let file = put(vfs, &join(dir, "a"), &[0xaa; 9_000]);
    file.set_len(5_000).unwrap();
    assert_eq!(bytes_of(&file), [0xaa; 5_000]);
    file.set_len(9_000).unwrap();
    let mut expected = vec![0xaa; 5_000];
    expected.resize(9_000, 0);
    assert_eq!(bytes_of(&file), expected, "what was cut off does not come back");
    file.set_len(5_000).unwrap();
    file.write_at(b"x", 6_000).unwrap();
    expected.truncate(6_000);
    expected.push(b'x');
    assert_eq!(bytes_of(&file), expected);
    file.set_len(0).unwrap();
    assert_eq!(file.size().unwrap(), 0);
}

fn allocate<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = put(vfs, &path, &[0xaa; 100]);
    if supported(file.allocate(0, 10_000)).is_none() {
        assert_eq!(bytes_of(&file), [0xaa; 100]);
        return;
    }
    assert_eq!(file.size().unwrap(), 10_000, "the length covers what was reserved");
    let mut expected = vec![0xaa; 100];
    expected.resize(10_000, 0);
    assert_eq!(bytes_of(&file), expected, "bytes that were there stay, new ones are zeros");
    file.allocate(0, 50).unwrap();
    file.allocate(9_000, 1_000).unwrap();
    assert_eq!(file.size().unwrap(), 10_000, "it never shrinks");
    file.allocate(20_000, 5_000).unwrap();
    expected.resize(25_000, 0);
    assert_eq!(bytes_of(&file), expected);
    file.write_at(b"end", 24_997).unwrap();
    expected[24_997..].copy_from_slice(b"end");
    assert_eq!(contents(vfs, &path), expected);
}

fn sync<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = put(vfs, &path, b"synced");
    file.sync().unwrap();
    file.sync().unwrap();
    vfs.sync_dir(dir).unwrap();
    vfs.sync_dir(dir).unwrap();
    assert_eq!(contents(vfs, &path), b"synced");
    vfs.unlink(&path).unwrap();
    vfs.sync_dir(dir).unwrap();
    file.sync().unwrap();
    assert!(vfs.list(dir).unwrap().is_empty());
}

/// Creates `path` with one write, as large and as far from the start as the storage allows. Returns its
/// offset and bytes.
fn write_largest<V: Vfs>(vfs: &V, dir: &str, path: &str) -> (V::File, u64, Vec<u8>) {
    const OFFSETS_AND_LENGTHS: [(u64, usize); 3] = [((56 << 20) + 1, 9 << 20), (1, 3 << 20), (1, 1 << 20)];
    let free_bytes = vfs.free_space(dir).unwrap();
    let too_large = match free_bytes {
        _ if is_large(vfs, dir) => 0,
        free if free > 3200 << 10 => 1,
        _ => 2,
    };

    for &(offset, len) in &OFFSETS_AND_LENGTHS[too_large..] {
        let (file, data) = (put(vfs, path, b"start"), pattern(len));
        match file.write_at(&data, offset) {
            // Storage that does not report its space can be small.
            Err(error) if error.kind == IoErrorKind::NoSpace && free_bytes == u64::MAX => {}
            written => return written.map(|()| (file, offset, data)).unwrap(),
        }
        drop(file);
        vfs.unlink(path).unwrap();
    }
    panic!("the checks need room for a file of 1 MiB")
}

fn large_transfers<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let (file, offset, data) = write_largest(vfs, dir, &path);
    let len = data.len();
    assert_eq!([file.size().unwrap(), vfs.size(&path).unwrap()], [offset + len as u64; 2]);
    let mut buf = vec![0; len];
    assert_eq!(file.read_at(&mut buf, offset).unwrap(), len, "a read is short only at the end of the file");
    assert!(buf == data, "a large write reads back");
    file.read_exact_at(&mut buf[..1], 0).unwrap();
    assert_eq!(buf[0], b's');
    drop(file);
    vfs.unlink(&path).unwrap();
}

fn read_threads<V: Vfs>(vfs: &V, dir: &str) {
    let data = pattern(10_000);
    let file = put(vfs, &join(dir, "a"), &data);
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let (file, data) = (&file, &data);
            scope.spawn(move || {
                let mut buf = [0; 16];
                for offset in (thread..9_000).step_by(4) {
                    file.read_exact_at(&mut buf, offset as u64).unwrap();
                    assert_eq!(buf, data[offset..offset + 16], "concurrent reads share no position");
                }
            });
        }
    });
}

fn write_threads<V: Vfs>(vfs: &V, dir: &str) {
    let path = join(dir, "a");
    let file = Arc::new(vfs.create(&path).unwrap());
    std::thread::scope(|scope| {
        for thread in 0..4u8 {
            let file = Arc::clone(&file);
            scope.spawn(move || {
                for i in (0..128u64).rev() {
                    file.write_at(&[thread + 1; 100], (i * 4 + u64::from(thread)) * 100).unwrap();
                }
                file.sync().unwrap();
            });
        }
    });
    let bytes = contents(vfs, &path);
    assert_eq!(bytes.len(), 51_200);
    for (i, chunk) in bytes.chunks(100).enumerate() {
        assert!(chunk.iter().all(|b| usize::from(*b) == i % 4 + 1));
    }
}
