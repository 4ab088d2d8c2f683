//! `Store` on the chip: a power cut at every program and erase, repeated cuts, and wear.

use nokv_core::{Error, Store};
use nokv_flash::{FlashStore, FlashVfs, MountError};

use crate::chip::{BLANK, Chip, Rewrite, Rng, TEARS};
use crate::model::{Change, Model, blank, changed, contents, key, mount, open, write};
use crate::{KIB, is_full_run, put, sampled};

/// Restarts after a power cut between the states `before` and `after`, and cuts the power again during the
/// recovery.
fn check_recovery<const W: usize, const R: usize, const E: usize>(
    cut: &Chip<W, R, E>,
    [before, after]: [&Model; 2],
    rng: &mut Rng,
) {
    let chip = cut.restarted();
    chip.state().cut = Some((rng.below(20) >> rng.below(3), rng.below(TEARS)));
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

/// Runs a workload, with a restart after every 100 batches. Each program and erase is also torn in every way,
/// on a copy of the chip. Returns the chip, and the number of batches for which it had no space.
fn cut_everywhere<const W: usize, const R: usize, const E: usize>(
    capacity: usize,
    batches: usize,
    workload: &mut dyn FnMut(usize, &Model, &mut Rng) -> Change,
) -> (Chip<W, R, E>, usize) {
    let chip = blank::<W, R, E>(capacity);
    let behind = chip.restarted();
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
                if is_full_run() || rng.below(50) == 0 {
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
fn a_store_survives_power_cuts_while_a_few_counters_are_updated() {
    let count = &mut |number: usize, _: &Model, rng: &mut Rng| {
        vec![(key(rng.below(20)), Some((number as u64).to_le_bytes().to_vec()))]
    };
    assert_eq!(cut_everywhere::<4, 1, 4096>(32 * KIB, 1200, count).1, 0);
}

#[test]
fn a_store_survives_power_cuts_during_random_batches_and_merges() {
    let operation = |rng: &mut Rng| {
        let len = rng.below(1000);
        (key(rng.below(150)), (rng.below(5) > 0).then(|| rng.bytes(len)))
    };
    let batch = &mut |_, _: &Model, rng: &mut Rng| (0..=rng.below(3)).map(|_| operation(rng)).collect();
    let (chip, refused) = cut_everywhere::<8, 8, 2048>(256 * KIB, 250, batch);
    assert!(refused == 0 && chip.state().traffic.erased > 256 * KIB as u64);
}

#[test]
fn a_store_survives_power_cuts_while_the_chip_fills_and_is_emptied() {
    let queue = &mut |number: usize, model: &Model, rng: &mut Rng| match model.keys().next() {
        Some(oldest) if number % 150 >= 100 => vec![(oldest.clone(), None)],
        _ => vec![((number as u64).to_be_bytes().to_vec(), Some(rng.bytes(400)))],
    };
    let (_, refused) = cut_everywhere::<32, 4, 4096>(64 * KIB, 400, queue);
    assert!((10..200).contains(&refused), "{refused}");
}

/// Cuts the power again and again, mostly within the rewrite that the cut before has interrupted.
fn survive_repeated_cuts<const W: usize, const R: usize, const E: usize>(
    capacity: usize,
    ram_bytes: usize,
    has_files: bool,
) {
    for seed in 0..if is_full_run() { 20 } else { 2 } {
        let rewrite = [Rewrite::Panics, Rewrite::IsAllowed][seed as usize % 2];
        let (chip, mut rng, mut acknowledged) =
            (blank::<W, R, E>(capacity).with_rewrite(rewrite), Rng(seed), 0);
        if has_files {
            put(&FlashVfs::mount(chip.clone()).unwrap(), "file", &[7; 5000]);
        }
        let value_bytes = ram_bytes.min(capacity / 8) / 16;
        // The last acknowledged state, and those of the batches that were interrupted since.
        let mut allowed = vec![Model::new()];
        for cut in 0..sampled(60, 300) {
            let operations = [3, 10, 30, 300][rng.below(4)];
            chip.state().is_off = false;
            chip.state().cut = Some((rng.below(operations), rng.below(TEARS)));
            let opened = mount(&chip).map_err(Error::from);
            let mut store = match opened.and_then(|vfs| Store::open(vfs, "db", ram_bytes, capacity as u64)) {
                Err(_) if chip.state().is_off => continue,
                opened => opened.unwrap_or_else(|error| panic!("seed {seed}, cut {cut}: {error}")),
            };
            let mut model = contents(&store);
            assert!(allowed.contains(&model), "seed {seed}, cut {cut}");
            // An open settles the outcome.
            allowed = vec![model.clone()];
            while !chip.state().is_off {
                let (count, keys) = ([1, 1, 3][rng.below(3)], 3 * capacity / value_bytes);
                let operation = |_| {
                    let len = rng.below(value_bytes + 1);
                    (key(rng.below(keys)), (rng.below(4) > 0).then(|| rng.bytes(len)))
                };
                let change: Change = (0..count).map(operation).collect();
                match write(&mut store, &change) {
                    Ok(()) => (model, acknowledged) = (changed(&model, &change), acknowledged + 1),
                    Err(_) if chip.state().is_off => {
                        allowed = vec![changed(&model, &change)];
                        break;
                    }
                    Err(error) => {
                        assert!(error.is_no_space() && change.iter().any(|op| op.1.is_some()), "{error}")
                    }
                }
                if rng.below(10) == 0 {
                    assert!(store.maintain().is_ok() || chip.state().is_off);
                }
            }
            allowed.push(model);
        }
        assert!(acknowledged > sampled(5, 100) && chip.state().odd_buffers == 0, "{acknowledged}");
        if has_files {
            assert!(crate::contents(&FlashVfs::mount(chip.restarted()).unwrap(), "file") == [7; 5000]);
        }
    }
}

#[test]
fn a_store_survives_repeated_power_cuts_on_small_chips() {
    survive_repeated_cuts::<1, 1, 4096>(32 * KIB, 16 * KIB, false);
    survive_repeated_cuts::<8, 8, 2048>(64 * KIB, 16 * KIB, false);
    survive_repeated_cuts::<256, 1, 4096>(128 * KIB, 16 * KIB, false);
}

/// Cuts each operation of a boot three times in a row without a trace, from a blank chip up to a full one.
fn survive_blank_tears<const W: usize>() {
    for (rewrite, has_files) in [
        (Rewrite::Panics, false),
        (Rewrite::Panics, true),
        (Rewrite::IsRefused, true),
        (Rewrite::Spoils, false),
    ] {
        let (chip, mut model) = (Chip::<W>::blank(64 * KIB).with_rewrite(rewrite), Model::new());
        for round in 0..4 {
            let change: Change =
                (0..=round % 2).map(|number| (key(number), Some(vec![round as u8; 200]))).collect();
            let after = changed(&model, &change);
            for cut in 0.. {
                chip.state().cut = Some((cut / 3, BLANK));
                let boot = open(&chip).and_then(|mut store| {
                    assert!([&model, &after].contains(&&contents(&store)), "{W}, round {round}, cut {cut}");
                    write(&mut store, &change)
                });
                if boot.is_ok() {
                    break;
                }
                assert!(
                    std::mem::take(&mut chip.state().is_off) && cut < 600,
                    "{W}, round {round}: {boot:?}"
                );
            }
            (chip.state().cut, model) = (None, after);
            if round == 0 && has_files {
                put(&mount(&chip).unwrap(), "file", &[7; 100]);
            }
            let mut store = open(&chip).unwrap();
            if round == 1 {
                let added = (2..).map(key).take_while(|key| store.set(key, &[1; 200]).is_ok());
                model.extend(added.map(|key| (key, vec![1; 200])));
            }
            assert!(contents(&store) == model);
        }
    }
}

#[test]
fn torn_words_that_read_as_blank_are_not_programmed_again() {
    survive_blank_tears::<4>();
    if sampled(true, false) {
        return;
    }
    survive_blank_tears::<1>();
    survive_blank_tears::<2>();
    survive_blank_tears::<8>();
    survive_blank_tears::<16>();
    survive_blank_tears::<32>();
    survive_blank_tears::<64>();
    survive_blank_tears::<128>();
    survive_blank_tears::<256>();
}

#[test]
fn repeated_power_cuts_with_the_other_write_sizes_lose_nothing() {
    survive_repeated_cuts::<2, 1, 4096>(64 * KIB, 16 * KIB, true);
    survive_repeated_cuts::<32, 1, 4096>(64 * KIB, 16 * KIB, false);
    survive_repeated_cuts::<64, 1, 4096>(64 * KIB, 16 * KIB, true);
    survive_repeated_cuts::<128, 1, 4096>(64 * KIB, 16 * KIB, false);
}

#[test]
fn a_store_survives_repeated_power_cuts_beside_files() {
    survive_repeated_cuts::<4, 4, 4096>(96 * KIB, 16 * KIB, true);
}

#[test]
fn a_store_survives_repeated_power_cuts_with_values_larger_than_a_block() {
    survive_repeated_cuts::<16, 1, 4096>(640 * KIB, 80 * KIB, false);
}

#[test]
fn writes_complete_despite_frequent_watchdog_resets() {
    let (chip, mut rng) = (blank::<4, 1, 4096>(128 * KIB), Rng(5));
    let (mut store, mut resets_max) = (open(&chip).unwrap(), 0);
    for number in 0..6000 {
        for resets in 0.. {
            chip.state().cut = Some((25, rng.below(TEARS)));
            match store.set(&key(rng.below(2000)), &[number as u8; 24]) {
                Err(_) if chip.state().is_off => assert!(resets < 8),
                Err(error) => panic!("{error}"),
                Ok(()) => break,
            }
            resets_max = resets_max.max(resets + 1);
            chip.state().is_off = false;
            store = open(&chip).unwrap();
        }
    }
    assert!(resets_max > 0 && contents(&store).len() > 1800);
}

#[test]
fn stores_and_files_share_a_chip() {
    let chip = blank::<4, 1, 4096>(256 * KIB);
    for round in 0..20 {
        let vfs = FlashVfs::mount(chip.clone()).unwrap();
        let open = |dir| Store::open(vfs.clone(), dir, 16 * KIB, 96 << 10);
        let mut stores = [open("a").unwrap(), open("b").unwrap()];
        assert!(matches!(open("./a/"), Err(Error::Locked { .. })));
        for (number, store) in stores.iter_mut().enumerate() {
            let value = |round: usize| vec![(2 * round + number) as u8; 100];
            for index in 0..200 {
                assert_eq!(store.get(&key(index)).unwrap(), (round > 0).then(|| value(round - 1)));
                store.set(&key(index), &value(round)).unwrap();
            }
        }
        put(&vfs, &round.to_string(), &[round as u8; 100]);
        assert!((0..=round).all(|round| crate::contents(&vfs, &round.to_string()) == [round as u8; 100]));
    }
    assert_eq!(
        FlashStore::mount(chip, 16 * KIB).err().unwrap().chip,
        Some(MountError::UnsupportedVersion(1))
    );
}

#[test]
fn a_borrowed_driver_is_given_back_and_holds_the_same_store() {
    let mut chip: Chip = Chip::with_image(Rng(1).bytes(64 * KIB));
    let refused = FlashStore::mount(&mut chip, 16 * KIB).err().unwrap();
    assert_eq!(refused.chip, Some(MountError::Foreign));
    let mut store = FlashStore::format(refused.driver, 16 * KIB).unwrap();
    (0..500).for_each(|number| store.set(&key(number), &[1; 24]).unwrap());
    store.delete(&key(0)).unwrap();
    while store.maintain().unwrap() {}
    assert_eq!((store.get(&key(0)).unwrap(), store.get(&key(1)).unwrap()), (None, Some(vec![1; 24])));
    let model: Model = store.scan(b"", None).map(Result::unwrap).collect();
    assert!(model.len() == 499 && contents(&open(store.into_driver()).unwrap()) == model);
}

#[test]
fn scans_give_exactly_their_range() {
    let (mut store, mut model, mut rng) =
        (open(&blank::<4, 1, 4096>(128 * KIB)).unwrap(), Model::new(), Rng(6));
    // Short keys of few letters: many are prefixes of others, and one is empty.
    let word = |rng: &mut Rng| (0..rng.below(7)).map(|_| [0, 1, 0xff][rng.below(3)]).collect::<Vec<u8>>();
    for _ in 0..300 {
        let change: Change =
            (0..10).map(|len| (word(&mut rng), (rng.below(4) > 0).then(|| rng.bytes(len * len)))).collect();
        write(&mut store, &change).unwrap();
        model = changed(&model, &change);
        let (start, end) = (word(&mut rng), word(&mut rng));
        let expected = model.clone().into_iter().filter(|(key, _)| (&start..&end).contains(&key));
        assert!(store.scan(&start, Some(&end)).unwrap().map(Result::unwrap).eq(expected));
        assert_eq!(store.get(&start).unwrap().as_ref(), model.get(&start));
    }
}

#[test]
fn a_partition_grows_through_power_cuts() {
    let fill = |chip: &Chip, from: usize| {
        let mut store = open(chip).unwrap();
        (from..).find(|number| store.set(&key(*number), &[1; 100]).is_err()).unwrap()
    };
    let small = blank(64 * KIB);
    let keys = fill(&small, 0);
    for (operations, tear) in (0..12).flat_map(|operations| (0..TEARS).map(move |tear| (operations, tear))) {
        let chip: Chip = Chip::with_image([&small.state().bytes[..], &[0xff; 64 * KIB]].concat());
        chip.state().cut = Some((operations, tear));
        assert!(
            open(&chip)
                .and_then(|mut store| (0..100).try_for_each(|_| store.set(&key(0), &[1; 100])))
                .is_err()
        );
        let chip = chip.restarted();
        assert_eq!(contents(&open(&chip).unwrap()).len(), keys);
        assert!(operations % 4 > 0 || fill(&chip, keys) > 2 * keys);
    }
}

/// Sets `keys` keys, and then updates the `hot` ones, whose keys are adjacent, until the mean block was
/// erased 40 times.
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
    if sampled(false, true) {
        check_wear(capacity, keys, keys);
    }
    check_wear(capacity, keys, 10);
}
