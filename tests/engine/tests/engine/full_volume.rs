//! A database that has filled its volume gets the space of deleted data back.

use nokv_db::Options;
use nokv_testkit::{Rng, TestDb, open_db};
use nokv_vfs_mem::MemFs;

const VOLUME_BYTES: u64 = 32 << 20;

fn open(fs: &MemFs) -> TestDb {
    open_db(fs.clone(), Options { background_threads: false, ..Options::new("db") }).unwrap()
}

/// Writes new keys from `first` on until one is refused. Returns their number.
fn fill(db: &TestDb, key: fn(u64) -> [u8; 8], first: u64, value_bytes: usize) -> u64 {
    let mut rng = Rng::new(first);
    let refused = (first..).find(|n| {
        db.set(key(*n), rng.bytes(value_bytes)).inspect_err(|error| assert!(error.is_no_space())).is_err()
    });
    refused.unwrap() - first
}

/// Does what the background jobs do in a pause.
fn pause(db: &TestDb) {
    for _ in 0..20 {
        db.engine().look_when_idle();
        db.engine().gc_tick().unwrap();
        db.run_background_work().unwrap();
    }
}

fn assert_deletes_make_room(key: fn(u64) -> [u8; 8], value_bytes: usize) {
    let fs = MemFs::new();
    fs.set_capacity(VOLUME_BYTES);
    let count = fill(&open(&fs), key, 0, value_bytes);
    assert!(count * value_bytes as u64 > VOLUME_BYTES / 3 * 2, "{count}");
    let db = open(&fs);
    (0..count).filter(|n| n % 3 != 0).for_each(|n| db.del(key(n)).unwrap());
    pause(&db);
    let added = fill(&db, key, count, value_bytes);
    assert!(added > count / 3, "{added} after {count}");
    assert_eq!(
        db.iter(Default::default()).unwrap().map(Result::unwrap).count() as u64,
        count.div_ceil(3) + added
    );
}

#[test]
fn range_delete_makes_room_after_another_file_took_the_reserve() {
    let fs = MemFs::new();
    let db = open(&fs);
    let mut rng = Rng::new(1);
    for n in 0..24_000 {
        db.set(scattered(n), rng.bytes(1000)).unwrap();
        if n % 6000 == 5999 {
            db.flush().unwrap();
        }
    }
    db.engine().close().unwrap();
    fs.set_capacity(fs.used() + (3 << 20));
    let db = open(&fs);
    db.del_range(&[0][..]..&[0xff; 9][..]).unwrap();
    db.flush().unwrap();
    pause(&db);
    assert!(fill(&db, scattered, 0, 1000) > 18_000);
}

fn scattered(n: u64) -> [u8; 8] {
    n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()
}

#[test]
fn deletes_of_scattered_keys_make_room_on_a_full_volume() {
    assert_deletes_make_room(scattered, 1000);
}

#[test]
fn deletes_of_ordered_keys_make_room_on_a_full_volume() {
    assert_deletes_make_room(u64::to_be_bytes, 1000);
}

#[test]
fn deletes_of_separated_values_make_room_on_a_full_volume() {
    assert_deletes_make_room(scattered, 50_000);
}
