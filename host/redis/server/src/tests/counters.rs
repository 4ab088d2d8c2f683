//! The stored counters equal a recount after any crash, and are not trusted after another program has
//! written.

use std::sync::Arc;

use nokv_core::Vfs;
use nokv_core::formats::CfId;
use nokv_core::formats::redis::counters::Totals;
use nokv_core::formats::redis::{self, SPACES};
use nokv_db::Options;
use nokv_testkit::{Rng, TestDb};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use crate::server::clock::now_ms;
use crate::store::backend::{Backend, Conditions, Table};
use crate::store::changes::{Changes, Put};
use crate::store::check::faults_of;
use crate::store::counts::Counts;
use crate::store::embedded::Embedded;
use crate::testing::{Bench, database_with, keyspace_with};

/// `@` stands for a random key, and `#` for a random number.
const COMMANDS: &str = "SET @ #|SET @ v PX #|SET @ # KEEPTTL|APPEND @ #|SETRANGE @ #00 x|GETDEL @|GET @|DEL @ @|\
    PEXPIRE @ #|PEXPIRE @ #0|PERSIST @|RENAME @ @|COPY @ @ REPLACE|COPY @ @ DB 1|MOVE @ 1|SELECT 0|SELECT 1|SWAPDB 0 2|\
    HSET @ a # b #|HSETEX @ PX # FIELDS 2 a 1 c 2|HSETEX @ PX #0 FIELDS 1 b 1|HPEXPIRE @ # FIELDS 1 a|\
    HPERSIST @ FIELDS 2 a c|HDEL @ a b|HGETALL @|RPUSH @ # #|LPOP @|LMOVE @ @ LEFT RIGHT|LTRIM @ 1 2|SADD @ # 1|\
    SMOVE @ @ 1|SUNIONSTORE @ @ @|ZADD @ # #|ZPOPMIN @|ZUNIONSTORE @ 2 @ @|SORT @ STORE @|XADD @ MAXLEN 2 * f #|\
    XGROUP CREATE @ g 0 MKSTREAM|JSON.SET @ $ #|BF.ADD @ #|PFADD @ #|MULTI;SET @ 1 PX #;DEL @;HSET @ a 1;EXEC";
const FLUSHES: [&str; 3] = ["FLUSHDB", "FLUSHALL", "MULTI;SET @ 1 PX #;FLUSHDB;SET @ 1 PX #;EXEC"];

fn open(fs: &MemFs) -> TestDb {
    database_with(fs, Options { keep_expired: true, mem_table_bytes: 1 << 20, ..Options::new("db") })
}

fn backend(db: &TestDb) -> Arc<dyn Backend> {
    Arc::new(Embedded::new(db.clone()).expect("the families"))
}

/// The counters that a server would start with, which must equal a recount. `None` if it would count.
#[track_caller]
fn stored(fs: &MemFs) -> Option<[Totals; SPACES]> {
    let backend = backend(&open(&fs.kill_clone()));
    let totals = backend.counter_store().expect("counters").load().expect("the rows")?;
    assert_eq!(totals, Counts::scan(&backend).expect("a scan"));
    assert_eq!(faults_of(&*backend, now_ms()).expect("a check"), [""; 0]);
    Some(totals)
}

fn start(fs: &MemFs) -> (Bench, TestDb) {
    let db = open(fs);
    let mut keys = keyspace_with(db.clone());
    while keys.totals(0).expect("a count").is_none() {
        std::thread::yield_now();
    }
    (Bench::on(keys), db)
}

fn run_random(bench: &mut Bench, rng: &mut Rng, template: &str) {
    let fill = |letter| match letter {
        '@' => format!("k{}", rng.below(8)),
        '#' => (1 + rng.below(400)).to_string(),
        letter => letter.to_string(),
    };
    template.chars().map(fill).collect::<String>().split(';').for_each(|command| drop(bench.run(command)));
}

