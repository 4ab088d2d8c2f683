//! A full chip, wear, and the traffic of a mount.

use nokv_core::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile};
use nokv_flash::FlashVfs;

use crate::chip::{Chip, Rng};
use crate::{KIB, contents, put};

#[test]
fn a_full_chip_refuses_only_growth_and_an_unlink_cures_it() {
    let chip: Chip = Chip::blank(256 * KIB);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    assert_eq!(vfs.free_space("").unwrap(), 240 * KIB as u64);
    vfs.create("log").unwrap().allocate(0, 8 * KIB as u64).unwrap();
    put(&vfs, "big", &vec![1; 232 * KIB]);

    let vfs = FlashVfs::mount(chip).unwrap();
    let big = vfs.open("big", OpenMode::ReadWrite).unwrap();
    assert_eq!(big.write_at(&[2; 100], 232 * KIB as u64 - 50).unwrap_err().kind, IoErrorKind::NoSpace);
    assert!(contents(&vfs, "big") == vec![1; 232 * KIB]);
    big.write_at(&vec![3; 232 * KIB], 0).unwrap();
    vfs.open("log", OpenMode::ReadWrite).unwrap().write_at(&[4; 8 * KIB], 0).unwrap();
    big.sync().unwrap();
    vfs.unlink("big").unwrap();
    assert_eq!(vfs.free_space("").unwrap(), 0, "the file is still open");
    drop(big);
    put(&vfs, "next", &vec![5; 232 * KIB]);
}

fn fill_with_names<const WRITE: usize>() {
    let chip = Chip::<WRITE>::blank(512 * KIB);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    let name = |number: usize| format!("{number:096}");
    let mut count = 0;
    while let Ok(file) = vfs.create(&name(count)) {
        file.write_at(&vec![9; 64.max(WRITE - 1)], 0).unwrap();
        count += 1;
    }
    assert_eq!(vfs.create(&name(count)).err().unwrap().kind, IoErrorKind::NoSpace);
    vfs.sync_dir("").unwrap();
    let vfs = FlashVfs::mount(chip).unwrap();
    assert!(count > 30 && vfs.list("").unwrap().len() == count, "{count}");
    vfs.unlink(&name(0)).unwrap();
    put(&vfs, &name(count), b"fits");
    assert_eq!(vfs.create(&"x".repeat(97)).err().unwrap().kind, IoErrorKind::InvalidInput);
}

#[test]
fn the_largest_checkpoint_fits_the_journal() {
    fill_with_names::<1>();
    fill_with_names::<32>();
    fill_with_names::<256>();
}

/// This geometry has the fewest names for its capacity. A store that ran out of them could not merge, and so
/// not delete.
#[test]
fn the_journal_has_names_for_all_tables_of_a_full_store() {
    let chip = Chip::<256>::blank(4096 * KIB);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    vfs.create_dir_all("db/tables").unwrap();
    (0..64).for_each(|number| put(&vfs, &format!("db/tables/{number:06}.sst"), &[1; 511]));
    assert_eq!(FlashVfs::mount(chip).unwrap().list("db/tables").unwrap().len(), 64);
}

/// Rewrites a file of `hot_bytes` beside 200 KiB that never change.
fn check_wear(hot_bytes: usize, rounds: usize, rounds_per_mount: usize) {
    let chip: Chip = Chip::blank(256 * KIB);
    let mut vfs = FlashVfs::mount(chip.clone()).unwrap();
    let cold = Rng(3).bytes(200 * KIB);
    put(&vfs, "cold", &cold);
    for round in 0..rounds {
        if round % rounds_per_mount == 0 {
            vfs = FlashVfs::mount(chip.clone()).unwrap();
        }
        put(&vfs, "tmp", &vec![round as u8; hot_bytes]);
        vfs.rename("tmp", "hot").unwrap();
        vfs.sync_dir("").unwrap();
    }
    assert!(contents(&vfs, "cold") == cold);
    let state = chip.state();
    println!("mean {} erases, ratio {:.2}", state.erases.iter().sum::<u32>() / 64, state.wear_ratio());
    assert!(state.wear_ratio() <= 1.3, "{:?}", state.erases);
    // The erase of an old header is recorded by the next commit, which a restart may prevent.
    let is_close =
        |(counted, real): (&u32, &u32)| counted <= real && (rounds_per_mount == 1 || real - counted <= 2);
    assert!(vfs.erase_counts().iter().zip(&state.erases).all(is_close), "{:?}", vfs.erase_counts());
}

#[test]
fn wear_is_level_beside_static_data() {
    check_wear(5000, 1500, 1000);
    // Erase counts are stored modulo 256.
    check_wear(100, 20_000, 1000);
}

#[test]
fn wear_is_level_on_a_device_that_restarts_after_every_write() {
    check_wear(10, 3000, 1);
}

#[test]
fn a_mount_reads_little() {
    let chip: Chip = Chip::blank(1024 * KIB);
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    (0..12).for_each(|number| put(&vfs, &format!("{number}"), &vec![number; 64 * KIB]));
    let before = chip.state().traffic.read;
    FlashVfs::mount(chip.clone()).unwrap();
    assert!(chip.state().traffic.read - before < 4 * KIB as u64);
}
