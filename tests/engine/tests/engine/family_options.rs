//! The options of one column family change how its data is stored, and nothing else.

use nokv_db::{CfId, CfOptions, Compression, Error, Options};
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

/// The bytes in tables and in the value log, when the middle one of three column families has `own`.
fn stored(own: CfOptions) -> [u64; 2] {
    let (fs, families) = (MemFs::new(), [CfId::DEFAULT, CfId::LOCK, CfId::WRITE]);
    let options =
        || Options { background_threads: false, compression: Compression::None, ..Options::new("db") };
    let rows = || families.into_iter().flat_map(|cf| (0..100_u8).map(move |n| (cf, [n], [n; 1000])));
    let db = open_db(fs.clone(), options()).unwrap();
    db.set_cf_options(CfId::LOCK, own).unwrap();
    rows().for_each(|(cf, key, value)| db.set_cf(cf, key, value).unwrap());
    db.compact().unwrap();
    let bytes = [db.engine().view().tables.file_bytes(), db.engine().stats().counters.value_log_bytes];
    db.close().unwrap();
    let db = open_db(fs, options()).unwrap();
    assert!(rows().all(|(cf, key, value)| *db.get_cf(cf, key).unwrap().unwrap() == value));
    bytes
}

#[test]
fn each_option_applies_to_its_column_family_alone() {
    let in_thirds = |own| stored(own).map(|bytes| bytes / 100_000);
    let separated = CfOptions { value_threshold_bytes: Some(500), ..CfOptions::default() };
    assert_eq!([in_thirds(CfOptions::default()), in_thirds(separated)], [[3, 0], [2, 1]]);
    if cfg!(feature = "lz4") {
        for own in [CfOptions::default(), separated] {
            assert_eq!(in_thirds(CfOptions { compression: Some(Compression::Lz4), ..own }), [2, 0]);
        }
    }
    let with_blocks = |bytes| stored(CfOptions { block_bytes: Some(bytes), ..CfOptions::default() })[0];
    assert!(with_blocks(128) > with_blocks(64 << 10) + 1000, "each block has a header and an index entry");
}

#[test]
fn an_invalid_size_or_column_family_is_refused() {
    let db = open_db(MemFs::new(), Options::new("db")).unwrap();
    let tiny = CfOptions { block_bytes: Some(1), ..CfOptions::default() };
    assert!(matches!(db.set_cf_options(CfId::DEFAULT, tiny), Err(Error::InvalidArgument(_))));
    assert!(matches!(db.set_cf_options(CfId(9), CfOptions::default()), Err(Error::UnknownFamily(_))));
}
