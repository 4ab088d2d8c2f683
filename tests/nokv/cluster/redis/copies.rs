//! Every way out of a database and back in gives the same data, or fails before it writes. Plain writers leave a
//! directory right for the Redis server.

use std::collections::BTreeMap;
use std::path::Path;

use nokv::{CfId, Db, Error, Expiry, IterOptions, Options, WriteBatch, WriteOptions};
use nokv_sim::Rng;

use crate::fixture::{Nodes, Redis, Server, nokv, ok, wait_until};

/// A time that no test reaches, in Unix milliseconds.
const LATER_MS: u64 = 4_000_000_000_000;
const DATABASES: u64 = 3;

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("NOKV_MODEL_SEEDS").map_or(6, |count| count.parse().expect("a number"))
}

/// What a database may hold besides plain strings.
#[derive(Debug, Clone, Copy)]
struct Features {
    expiry: bool,
    types: bool,
    databases: bool,
    swap: bool,
    functions: bool,
    family: bool,
}

impl Features {
    /// The first seeds have one kind of data more each, so that each format both succeeds and fails.
    fn draw(seed: u64, rng: &mut Rng) -> Self {
        let mut has = |from: u64| if seed < 6 { seed >= from } else { rng.chance(300) };
        Self {
            expiry: has(1),
            types: has(2),
            databases: has(3),
            functions: has(3),
            swap: has(4),
            family: has(5),
        }
    }

    const fn fit(self, format: &str) -> bool {
        let is_of_redis = self.types || self.databases || self.functions || self.swap;
        !self.family
            && match format.as_bytes() {
                b"rdb" => true,
                b"jsonl" => !is_of_redis,
                _ => !is_of_redis && !self.expiry,
            }
    }
}

fn run(redis: &mut Redis, command: &str) {
    let reply = redis.ask(command);
    assert!(!reply.starts_with('-'), "{command:.60}: {reply}");
}

/// Writes values of each stored form to the selected database.
fn fill_database(redis: &mut Redis, features: Features, rng: &mut Rng) {
    let many = |pattern: &str| String::from_iter((0..300).map(|n| pattern.replace('#', &n.to_string())));
    let mut commands = Vec::from_iter((0..5).map(|n| format!("SET s{n} v{}", rng.below(1000))));
    commands
        .extend([format!("SET chunked {}", "x".repeat(9000)), format!("APPEND chunked {}", rng.below(1000))]);
    if features.types {
        let small =
            ["HSET h a 1", "SADD set a", "ZADD z 1 a", "RPUSH l a", "XADD x 1-1 a 1", "JSON.SET j $ [1]"];
        commands.extend(small.map(str::to_owned));
        commands.extend(["BF.ADD bloom a".to_owned(), format!("HSET hh{}", many(" field# value#"))]);
        commands.extend([format!("ZADD zz{}", many(" # member#")), format!("RPUSH ll{}", many(" element#"))]);
        commands.push(format!("HPEXPIREAT hh {LATER_MS} FIELDS 1 field7"));
    }
    if features.expiry {
        let keys =
            ["s0", "s1", "chunked", "h", "zz"].into_iter().filter(|key| *key == "s0" || rng.chance(500));
        commands.extend(keys.map(|key| format!("PEXPIREAT {key} {}", LATER_MS + key.len() as u64 * 60_000)));
    }
    commands.iter().for_each(|command| run(redis, command));
}

fn fill(server: &Server, features: Features, rng: &mut Rng) {
    let mut redis = server.connect();
    for database in 0..if features.databases || features.swap { DATABASES } else { 1 } {
        run(&mut redis, &format!("SELECT {database}"));
        fill_database(&mut redis, features, rng);
    }
    if features.swap {
        run(&mut redis, &format!("SWAPDB 0 {}", 1 + rng.below(DATABASES - 1)));
    }
    if features.functions {
        run(
            &mut redis,
            "FUNCTION LOAD \"#!lua name=lib\\nredis.register_function('f', function() return 1 end)\"",
        );
    }
}

