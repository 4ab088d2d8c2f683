//! Stores of flash format 1, which are files: they are read as they are, and imported by the first write.

use nokv_core::vfs::IoErrorKind;
use nokv_core::{Error, Store, Vfs};
use nokv_flash::{FlashStore, FlashVfs};

use crate::chip::{Chip, Rng, TEARS};
use crate::model::{Model, blank, contents, key, open};
use crate::wrapped::is_refused;
use crate::wrapper::{Mode, Wrapper};
use crate::{KIB, is_full_run, put};

/// What the firmware of commit adea1254 left on its chip.
const FIRMWARE: &[u8] = include_bytes!("../../../../tests/compat/golden/flash/firmware-256k.img");

fn open_files<const W: usize, const E: usize>(chip: &Chip<W, 1, E>) -> Store<Wrapper<FlashVfs>> {
    let capacity = chip.state().bytes.len() as u64;
    Store::open(Wrapper(FlashVfs::mount(chip.clone()).unwrap(), Mode::Files), "db", 20 * KIB, capacity)
        .unwrap()
}

fn firmware() -> (Chip, Model) {
    let chip = Chip::with_image(FIRMWARE.to_vec());
    let model = contents(&open_files(&chip));
    assert_eq!(model.len(), 2622);
    (chip, model)
}

#[test]
fn reads_change_nothing_and_maintain_imports_in_slices() {
    let (chip, model) = firmware();
    let mut store = open(&chip).unwrap();
    assert!(contents(&store) == model && chip.state().bytes == FIRMWARE);
    for step in 0.. {
        let erased = chip.state().traffic.erased;
        let is_done = !store.maintain().unwrap();
        assert!(chip.state().traffic.erased - erased <= 8 * 4096 && step < 100);
        assert!(model.iter().step_by(97).all(|(key, value)| store.get(key).unwrap().as_ref() == Some(value)));
        if is_done {
            break;
        }
    }
    // It would refuse a chip that still has a journal.
    let store = FlashStore::mount(chip, 20 * KIB).unwrap();
    assert!(store.scan(b"", None).map(Result::unwrap).eq(model));
}

#[test]
fn an_import_resumes_after_power_cuts() {
    for seed in 0..if is_full_run() { 100 } else { 4 } {
        let ((mut chip, model), mut rng) = (firmware(), Rng(seed));
        if seed % 2 == 1 {
            put(&FlashVfs::mount(chip.clone()).unwrap(), "db/mine", &[7; 100]);
        }
        for cuts in 0.. {
            chip.state().cut = Some((rng.below(90) >> rng.below(3), rng.below(TEARS)));
            let written = open(&chip).and_then(|mut store| {
                assert!(contents(&store) == model, "seed {seed}, cut {cuts}");
                store.delete(b"absent")
            });
            assert!(written.is_ok() || (chip.state().is_off && cuts < 300), "seed {seed}: {written:?}");
            chip = chip.restarted();
            if written.is_ok() {
                break;
            }
        }
        assert!(contents(&open(&chip).unwrap()) == model);
        let vfs = FlashVfs::mount(chip).unwrap();
        assert!(
            vfs.size("db/CURRENT").is_err()
                && (seed % 2 == 0 || crate::contents(&vfs, "db/mine") == [7; 100])
        );
    }
}

/// Fills a store of format 1, and imports it through power cuts.
fn import_when_full<const W: usize, const E: usize>(
    capacity: usize,
    value_bytes: usize,
    key: fn(usize) -> Vec<u8>,
) {
    let (mut chip, mut rng) = (blank::<W, 1, E>(capacity), Rng(value_bytes as u64));
    let mut old = open_files(&chip);
    let count =
        (0..).find(|number| old.set(&key(*number), &vec![*number as u8; value_bytes]).is_err()).unwrap();
    let mut model = contents(&old);
    assert_eq!(model.len(), count);
    let first = model.pop_first().unwrap().0;
    for cuts in 0.. {
        chip.state().cut = (cuts < 20).then(|| (rng.below(E / 64) >> rng.below(3), rng.below(TEARS)));
        let written = open(&chip).and_then(|mut store| store.delete(&first));
        assert!(written.is_ok() || chip.state().is_off, "{capacity}, {E}, {value_bytes}: {written:?}");
        chip = chip.restarted();
        if written.is_ok() {
            break;
        }
    }
    assert!(contents(&open(&chip).unwrap()) == model);
}

#[test]
fn a_full_store_is_imported() {
    let capacity = if is_full_run() { 1024 * KIB } else { 192 * KIB };
    import_when_full::<4, 4096>(capacity, 24, key);
    import_when_full::<4, 4096>(capacity, 4, |number| format!("{number:0100}").into_bytes());
    import_when_full::<4, 4096>(capacity, 1030, key);
    import_when_full::<256, 4096>(capacity, 1280, key);
}

#[test]
fn the_smallest_full_stores_are_imported() {
    for value_bytes in [0, 24, 1024] {
        import_when_full::<1, 4096>(128 * KIB, value_bytes, key);
        import_when_full::<256, 4096>(128 * KIB, value_bytes, key);
        import_when_full::<16, 8192>(256 * KIB, value_bytes, key);
    }
    import_when_full::<1, { 64 * KIB }>(2048 * KIB, 1000, key);
}

#[test]
fn a_database_on_files_and_a_store_exclude_each_other() {
    let (chip, _) = firmware();
    let vfs = FlashVfs::mount(chip).unwrap();
    let on_files = || Store::open(Wrapper(vfs.clone(), Mode::Files), "db", 20 * KIB, 256 << 10);
    let raw = || Store::open(vfs.clone(), "db", 20 * KIB, 256 << 10);
    let old = on_files().unwrap();
    assert!(matches!(raw(), Err(Error::Locked { .. })));
    drop(old);
    let mut store = raw().unwrap();
    assert!(matches!(on_files(), Err(Error::Locked { .. })));
    store.set(b"new", b"1").unwrap();
    assert!(is_refused(on_files()));
    drop(store);
    assert!(is_refused(on_files()));
    assert_eq!(raw().unwrap().get(b"new").unwrap().unwrap(), b"1");
}

#[test]
fn files_can_still_be_created_in_the_directory_of_a_store() {
    let chip: Chip = blank(128 * KIB);
    open(&chip).unwrap().set(b"a", b"b").unwrap();
    let vfs = FlashVfs::mount(chip.clone()).unwrap();
    put(&vfs, "db/mine", b"calibration");
    assert_eq!(vfs.create("other/mine").err().unwrap().kind, IoErrorKind::NotFound);
    assert_eq!(contents(&open(&chip).unwrap()).len(), 1);
}

#[test]
fn a_damaged_table_stops_the_import_but_not_the_reads_of_other_keys() {
    let (chip, model) = firmware();
    let value = model.values().nth(2000).unwrap();
    let places: Vec<_> = (0..FIRMWARE.len()).filter(|at| FIRMWARE[*at..].starts_with(value)).collect();
    places.iter().for_each(|at| chip.state().bytes[*at] ^= 1);
    assert!(open(&chip).unwrap().set(b"a", b"b").unwrap_err().is_corrupt());
    let store = open(&chip).unwrap();
    assert!(
        model
            .iter()
            .filter(|(key, value)| store.get(key).is_ok_and(|found| found.as_ref() == Some(value)))
            .count()
            > 2400
    );
}
