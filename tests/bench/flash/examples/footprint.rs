//! Firmware that prints the RAM and code of the store that a feature `link-*` selects, on the driver of
//! `tests/engine/firmware`.
//!
//! The store is a local variable, so heap and stack are all of its RAM. A store without a heap needs the same
//! RAM for any number of keys, and stops after 1,000.
#![no_std]
#![no_main]

#[path = "../../../engine/firmware/examples/firmware/chip.rs"]
#[expect(dead_code, reason = "the watchdog is not used here")]
mod chip;
#[path = "../../../engine/firmware/examples/firmware/memory.rs"]
mod memory;

use nokv_bench_flash::{Direct, Ekv, Nokv, Sequential, Subject, key, value};
use semihosting::fs::File;
use semihosting::{println, process};

use chip::Chip;

#[inline(never)]
fn measure<S: Subject<Chip>>(chip: Chip) {
    let mut store = S::open(chip);
    for keys in [1000, 20_000] {
        for number in 0..2 * keys {
            store.set(&key(number % keys), &value(number));
            if number % 20 == 0 {
                let earlier = number - number % keys / 2;
                assert!(store.get(&key(earlier % keys)) == value(earlier));
            }
        }
        let (heap, stack, code) = (memory::heap_peak(), memory::stack_peak(), memory::code_bytes());
        println!("{keys} keys: heap {heap}, stack {stack}, code {code}");
        if heap == 0 {
            break;
        }
    }
}

#[cortex_m_rt::entry]
fn main() -> ! {
    let Ok(file) = File::options().read(true).write(true).open(c"flash.img") else { panic!("no flash.img") };
    if cfg!(feature = "link-nokv") {
        measure::<Nokv>(Chip(file));
    } else if cfg!(feature = "link-nokv-direct") {
        measure::<Direct<Chip>>(Chip(file));
    } else if cfg!(feature = "link-ekv") {
        measure::<Ekv<Chip>>(Chip(file));
    } else if cfg!(feature = "link-sequential-storage") {
        measure::<Sequential<Chip>>(Chip(file));
    }
    process::exit(0)
}
