//! Writes the typed tables into the directory `typed`. `make.py` compiles and runs it.

mod typed_rows;

use nokv_db::typed::Key;
use nokv_db::{Compression, Db, Options, Result};
use typed_rows::{Value, Visitor, visit_all};

struct Writer(Db);

impl Visitor for Writer {
    fn table<K: Key, T: Value>(&mut self, name: &str, rows: Vec<(K, T)>) {
        let table = self.0.open_table::<K, T>(name).expect(name);
        rows.iter().for_each(|(key, value)| table.insert(key, value).expect(name));
    }
}

fn main() -> Result<()> {
    // Without compression, so that a build with any features can read it.
    let db = Db::open(Options { compression: Compression::None, ..Options::new("typed") })?;
    db.open_table::<u8, u8>("dropped")?.insert(1, &1)?;
    visit_all(&mut Writer(db.clone()));
    db.flush()?;
    db.drop_table("dropped")?;
    db.close()
}
