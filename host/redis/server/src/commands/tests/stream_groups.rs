use crate::testing::Bench;

/// A stream of five entries; consumer `a` has the first two, `b` the next.
fn bench() -> Bench {
    let mut bench = Bench::new();
    for id in 1..=5 {
        bench.run(&format!("xadd s {id} f {id}"));
    }
    bench.run("xgroup create s g 0");
    bench.run("xreadgroup group g a count 2 streams s >");
    bench.run("xreadgroup group g b count 1 streams s >");
    bench
}

#[test]
fn consumer_groups_are_created_and_destroyed() {
    Bench::new().script(
        "
        > xgroup create s g $
        -ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.
        > xgroup create s g $ mkstream
        +OK
        > xgroup create s g $
        -BUSYGROUP Consumer Group name already exists
        > xgroup create s h $ what
        -ERR unknown subcommand or wrong number of arguments for 'create'. Try XGROUP HELP.
        > xgroup create s h $ entriesread -2
        -ERR value for ENTRIESREAD must be positive or -1
        > xgroup setid s none 1
        -NOGROUP No such consumer group 'none' for key name 's'
        > xgroup destroy s none
        :0
        > xgroup destroy s g
        :1
        > xinfo groups s
        []
        > xgroup help x
        -ERR wrong number of arguments for 'xgroup|help' command
        > xgroup nonsense
        -ERR unknown subcommand 'nonsense'. Try XGROUP HELP.
        ",
    );
}

#[test]
fn pending_entries_are_listed_and_acknowledged() {
    bench().script(
        "
        > xpending s g
        [:3 1-0 3-0 [[a 2] [b 1]]]
        > xpending s g idle 100000 - + 10
        []
        > xack s g 1 x
        -ERR Invalid stream ID specified as stream command argument
        > xack s g 1 1 9
        :1
        > xpending s g
        [:2 2-0 3-0 [[a 1] [b 1]]]
        > xack s none 1
        :0
        > xpending s none
        -NOGROUP No such key 's' or consumer group 'none'
        > xpending s g - +
        -ERR syntax error
        > xgroup delconsumer s g a
        :1
        > xgroup delconsumer s g a
        :0
        > xpending s g
        [:1 3-0 3-0 [[b 1]]]
        > xack s g 3
        :1
        > xpending s g
        [:0 nil nil nil]
        ",
    );
}

#[test]
fn group_lag_is_unknown_while_unread_entries_have_gaps() {
    let lag = |bench: &mut Bench| {
        let shown = bench.run("xinfo groups s");
        shown.split("entries-read ").nth(1).expect("a group").trim_end_matches(']').to_owned()
    };
    let mut bench = bench();
    assert_eq!(lag(&mut bench), ":3 lag :2");
    bench.run("xdel s 5");
    assert_eq!(lag(&mut bench), ":3 lag nil");
    bench.run("xtrim s maxlen 0");
    assert_eq!(lag(&mut bench), ":3 lag :0");
    bench.run("xgroup setid s g 0 entriesread 9");
    assert_eq!(lag(&mut bench), ":5 lag :0");
}

#[test]
fn entries_are_claimed_by_others() {
    let mut bench = bench();
    bench.script(
        "
        > xclaim s g b 100000 1
        []
        > xclaim s g b 0 1 4
        [[1-0 [f 1]]]
        > xclaim s g b 0 4 force justid
        [4-0]
        > xpending s g
        [:4 1-0 4-0 [[a 1] [b 3]]]
        > xclaim s g b 0 1 what
        -ERR Unrecognized XCLAIM option 'what'
        > xclaim s none b 0 1
        -NOGROUP No such key 's' or consumer group 'none'
        > xdel s 1 3
        :2
        > xautoclaim s g c 0 - count 2
        [3-0 [[2-0 [f 2]]] [1-0]]
        > xautoclaim s g c 0 3 justid
        [0-0 [4-0] [3-0]]
        > xautoclaim s g c 0 - count 0
        -ERR COUNT must be > 0
        > xpending s g
        [:2 2-0 4-0 [[c 2]]]
        ",
    );
    let shown = bench.run("xpending s g - + 9 c");
    assert!(shown.starts_with("[[2-0 c :") && shown.ends_with(" :1]]"), "{shown}");
    // A time that IDLE gives is what XPENDING shows; how often the entry was given is set, too.
    bench.run("xclaim s g a 0 2 idle 5000000 retrycount 7");
    let shown = bench.run("xpending s g idle 5000000 - + 9");
    assert!(shown.starts_with("[[2-0 a :5000") && shown.ends_with(" :7]]"), "{shown}");
    assert_eq!(bench.run("xpending s g idle 6000000 - + 9"), "[]");
}

#[test]
fn consumers_show_when_they_were_seen() {
    let mut bench = Bench::new();
    bench.run("xgroup create s g $ mkstream");
    bench.run("xreadgroup group g c streams s >");
    bench.pass(5_000_000);
    let shown = bench.run("xinfo consumers s g");
    assert!(
        shown.starts_with("[[name c pending :0 idle :5000") && shown.ends_with("inactive :-1]]"),
        "{shown}"
    );
    bench.run("xadd s 1 a b");
    bench.run("xreadgroup group g c streams s >");
    bench.pass(7_000_000);
    let shown = bench.run("xinfo consumers s g");
    assert!(
        shown.starts_with("[[name c pending :1 idle :7000") && shown.contains("inactive :7000"),
        "{shown}"
    );
}
