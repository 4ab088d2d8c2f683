//! A sector that cannot be read costs the value in it, and nothing else.

use nokv_core::engine::Problem;
use nokv_core::vfs::IoErrorKind;
use nokv_db::{Compression, Options};
use nokv_testkit::open_db;
use nokv_vfs_mem::{FaultFs, MemFs, Op, Rule};

const VALUE: &[u8] = &[7; 16_000];

#[test]
fn gc_reports_a_bad_sector_and_writes_continue() {
    // The sample reads the first value, and only the relocation reads the other.
    for damaged in [0u8, 90] {
        let fs = FaultFs::new(MemFs::new());
        let options = Options {
            background_threads: false,
            compression: Compression::None,
            value_log_bucket_count: 1,
            value_log_hot_bucket_count: 0,
            value_log_gc_sample_from_head: true,
            ..Options::new("db")
        };
        let db = open_db(fs.clone(), options).unwrap();
        (0..100).chain(1..50).for_each(|key| db.set([key], VALUE).unwrap());
        let sector = u64::from(damaged) * VALUE.len() as u64 + 8000;
        fs.add_rule(
            Rule::new(Op::Read, IoErrorKind::Other).path("00001.vlog").bytes(sector..sector + 512).sticky(),
        );

        db.compact().unwrap();

        assert!(db.engine().problems().iter().any(|problem| matches!(problem, Problem::GcRefused(_))));
        assert_eq!(Vec::from_iter((0..100).filter(|key| db.get([*key]).is_err())), [damaged]);
        db.set([damaged], VALUE).unwrap();
        assert_eq!(db.get([damaged]).unwrap().unwrap(), VALUE);
    }
}
