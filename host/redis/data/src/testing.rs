//! For tests: keys on a file system in memory.

use std::sync::Arc;

use nokv_db::Options;
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

use crate::store::embedded::Embedded;
use crate::store::keyspace::Keyspace;

/// The database on `fs`.
pub fn database(fs: &MemFs) -> TestDb {
    database_with(fs, Options::new("db"))
}

/// The database on `fs`, with these options.
pub fn database_with(fs: &MemFs, options: Options) -> TestDb {
    open_db(fs.clone(), options).expect("a database in memory")
}

/// The keys of a database on `fs`.
pub fn keyspace(fs: &MemFs) -> Keyspace {
    keyspace_with(database(fs))
}

/// The keys of a database.
pub fn keyspace_with(db: TestDb) -> Keyspace {
    let backend = Embedded::new(db).expect("the families").without_mark();
    let mut keys = Keyspace::open(Arc::new(backend), 1_000).expect("the keys");
    keys.set_packing(false);
    while !keys.counts().are_known().expect("a count") {
        std::thread::yield_now();
    }
    keys
}
