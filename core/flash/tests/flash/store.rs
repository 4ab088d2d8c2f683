//! `Store` on the chip: a power cut at every program and erase, a full chip, and wear.

use std::collections::BTreeMap;

use nokv_core::store::Batch;
use nokv_core::{Result, Store, Vfs};
use nokv_flash::FlashVfs;

use crate::chip::{Chip, Rng, TEARS};
use crate::{KIB, is_full_run};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
/// Keys with their new values; `None` deletes.
type Change = Vec<(Vec<u8>, Option<Vec<u8>>)>;

fn open<const W: usize, const R: usize, const E: usize>(chip: &Chip<W, R, E>) -> Result<Store<FlashVfs>> {
    let capacity = chip.state().bytes.len() as u64;
    let ram_bytes = (12 * capacity.isqrt() as usize).max(20 * KIB);
    Store::open(FlashVfs::mount(chip.clone())?, "db", ram_bytes, capacity)
}

/// Eight bytes, in another order than their numbers.
fn key(number: usize) -> Vec<u8> {
    (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec()
}

fn write(store: &mut Store<FlashVfs>, change: &Change) -> Result<()> {
    let mut batch = Batch::new();
    for (key, value) in change {
        match value {
            Some(value) => batch.set(key, value),
            None => batch.delete(key),
        };
    }
    store.batch(&batch)
}

fn changed(model: &Model, change: &Change) -> Model {
    let mut model = model.clone();
    for (key, value) in change {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
    model
}

fn contents(store: &Store<FlashVfs>) -> Model {
    store.scan(b"", None).unwrap().map(Result::unwrap).collect()
}

/// Restarts after a power cut between the states `before` and `after`, and cuts the power again during the recovery.
fn check_recovery<const W: usize, const R: usize, const E: usize>(
    cut: &Chip<W, R, E>,
    [before, after]: [&Model; 2],
    rng: &mut Rng,
) {
    let chip = cut.restarted();
    chip.state().cut = Some((rng.below(40) >> rng.below(3), rng.below(TEARS)));
    let second_cut = open(&chip).and_then(|mut store| store.delete(b"absent"));
    assert!(second_cut.is_ok() || chip.state().is_off, "{second_cut:?}");

    let chip = chip.restarted();
    let mut store = open(&chip).unwrap();
    let mut found = contents(&store);
    assert!(found == *before || found == *after, "an acknowledged write is lost, or a batch is torn");
    // After the next write, unstable bits must no longer matter.
    let first = found.pop_first().map_or_else(Vec::new, |(key, _)| key);
    store.delete(&first).unwrap();
    assert!(contents(&open(&chip).unwrap()) == found, "the recovered state changed");
}

/// Runs a workload, with a restart after every 100 batches. Each program and erase is also torn in every way, on a copy of
/// the chip. Returns the chip, and the number of batches for which it had no space.
fn cut_everywhere<const W: usize, const R: usize, const E: usize>(
    capacity: usize,
    batches: usize,
    workload: &mut dyn FnMut(usize, &Model, &mut Rng) -> Change,
) -> (Chip<W, R, E>, usize) {
    let (chip, behind) = (Chip::<W, R, E>::blank(capacity), Chip::<W, R, E>::blank(capacity));
    let (mut store, mut model, mut data, mut rng) = (None, Model::new(), Rng(1), Rng(2));
    let (mut operations, mut cuts, mut refused) = (0, 0, 0);
    for number in 0..batches {
        chip.state().trace = Some(Vec::new());
        if number % 100 == 0 {
            store = None;
        }
        let change = workload(number, &model, &mut data);
        let after = match write(store.get_or_insert_with(|| open(&chip).unwrap()), &change) {
            Ok(()) => changed(&model, &change),
            Err(error) => {
                assert!(error.is_no_space() && change.iter().any(|(_, value)| value.is_some()), "{error}");
                refused += 1;
                model.clone()
            }
        };
        let trace = chip.state().trace.take().unwrap();
        for operation in trace {
            for tear in 0..TEARS {
                if is_full_run() || rng.below(100) == 0 {
                    let cut = behind.restarted();
                    cut.state().cut = Some((0, tear));
                    cut.state().rng = Rng(cuts);
                    cut.state().run(&operation).unwrap_err();
                    check_recovery(&cut, [&model, &after], &mut rng);
                    cuts += 1;
                }
            }
            behind.state().run(&operation).unwrap();
            operations += 1;
        }
        model = after;
    }
    assert!(cuts > 100 && contents(&open(&chip).unwrap()) == model);
    println!("{batches} batches, {operations} programs and erases, {cuts} power cuts");
    (chip, refused)
}

#[test]
fn power_cuts_while_a_few_counters_are_updated() {
    let count = &mut |number: usize, _: &Model, rng: &mut Rng| {
        vec![(key(rng.below(20)), Some((number as u64).to_le_bytes().to_vec()))]
    };
    assert_eq!(cut_everywhere::<4, 1, 4096>(128 * KIB, 1200, count).1, 0);
}

#[test]
fn power_cuts_during_random_batches_and_merges() {
    let operation = |rng: &mut Rng| {
        let len = rng.below(1000);
        (key(rng.below(150)), (rng.below(5) > 0).then(|| rng.bytes(len)))
    };
    let batch = &mut |_, _: &Model, rng: &mut Rng| (0..=rng.below(3)).map(|_| operation(rng)).collect();
    let (chip, refused) = cut_everywhere::<8, 8, 2048>(256 * KIB, 250, batch);
    let tables = FlashVfs::mount(chip).unwrap().list("db/tables").unwrap();
    assert!(refused == 0 && tables.iter().filter(|table| table.size > 16 << 10).count() > 1, "{tables:?}");
}

#[test]
fn power_cuts_while_the_chip_fills_and_is_emptied() {
    let queue = &mut |number: usize, model: &Model, rng: &mut Rng| match model.keys().next() {
        Some(oldest) if number % 150 >= 100 => vec![(oldest.clone(), None)],
        _ => vec![((number as u64).to_be_bytes().to_vec(), Some(rng.bytes(500)))],
    };
    let (_, refused) = cut_everywhere::<32, 4, 4096>(128 * KIB, 400, queue);
    assert!((10..200).contains(&refused), "{refused}");
}

/// Fills the chip three times, and returns the number of keys that fitted at first.
fn fill_and_cure<const W: usize, const E: usize>(capacity: usize, value_bytes: usize) -> usize {
    let chip = Chip::<W, 1, E>::blank(capacity);
    let (mut store, mut model, mut next, mut fitted) = (open(&chip).unwrap(), Model::new(), 0, Vec::new());
    for round in 0..3 {
        let error = loop {
            next += 1;
            match store.set(&key(next), &vec![round; value_bytes]) {
                Ok(()) => model.insert(key(next), vec![round; value_bytes]),
                Err(error) => break error,
            };
        };
        assert!(error.is_no_space(), "{error}");
        fitted.push(model.len());
        store = open(&chip).unwrap();
        assert!(contents(&store) == model);
        for key in model.keys().step_by(2).cloned().collect::<Vec<_>>() {
            store.delete(&key).unwrap();
            model.remove(&key);
        }
    }
    println!("{capacity} bytes in blocks of {E}: {fitted:?} values of {value_bytes} bytes fit");
    assert!(fitted[0] > 0 && fitted.iter().all(|count| *count >= fitted[0] / 4 * 3), "{fitted:?}");
    fitted[0]
}

#[test]
fn a_full_chip_is_an_error_that_deletes_cure() {
    assert!(fill_and_cure::<4, 4096>(256 * KIB, 24) > 3000);
    fill_and_cure::<256, 4096>(256 * KIB, 300);
    fill_and_cure::<16, 8192>(256 * KIB, 300);
    fill_and_cure::<32, { 32 * KIB }>(1024 * KIB, 1000);
    fill_and_cure::<1, { 64 * KIB }>(2048 * KIB, 1000);
    if is_full_run() {
        assert!(fill_and_cure::<4, 4096>(1024 * KIB, 24) > 20_000);
    }
}

/// Sets `keys` keys, and then updates the `hot` ones, whose keys are adjacent, until the mean block was erased 40 times.
fn check_wear(capacity: usize, keys: usize, hot: usize) {
    let chip: Chip = Chip::blank(capacity);
    let (mut store, mut rng) = (open(&chip).unwrap(), Rng(4));
    (0..keys).for_each(|number| store.set(&(number as u64).to_be_bytes(), &[0; 24]).unwrap());
    while chip.state().traffic.erased < 40 * capacity as u64 {
        for _ in 0..1000 {
            store.set(&(rng.below(hot) as u64).to_be_bytes(), &[rng.byte(); 24]).unwrap();
        }
        store = open(&chip).unwrap();
    }
    let state = chip.state();
    println!("{capacity} bytes, {hot} of {keys} keys change: wear ratio {:.2}", state.wear_ratio());
    assert!(state.wear_ratio() <= 1.3, "{:?}", state.erases);
}

#[test]
fn wear_is_level_with_and_without_cold_keys() {
    let (capacity, keys) = if is_full_run() { (1024 * KIB, 10_000) } else { (256 * KIB, 2500) };
    check_wear(capacity, keys, keys);
    check_wear(capacity, keys, 10);
}
