use crate::store::counts::Counts;
use crate::testing::Bench;

/// Bytes as they were added up, and as they are measured anew.
fn both(bench: &mut Bench) -> (u64, u64) {
    let keys = &mut bench.server.keys;
    keys.begin(1_000);
    let backend = keys.txn().backend().clone();
    let measured = Counts::scan(&backend).expect("a scan").iter().map(|totals| totals.bytes as u64).sum();
    (keys.size().expect("known bytes"), measured)
}

#[test]
fn incremental_sizes_match_the_stored_data() {
    let mut bench = Bench::new();
    bench.server.keys.need_size().expect("a thread");
    bench.wait_for_size();
    assert_eq!(both(&mut bench), (0, 0));
    let mut sizes = Vec::new();
    for commands in [
        "SET k value|SET k longer|APPEND k more|SETEX e 100 abc|EXPIRE k 1000|PERSIST e",
        "RPUSH l a bb ccc|LPOP l|LSET l 0 dddd|LINSERT l BEFORE ccc x|LTRIM l 1 1",
        "HSET h f 1 g 2|HSET h f 12345|HDEL h g|HINCRBY h n 5",
        "SADD s a b c|SREM s a|SMOVE s t b|SUNIONSTORE u s t",
        "ZADD z 1 a 2 b|ZADD z 3 a|ZREM z b|ZRANGESTORE y z 0 -1",
        "RENAME k longer-name|COPY l l2|MOVE s 1|SET h string|DEL z|SORT l ALPHA STORE sorted",
        "MULTI|SET in-multi 1|DEL in-multi|SET in-multi 22|EXEC|SWAPDB 0 1|SETRANGE in-multi 100 a",
        "SADD m a b ccccc|SMOVE m m a|SINTERSTORE m m m|RPUSH r 1 22 333|LMOVE r r LEFT RIGHT|SUNIONSTORE m m u",
        "PEXPIRE u 1|SETEX gone 1 abc",
    ] {
        for command in commands.split('|') {
            let reply = bench.run(command);
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
        let (added, measured) = both(&mut bench);
        assert_eq!(added, measured, "after {commands}");
        sizes.push(added);
    }
    assert!(sizes.windows(2).all(|pair| pair[0] != pair[1]), "{sizes:?}");
    bench.pass(5_000);
    bench.run("GET u");
    let (added, measured) = both(&mut bench);
    assert_eq!(added, measured, "after keys expired");
    bench.run("FLUSHDB");
    let (added, measured) = both(&mut bench);
    assert_eq!(added, measured, "after FLUSHDB");
    bench.run("FLUSHALL");
    assert_eq!(both(&mut bench), (0, 0));
}

#[test]
fn small_collections_count_no_more_than_in_redis() {
    let mut bench = Bench::new();
    bench.server.keys.need_size().expect("a thread");
    bench.wait_for_size();
    bench.run("SET key value");
    assert_eq!(both(&mut bench).0, 3 + 32 + 5);
    bench.run("DEL key");
    bench.run("HSET hash field 1 f 22");
    assert_eq!(both(&mut bench).0, 4 + 32 + 8);
    bench.run("HDEL hash f field");
    // Redis 8.8 needs 5,872 bytes for the elements alone.
    bench.run(&format!("RPUSH list{}", String::from_iter((0..2000).map(|n| format!(" {n}")))));
    let (added, measured) = both(&mut bench);
    assert!(added == measured && (5000..5872).contains(&added), "{added} {measured}");
    bench.run("DEL list");
    assert_eq!(both(&mut bench).0, 0);
}