#[test]
fn counters_equal_a_recount_after_each_command_and_each_crash() {
    let commands: Vec<&str> = COMMANDS.split('|').collect();
    let (mut rng, mut fs) = (Rng::new(1), MemFs::new());
    for round in 0..nokv_testkit::sampled(3, 30) {
        let (mut bench, db) = start(&fs);
        if round == 10 {
            bench.server.keys.set_packing(true);
        }
        db.sync().expect("a sync");
        assert!(stored(&fs).is_some(), "right after start {round}");
        for _ in 0..150 {
            let command = commands[rng.below(commands.len() as u64) as usize];
            run_random(&mut bench, &mut rng, command);
            bench.pass(rng.below(10));
            match rng.below(100) {
                0 => db.flush().expect("a flush"),
                1..4 => drop(db.sync().expect("a sync")),
                4..10 => drop(bench.server.expire_due(100).expect("expiry")),
                _ => {}
            }
            bench.check_counters();
        }
        FLUSHES.get(round % 6).inspect(|flush| run_random(&mut bench, &mut rng, flush));
        let images = [CrashImage::None, CrashImage::All, CrashImage::AllButOne, CrashImage::Random]
            .map(|image| fs.crash_clone(round as u64, CrashMode::Posix, image));
        assert!(images.iter().all(|image| stored(image).is_some()), "after crash {round}");
        fs = images[round % images.len()].clone();
    }
}

#[test]
fn a_write_of_another_program_causes_one_recount() {
    let writes: [fn(&mut Bench, &TestDb); 5] = [
        |_, db| db.set(b"other", b"1").expect("a write"),
        // Later commits of the server do not hide it.
        |bench, db| {
            db.set(b"a", b"longer").expect("a write");
            bench.run("SET b 1");
        },
        |_, db| db.drop_cf(redis::FAMILY_KEYS).expect("a drop"),
        |bench, _| {
            let mut changes = Changes::default();
            changes.delete(Table::Keys(0), b"a");
            bench.server.keys.txn().spill(&changes).expect("a write");
        },
        // Release 0.2.0 adds a key and shuts down.
        |_, db| {
            db.set(b"other", b"1").expect("a write");
            let system = db.cf(redis::FAMILY_SYSTEM).expect("a family");
            db.set_cf(system, redis::SYSTEM_COUNTS, b"unread").expect("a write");
        },
    ];
    for (case, write) in writes.into_iter().enumerate() {
        let fs = MemFs::new();
        let (mut bench, db) = start(&fs);
        bench.run("SET a 1");
        bench.run("COPY a a DB 1");
        write(&mut bench, &db);
        assert_eq!(stored(&fs), None, "{case}");
        let fs = fs.kill_clone();
        let (mut bench, _db) = start(&fs);
        bench.check_counters();
        assert!(stored(&fs).is_some(), "{case}");
    }
}

#[test]
fn a_recount_includes_the_commits_and_flushes_during_it_but_no_other_write() {
    for has_other_write in [false, true] {
        let fs = MemFs::new();
        let (mut bench, db) = start(&fs);
        run_random(&mut bench, &mut Rng::new(1), "SET a 1 EX 100;COPY a a DB 1");
        db.set(b"other", b"1").expect("a write");
        let (backend, mut counted) = (bench.server.keys.txn().backend().clone(), None);
        let store = backend.counter_store().expect("counters");
        let ticket = store.begin_recount(&mut || counted = Counts::scan(&backend).ok()).expect("a ticket");
        run_random(&mut bench, &mut Rng::new(1), "DEL a;SET b 22;SELECT 1;FLUSHDB;SADD s 1");
        if has_other_write {
            db.set(b"later", b"1").expect("a write");
        }
        assert_eq!(stored(&fs), None);
        store.finish_recount(ticket, &counted.expect("a scan")).expect("a write");
        assert_eq!(stored(&fs).is_none(), has_other_write);
    }
}

