//! Keys in every stored form, for the tests of the checker and of repair.

use std::collections::BTreeMap;

use crate::testing::Bench;

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

/// Writes one key of each form into the selected database. Their names end with `tag`, which is also in their
/// values.
pub(super) fn fill(bench: &mut Bench, tag: &str) {
    let text = |n: usize| format!("{tag}{n}-").repeat(400);
    let mut commands = vec![
        format!("SET string{tag} v{tag}"),
        format!("SET large{tag} {}", text(1).repeat(3)),
        format!("SET expiring{tag} v{tag} EX 100000"),
        format!("JSON.SET json{tag} $ '{{\"a\":\"{tag}\"}}'"),
        format!("HSET packed{tag} a v{tag} b 2"),
        format!("HSET hash{tag} {}", words(600, |n| format!("f{n} {tag}{n}"))),
        format!("EXPIRE hash{tag} 100000"),
        format!("HSET ordered{tag} {}", words(100, |n| format!("f{n} {tag}{n:040}"))),
        format!("HSETEX fields{tag} EX 100000 FIELDS 2 a v{tag} c 3"),
        format!("HSET fields{tag} b 2"),
        format!("SADD set{tag} {}", words(200, |n| format!("{tag}{n:020}"))),
        format!("ZADD zset{tag} {}", words(200, |n| format!("{n} {tag}{n:020}"))),
        format!("RPUSH list{tag} {}", words(200, |n| format!("{tag}{n:020}"))),
        format!("LINSERT list{tag} AFTER {tag}{:020} gap", 7),
        format!("BF.MADD bloom{tag} a b v{tag}"),
    ];
    commands.extend((1..=5).map(|n| format!("XADD stream{tag} {n}-1 f {tag}{n}")));
    commands.push(format!("XGROUP CREATE stream{tag} g 0"));
    commands.push(format!("XREADGROUP GROUP g c COUNT 2 STREAMS stream{tag} >"));
    commands.extend((0..12).map(|n| format!("APPEND chunked{tag} {}", text(n))));
    for command in commands {
        let reply = bench.run(&command);
        assert!(!reply.starts_with('-'), "{command:.40}: {reply}");
    }
}

/// The expiry and the value of each key of the first databases, by database and name.
pub(super) fn contents(bench: &mut Bench) -> BTreeMap<(u8, String), String> {
    let mut all = BTreeMap::new();
    for db in 0..3 {
        bench.run(&format!("SELECT {db}"));
        for key in bench.run("KEYS *").trim_matches(['[', ']']).split_whitespace() {
            let reads: &[&str] = match bench.run(&format!("TYPE {key}")).as_str() {
                "+string" => &["GET @"],
                "+hash" => &["HGETALL @", "HLEN @", "HPEXPIRETIME @ FIELDS 3 a b c"],
                "+set" => &["SMEMBERS @", "SCARD @"],
                "+zset" => &["ZRANGE @ 0 -1 WITHSCORES", "ZCARD @"],
                "+list" => &["LRANGE @ 0 -1", "LLEN @"],
                "+stream" => &["XRANGE @ - +", "XLEN @", "XPENDING @ g"],
                "+ReJSON-RL" => &["JSON.GET @"],
                _ => &["BF.MEXISTS @ a b c", "BF.INFO @"],
            };
            let replies =
                reads.iter().chain(&["PEXPIRETIME @"]).map(|read| bench.run(&read.replace('@', key)));
            all.insert((db, key.to_owned()), replies.collect::<Vec<_>>().join(" "));
        }
    }
    all
}
