//! Repeats one engine operation for `tests/bench/instructions.py`: `operations get|set|scan NEW_DIR`.
//!
//! Prints `ready` after the warm-up, and the number of operations after the measured pass. Each time it then
//! waits for a line on standard input, so that the profiler can start and stop.

use std::hint::black_box;

use nokv_db::{Db, IterOptions, Options, Result};

const RECORDS: u64 = 20_000;
const VALUE: [u8; 100] = [b'v'; 100];

type Key = [u8; 16];
/// One pass over all records. Returns the number of operations that succeeded.
type Pass = fn(&Db, &[Key]) -> Result<usize>;

/// Distinct keys in a scattered order: multiplication by an odd number is a permutation.
fn key(number: u64) -> Key {
    let mut key = *b"records/00000000";
    key[8..].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    key
}

fn get(db: &Db, keys: &[Key]) -> Result<usize> {
    let mut found = 0;
    for key in keys {
        found += usize::from(black_box(db.get(key)?).is_some());
    }
    Ok(found)
}

fn set(db: &Db, keys: &[Key]) -> Result<usize> {
    for key in keys {
        db.set(key, VALUE)?;
    }
    Ok(keys.len())
}

fn scan(db: &Db, _keys: &[Key]) -> Result<usize> {
    let mut rows = 0;
    for row in db.iter(IterOptions::default())? {
        black_box(&row?);
        rows += 1;
    }
    Ok(rows)
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let usage = "usage: operations get|set|scan NEW_DIR";
    let pass: Pass = match args.next().as_deref() {
        Some("get") => get,
        Some("set") => set,
        Some("scan") => scan,
        _ => return Err(usage.into()),
    };
    let dir = args.next().ok_or(usage)?;
    std::fs::create_dir(&dir)?;
    let db = Db::open(Options::new(dir))?;

    // All records are in a table, and one in twenty has a newer version in the memtable.
    let keys: Vec<Key> = (0..RECORDS).map(key).collect();
    set(&db, &keys)?;
    db.flush()?;
    db.wait_idle()?;
    set(&db, &keys[..keys.len() / 20])?;
    pass(&db, &keys)?;

    let mut line = String::new();
    println!("ready");
    std::io::stdin().read_line(&mut line)?;
    let operations = pass(&db, &keys)?;
    assert_eq!(operations, keys.len());
    println!("{operations}");
    std::io::stdin().read_line(&mut line)?;
    Ok(db.close()?)
}
