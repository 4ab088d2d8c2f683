use nokv_testkit::Rng;

use crate::testing::Bench;

/// With the real sizes and commands: a server that runs them in transactions answers as one that runs them
/// alone and walks.
#[test]
fn commands_in_a_transaction_see_the_ranks_that_a_walk_finds() {
    let (mut indexed, mut walks) = (Bench::new(), Bench::new());
    walks.server.keys.disable_rank_indexes();
    let words = |each: fn(u64) -> String| (0..2_000).map(each).collect::<Vec<_>>().join(" ");
    let (scored, elements) = (words(|n| format!("{} m{n}", n / 2)), words(|n| format!("m{n}")));
    for fill in [format!("zadd z {scored}"), format!("rpush l {elements}")] {
        assert_eq!(indexed.run(&fill), walks.run(&fill));
    }
    let mut rng = Rng::new(3);
    for _ in 0..40 {
        let mut wanted = Vec::new();
        indexed.run("multi");
        for _ in 0..20 {
            let (n, rank) = (rng.below(2_200), rng.below(1_800));
            let command = match rng.below(13) {
                0 => format!("zincrby z {} m{n}", rng.below(300)),
                1 => format!("zrem z m{n}"),
                2 => format!("zremrangebyrank z {rank} {}", rank + 1),
                3 => "zpopmin z".to_owned(),
                4 => format!("zrank z m{n}"),
                5 => format!("zrange z {rank} {}", rank + 2),
                6 => format!("zrevrange z {rank} {}", rank + 2),
                7 => format!("zcount z 20 {}", 400 + rank),
                // Always at one place, so that its neighbours must make room.
                8 | 9 => format!("linsert l before m900 n{n}"),
                10 => format!("lset l {rank} s{n}"),
                11 => format!("lrem l 1 m{}", n + 1_000),
                _ => format!("lrange l {rank} {}", rank + 2),
            };
            wanted.push(walks.run(&command));
            indexed.run(&command);
        }
        assert_eq!(indexed.run("exec"), format!("[{}]", wanted.join(" ")));
    }
    assert!(indexed.server.keys.has_ranks(0, b"z") && indexed.server.keys.rank_index_uses() > 200);
}

/// The other name is never stored, so nothing would outdate an index under it.
#[test]
fn a_name_that_a_collection_has_within_a_transaction_keeps_no_index() {
    for changes_within in [true, false] {
        let mut bench = Bench::new();
        bench.run(&(0..2_000).fold("zadd a".to_owned(), |fill, n| format!("{fill} {n} m{n}")));
        for n in 0..3 {
            if !changes_within {
                bench.run(&format!("zincrby a 5000 m{n}"));
            }
            let change = if changes_within { format!("zincrby t 5000 m{n}") } else { "ping".to_owned() };
            for command in ["multi", "rename a t", &change, "zrank t m1000", "rename t a"] {
                bench.run(command);
            }
            let replies = bench.run("exec");
            assert!(replies.ends_with(&format!(" :{} +OK]", 999 - n)), "{changes_within}, {n}: {replies}");
        }
    }
}

#[test]
fn an_offset_that_is_small_for_its_set_builds_no_index_but_uses_one() {
    let mut bench = Bench::new();
    bench.run(&(0..5_000).fold("zadd z".to_owned(), |fill, n| format!("{fill} 0 m{n:04}")));
    let by_score = "zrangebyscore z -inf +inf limit 300 1";
    assert_eq!(bench.run(by_score), "[m0300]");
    assert!(!bench.server.keys.has_ranks(0, b"z"));

    bench.run("zrank z m2500");
    let uses = bench.server.keys.rank_index_uses();
    assert_eq!(bench.run("zrangebylex z - + limit 300 1"), "[m0300]");
    assert_eq!(bench.server.keys.rank_index_uses(), uses, "an index by name has replaced that by score");
    assert_eq!(bench.run(by_score), "[m0300]");
    assert!(bench.server.keys.rank_index_uses() > uses);
}
