//! A store below `Vfs` wrappers, and its export to files. `tests/engine/tests/store.rs` opens those with `Db`.

use nokv_core::vfs::{IoErrorKind, join};
use nokv_core::{Error, Result, Store, Vfs};
use nokv_flash::{FlashStore, FlashVfs};
use nokv_vfs_mem::FaultFs;

use crate::chip::{Chip, Rng, TEARS};
use crate::model::{Change, Model, blank, contents, key, mount, open, write};
use crate::wrapper::{Mode, Wrapper};
use crate::{KIB, is_full_run, put};

pub fn is_refused<T>(result: Result<T>) -> bool {
    matches!(result, Err(Error::Io { source, .. }) if source.kind == IoErrorKind::FlashStore)
}

fn open_wrapped(chip: &Chip, mode: Mode) -> Result<Store<Wrapper<FlashVfs>>> {
    let capacity = chip.state().bytes.len() as u64;
    Store::open(Wrapper(mount(chip)?, mode), "db", 20 * KIB, capacity)
}

/// A store with so many keys, or as many as fit.
fn with_keys(keys: usize) -> (Chip, Model) {
    let chip = blank(128 * KIB);
    let mut store = open(&chip).unwrap();
    let pairs = (0..keys).map(|number| (key(number), vec![number as u8; 100]));
    (chip, pairs.take_while(|(key, value)| store.set(key, value).is_ok()).collect())
}

#[test]
fn a_forwarding_wrapper_gives_the_same_results_and_the_same_image() {
    let (chips, mut rng, mut refused) = ([blank(160 * KIB), blank(160 * KIB)], Rng(1), 0);
    for _ in 0..8 {
        let (mut direct, mut wrapped) =
            (open(&chips[0]).unwrap(), open_wrapped(&chips[1], Mode::Forwards).unwrap());
        for _ in 0..60 {
            let count = rng.below(3);
            let operation = |_| {
                let (number, len) = (rng.below(400), rng.below(3) * rng.below(640));
                (key(number).repeat(number % 21), (rng.below(6) > 0).then(|| rng.bytes(len)))
            };
            let change: Change = (0..=count).map(operation).collect();
            let written = write(&mut wrapped, &change).inspect_err(|_| refused += 1);
            assert_eq!(written, write(&mut direct, &change));
            let (start, end) = (&change[0].0, Some(&change[count].0[..]));
            assert_eq!(wrapped.get(start), direct.get(start));
            assert!(wrapped.scan(start, end).unwrap().eq(direct.scan(start, end).unwrap()));
        }
        assert!(wrapped.maintain() == direct.maintain() && !wrapped.writes_files());
    }
    assert!(refused > 0 && chips[0].state().bytes == chips[1].state().bytes);
}

#[test]
fn a_wrapper_reads_the_golden_images_without_changing_them() {
    for image in [
        &include_bytes!("v2.img")[..],
        include_bytes!("../../../../tests/compat/golden/flash/firmware-256k.img"),
    ] {
        let chip = Chip::with_image(image.to_vec());
        assert!(contents(&open_wrapped(&chip, Mode::Forwards).unwrap()) == contents(&open(&chip).unwrap()));
        assert!(chip.state().bytes == image);
    }
}

#[test]
fn an_encrypting_wrapper_stores_no_plaintext() {
    let chip = blank(128 * KIB);
    open_wrapped(&chip, Mode::Encrypts).unwrap().set(b"key", b"secret").unwrap();
    for mode in [Mode::Encrypts, Mode::EncryptsAndForgets] {
        let mut store = open_wrapped(&chip, mode).unwrap();
        assert!(store.writes_files() && store.get(b"key").unwrap().unwrap() == b"secret");
        store.set(b"other", b"secret").unwrap();
        assert!(!chip.state().bytes.windows(6).any(|bytes| bytes == b"secret"));
    }
}

#[test]
fn a_wrapper_that_does_not_forward_is_refused_and_changes_nothing() {
    let beside_a_file = with_keys(10).0;
    put(&mount(&beside_a_file).unwrap(), "db/mine", b"calibration");
    for chip in [with_keys(10).0, beside_a_file] {
        let before = chip.state().bytes.clone();
        for mode in [Mode::Forgets, Mode::Files, Mode::Encrypts, Mode::EncryptsAndForgets] {
            assert!(is_refused(open_wrapped(&chip, mode)));
        }
        assert!(chip.state().bytes == before);
    }

    let chip = blank(128 * KIB);
    let before = chip.state().bytes.clone();
    let error = open_wrapped(&chip, Mode::Forgets).err().unwrap();
    assert!(error.to_string().contains("must forward Vfs::store_medium"), "{error}");
    assert!(chip.state().bytes == before);
}

