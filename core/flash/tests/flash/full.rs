//! Deletes on a chip that something else has filled.

use nokv_core::Store;
use nokv_core::vfs::{IoErrorKind, Vfs, VfsFile};
use nokv_flash::FlashVfs;

use crate::KIB;
use crate::chip::Chip;
use crate::model::{Change, blank, contents, key, mount, write};
use crate::wrapper::{Mode, Wrapper};

fn open<V: Vfs>(vfs: V, dir: &str) -> Store<V> {
    Store::open(vfs, dir, 20 * KIB, 256 << 10).unwrap()
}

fn fill_with_file(vfs: &FlashVfs, path: &str) {
    let file = vfs.create(path).unwrap();
    let error = (0..).find_map(|at| file.write_at(&[1; KIB], at << 10).err()).unwrap();
    assert_eq!(error.kind, IoErrorKind::NoSpace);
    file.sync().unwrap();
}

const FILLERS: [fn(&FlashVfs); 4] = [
    |vfs| fill_with_file(vfs, "trace"),
    |vfs| fill_with_file(vfs, "db/trace"),
    |vfs| {
        vfs.create("trace").unwrap().allocate(0, vfs.free_space("").unwrap()).unwrap();
        assert!((0..).any(|number| vfs.create(&format!("{number:090}")).is_err()));
        vfs.sync_dir("").unwrap();
    },
    |vfs| {
        let mut other = open(vfs.clone(), "other");
        let batch =
            |number: usize| (0..4).map(|index| (key(4 * number + index), Some(vec![1; 1100]))).collect();
        assert!((0..).any(|number| write(&mut other, &batch(number)).is_err()));
        assert!((1000..).any(|number| other.set(&key(number), &[1; 100]).is_err()));
    },
];

/// Deletes half of the keys in batches, and the others one by one.
fn delete_all(store: &mut Store<impl Vfs>, keys: usize) {
    let deletes: Change = (0..keys).map(|number| (key(number), None)).collect();
    let (first, second) = deletes.split_at(keys / 2);
    first.chunks(150).chain(second.chunks(1)).for_each(|change| write(store, &change.to_vec()).unwrap());
    assert!(contents(store).is_empty());
}

fn check_deletes(mode: Mode, keys: usize) {
    for fill in FILLERS {
        let chip: Chip = blank(256 * KIB);
        let vfs = mount(&chip).unwrap();
        let mut store = open(Wrapper(vfs.clone(), mode), "db");
        (0..keys).for_each(|number| store.set(&key(number), &[1; 24]).unwrap());
        let closed = chip.restarted();
        fill(&vfs);
        delete_all(&mut store, keys);

        fill(&mount(&closed).unwrap());
        delete_all(&mut open(mount(&closed.restarted()).unwrap(), "db"), keys);
        delete_all(&mut open(Wrapper(mount(&closed).unwrap(), mode), "db"), keys);
    }
}

#[test]
fn a_store_deletes_all_keys_on_a_chip_that_others_have_filled() {
    [20, 2000].into_iter().for_each(|keys| check_deletes(Mode::Forwards, keys));
}

#[test]
fn a_store_on_files_deletes_all_keys_on_a_chip_that_others_have_filled() {
    [20, 700, 2000].into_iter().for_each(|keys| check_deletes(Mode::Files, keys));
}

/// Earlier releases left chips in this state.
#[test]
fn a_store_without_its_reserve_deletes_keys_and_refuses_a_batch_cleanly() {
    let chip: Chip = blank(256 * KIB);
    let vfs = mount(&chip).unwrap();
    vfs.create("trace").unwrap().allocate(0, vfs.free_space("").unwrap() - 4096).unwrap();
    let mut store = open(vfs, "db");
    let keys = (0..).find(|number| store.set(&key(*number), &[1; 24]).is_err()).unwrap();
    let mut store = open(mount(&chip).unwrap(), "db");
    assert!(write(&mut store, &vec![(key(0), None), (key(1), None)]).unwrap_err().is_no_space());
    (0..keys).for_each(|number| store.delete(&key(number)).unwrap());
    assert!(keys > 50 && contents(&store).is_empty());
}
