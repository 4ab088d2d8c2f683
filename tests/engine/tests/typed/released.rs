//! The tables that commit adea1254 wrote. The README beside the archive says how it was made.

#[path = "../../../compat/golden/adea1254/typed_rows.rs"]
mod typed_rows;

use std::fmt::Debug;
use std::process::Command;

use nokv_db::typed::Key;
use nokv_db::{Db, IterOptions, Options, Result};
use tempfile::TempDir;
use typed_rows::{Value, Visitor, visit_all};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../compat/golden/adea1254/typed.tar.gz");

fn open_archive() -> (TempDir, Db) {
    let dir = tempfile::tempdir().expect("a directory");
    let status = Command::new("tar").args(["-xzf", ARCHIVE, "-C"]).arg(dir.path()).status();
    assert!(status.expect("tar runs").success());
    let db = Db::open(Options::new(dir.path())).expect("a database");
    (dir, db)
}

struct Reader {
    db: Db,
    visited: Vec<String>,
}

impl Visitor for Reader {
    fn table<K: Key + Debug, T: Value>(&mut self, name: &str, rows: Vec<(K, T)>) {
        let table = self.db.open_table::<K, T>(name).expect(name);
        let found = table.iter().expect(name).collect::<Result<Vec<_>>>().expect(name);
        // Unlike `==`, the text tells -0.0 from 0.0, and matches NaN.
        assert_eq!(format!("{found:?}"), format!("{rows:?}"), "{name}");
        for (key, value) in &rows {
            let found = table.get(key).expect(name).expect(name);
            assert_eq!(format!("{found:?}"), format!("{value:?}"), "{name}: {key:?}");
        }
        self.visited.push(name.to_owned());
    }
}

#[test]
fn every_golden_row_is_read() {
    let (_dir, db) = open_archive();
    let names = db.table_names();
    let mut reader = Reader { db, visited: Vec::new() };
    visit_all(&mut reader);
    reader.visited.sort_unstable();
    assert_eq!(names, reader.visited);
}

struct Rewriter(Db);

impl Rewriter {
    fn stored(&self, name: &str) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let cf = self.0.cf(&format!("table.{name}")).expect(name);
        let rows = self.0.iter(IterOptions { cf, ..IterOptions::default() })?;
        rows.map(|row| row.map(|(key, value)| (key, value.to_vec()))).collect()
    }
}

impl Visitor for Rewriter {
    fn table<K: Key, T: Value>(&mut self, name: &str, rows: Vec<(K, T)>) {
        let before = self.stored(name).expect(name);
        let table = self.0.open_table::<K, T>(name).expect(name);
        rows.iter().for_each(|(key, value)| table.insert(key, value).expect(name));
        assert_eq!(self.stored(name).expect(name), before, "{name}");
    }
}

/// Other bytes need a new format version.
#[test]
fn every_golden_row_is_rewritten_with_the_same_bytes() {
    let (_dir, db) = open_archive();
    visit_all(&mut Rewriter(db));
}