#[test]
fn files_are_refused_once_their_import_has_begun() {
    let image = include_bytes!("../../../../tests/compat/golden/flash/firmware-256k.img");
    let chip = Chip::with_image(image.to_vec());
    let model = contents(&open_wrapped(&chip, Mode::Forgets).unwrap());
    assert!(open(&chip).unwrap().maintain().unwrap());
    assert!(is_refused(open_wrapped(&chip, Mode::Forgets)));
    assert!(contents(&open_wrapped(&chip, Mode::Forwards).unwrap()) == model);
}

#[test]
fn fault_fs_opens_the_same_store() {
    let (chip, model) = with_keys(10);
    let store = Store::open(FaultFs::new(mount(&chip).unwrap()), "db", 20 * KIB, 128 << 10).unwrap();
    assert!(!store.writes_files() && contents(&store) == model);
}

#[test]
fn a_second_open_through_a_wrapper_is_locked_out() {
    let vfs = Wrapper(mount(&with_keys(1).0).unwrap(), Mode::Forwards);
    let open = || Store::open(vfs.clone(), "db", 20 * KIB, 128 << 10);
    let first = open().unwrap();
    assert!(matches!(open(), Err(Error::Locked { .. })));
    drop(first);
    open().unwrap();
}

const STAGING: &str = "db/.nokv-export";

/// A chip on which an earlier release has done the first step of an export in place.
fn with_staged_export() -> (Chip, Model) {
    let (chip, model) = with_keys(100);
    let vfs = mount(&chip).unwrap();
    Store::open(vfs.clone(), "db", 20 * KIB, 128 << 10).unwrap().export(&vfs, STAGING).unwrap();
    vfs.unlink(&join(STAGING, "LOCK")).unwrap();
    vfs.sync_dir("").unwrap();
    (chip, model)
}

#[test]
fn an_export_in_place_that_was_only_staged_is_removed() {
    let (chip, model) = with_staged_export();
    assert!(is_refused(open_wrapped(&chip, Mode::Files)));
    assert!(contents(&open(&chip).unwrap()) == model);
    // It would refuse a chip that still has a journal.
    assert!(FlashStore::mount(chip, 20 * KIB).unwrap().scan(b"", None).map(Result::unwrap).eq(model));
}

#[test]
fn an_export_in_place_that_has_moved_its_files_is_finished_through_power_cuts() {
    let (original, model) = with_staged_export();
    let vfs = mount(&original).unwrap();
    for dir in ["wal", "tables", ""] {
        let (from, to) = (join(STAGING, dir), join("db", dir));
        vfs.create_dir_all(&to).unwrap();
        for file in vfs.list(&from).unwrap().iter().filter(|entry| !entry.is_dir) {
            vfs.rename(&join(&from, &file.name), &join(&to, &file.name)).unwrap();
        }
    }
    vfs.sync_dir("").unwrap();

    for cut in 0.. {
        let chip = original.restarted();
        chip.state().cut = Some((cut / if is_full_run() { TEARS } else { 3 }, cut % TEARS));
        if open_wrapped(&chip, Mode::Forgets).is_ok() {
            return assert!(cut > 10, "{cut}");
        }
        assert!(chip.state().is_off);
        for modes in [&[Mode::Forwards][..], &[Mode::Forgets, Mode::Forwards]] {
            let (chip, mut model) = (chip.restarted(), model.clone());
            for mode in modes {
                open_wrapped(&chip, *mode).unwrap().delete(&model.pop_first().unwrap().0).unwrap();
            }
            assert!(contents(&open(&chip).unwrap()) == model, "cut {cut}");
        }
    }
}

#[test]
fn an_export_without_space_keeps_the_store() {
    let (chip, model) = with_keys(500);
    let vfs = mount(&chip).unwrap();
    let store = Store::open(vfs.clone(), "db", 20 * KIB, 128 << 10).unwrap();
    assert!(store.export(&vfs, "copy").unwrap_err().is_no_space());
    assert!(contents(&open(&chip.restarted()).unwrap()) == model);
}