#[test]
fn concurrent_commits_keep_the_counters_valid() {
    let fs = MemFs::new();
    let (mut bench, _db) = start(&fs);
    let (backend, mut changes) = (bench.server.keys.txn().backend().clone(), Changes::default());
    changes.put(Table::Elements, b"row", Put { value: Vec::new(), kind: 0, expires_at: 0 });
    std::thread::scope(|scope| {
        for _ in 0..24 {
            scope.spawn(|| {
                (0..100).for_each(|_| assert!(backend.commit(&changes, &Conditions::NONE).is_ok()))
            });
        }
        (0..200).for_each(|n| drop(bench.run(&format!("SET {n} v"))));
    });
    assert_eq!(stored(&fs).map(|totals| totals[0].keys), Some(200));
}

#[test]
fn a_repair_causes_a_recount() {
    let fs = MemFs::new();
    let (mut bench, db) = start(&fs);
    bench.run("SET lost 1");
    db.flush().expect("a flush");
    bench.run("SET kept 1");
    let fs = fs.kill_clone();
    for table in fs.list("db/tables").expect("the tables") {
        fs.unlink(&format!("db/tables/{}", table.name)).expect("a removal");
    }
    nokv_db::repair::apply(&fs, "db", &nokv_db::repair::plan(&fs, "db").expect("a plan")).expect("a repair");
    assert_eq!(stored(&fs), None);
    assert_eq!(start(&fs).0.run("DBSIZE"), ":1");
}

#[test]
fn expiring_keys_from_before_the_first_server_are_counted() {
    let fs = MemFs::new();
    let db = nokv_db::Db::open_on(fs.clone(), nokv_db::Options::new("db")).expect("a database");
    db.set(b"lasting", b"value").expect("a write");
    for n in 0..20_000u32 {
        db.set_with_ttl(n.to_be_bytes(), b"value", nokv_db::Expiry::In(std::time::Duration::from_secs(3600)))
            .expect("a write");
    }
    db.close().expect("a close");
    assert_eq!(start(&fs).0.run("DBSIZE"), ":20001");
}

#[test]
fn the_size_is_corrected_after_a_compaction_has_dropped_an_expired_key() {
    for restarts in [true, false] {
        let mut fs = MemFs::new();
        let (mut bench, db) = start(&fs);
        let keys = &mut bench.server.keys;
        keys.begin(1_000);
        let slot = keys.slot(0, b"brief").expect("a slot");
        keys.put(slot, b"value".to_vec(), 2_000).expect("a put");
        keys.commit().expect("a commit");
        db.keep_expired_from(u64::MAX);
        db.flush().expect("a flush");
        db.compact_range(CfId::DEFAULT, None, None).expect("a compaction");
        if restarts {
            fs = fs.kill_clone();
            bench = start(&fs).0;
        }
        bench.server.expire_due(100).expect("expiry");
        assert_eq!(stored(&fs), None);
        bench.server.keys.recount_if_inexact().expect("a thread");
        while bench.server.keys.counts().may_have_strays() {
            std::thread::yield_now();
        }
        assert_eq!((bench.server.keys.size(), stored(&fs)), (Some(0), Some([Totals::ZERO; SPACES])));
    }
}

#[test]
fn info_counts_the_keys_and_fields_that_expire() {
    let mut bench = Bench::new();
    let commands =
        "SET b 1 EX 100;SADD s 1;EXPIRE s 300;HSETEX h EX 1 FIELDS 2 a 1 b 2;HSETEX h EX 9 FIELDS 1 c 3";
    run_random(&mut bench, &mut Rng::new(1), commands);
    for (pass_ms, keyspace, fields) in [
        (2000, "keys=3,expires=2,avg_ttl=198000,subexpiry=1", 2),
        (8000, "keys=2,expires=2,avg_ttl=190000,subexpiry=0", 3),
    ] {
        bench.pass(pass_ms);
        bench.server.expire_due(100).expect("expiry");
        let info = bench.run("INFO stats keyspace");
        assert!(info.contains(keyspace) && info.contains(&format!("expired_subkeys:{fields}\r")), "{info}");
    }
    bench.run("CONFIG RESETSTAT");
    assert!(bench.run("INFO stats").contains("expired_fields:0\r"));
}