/// The keys of the selected database, each with its type, its expiry in minutes and its content. A cluster converts
/// times by its clock.
fn keys_of(redis: &mut Redis) -> BTreeMap<String, (String, i64, String)> {
    let names = redis.ask("KEYS *");
    let describe = |name: &str| {
        let kind = redis.ask(&format!("TYPE {name}"));
        let read = match &*kind {
            "+string" => "GET #",
            "+hash" => "HLEN #\nHMGET # a field7 field299\nHPEXPIRETIME # FIELDS 1 field8",
            "+set" => "SMEMBERS #",
            "+zset" => "ZRANGE # 0 -1 WITHSCORES",
            "+list" => "LRANGE # 0 -1",
            "+stream" => "XRANGE # - +",
            "+ReJSON-RL" => "JSON.GET #",
            _ => "BF.MEXISTS # a b",
        };
        let content = redis.pipeline(&read.replace('#', name)).join(" ");
        let expiry: i64 = redis.ask(&format!("PEXPIRETIME {name}"))[1..].parse().expect("a time");
        (name.to_owned(), (kind, (expiry + 30_000) / 60_000, content))
    };
    names.trim_matches(['[', ']']).split_whitespace().map(describe).collect()
}

fn contents(server: &Server) -> String {
    let mut redis = server.connect();
    let mut all = redis.ask("FUNCTION LIST");
    for database in 0..DATABASES {
        run(&mut redis, &format!("SELECT {database}"));
        all += &format!("\n{:?}", keys_of(&mut redis));
    }
    all
}

/// Asserts that the closed database in `dir` has the expected Redis data, and the row of another family.
fn assert_equal(dir: &str, expected: &str, features: Features, what: &str) {
    let db = Db::open(Options::new(dir)).expect("the copy");
    assert_eq!(db.get_cf(CfId::WRITE, b"own").expect("a read").is_some(), features.family, "{what}");
    db.close().expect("a close");
    let found = contents(&Server::start("--workdir", dir));
    assert!(found == expected, "{what}:\n{found:.2000}\n{expected:.2000}");
}

/// Exports `source` in each format, and passes each file that was written to `check`.
fn export_each(source: [&str; 2], root: &Path, features: Features, mut check: impl FnMut(&str, &str)) {
    for format in ["jsonl", "tsv", "csv", "rdb"] {
        let output = nokv(&["export", "--format", format, source[0], source[1]]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), features.fit(format), "{format} of {features:?}: {said}");
        if !output.status.success() {
            assert!(output.stdout.is_empty(), "{format} of {features:?}");
            continue;
        }
        let file = root.join(format!("export.{format}")).display().to_string();
        std::fs::write(&file, output.stdout).expect("a file");
        check(format, &file);
    }
}

#[test]
fn each_way_out_of_a_directory_gives_all_data_or_nothing() {
    for seed in seeds() {
        let (root, rng) = (tempfile::tempdir().expect("a directory"), &mut Rng::new(seed));
        let features = Features::draw(seed, rng);
        let path = |name: &str| root.path().join(name).display().to_string();
        let dir = path("db");
        let server = Server::start("--workdir", &dir);
        fill(&server, features, rng);
        let expected = contents(&server);
        drop(server);
        if features.family {
            let db = Db::open(Options::new(&dir)).expect("the database");
            db.set_cf(CfId::WRITE, b"own", b"row").and_then(|()| db.close()).expect("a write");
        }
        let check =
            |copy: &str| assert_equal(&path(copy), &expected, features, &format!("seed {seed}, {copy}"));

        export_each(["--workdir", &dir], root.path(), features, |format, file| {
            ok(&["import", file, "--format", format, "--workdir", &path(format)]);
            check(format);
        });
        ok(&["checkpoint", &path("checkpoint"), "--workdir", &dir]);
        check("checkpoint");
        ok(&["backup", &path("backup"), "--workdir", &dir]);
        ok(&["restore", &path("backup"), "--workdir", &path("restored")]);
        check("restored");

        let mut nodes = Nodes::new("127.0.73.1");
        std::fs::rename(&dir, nodes.workdir(1)).expect("a move");
        nodes.ok(&format!("cluster promote --workdir {}", nodes.workdir(1).display()));
        nodes.start(1, "");
        assert!(
            contents(&Server::start("--cluster", &nodes.expand("@1"))) == expected,
            "seed {seed}, promoted"
        );
    }
}

