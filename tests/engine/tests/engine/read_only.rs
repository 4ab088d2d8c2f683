//! A read-only open beside a writer.

use std::sync::atomic::{AtomicU32, Ordering};

use nokv_db::{Compression, Options};
use nokv_testkit::open_db;
use nokv_vfs_mem::{FaultFs, MemFs, Op};

const FIRST_VALUES: u32 = 3000;

fn value(number: u32) -> Vec<u8> {
    number.to_be_bytes().repeat(500)
}

#[test]
fn values_that_are_appended_during_a_read_only_open_can_be_read() {
    let options = Options {
        value_threshold_bytes: 1000,
        value_log_bucket_count: 1,
        value_log_hot_bucket_count: 0,
        compression: Compression::None,
        background_threads: false,
        wal_segment_bytes: 256 << 10,
        ..Options::new("db")
    };
    let disk = MemFs::new();
    let writer = open_db(disk.clone(), options.clone()).unwrap();

    let append = move |number: u32| {
        writer.set(number.to_be_bytes(), value(number)).unwrap();
        writer.sync().unwrap();
    };
    // The reader opens the value log for the first WAL segment, and finds later pointers in the second.
    (0..FIRST_VALUES).for_each(&append);
    let fs = FaultFs::new(disk);
    let next = AtomicU32::new(FIRST_VALUES);
    fs.observe(move |op, path| {
        if op == Op::Read && !path.ends_with(".vlog") {
            (0..2).for_each(|_| append(next.fetch_add(1, Ordering::Relaxed)));
        }
    });
    let reader = open_db(fs, Options { read_only: true, ..options }).unwrap();

    let rows: Vec<_> = reader.iter(Default::default()).unwrap().map(Result::unwrap).collect();
    assert!(rows.len() > FIRST_VALUES as usize);
    assert_eq!(rows.len() as u64, reader.published_seq().0);
    for (number, (_, stored)) in (0..).zip(rows) {
        assert_eq!(stored, value(number));
    }
    assert_eq!(reader.check_all().unwrap().problems, []);
}
