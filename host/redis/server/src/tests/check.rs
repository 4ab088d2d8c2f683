//! The checker names each key whose rows are wrong, and such a key can be removed.

use std::sync::atomic::AtomicBool;

use nokv_core::formats::CfId;
use nokv_core::formats::redis::counters::{PREFIX, Row};
use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{self, FAMILY_ELEMENTS, FAMILY_EXPIRIES, FAMILY_SCORES, FAMILY_SYSTEM};
use nokv_db::IterOptions;
use nokv_testkit::TestDb;
use nokv_vfs_mem::MemFs;

use super::all_forms::{contents, fill};
use crate::rdb::dump::{Source, write};
use crate::store::backend::Table;
use crate::store::changes::Put;
use crate::store::embedded::{Embedded, faults, repair};
use crate::testing::{Bench, database, keyspace_with};

const WITH_ROWS: [&str; 8] = ["hash", "ordered", "fields", "set", "zset", "list", "bloom", "stream"];

/// A database with one key of each form in database 1.
fn filled(is_optimized: bool) -> (Bench, TestDb) {
    let db = database(&MemFs::new());
    let mut keys = keyspace_with(db.clone());
    if is_optimized {
        keys.set_packing(true);
    }
    let mut bench = Bench::on(keys);
    bench.run("SELECT 1");
    fill(&mut bench, "");
    bench.check_counters();
    (bench, db)
}

fn cf(db: &TestDb, name: &str) -> CfId {
    db.cf(name).expect("a family")
}

fn rows(db: &TestDb, family: &str, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let options = IterOptions { cf: cf(db, family), prefix: Some(prefix.to_vec()), ..IterOptions::default() };
    let rows = db.iter(options).expect("an iterator").map(|row| row.expect("a row"));
    rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
}

fn head(db: &TestDb, key: &str) -> nokv_db::Entry {
    db.get_stored(cf(db, redis::FAMILY_KEYS), &[&[1], key.as_bytes()].concat())
        .expect("a read")
        .expect("a key")
}

fn prefix_of(db: &TestDb, key: &str) -> Vec<u8> {
    let head = head(db, key);
    StoredValue::decode(head.meta, &head.value).expect("a head").rows().expect("rows").bounds(1).0
}

fn hollow(db: &TestDb, key: &str) {
    for family in [FAMILY_ELEMENTS, FAMILY_SCORES] {
        for (row, _) in rows(db, family, &prefix_of(db, key)) {
            db.del_cf(cf(db, family), &row).expect("a delete");
        }
    }
}

/// Asserts that there is one fault for each text, and that a repair resolves them.
#[track_caller]
fn assert_repaired(db: &TestDb, texts: &[&str]) {
    let found = faults(db).expect("a check");
    assert!(
        found.len() == texts.len() && found.iter().zip(texts).all(|(it, text)| it.contains(text)),
        "{found:#?}"
    );
    repair(db, &mut |_| Ok(())).expect("a repair");
    Bench::on(keyspace_with(db.clone())).check_counters();
}

#[test]
fn a_missing_row_of_any_form_is_reported_with_its_key() {
    for is_optimized in [false, true] {
        let (_bench, db) = filled(is_optimized);
        for (key, family) in
            WITH_ROWS.into_iter().flat_map(|key| [(key, FAMILY_ELEMENTS), (key, FAMILY_SCORES)])
        {
            let prefix = prefix_of(&db, key);
            let all = rows(&db, family, &prefix);
            let step = if all.len() > 20 { all.len() - 1 } else { 1 };
            // An order row is only a hint.
            for (row, value) in
                all.iter().step_by(step).filter(|(row, _)| family != FAMILY_SCORES || *row != prefix)
            {
                db.del_cf(cf(&db, family), row).expect("a delete");
                let found = faults(&db).expect("a check");
                let place = format!("Redis database 1, key \"{key}\": ");
                assert!(
                    matches!(&found[..], [fault] if fault.starts_with(&place)),
                    "{key} {row:?}: {found:?}"
                );
                db.set_cf(cf(&db, family), row, value).expect("a write");
            }
        }
        assert_eq!(faults(&db).expect("a check"), [""; 0]);
    }
}

#[test]
fn keys_without_their_rows_fail_a_dump_by_name_and_can_be_removed() {
    for command in ["DEL @", "UNLINK @", "SET @ new", "RENAME string @", "PEXPIRE @ 0"] {
        // After the second delay, the fields of the hash have expired.
        for (key, delay_ms) in WITH_ROWS.into_iter().map(|key| (key, 0)).chain([("fields", 200_000_000)]) {
            let (mut bench, db) = filled(true);
            hollow(&db, key);
            let source = Source::new(&mut bench.server.keys, 1).expect("a view").expect("a view");
            let error = write(&source, &mut Vec::new(), &AtomicBool::new(false)).expect_err("a hollow key");
            assert!(error.line().contains(&format!("key {key} of database 1")), "{}", error.line());
            bench.pass(delay_ms);
            let reply = bench.run(&command.replace('@', key));
            assert!(matches!(reply.as_str(), ":1" | "+OK"), "{command} {key}: {reply}");
            bench.check_counters();
        }
    }
}

