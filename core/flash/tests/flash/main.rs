//! Stores and files on a strict simulated chip. `NOKV_FLASH_FULL=1` runs the power-cut tests at full volume.

mod chip;
mod damage;
mod files;
mod formatting;
mod full;
mod import;
mod limits;
mod model;
mod mounting;
#[path = "../../../../tests/support/kit/src/sample.rs"]
#[expect(clippy::disallowed_types, reason = "it lists the sampled tests in a real file")]
mod sample;
mod space;
mod store;
mod wrapped;
mod wrapper;

use nokv_core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_flash::FlashVfs;

use chip::Chip;

const KIB: usize = 1024;

fn is_full_run() -> bool {
    std::env::var_os("NOKV_FLASH_FULL").is_some()
}

/// A full run is never sampled.
fn sampled<T>(short: T, whole: T) -> T {
    if is_full_run() { whole } else { sample::sampled(short, whole) }
}

/// A chip with all its claims.
fn formatted<const W: usize, const R: usize, const E: usize>(capacity: usize) -> Chip<W, R, E> {
    let chip = Chip::blank(capacity);
    (0..2).for_each(|_| drop(FlashVfs::mount(chip.clone()).unwrap()));
    chip
}

fn put(vfs: &impl Vfs, path: &str, bytes: &[u8]) {
    let file = vfs.create(path).unwrap();
    file.write_at(bytes, 0).unwrap();
    file.sync().unwrap();
}

fn contents(vfs: &impl Vfs, path: &str) -> Vec<u8> {
    let file = vfs.open(path, OpenMode::Read).unwrap();
    let mut bytes = vec![0xee; file.size().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn check_laws<const WRITE: usize, const READ: usize, const ERASE: usize>() {
    nokv_conformance::vfs::check_builtin_vfs(|| {
        let vfs = FlashVfs::mount(Chip::<WRITE, READ, ERASE>::blank(3584 * KIB)).unwrap();
        vfs.create_dir_all("/laws").unwrap();
        (vfs, "/laws".to_owned())
    });
}

#[test]
fn the_vfs_laws_hold() {
    check_laws::<1, 1, 4096>();
    check_laws::<32, 4, 8192>();
}
