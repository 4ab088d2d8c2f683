//! The stated bounds of a store: erases in a call, wear, and the share of a chip that it holds.

use nokv_core::Store;
use nokv_flash::FlashVfs;

use crate::chip::{Chip, Rewrite, Rng, Traffic};
use crate::model::{Change, Model, blank, contents, key, open, write};
use crate::{KIB, is_full_run, sampled};

fn traffic_of<const W: usize, const E: usize>(chip: &Chip<W, 1, E>, work: impl FnOnce()) -> Traffic {
    chip.state().traffic = Traffic::default();
    work();
    chip.state().traffic
}

fn erases_of<const W: usize, const E: usize>(chip: &Chip<W, 1, E>, work: impl FnOnce()) -> u64 {
    traffic_of(chip, work).erased / E.max(4096) as u64
}

#[test]
fn few_keys_wear_little_even_if_each_set_follows_a_reset() {
    check_wake_wear(Rewrite::IsAllowed, 20);
    check_wake_wear(Rewrite::Panics, 1000);
}

fn check_wake_wear(rewrite: Rewrite, erases_max: u64) {
    let (chip, mut rng) = (blank::<4, 1, 4096>(32 * KIB).with_rewrite(rewrite), Rng(1));
    let mut store = open(&chip).unwrap();
    let awake =
        traffic_of(&chip, || (0..5000).for_each(|_| store.set(&key(rng.below(20)), &[1; 24]).unwrap()));
    let waking = erases_of(&chip, || {
        for _ in 0..1000 {
            let mut store = open(&chip).unwrap();
            store.set(&key(rng.below(20)), &[1; 24]).unwrap();
            store.maintain().unwrap();
        }
    });
    println!("20 keys: a set programs {} bytes; 1,000 wakes erase {waking} blocks", awake.programmed / 5000);
    assert!(awake.programmed <= 60 * 5000 && waking <= erases_max);
}

#[test]
fn a_log_that_deletes_its_oldest_record_wears_little_and_scans_quickly() {
    for records_max in sampled(vec![1000], vec![1000, u64::MAX]) {
        let chip = blank::<4, 1, 4096>(256 * KIB);
        let (mut store, mut newest, mut oldest) = (open(&chip).unwrap(), 0u64, 0u64);
        let mut append = |count| {
            for _ in 0..count {
                while newest - oldest == records_max
                    || store.set(&newest.to_be_bytes(), &[1; 24]).is_err_and(|error| error.is_no_space())
                {
                    store.delete(&oldest.to_be_bytes()).unwrap();
                    oldest += 1;
                }
                newest += 1;
            }
        };
        append(8000);
        let erases = erases_of(&chip, || append(10_000));
        let first =
            || assert_eq!(store.scan(b"", None).unwrap().next().unwrap().unwrap().0, oldest.to_be_bytes());
        let read = traffic_of(&chip, first).read;
        println!(
            "a log of {} records: {erases} erases for 10,000 more; {read} bytes read for the oldest",
            newest - oldest
        );
        assert!(erases <= 1200 && read < 20 << 10 && contents(&store).len() as u64 == newest - oldest);
    }
}

#[test]
fn a_set_after_maintain_only_appends() {
    let (chip, mut rng) = (blank::<4, 1, 4096>(256 * KIB), Rng(2));
    let mut store = open(&chip).unwrap();
    for _ in 0..10_000 {
        assert!(erases_of(&chip, || _ = store.maintain().unwrap()) <= 3);
        let traffic = traffic_of(&chip, || store.set(&key(rng.below(2500)), &[1; 24]).unwrap());
        assert_eq!((traffic.programmed, traffic.erased), (48, 0));
    }
    assert!((0..100).any(|_| !store.maintain().unwrap()));
}

#[test]
fn batches_all_over_a_store_erase_little() {
    let (capacity, keys) = if is_full_run() { (2048 * KIB, 20_000) } else { (512 * KIB, 5000) };
    let (chip, mut rng) = (blank::<4, 1, 4096>(capacity), Rng(3));
    let mut store = open(&chip).unwrap();
    let batch = |_| {
        let change: Change = (0..95).map(|_| (key(rng.below(keys)), Some(vec![1; 24]))).collect();
        erases_of(&chip, || write(&mut store, &change).unwrap())
    };
    let most = (0..keys / 25).map(batch).max().unwrap();
    println!("batches of 95 among {keys} keys: at most {most} erases");
    assert!(most <= 8);
}

