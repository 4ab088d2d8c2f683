use std::collections::BTreeSet;

use nokv_core::formats::redis::{Head, Kind};
use nokv_testkit::Rng;

use crate::resp::reply::Protocol;
use crate::testing::Bench;

#[test]
fn set_members_are_added_and_removed() {
    Bench::script_in_both_forms(
        "
        > sadd s a b a
        :2
        > sadd s a
        :0
        > scard s
        :2
        > smembers s
        [a b]
        > sismember s a
        :1
        > sismember s z
        :0
        > smismember s a z b
        [:1 :0 :1]
        > smismember none a
        [:0]
        > srem s z
        :0
        > smove s t a
        :1
        > smove s t a
        :0
        > smove none t a
        :0
        > smove t t a
        :1
        > smembers t
        [a]
        > srem s b b
        :1
        > exists s
        :0
        > spop t
        a
        > exists t
        :0
        > dbsize
        :0
        ",
    );
}

#[test]
fn sets_are_combined() {
    Bench::script_in_both_forms(
        "
        > sadd a 1 2 3 4
        :4
        > sadd b 3 4 5
        :3
        > sadd c 4
        :1
        > sinter a b
        [3 4]
        > sinter a b none
        []
        > sunion a b c none
        [1 2 3 4 5]
        > sdiff a b c
        [1 2]
        > sdiff none a
        []
        > sdiff a a
        []
        > sintercard 2 a b
        :2
        > sintercard 2 a b limit 1
        :1
        > sintercard 2 a b limit 0
        :2
        > sunionstore a a b
        :5
        > smembers a
        [1 2 3 4 5]
        > sdiffstore a a b
        :2
        > sinterstore a a c
        :0
        > exists a
        :0
        > set a text
        +OK
        > sunionstore a b c
        :3
        > type a
        +set
        > dbsize
        :3
        ",
    );
}

#[test]
fn invalid_set_commands_return_errors() {
    let mut bench = Bench::new();
    bench.script(
        "
        > set t x
        +OK
        > sadd s a
        :1
        > sadd t a
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > sinter none t
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > smove s t a
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > smove none t a
        :0
        > sunionstore s t
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > spop s -1
        -ERR value is out of range, must be positive
        > spop s 1 1
        -ERR syntax error
        > srandmember s x
        -ERR value is not an integer or out of range
        > srandmember s -9223372036854775808
        -ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807
        > srandmember s -4194305
        -ERR value is out of range, at most 4194304 may repeat
        > sintercard 0 s
        -ERR numkeys should be greater than 0
        > sintercard 2 s
        -ERR Number of keys can't be greater than number of args
        > sintercard 1 s limit -1
        -ERR LIMIT can't be negative
        > sintercard 1 s limit
        -ERR syntax error
        > smembers s
        [a]
        ",
    );
    let long = "m".repeat(65_501);
    for command in ["sadd s b MEMBER", "srem s a MEMBER", "sismember s MEMBER", "smove s u MEMBER"] {
        let said = bench.run(&command.replace("MEMBER", &long));
        assert_eq!(said, "-ERR key, member or field is longer than 65500 bytes");
    }
    assert_eq!(bench.run("smembers s"), "[a]");
}

#[test]
fn spop_removes_exactly_the_members_it_returns() {
    let mut bench = Bench::new();
    for i in 0..200 {
        bench.run(&format!("sadd s {i}"));
    }
    let mut left: Vec<String> = (0..200).map(|i| i.to_string()).collect();
    while left.len() > 20 {
        let popped = bench.run("spop s 9");
        let popped: Vec<&str> = popped[1..popped.len() - 1].split(' ').collect();
        assert_eq!(popped.len(), 9);
        left.retain(|member| !popped.contains(&member.as_str()));
        assert_eq!(bench.run("scard s"), format!(":{}", left.len()));
    }
    assert_eq!(bench.run("smembers s"), format!("[{}]", left.join(" ")));
    left.sort();
    let any = bench.run("srandmember s -1000");
    assert_eq!(any.split(' ').count(), 1000);
    assert_eq!(bench.run("srandmember s 1000"), format!("[{}]", left.join(" ")));
    assert!(left.contains(&bench.run("srandmember s")));
    assert_eq!(bench.run("spop s 1000"), format!("[{}]", left.join(" ")));
    assert_eq!(bench.run("exists s"), ":0");
    bench.speak(Protocol::V3);
    bench.run("sadd s a");
    assert_eq!(bench.run("srandmember s 2"), "[a]");
    assert_eq!(bench.run("smembers s"), "~[a]");
    assert_eq!(bench.run("spop s 2"), "~[a]");
}

