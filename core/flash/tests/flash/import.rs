//! Stores of flash format 1, which are files: they are read as they are, and imported by the first write.

use nokv_core::vfs::{Capabilities, DirEntry, IoResult, OpenMode};
use nokv_core::{Store, Vfs};
use nokv_flash::{FlashFile, FlashLock, FlashStore, FlashVfs};

use crate::chip::{Chip, Rng, TEARS};
use crate::model::{Model, blank, contents, key, open};
use crate::{KIB, is_full_run, put};

/// What the firmware of commit adea1254 left on its chip.
const FIRMWARE: &[u8] = include_bytes!("../../../../tests/golden/flash/firmware-256k.img");

/// Only the files of a chip, so that a store writes format 1.
#[derive(Clone)]
struct Files(FlashVfs);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result { self.0.$name($($argument),*) })*
    };
}

impl Vfs for Files {
    type File = FlashFile;
    type Lock = FlashLock;

    forward! {
        capabilities() -> Capabilities;
        create(path: &str) -> IoResult<FlashFile>;
        open(path: &str, mode: OpenMode) -> IoResult<FlashFile>;
        create_dir_all(path: &str) -> IoResult<()>;
        rename(from: &str, to: &str) -> IoResult<()>;
        rename_noreplace(from: &str, to: &str) -> IoResult<()>;
        link(from: &str, to: &str) -> IoResult<()>;
        unlink(path: &str) -> IoResult<()>;
        list(dir: &str) -> IoResult<Vec<DirEntry>>;
        size(path: &str) -> IoResult<u64>;
        sync_dir(dir: &str) -> IoResult<()>;
        lock(path: &str) -> IoResult<FlashLock>;
        free_space(dir: &str) -> IoResult<u64>;
        allocation_bytes() -> u64;
    }
}

fn open_files<const W: usize>(chip: &Chip<W>) -> Store<Files> {
    let capacity = chip.state().bytes.len() as u64;
    Store::open(Files(FlashVfs::mount(chip.clone()).unwrap()), "db", 20 * KIB, capacity).unwrap()
}

fn firmware() -> (Chip, Model) {
    let chip = Chip::with_image(FIRMWARE.to_vec());
    chip.state().forgives_traceless = true;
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
fn an_import_goes_on_through_power_cuts() {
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

fn import_when_full<const W: usize>(capacity: usize, value_bytes: usize, key: fn(usize) -> Vec<u8>) {
    let chip = blank::<W, 1, 4096>(capacity);
    let mut old = open_files(&chip);
    let count =
        (0..).find(|number| old.set(&key(*number), &vec![*number as u8; value_bytes]).is_err()).unwrap();
    let (mut model, mut store) = (contents(&old), open(&chip).unwrap());
    store.delete(&model.pop_first().unwrap().0).unwrap();
    assert!(model.len() == count - 1 && contents(&open(&chip).unwrap()) == model);
}

#[test]
fn a_full_store_is_imported() {
    let capacity = if is_full_run() { 1024 * KIB } else { 192 * KIB };
    import_when_full::<4>(capacity, 24, key);
    import_when_full::<4>(capacity, 4, |number| format!("{number:0100}").into_bytes());
    import_when_full::<4>(capacity, 1030, key);
    import_when_full::<256>(capacity, 1280, key);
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
