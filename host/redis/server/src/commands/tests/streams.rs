use crate::testing::{Bench, events};

#[test]
fn entries_are_added_and_read() {
    Bench::new().script(
        "
        > xadd s 5-1 a 1 b 2
        5-1
        > xadd s 5-* a 3
        5-2
        > xadd s 5-2 a 4
        -ERR The ID specified in XADD is equal or smaller than the target stream top item
        > xadd s 0-0 a 4
        -ERR The ID specified in XADD must be greater than 0-0
        > xadd s 7 odd
        -ERR wrong number of arguments for 'xadd' command
        > xadd s 7 c 5
        7-0
        > xlen s
        :3
        > xrange s - +
        [[5-1 [a 1 b 2]] [5-2 [a 3]] [7-0 [c 5]]]
        > xrange s (5-1 (7-0
        [[5-2 [a 3]]]
        > xrevrange s + 5-2 count 1
        [[7-0 [c 5]]]
        > xrange s - + count 0
        nil
        > xrange none - +
        []
        > type s
        +stream
        > object encoding s
        stream
        > set k v
        +OK
        > xadd k * a b
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > sort s
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > xadd none nomkstream * a b
        nil
        > exists none
        :0
        > xadd e 18446744073709551615-18446744073709551615 a b
        18446744073709551615-18446744073709551615
        > xadd e * a b
        -ERR The stream has exhausted the last possible ID, unable to add more items
        ",
    );
}

#[test]
fn generated_stream_id_exceeds_the_last_id() {
    let mut bench = Bench::new();
    let first = bench.run("xadd s * a b");
    let ms: u64 = first.trim_end_matches("-0").parse().expect("milliseconds");
    assert_eq!(bench.run(&format!("xadd s {}-3 a b", ms + 1_000_000)), format!("{}-3", ms + 1_000_000));
    assert_eq!(bench.run("xadd s * a b"), format!("{}-4", ms + 1_000_000));
}

#[test]
fn emptied_stream_still_exists() {
    Bench::new().script(
        "
        > xadd s 1 a 1
        1-0
        > xadd s 2 a 2
        2-0
        > xdel s 2 9
        :1
        > xadd s 2 a 2
        -ERR The ID specified in XADD is equal or smaller than the target stream top item
        > xtrim s maxlen 0
        :1
        > exists s
        :1
        > xinfo stream s
        [length :0 radix-tree-keys :0 radix-tree-nodes :1 last-generated-id 2-0 max-deleted-entry-id 2-0 entries-added :2 recorded-first-entry-id 0-0 idmp-duration :100 idmp-maxsize :100 pids-tracked :0 iids-tracked :0 iids-added :0 iids-duplicates :0 groups :0 first-entry nil last-entry nil]
        > xsetid s 1
        -ERR The ID specified in XSETID is smaller than current max_deleted_entry_id
        > xadd s 2-1 a 1
        2-1
        > xsetid s 2
        -ERR The ID specified in XSETID is smaller than the target stream top item
        > xsetid s 9-9 entriesadded 7 maxdeletedid 3
        +OK
        > xinfo stream s
        [length :1 radix-tree-keys :1 radix-tree-nodes :2 last-generated-id 9-9 max-deleted-entry-id 3-0 entries-added :7 recorded-first-entry-id 2-1 idmp-duration :100 idmp-maxsize :100 pids-tracked :0 iids-tracked :0 iids-added :0 iids-duplicates :0 groups :0 first-entry [2-1 [a 1]] last-entry [2-1 [a 1]]]
        > del s
        :1
        > xsetid s 1
        -ERR no such key
        ",
    );
}

#[test]
fn trims_are_exact_or_leave_nodes_whole() {
    let mut bench = Bench::new();
    for id in 1..=25 {
        bench.run(&format!("xadd s {id} a b"));
    }
    bench.script(
        "
        > config set stream-node-max-entries 10
        +OK
        > xtrim s maxlen ~ 12
        :10
        > xtrim s minid = 13
        :2
        > xtrim s minid ~ 21
        :8
        > xtrim s maxlen ~ 0 limit 4
        :0
        > xtrim s maxlen ~ 0 limit 5
        :5
        > xadd s maxlen 0 30 a b
        30-0
        > xlen s
        :0
        > xtrim s maxlen 1 limit 1
        -ERR syntax error, LIMIT cannot be used without the special ~ option
        > xtrim s limit 1
        -ERR syntax error, LIMIT cannot be used without specifying a trimming strategy
        > xtrim s maxlen 1 minid 1
        -ERR syntax error, MAXLEN and MINID options at the same time are not compatible
        > xtrim s maxlen -1
        -ERR The MAXLEN argument must be >= 0.
        ",
    );
}

#[test]
fn streams_are_moved_copied_dumped_and_restored() {
    let mut bench = Bench::new();
    bench.script(
        "
        > xadd s 1 a 1 b 100000
        1-0
        > xadd s 2 a 2 b two
        2-0
        > xadd s 3 c 3
        3-0
        > xadd s 4-5 a 4 b 4
        4-5
        > xgroup create s g 0
        +OK
        > xgroup create s h 3 entriesread 3
        +OK
        > xreadgroup group g x count 3 streams s >
        [[s [[1-0 [a 1 b 100000]] [2-0 [a 2 b two]] [3-0 [c 3]]]]]
        > xgroup createconsumer s g y
        :1
        > xack s g 2
        :1
        > xdel s 2
        :1
        > copy s copy
        :1
        > rename s again
        +OK
        > move copy 3
        :1
        > memory usage again
        :388
        ",
    );
    let client = bench.client.clone();
    bench.server.request(&client, &[b"DUMP", b"again"]);
    let out = std::mem::take(&mut client.borrow_mut().output.buffer);
    let start = out.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
    bench.server.request(&client, &[b"RESTORE", b"restored", b"0", &out[start..out.len() - 2]]);
    assert_eq!(crate::testing::replies(&client), "+OK");
    let whole = bench.run("xinfo stream again full");
    assert!(whole.contains("[name g last-delivered-id 3-0"), "{whole}");
    assert_eq!(bench.run("xinfo stream restored full").replace("active-time :-1", ""), {
        // The form of Redis 7.0 has no time of the last success.
        let seen = whole.split("seen-time ").nth(2).and_then(|rest| rest.split(' ').next()).expect("a time");
        whole.replace("active-time :-1", &format!("active-time {seen}"))
    });
    bench.run("select 3");
    assert_eq!(bench.run("xinfo stream copy full"), whole);
}

#[test]
fn stream_commands_emit_keyspace_events() {
    let mut bench = Bench::new();
    let listener = bench.listen("Et");
    for (command, wanted) in [
        ("xadd s 1 a b", "xadd s"),
        ("xadd s maxlen 1 2 a b", "xadd s, xtrim s"),
        ("xdel s 1", ""),
        ("xdel s 2", "xdel s"),
        ("xtrim s maxlen 0", ""),
        ("xsetid s 5", "xsetid s"),
        ("xgroup create s g 0", "xgroup-create s"),
        ("xgroup setid s g 0", "xgroup-setid s"),
        ("xgroup createconsumer s g c", "xgroup-createconsumer s"),
        ("xgroup createconsumer s g c", ""),
        ("xreadgroup group g d streams s >", "xgroup-createconsumer s"),
        ("xgroup delconsumer s g c", "xgroup-delconsumer s"),
        ("xgroup destroy s g", "xgroup-destroy s"),
        ("xgroup destroy s g", ""),
    ] {
        bench.run(command);
        assert_eq!(events(&listener), wanted, "{command}");
    }
}
