//! A scan takes consecutive rows straight from one table block. Everything that hides a row must interrupt
//! such a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_db::{CfId, Expiry, IterOptions, ManualClock, Options};
use nokv_testkit::open_db;
use nokv_vfs_mem::MemFs;

const KEYS: usize = 600;

fn key(n: usize) -> Vec<u8> {
    format!("key{n:05}").into_bytes()
}

#[test]
fn scans_apply_range_deletes_expiry_and_snapshots_inside_a_run() {
    let clock = Arc::new(ManualClock::new(1_000));
    let options = Options { background_threads: false, clock: Some(clock.clone()), ..Options::new("db") };
    let db = open_db(MemFs::new(), options).unwrap();
    let mut model = BTreeMap::new();
    for n in 0..KEYS {
        let value = key(n).repeat(8);
        if n % 53 == 7 {
            db.set_with_ttl(key(n), &value, Expiry::At(2_000)).unwrap();
        } else {
            db.set(key(n), &value).unwrap();
            model.insert(key(n), value);
        }
    }
    db.compact_range(CfId::DEFAULT, None, None).unwrap();
    clock.set_unix_ms(2_000);

    // The snapshots keep every version, so that compaction puts old and new rows into one block.
    let mut snapshots = vec![(db.snapshot().unwrap(), model.clone())];
    for step in 0..24 {
        let at = step * 137 % KEYS;
        let deleted = key(at)..key(at + 1 + step % 9);
        db.del_range(&deleted.start..&deleted.end).unwrap();
        model.retain(|key, _| !deleted.contains(key));
        db.set(key(at + 3), key(step)).unwrap();
        model.insert(key(at + 3), key(step));
        db.del(key(at + 20)).unwrap();
        model.remove(&key(at + 20));
        snapshots.push((db.snapshot().unwrap(), model.clone()));
        match step % 4 {
            1 => db.flush().unwrap(),
            3 => db.compact_range(CfId::DEFAULT, None, None).unwrap(),
            _ => {}
        }

        for (age, (snapshot, model)) in snapshots.iter().enumerate() {
            for (from, to, reverse) in [(0, 2 * KEYS, false), (0, 2 * KEYS, true), (at + 1, at + 30, false)] {
                let options = IterOptions {
                    lower: Some(key(from)),
                    upper: Some(key(to)),
                    reverse,
                    ..IterOptions::default()
                };
                let rows = db.iter_at(snapshot, options).unwrap().map(Result::unwrap);
                let mut found: Vec<_> = rows.map(|(key, value)| (key, value.to_vec())).collect();
                if reverse {
                    found.reverse();
                }
                let is_equal =
                    found.iter().map(|(key, value)| (key, value)).eq(model.range(key(from)..key(to)));
                assert!(is_equal, "step {step}, snapshot {age}, keys {from}..{to}, reverse: {reverse}");
            }
        }
    }
}