#[test]
fn each_way_out_of_a_cluster_gives_all_data_or_nothing() {
    for seed in seeds() {
        let (root, rng) = (tempfile::tempdir().expect("a directory"), &mut Rng::new(seed));
        let features = Features::draw(seed, rng);
        let path = |name: &str| root.path().join(name).display().to_string();
        let mut nodes = Nodes::new("127.0.73.2");
        let mut next_id = 0;
        let mut new_cluster = |nodes: &mut Nodes| {
            next_id += 1;
            nodes.start(next_id, "");
            nodes.ok(&format!("cluster init --cluster @{next_id}"));
            nodes.expand(&format!("@{next_id}"))
        };

        let source = new_cluster(&mut nodes);
        let server = Server::start("--cluster", &source);
        wait_until("the gateway has all features", || {
            server.connect().pipeline("HSET probe a 1\nHEXPIRE probe 9 FIELDS 1 a\nDEL probe")[1] == "[:1]"
        });
        fill(&server, features, rng);
        let expected = contents(&server);
        if features.family {
            let client = nokv::cluster::Client::new(&[&source], Default::default()).expect("a client");
            nokv::CoreApi::set_cf(&client, CfId::WRITE, b"own", b"row").expect("a write");
        }

        export_each(["--cluster", &source], root.path(), features, |format, file| {
            let target = new_cluster(&mut nodes);
            ok(&["import", file, "--format", format, "--cluster", &target]);
            assert!(contents(&Server::start("--cluster", &target)) == expected, "seed {seed}, {format}");
        });
        ok(&["cluster", "export", &path("exported"), "--cluster", &source]);
        assert_equal(&path("exported"), &expected, features, &format!("seed {seed}, cluster export"));
        ok(&["cluster", "backup", &path("backup"), "--cluster", &source]);
        let target = new_cluster(&mut nodes);
        ok(&["cluster", "restore", &path("backup"), "--cluster", &target]);
        assert!(contents(&Server::start("--cluster", &target)) == expected, "seed {seed}, restored");
    }
}

type Model = BTreeMap<String, (String, i64, String)>;

/// Asserts that each way to read gives the strings of `model`, and an error for its collections.
fn assert_library_reads(db: &Db, model: &Model) {
    let expected = |name: &str| match &model[name] {
        (kind, _, text) if kind == "+string" || kind == "+ReJSON-RL" => Some(text.clone()),
        _ => None,
    };
    let seen = |value: nokv::Result<nokv::Value>| match value {
        Ok(value) => Some(String::from_utf8_lossy(&value).into_owned()),
        Err(Error::RedisCollection(_)) => None,
        Err(error) => panic!("{error}"),
    };
    let all = Vec::from_iter(model.keys().map(|name| expected(name)));
    let gets = model.keys().map(|name| seen(db.get(name.as_bytes()).map(|value| value.expect("the key"))));
    assert!(gets.eq(all.iter().cloned()));
    let rows = |options| db.iter(options).expect("an iterator").map(|row| seen(row.map(|(_, value)| value)));
    assert!(rows(IterOptions::default()).eq(all.iter().cloned()));
    assert!(rows(IterOptions { reverse: true, ..IterOptions::default() }).eq(all.iter().rev().cloned()));

    let mut keys = db.iter(IterOptions { key_only: true, ..IterOptions::default() }).expect("an iterator");
    keys.seek(b"l", CfId::DEFAULT).expect("a seek");
    let later = model.keys().filter(|name| name.as_str() >= "l").map(|name| name.clone().into_bytes());
    assert!(keys.map(|row| row.expect("a key").0).eq(later));
}