#[test]
fn set_head_marks_integer_sets() {
    let mut bench = Bench::new();
    let mut is_plain = |commands: &str| {
        commands.split(';').for_each(|command| drop(bench.run(command)));
        bench.server.keys.begin(1_000);
        let of = bench.server.keys.collection(0, b"s", Kind::Set).expect("a set").expect("a set");
        !of.head.has(Head::NOT_INTEGERS)
    };
    assert!(is_plain("sadd s 1 -5 9223372036854775807"));
    assert!(!is_plain("sadd s 01"));
    assert!(!is_plain("srem s 01"));
    assert!(is_plain("del s;sadd t 1;sadd u 2;sunionstore s t u"));
    assert!(!is_plain("sadd u 1e3;sunionstore s t u"));
    assert!(!is_plain("del s;sadd s 9223372036854775808"));
}

#[test]
fn sinter_and_sdiff_handle_unequal_sizes() {
    let mut bench = Bench::new();
    for i in 0..300 {
        bench.run(&format!("sadd all {i}"));
        if i % 3 == 0 {
            bench.run(&format!("sadd third {i}"));
        }
    }
    bench.run("sadd few 3 4 6 1000");
    assert_eq!(bench.run("sinter all few third"), "[3 6]");
    assert_eq!(bench.run("sdiff few third all"), "[1000]");
    assert_eq!(bench.run("sdiff few third"), "[4 1000]");
    assert_eq!(bench.run("sintercard 2 all third"), ":100");
    assert_eq!(bench.run("sdiffstore rest all third"), ":200");
    assert_eq!(bench.run("sinterstore rest rest third"), ":0");
}

/// Runs of members with gaps between them, each of 1 to 512 numbers.
fn clustered_members(rng: &mut Rng) -> BTreeSet<String> {
    let mut members = BTreeSet::new();
    let mut start = 0;
    while start < 1500 {
        let [gap, run] = [(); 2].map(|()| 1 << rng.below(10));
        start += gap;
        members.extend((start..start + run).map(|n| format!("m{n:04}")));
        start += run;
    }
    members
}

#[test]
fn joins_of_sets_with_long_gaps_match_a_model() {
    let listed = |members: &BTreeSet<String>| Vec::from_iter(members.iter().cloned()).join(" ");
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut bench = Bench::new();
        let [a, b, c] = ["a", "b", "c"].map(|key| {
            let members = clustered_members(&mut rng);
            bench.run(&format!("sadd {key} {}", listed(&members)));
            members
        });

        // Scores of 0 leave a sorted result in byte order too.
        let expected = [
            ("sinter a b", &a & &b),
            ("sinter c a b a", &(&a & &b) & &c),
            ("zinter 3 a b c weights 0 0 0", &(&a & &b) & &c),
            ("sdiff a b c", &(&a - &b) - &c),
            ("zdiff 3 b c a", &(&b - &c) - &a),
            ("sunion a b c", &(&a | &b) | &c),
            ("zunion 2 a c weights 0 0", &a | &c),
        ];
        for (command, members) in expected {
            assert_eq!(bench.run(command), format!("[{}]", listed(&members)), "seed {seed}: {command}");
        }

        // In the transaction, the cursors run over pending writes. Each member's number is its score.
        let scored: String = b.iter().map(|member| format!(" {} {member}", &member[1..])).collect();
        let sums = (&a & &b).into_iter().map(|member| {
            let score = member[1..].parse::<u64>().expect("a number") + 1;
            format!("{member} {score}")
        });
        for command in ["multi", &format!("zadd scored{scored}"), "zinter 2 a scored withscores"] {
            bench.run(command);
        }
        let replies = format!("[:{} [{}]]", b.len(), Vec::from_iter(sums).join(" "));
        assert_eq!(bench.run("exec"), replies, "seed {seed}");

        bench.run("sinterstore a a b");
        bench.run("zinterstore c 2 c b weights 0 0");
        assert_eq!(bench.run("sunion a a"), format!("[{}]", listed(&(&a & &b))), "seed {seed}");
        assert_eq!(bench.run("zrange c 0 -1"), format!("[{}]", listed(&(&c & &b))), "seed {seed}");
    }
}
