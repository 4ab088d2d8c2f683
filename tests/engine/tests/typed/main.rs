//! Typed tables, through the public API.

mod catalog;
mod golden;
mod keys;
mod ranges;
mod released;
mod shapes;
mod values;
mod views;

use std::fmt::Debug;

use nokv_db::typed::Key;
use nokv_db::{ErrorKind, Options, Result};
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

fn options() -> Options {
    Options { background_threads: false, mem_table_bytes: 1 << 20, ..Options::new("db") }
}

fn open() -> TestDb {
    open_db(MemFs::new(), options()).expect("a database")
}

fn encoded(key: &impl Key) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

fn keys_of<K, T>(rows: impl Iterator<Item = Result<(K, T)>>) -> Vec<K> {
    rows.map(|row| row.expect("a row").0).collect()
}

#[track_caller]
fn kind(result: Result<impl Debug>) -> ErrorKind {
    result.expect_err("an error").kind()
}
