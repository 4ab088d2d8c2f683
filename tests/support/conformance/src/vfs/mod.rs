//! Conformance checks of [`Vfs`], and their shared helpers.

use nokv_core::vfs::{DirEntry, IoErrorKind, IoResult, OpenMode, Vfs, VfsFile, VfsMap};
use nokv_index_skiplist::Skiplist;

use crate::{run_named, workload};

/// A name, and a function of a file system and an empty directory.
type Check<V> = (&'static str, fn(&V, &str));

macro_rules! named {
    ($($check:ident),* $(,)?) => { vec![$((stringify!($check), $check::<V> as fn(&V, &str))),*] };
}

mod builtin;
mod files;
mod maps;
mod names;
mod provided;

/// Checks a file system against the documentation of [`Vfs`], and runs the engine on it.
///
/// Each call of `make` returns a file system and a new, empty directory with at least 2 MiB of free space.
/// The check writes only below those directories, and leaves files there. With 1 GiB free, it also writes a
/// file of 65 MiB.
///
/// It cannot observe durability, the atomicity of a rename, locks between processes, or errors of a full
/// disk.
///
/// # Panics
/// If a check fails. The message names it.
pub fn check_vfs<V: Vfs>(make: impl Fn() -> (V, String)) {
    for checks in [names::checks::<V>(), files::checks(), provided::checks(), maps::checks(), named![engine]]
    {
        run(&make, &checks);
    }
}

/// Runs [`check_vfs`], and the stricter checks for NoKV's own file systems.
#[doc(hidden)]
pub fn check_builtin_vfs<V: Vfs>(make: impl Fn() -> (V, String)) {
    run(&make, &builtin::checks::<V>());
    check_vfs(make);
}

fn run<V: Vfs>(make: &impl Fn() -> (V, String), checks: &[Check<V>]) {
    for &(name, check) in checks {
        let (vfs, dir) = make();
        run_named(name, || check(&vfs, &dir));
    }
}

fn engine<V: Vfs>(vfs: &V, dir: &str) {
    workload::run::<V, Skiplist>(vfs, dir, &(), &|| ()).unwrap();
}

/// Returns `None` for [`IoErrorKind::Unsupported`], and panics on any other error.
#[track_caller]
fn supported<T>(result: IoResult<T>) -> Option<T> {
    match result {
        Err(error) if error.kind == IoErrorKind::Unsupported => None,
        result => Some(result.unwrap()),
    }
}

fn is_large<V: Vfs>(vfs: &V, dir: &str) -> bool {
    vfs.free_space(dir).unwrap() >= 1 << 30
}

/// Bytes with a prime period, so that a misplaced block differs.
fn pattern(len: usize) -> Vec<u8> {
    let mut bytes = (0..251).collect::<Vec<u8>>().repeat(len.div_ceil(251));
    bytes.truncate(len);
    bytes
}

/// Creates a file of `len` zeros, as the WAL does.
fn allocated<V: Vfs>(vfs: &V, path: &str, len: u64) -> V::File {
    let file = vfs.create(path).unwrap();
    if supported(file.allocate(0, len)).is_none() {
        file.set_len(len).unwrap();
    }
    file
}

/// Maps a file from [`allocated`], unless maps or the allocation that they need are unsupported.
fn map_of<V: Vfs>(vfs: &V, file: &V::File, len: u64) -> Option<Box<dyn VfsMap>> {
    if !vfs.capabilities().maps {
        return None;
    }
    match supported(file.allocate(0, len)) {
        Some(()) => supported(file.map(len)),
        None => file.map(len).ok(),
    }
}

#[track_caller]
fn refused<T>(result: IoResult<T>, kind: IoErrorKind) {
    match result {
        Ok(_) => panic!("succeeded instead of {kind:?}"),
        Err(error) => assert_eq!(error.kind, kind),
    }
}

fn put<V: Vfs>(vfs: &V, path: &str, bytes: &[u8]) -> V::File {
    let file = vfs.create(path).unwrap();
    file.write_at(bytes, 0).unwrap();
    file
}

fn bytes_of<F: VfsFile>(file: &F) -> Vec<u8> {
    let mut bytes = vec![0xee; usize::try_from(file.size().unwrap()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn contents<V: Vfs>(vfs: &V, path: &str) -> Vec<u8> {
    bytes_of(&vfs.open(path, OpenMode::Read).unwrap())
}

fn entries<V: Vfs>(vfs: &V, dir: &str) -> Vec<DirEntry> {
    let mut entries = vfs.list(dir).unwrap();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    entries
}