/// Makes one plain write, and applies it to `model`.
fn write_plainly(db: &Db, model: &mut Model, rng: &mut Rng) {
    let names = ["chunked", "h", "hh", "j", "l", "ll", "new", "s0", "s1", "x", "zz"];
    let (name, other) = (rng.choose(&names), rng.choose(&names));
    let string = |minute| ("+string".to_owned(), minute, "plain".to_owned());
    let minute = (LATER_MS / 60_000 + rng.below(3)).cast_signed();
    let at = minute.cast_unsigned() * 60_000;
    let mut batch = WriteBatch::new();
    let written = match rng.below(6) {
        0 => db.set(name.as_bytes(), b"plain").map(|()| model.insert(name.to_owned(), string(0))),
        1 => db.del(name.as_bytes()).map(|()| model.remove(name)),
        2 => {
            let written = db.set_with_ttl(name.as_bytes(), b"plain", Expiry::At(at));
            written.map(|()| model.insert(name.to_owned(), string(minute)))
        }
        3 => {
            let written = db
                .transaction(|tx| tx.set_with_ttl(CfId::DEFAULT, name.as_bytes(), b"plain", Expiry::At(at)));
            written.map(|()| model.insert(name.to_owned(), string(minute)))
        }
        4 => {
            batch.put_expiring(CfId::DEFAULT, name.as_bytes(), b"first", at).expect("a put");
            batch.put(CfId::DEFAULT, other.as_bytes(), b"plain").expect("a put");
            batch.delete(CfId::DEFAULT, name.as_bytes()).expect("a delete");
            model.insert(other.to_owned(), string(0));
            db.write(batch, &WriteOptions::default()).map(|_| model.remove(name))
        }
        _ => {
            let (lower, upper) = (name.min(other), name.max(other));
            model.retain(|name, _| !(lower..upper).contains(&name.as_str()));
            db.del_range(lower.as_bytes()..upper.as_bytes()).map(|()| None)
        }
    };
    written.expect("a write");
}

#[test]
fn the_library_reads_and_writes_database_0_and_leaves_the_servers_rows_right() {
    for seed in seeds() {
        let (root, rng) = (tempfile::tempdir().expect("a directory"), &mut Rng::new(seed));
        let features =
            Features { expiry: true, types: true, swap: seed % 2 == 1, ..Features::draw(seed, rng) };
        let dir = root.path().display().to_string();
        let server = Server::start("--workdir", &dir);
        fill(&server, features, rng);
        let mut model = keys_of(&mut server.connect());
        let others = |server: &Server| Vec::from_iter(contents(server).lines().skip(2).map(str::to_owned));
        let other_databases = others(&server);
        drop(server);

        let db = Db::open(Options::new(&dir)).expect("the database");
        for _ in 0..8 {
            assert_library_reads(&db, &model);
            write_plainly(&db, &mut model, rng);
        }

        // A transaction's check follows the numbering too.
        let mut scan = db.begin().expect("a transaction");
        assert_eq!(
            scan.iter(IterOptions { lower: Some(b"zzz".to_vec()), ..IterOptions::default() })
                .expect("rows")
                .count(),
            0
        );
        scan.set(CfId::DEFAULT, b"never", b"")
            .and_then(|()| db.set(b"zzzz", b""))
            .and_then(|()| db.del(b"zzzz"))
            .expect("writes");
        assert_eq!(scan.commit(&WriteOptions::default()), Err(Error::Conflict), "seed {seed}");
        db.close().expect("a close");

        // The check finds rows without a key, and keys without their row in the expiry index.
        let report = String::from_utf8(ok(&["check", "--json", "--workdir", &dir])).expect("text");
        assert!(report.contains("\"notes\":[]"), "seed {seed}: {report}");
        let server = Server::start("--workdir", &dir);
        let mut redis = server.connect();
        assert!(keys_of(&mut redis) == model && others(&server) == other_databases, "seed {seed}");
        assert_eq!(redis.ask("DBSIZE"), format!(":{}", model.len()), "seed {seed}");
    }
}
