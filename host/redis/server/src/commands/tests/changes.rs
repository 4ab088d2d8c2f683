//! `rdb_changes_since_last_save`. The expected numbers are those of Redis 7.0.

use nokv_vfs_mem::MemFs;

use crate::testing::{Bench, keyspace};

/// Commands in order, each with the number of its changes.
const COMMANDS: &[(&str, u64)] = &[
    ("SET s v EX 100", 1),
    ("SET s v NX", 0),
    ("GET s", 0),
    ("INCR s", 0),
    ("PERSIST s", 1),
    ("RENAME s t", 1),
    ("MSET a 1 b 2 c 3", 3),
    ("DEL a b missing", 2),
    ("SETBIT bits 0 0", 1),
    ("SETBIT bits 0 0", 0),
    ("BITFIELD bits SET u2 0 1 SET u2 2 0 INCRBY u2 4 1", 2),
    ("PFADD hll a b", 3),
    ("PFADD hll a", 0),
    ("HSET h a 1 b 2 c 3", 3),
    ("HDEL h a b missing", 2),
    ("RPUSH l a b c d e f g g", 8),
    ("LPOP l 2", 2),
    ("LREM l 0 g", 2),
    ("LTRIM l 0 -1", 0),
    ("LTRIM l 1 2", 2),
    ("SORT l ALPHA STORE sorted", 2),
    ("LMOVE l sorted LEFT LEFT", 1),
    ("SADD set a b c d a", 4),
    ("SADD set a", 0),
    ("SMOVE set other a", 2),
    ("SPOP set 2", 2),
    ("ZADD z 1 a 2 b 3 c 4 d", 4),
    ("ZADD z 1 a 5 b 6 e", 2),
    ("ZPOPMIN z 2", 2),
    ("ZREMRANGEBYRANK z 0 1", 2),
    ("XADD x 1-1 f v", 1),
    ("XADD x 2-1 f v", 1),
    ("XTRIM x MAXLEN 0", 2),
    ("EVAL \"redis.call('SET', 'a', 1) redis.call('SADD', 'set', 'x', 'y')\" 0", 3),
    ("EVAL \"return redis.call('GET', 'a')\" 0", 0),
    ("SWAPDB 0 1", 1),
    ("MSET a 1 b 2", 2),
    ("FLUSHDB", 2),
    ("FLUSHDB", 0),
    ("FLUSHALL", 12),
];

fn changes(info: &str) -> u64 {
    let (_, rest) = info.split_once("rdb_changes_since_last_save:").expect("the field");
    rest.split(|c: char| !c.is_ascii_digit()).next().and_then(|digits| digits.parse().ok()).expect("a number")
}

#[test]
fn commands_count_as_many_changes_as_in_redis_in_both_formats() {
    let mut packing = keyspace(&MemFs::new());
    packing.set_packing(true);
    for mut bench in [Bench::new(), Bench::on(packing)] {
        let mut total = 0;
        for (command, count) in COMMANDS {
            bench.run(command);
            total += count;
            assert_eq!(changes(&bench.run("INFO persistence")), total, "{command}");
        }
    }
}

#[test]
fn a_transaction_sees_its_own_changes_and_counts_them_once() {
    let mut bench = Bench::new();
    for command in ["MULTI", "SET a 1", "SADD s a b", "INFO persistence"] {
        bench.run(command);
    }
    assert_eq!(changes(&bench.run("EXEC")), 3);
    assert_eq!(changes(&bench.run("INFO persistence")), 3);
}

#[test]
fn the_expiry_of_a_key_is_not_a_change() {
    let mut bench = Bench::new();
    bench.run("SET a 1 PX 10");
    bench.pass(20);
    assert_eq!(bench.run("DEL a"), ":0");
    assert_eq!(changes(&bench.run("INFO persistence")), 1);
}