#[test]
fn keys_that_share_a_collection_number_are_all_reported() {
    let (mut bench, db) = filled(true);
    for key in ["set", "zset", "list"] {
        let (head, keys) = (head(&db, key), &mut bench.server.keys);
        keys.begin(1);
        let put = Put { value: head.value.to_vec(), kind: head.meta, expires_at: 0 };
        keys.txn().put(Table::Keys(1), format!("{key}\n").as_bytes(), put);
        keys.commit().expect("a commit");
    }
    let keys = ["list", "list\\n", "set", "set\\n", "zset", "zset\\n"];
    let mut found = faults(&db).expect("a check");
    found.retain(|fault| fault.contains("same rows"));
    assert!(keys.iter().all(|key| found.iter().any(|it| it.contains(&format!("\"{key}\"")))), "{found:#?}");
    assert_eq!(found.len(), keys.len());
}

#[test]
fn a_counter_below_a_used_number_is_raised() {
    let (_bench, db) = filled(true);
    db.del_cf(cf(&db, FAMILY_SYSTEM), redis::SYSTEM_NEXT).expect("a delete");
    assert_repaired(&db, &["would be handed out again"]);
}

#[test]
fn rows_without_a_key_are_a_fault_unless_they_await_deletion() {
    let (_bench, db) = filled(true);
    let prefix = prefix_of(&db, "set");
    db.del_cf(cf(&db, redis::FAMILY_KEYS), b"\x01set").expect("a delete");
    let record = [redis::SYSTEM_BUILDING, &prefix[1..]].concat();
    db.set_cf(cf(&db, FAMILY_SYSTEM), &record, [1]).expect("a write");
    assert_eq!(faults(&db).expect("a check"), [""; 0]);
    db.del_cf(cf(&db, FAMILY_SYSTEM), &record).expect("a delete");
    let live = [redis::SYSTEM_BUILDING, &prefix_of(&db, "list")[1..]].concat();
    db.set_cf(cf(&db, FAMILY_SYSTEM), &live, [1]).expect("a write");
    assert_repaired(&db, &["200 rows of collection", "\"list\": its rows"]);
    assert_eq!(rows(&db, FAMILY_ELEMENTS, &prefix_of(&db, "list")).len(), 201);
}

#[test]
fn missing_and_stray_expiry_rows_are_reported_and_repaired() {
    let (mut bench, db) = filled(true);
    let before = contents(&mut bench);
    for (row, _) in rows(&db, FAMILY_EXPIRIES, &[1]) {
        db.del_cf(cf(&db, FAMILY_EXPIRIES), &row).expect("a delete");
    }
    let stray = redis::expiry_key(1, 1 << 45, b"gone");
    db.set_cf(cf(&db, FAMILY_EXPIRIES), &stray, redis::expiry_value(redis::Kind::String, 0))
        .expect("a write");
    assert_repaired(
        &db,
        &["\"expiring\": its expiry", "\"fields\": its expiry", "\"hash\": its expiry", "\"gone\""],
    );
    assert_eq!(contents(&mut Bench::on(keyspace_with(db))), before);
}

#[test]
fn wrong_counters_are_reported_and_counted_again() {
    let (_bench, db) = filled(true);
    let (system, mut value) = (cf(&db, FAMILY_SYSTEM), Vec::new());
    let mut row =
        Row::decode(&db.get_cf(system, [PREFIX, 1]).expect("a read").expect("a row")).expect("a row");
    // The row accounts for its own write, so it stays valid.
    (row.writes, row.totals.keys) = (row.writes + 1, row.totals.keys + 1);
    row.encode(&mut value);
    db.set_cf(system, [PREFIX, 1], &value).expect("a write");
    assert_repaired(&db, &["Redis database 1: the counters"]);
}

#[test]
fn a_server_refuses_data_without_its_system_family_until_a_repair() {
    let (mut bench, db) = filled(true);
    let before = contents(&mut bench);
    db.drop_cf(FAMILY_SYSTEM).expect("a drop");
    let error = Embedded::new(db.clone()).err().expect("a refusal");
    assert!(error.to_string().contains("redis.system is missing"), "{error}");
    assert_repaired(&db, &["redis.system is missing", "would be handed out again"]);
    let mut bench = Bench::on(keyspace_with(db));
    assert_eq!(contents(&mut bench), before);
    bench.run("SELECT 1");
    fill(&mut bench, "new");
    bench.check_counters();
}

#[test]
fn a_server_starts_after_a_crash_between_the_creation_of_its_families() {
    let db = database(&MemFs::new());
    db.set(b"k", b"v").expect("a write");
    db.create_cf(redis::FAMILY_KEYS).expect("a family");
    assert_eq!(Bench::on(keyspace_with(db)).run("GET k"), "v");
}