/// Fills the chip three times, and deletes every second key in between. Returns the lowest share in percent
/// that keys and values had when a set was refused, and the most blocks that one call erased.
fn fill<const W: usize, const E: usize>(
    capacity: usize,
    value_bytes: usize,
    key: fn(usize) -> Vec<u8>,
) -> (usize, u64) {
    let chip = blank::<W, 1, E>(capacity);
    let (mut store, mut model, mut next) = (open(&chip).unwrap(), Model::new(), 0);
    let (mut share, mut most) = (100, 0);
    let mut call = |store: &mut Store<FlashVfs>, change: Change| {
        let mut result = Ok(());
        most = most.max(erases_of(&chip, || result = write(store, &change)));
        result
    };
    for round in 0..3 {
        let error = loop {
            next += 1;
            match call(&mut store, vec![(key(next), Some(vec![round; value_bytes]))]) {
                Ok(()) => model.insert(key(next), vec![round; value_bytes]),
                Err(error) => break error,
            };
        };
        assert!(error.is_no_space(), "{error}");
        share = share.min(100 * model.len() * (key(0).len() + value_bytes) / capacity);
        store = open(&chip).unwrap();
        assert!(contents(&store) == model);
        let keys: Vec<_> = model.keys().cloned().collect();
        let ends = [&keys[0], &keys[keys.len() - 1]];
        call(&mut store, ends.map(|key| (key.clone(), Some(model[key].clone()))).to_vec()).unwrap();
        for key in keys.iter().step_by(keys.len().div_ceil(100)) {
            call(&mut store, vec![(key.clone(), Some(model[key].clone()))]).unwrap();
        }
        for key in keys.iter().step_by(2) {
            call(&mut store, vec![(key.clone(), None)]).unwrap();
            model.remove(key);
        }
    }
    println!(
        "{} KiB, blocks of {E}, units of {W}, {} + {value_bytes} bytes: {share} %, {most} erases",
        capacity / KIB,
        key(0).len()
    );
    (share, most)
}

#[test]
fn every_geometry_reaches_its_capacity_and_a_full_store_accepts_writes_that_add_no_data() {
    let ascending = |number: usize| (number as u64).to_be_bytes().to_vec();
    let long = |number: usize| key(number).repeat(20);
    let mut results = vec![
        (25, fill::<1, 4096>(32 * KIB, 24, key)),
        (25, fill::<256, 4096>(32 * KIB, 256, key)),
        (25, fill::<8, 2048>(128 * KIB, 1024, key)),
        (25, fill::<16, 8192>(64 * KIB, 300, key)),
    ];
    if sampled(false, true) {
        results.extend([
            (50, fill::<4, 4096>(256 * KIB, 24, key)),
            (50, fill::<4, 4096>(256 * KIB, 24, ascending)),
            (40, fill::<4, 4096>(64 * KIB, 24, key)),
            (25, fill::<256, 4096>(256 * KIB, 1280, long)),
            (25, fill::<4, 4096>(256 * KIB, 1000, key)),
            (25, fill::<4, 4096>(256 * KIB, 0, long)),
            (25, fill::<32, { 128 * KIB }>(1024 * KIB, 1280, key)),
        ]);
    }
    if is_full_run() {
        results.push((50, fill::<4, 4096>(1024 * KIB, 24, key)));
        results.push((25, fill::<4, 4096>(4096 * KIB, 1536, key)));
        results.push((25, fill::<1, { 64 * KIB }>(1024 * KIB, 100, key)));
    }
    assert!(
        results.iter().all(|(share_min, (share, erases))| share >= share_min && *erases <= 8),
        "{results:?}"
    );
}

/// Entries of all sizes come and go in a store that is always nearly full.
fn churn<const W: usize, const E: usize>(capacity: usize, seed: u64, resets_often: bool) {
    let (chip, mut rng) = (blank::<W, 1, E>(capacity), Rng(seed));
    let (mut store, mut model, mut refused) = (open(&chip).unwrap(), Model::new(), 0);
    let ram_bytes = (20 * KIB).min(capacity / 8);
    for step in 0..2500 {
        let size = |rng: &mut Rng, max: usize| {
            [max, rng.below(max + 1), rng.below(max / 8)][(seed as usize + rng.below(2)) % 3]
        };
        let (kind, mut change) = (rng.below(8), Change::new());
        for _ in 0..[1, 1, 2][rng.below(3)] {
            let (key_bytes, value_bytes) = (size(&mut rng, ram_bytes / 128), size(&mut rng, ram_bytes / 16));
            let key = rng.bytes(key_bytes);
            change.push(match (kind, model.range(key.clone()..).next()) {
                (0, Some((key, _))) => (key.clone(), None),
                (1..=3, Some((key, old))) => (key.clone(), Some(rng.bytes(old.len()))),
                _ => (key, Some(rng.bytes(value_bytes))),
            });
        }
        let adds = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| {
            value.as_ref().map(Vec::len) > model.get(key).map(Vec::len)
        };
        match write(&mut store, &change) {
            Ok(()) => change.into_iter().for_each(|(key, value)| match value {
                Some(value) => _ = model.insert(key, value),
                None => _ = model.remove(&key),
            }),
            Err(error) => {
                assert!(
                    error.is_no_space() && change.iter().any(adds),
                    "{capacity}, {W}, {seed}, {step}: {error}"
                );
                refused += 1;
            }
        }
        if resets_often && step % 7 == 0 {
            store = open(&chip).unwrap();
        }
        if step % 500 == 499 {
            store = open(&chip).unwrap();
            assert!(contents(&store) == model);
        }
    }
    assert!(refused > 0);
}

#[test]
fn a_full_store_with_mixed_sizes_accepts_writes_that_add_no_data() {
    for seed in 0..if is_full_run() { 12 } else { sampled(1, 3) } {
        churn::<1, 4096>(32 * KIB, seed, false);
        if sampled(false, true) {
            churn::<32, 4096>(64 * KIB, seed, false);
            churn::<4, 4096>(160 * KIB, seed, false);
        }
        churn::<8, 2048>(64 * KIB, seed, true);
    }
}
