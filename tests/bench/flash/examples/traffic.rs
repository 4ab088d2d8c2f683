//! Counts the flash traffic of one store: `traffic STORE KEYS...`. All figures are bytes, and do not depend
//! on the machine.
//!
//! It sets every key once, and then random keys, until each store has reused the chip's blocks. Then it
//! measures more random sets. Twenty times among them it measures random gets, and a mount of a copy of the
//! chip with its first get. Last, it mounts the chip before each set, as a device does that wakes from deep
//! sleep.

#[path = "../../../../core/flash/tests/flash/chip.rs"]
#[expect(dead_code, reason = "power cuts are not used here")]
mod chip;

use nokv_bench_flash::{CAPACITY, Direct, Ekv, Nokv, Sequential, Subject, key, value};

use chip::{Chip, Rng, Traffic};

const WARM_UP_SETS: usize = 60_000;
const ROUNDS: usize = 20;
const WAKES: usize = 500;
const GETS_PER_ROUND: usize = 50;

/// Runs `work`, and adds its traffic on `chip` to `sum`.
fn count(chip: &Chip, sum: &mut Traffic, work: impl FnOnce()) {
    chip.state().traffic = Traffic::default();
    work();
    let traffic = chip.state().traffic;
    sum.read += traffic.read;
    sum.programmed += traffic.programmed;
    sum.erased += traffic.erased;
}

fn measure<S: Subject<Chip>>(name: &str, keys: usize, sets_per_round: usize) {
    let (chip, mut rng) = (Chip::blank(CAPACITY), Rng(1));
    let mut store = S::open(chip.clone());
    let (mut last_set, mut number, mut erased_max) = (vec![0; keys], 0, 0);
    let mut set = |store: &mut S, last_set: &mut [usize], rng: &mut Rng| {
        let index = if number < keys { number } else { rng.below(keys) };
        let before = chip.state().traffic.erased;
        store.set(&key(index), &value(number));
        erased_max = erased_max.max(chip.state().traffic.erased - before);
        last_set[index] = number;
        number += 1;
    };
    let get = |store: &mut S, last_set: &[usize], rng: &mut Rng| {
        let index = rng.below(keys);
        assert_eq!(store.get(&key(index)), value(last_set[index]));
    };
    (0..WARM_UP_SETS).for_each(|_| set(&mut store, &mut last_set, &mut rng));
    let [mut sets, mut gets, mut mounts, mut wakes] = [Traffic::default(); 4];
    for _ in 0..ROUNDS {
        count(&chip, &mut sets, || {
            (0..sets_per_round).for_each(|_| set(&mut store, &mut last_set, &mut rng))
        });
        count(&chip, &mut gets, || (0..GETS_PER_ROUND).for_each(|_| get(&mut store, &last_set, &mut rng)));
        let copy = chip.restarted();
        count(&copy, &mut mounts, || get(&mut S::open(copy.clone()), &last_set, &mut rng));
    }
    drop(store);
    count(&chip, &mut wakes, || {
        (0..WAKES).for_each(|_| set(&mut S::open(chip.clone()), &mut last_set, &mut rng))
    });
    let mean = |bytes: u64, per_round: usize| (bytes as f64 / (ROUNDS * per_round) as f64).round();
    let [programmed, erased, read] =
        [sets.programmed, sets.erased, sets.read].map(|b| mean(b, sets_per_round));
    println!(
        "{name}, {keys} keys: a set programs {programmed}, erases {erased} and reads {read}; a get reads {}; a mount reads {}",
        mean(gets.read, GETS_PER_ROUND),
        mean(mounts.read, 1),
    );
    let (most, waking) = (erased_max / 4096, wakes.erased as f64 / 4096.0 / WAKES as f64);
    println!("{name}, {keys} keys: a set erases at most {most} blocks; a wake with a set erases {waking:.3}");
}

fn main() {
    let mut args = std::env::args().skip(1);
    let name = args.next().unwrap_or_default();
    let measure = match &name[..] {
        "nokv" => measure::<Nokv>,
        "nokv-direct" => measure::<Direct<Chip>>,
        "ekv" => measure::<Ekv<Chip>>,
        "sequential-storage" => measure::<Sequential<Chip>>,
        _ => panic!("name a store: nokv, nokv-direct, ekv or sequential-storage"),
    };
    // The other two have merges that recur after thousands of sets. This one is slow, and repeats itself
    // after 100.
    let sets_per_round = if name == "sequential-storage" { 200 } else { 1000 };
    args.for_each(|keys| measure(&name, keys.parse().expect("a number of keys"), sets_per_round));
}
