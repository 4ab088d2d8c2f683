//! Firmware for a Cortex-M4 that keeps 10,000 keys in a [`Store`] on NOR flash. `.ci/firmware` runs it and
//! kills it at random. A watchdog resets it too.
//!
//! It writes a fixed sequence of numbered batches. After each reset it checks that the store holds exactly
//! the result of some prefix of them, prints the length of that prefix, and continues. It prints each length
//! again once it is acknowledged.
#![no_std]
#![no_main]

mod chip;
mod memory;

use nokv_core::splitmix::nth;
use nokv_core::store::Batch;
use nokv_core::{Result, Store, Vfs};
use nokv_flash::FlashVfs;
use nokv_flash::embedded_storage::nor_flash::ReadNorFlash;
use semihosting::fs::File;
use semihosting::{println, process};

const RAM_BYTES: usize = 20 << 10;
const COUNT: &[u8] = b"count";
const SCRATCH: &[u8] = b"scratch";

#[cortex_m_rt::entry]
fn main() -> ! {
    if let Err(error) = run() {
        println!("error: {error}");
        process::exit(1);
    }
    let (heap, stack, code) = (memory::heap_peak(), memory::stack_peak(), memory::code_bytes());
    println!("done: peak heap {heap} bytes, peak stack {stack} bytes, code {code} bytes");
    process::exit(0)
}

fn run() -> Result<()> {
    let Ok(file) = File::options().read(true).write(true).open(c"flash.img") else { panic!("no flash.img") };
    let chip = chip::Chip(file);
    let bytes = chip.capacity() as u64;
    // The shorter period is too short for some calls. They must still get through.
    let watchdog_millis = if bytes < 1 << 20 { 190 } else { 1000 };
    chip::feed_watchdog(watchdog_millis);
    // It is also too short for the copies that the default mount makes after each reset.
    let fs = if bytes < 1 << 20 { FlashVfs::mount_multiwrite(chip)? } else { FlashVfs::mount(chip)? };
    let mut store = Store::open(fs, "db", RAM_BYTES, bytes)?;

    // A chip below 1 MiB gets fewer keys.
    let keys = (bytes as u32 / 100).min(10_000);
    let found = check(&store, keys)?;
    println!("found {found}");
    for number in found..3 * keys {
        let count = number + 1;
        chip::feed_watchdog(watchdog_millis);
        store
            .batch(Batch::new().set(&key(number % keys), &value(number)).set(COUNT, &count.to_le_bytes()))?;
        println!("acknowledged {count}");
        chip::feed_watchdog(watchdog_millis);
        match number % 1000 {
            0 => store.set(SCRATCH, b"deleted soon")?,
            500 => store.delete(SCRATCH)?,
            700 => _ = store.maintain()?,
            _ => {}
        }
        // Fills the cache, as an application that reads would.
        if number.is_multiple_of(4) {
            let earlier = number - nth(1, number.into()) as u32 % count.min(keys);
            assert!(store.get(&key(earlier % keys))?.is_some_and(|found| found == value(earlier)));
        }
    }
    assert!(check(&store, keys)? == 3 * keys && store.get(SCRATCH)?.is_none());
    Ok(())
}

/// Gives the number of batches that the store holds, and panics unless every key has its last value of those.
fn check(store: &Store<impl Vfs>, keys: u32) -> Result<u32> {
    let number_in = |bytes: &[u8]| u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
    let count = store.get(COUNT)?.map_or(0, |bytes| number_in(&bytes));
    let mut seen = 0;
    for pair in store.scan(b"k", Some(b"l"))? {
        let (found_key, found_value) = pair?;
        let number = number_in(&found_value);
        assert!(found_key == key(number % keys) && found_value == value(number));
        assert!(number < count && count - number <= keys, "batch {number} of {count}");
        seen += 1;
    }
    assert!(seen == count.min(keys), "{seen} keys after {count} batches");
    Ok(count)
}

/// Eight bytes, in random order.
fn key(index: u32) -> [u8; 8] {
    let mut key = nth(0, index.into()).to_le_bytes();
    key[0] = b'k';
    key
}

/// 24 bytes that start with the number of their batch.
fn value(number: u32) -> [u8; 24] {
    core::array::from_fn(|at| number.to_le_bytes()[at % 4].wrapping_add(at as u8 / 4))
}
