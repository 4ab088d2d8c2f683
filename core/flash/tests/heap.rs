//! The RAM limit bounds the heap of a store and its `FlashVfs`. One test, because the allocator counts all
//! threads.

#[path = "flash/chip.rs"]
#[expect(dead_code, reason = "power cuts are not used here")]
mod chip;
#[path = "../../../tests/engine/tests/budget/counting.rs"]
#[expect(dead_code, reason = "only the peak is used here")]
mod counting;

use nokv_core::store::Batch;
use nokv_core::{ErrorKind, Result, Store};
use nokv_flash::FlashVfs;

use chip::{Chip, Rng};

const KIB: usize = 1024;

/// Writes `keys` keys, reopens the store, and reads them during a scan. Checks the peak, also after an error.
fn run(chip: &Chip, ram_bytes: usize, keys: u64, (key_bytes, value_bytes): (usize, usize)) -> Result<()> {
    let capacity = chip.state().bytes.len() as u64;
    let open = || Store::open(FlashVfs::mount(chip.clone())?, "db", ram_bytes, capacity);
    let (value, key) = (vec![1; value_bytes], |number| Rng(number).bytes(key_bytes));
    let mut batch = Batch::new();
    (0..ram_bytes / 4 / (key_bytes + value_bytes + 24))
        .for_each(|number| _ = batch.set(&key(number as u64), &value));
    let (peak, result) = counting::peak_of(|| {
        let mut store = open()?;
        (0..keys).try_for_each(|number| store.set(&key(number), &value))?;
        (0..10).try_for_each(|_| store.batch(&batch).and(store.maintain()).map(drop))?;
        drop(store);
        let store = open()?;
        store.scan(b"", None)?.try_for_each(|pair| pair.and_then(|(key, _value)| store.get(&key)).map(drop))
    });
    println!("{} KiB, RAM {ram_bytes}, {key_bytes} + {value_bytes} bytes: peak {peak}", capacity >> 10);
    assert!(peak <= ram_bytes);
    result
}

#[test]
fn the_heap_stays_within_the_ram_budget() {
    run(&Chip::blank(256 * KIB), 16 * KIB, 3000, (8, 0)).unwrap();
    run(&Chip::blank(1800 * KIB), 16 * KIB, 800, (128, 1024)).unwrap();
    run(&Chip::blank(4096 * KIB), 24 * KIB, 1200, (192, 1536)).unwrap();
    for (sizes, fits) in [((8, 24), true), ((160, 1280), true), ((1024, 8), false), ((8, 8192), false)] {
        let chip = Chip::blank(1024 * KIB);
        run(&chip, 128 * KIB, 30, sizes).unwrap();
        let result = run(&chip, 16 * KIB, 100, (8, 24));
        assert_eq!(
            result.map_err(|error| error.kind()),
            if fits { Ok(()) } else { Err(ErrorKind::TooLarge) }
        );
        run(&chip, 128 * KIB, 0, sizes).unwrap();
    }
}
