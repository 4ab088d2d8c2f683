use crate::testing::{Bench, replies};

/// A stream of five entries, of which the first three are pending in `g`.
fn bench() -> Bench {
    let mut bench = Bench::new();
    for id in 1..=5 {
        bench.run(&format!("xadd s {id} f {id}"));
    }
    bench.run("xgroup create s g 0");
    bench.run("xreadgroup group g a count 3 streams s >");
    bench
}

#[test]
fn stream_deletion_respects_group_references() {
    bench().script(
        "
        > xdelex s acked ids 2 1 5
        [:2 :2]
        > xackdel s g acked ids 2 2 4
        [:1 :-1]
        > xdelex s ids 2 1 1
        [:1 :-1]
        > xpending s g
        [:2 1-0 3-0 [[a 2]]]
        > xtrim s maxlen 0 acked
        :0
        > xtrim s maxlen 2 delref
        :1
        > xpending s g
        [:1 1-0 1-0 [[a 1]]]
        ",
    );
}

#[test]
fn released_entries_have_no_owner() {
    bench().script(
        "
        > xnack s g silent ids 3 1 2 4
        :2
        > xnack s g fatal ids 1 2
        :1
        > xpending s g idle 100000 - + 9
        [[1-0  :-1 :0] [2-0  :-1 :9223372036854775807]]
        > xpending s g
        [:3 1-0 3-0 [[a 1]]]
        > xinfo groups s
        [[name g consumers :1 pending :3 last-delivered-id 3-0 entries-read :3 lag :2]]
        > xautoclaim s g b 100000 0 justid
        [0-0 [1-0 2-0] []]
        ",
    );
}

#[test]
fn a_release_wakes_a_consumer_that_claims() {
    let mut bench = bench();
    bench.run("xgroup setid s g $");
    let (plain, claiming) = (bench.connect(), bench.connect());
    assert_eq!(bench.run_as(&plain, "xreadgroup group g b block 0 streams s >"), "");
    assert_eq!(bench.run_as(&claiming, "xreadgroup group g c claim 1000000 block 0 streams s >"), "");
    bench.run("xnack s g fail ids 1 2");
    let reply = replies(&claiming);
    assert!(reply.starts_with("[[s [[2-0 [f 2] :") && reply.ends_with(" :1]]]]"), "{reply}");
    assert_eq!(replies(&plain), "");
}

#[test]
fn the_longest_idle_entry_is_claimed_first() {
    let mut bench = bench();
    bench.run("xclaim s g a 0 2 idle 5000000");
    bench.run("xclaim s g a 0 3 idle 9000000");
    bench.run("xreadgroup group g b claim 1000000 count 1 streams s >");
    assert_eq!(bench.run("xreadgroup group g b streams s 0"), "[[s [[3-0 [f 3]]]]]");
}
