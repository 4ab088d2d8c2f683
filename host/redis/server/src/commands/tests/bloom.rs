use crate::testing::Bench;

#[test]
fn bloom_filter_contains_added_items() {
    Bench::new().script(
        r#"
        > BF.ADD f a
        :1
        > BF.ADD f a
        :0
        > BF.MADD f a b c
        [:0 :1 :1]
        > BF.EXISTS f b
        :1
        > BF.EXISTS f d
        :0
        > BF.MEXISTS f a d
        [:1 :0]
        > BF.MEXISTS none a d
        [:0 :0]
        > BF.CARD f
        :3
        > BF.CARD none
        :0
        > BF.INFO f
        [+Capacity :100 +Size :144 +Number of filters :1 +Number of items inserted :3 +Expansion rate :2]
        > BF.INFO f ITEMS
        [:3]
        > BF.INFO none
        -ERR not found
        > TYPE f
        +MBbloom--
        > SET s 1
        +OK
        > BF.ADD s 1
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > COPY f g
        :1
        > BF.EXISTS g c
        :1
        "#,
    );
}

#[test]
fn bf_reserve_and_insert_validate_and_apply_their_options() {
    Bench::new().script(
        r#"
        > BF.RESERVE f 0.1 4 NONSCALING
        +OK
        > BF.RESERVE f 0.1 4
        -ERR item exists
        > BF.INSERT f ITEMS 1 2 3 4 5 6
        [:1 :1 :1 :1 -ERR non scaling filter is full]
        > BF.INFO f EXPANSION
        [nil]
        > BF.RESERVE g 1 4
        -ERR (0 < error rate range < 1)
        > BF.RESERVE g 0.1 0
        -ERR (capacity should be larger than 0)
        > BF.RESERVE g 0.1 10 EXPANSION 2 NONSCALING
        -ERR Nonscaling filters cannot expand
        > BF.RESERVE g 0.0001 9223372036854775807
        -ERR could not create filter
        > BF.INSERT g NOCREATE ITEMS 1
        -ERR not found
        > BF.INSERT g CAPACITY 10 ERROR 0.5 EXPANSION 4 ITEMS 1
        [:1]
        > BF.INFO g CAPACITY
        [:10]
        > BF.DEBUG g
        [size:1 bytes:8 bits:64 hashes:4 hashwidth:64 capacity:10 size:1 ratio:0.125]
        > BF.RESERVE h 0.1 4 EXPANSION 0
        +OK
        > BF.INFO h EXPANSION
        [nil]
        > BF.INSERT i CAPACITY 100 ERROR 0.01 TIGHTENING 0.5 SEED x ITEMS 1
        -ERR filters of valkey-bloom (bloomfltr) are not supported
        > BF.INSERT g ITEMS
        -ERR wrong number of arguments for 'bf.insert' command
        "#,
    );
}

#[test]
fn scaling_bloom_filter_keeps_its_error_rate() {
    let mut bench = Bench::new();
    for n in 0..1_000 {
        bench.run(&format!("BF.ADD f in:{n}"));
    }
    assert_eq!(bench.run("BF.INFO f FILTERS"), "[:4]");
    let mut wrong = 0;
    for n in 0..1_000 {
        assert_eq!(bench.run(&format!("BF.EXISTS f in:{n}")), ":1", "{n}");
        wrong += usize::from(bench.run(&format!("BF.EXISTS f out:{n}")) == ":1");
    }
    assert!(wrong <= 20, "{wrong} of 1000, not about 10");
}

#[test]
fn bf_add_writes_only_changed_blocks() {
    let mut bench = Bench::new();
    assert_eq!(bench.run("BF.RESERVE f 0.001 100000000"), "+OK");
    assert_eq!(bench.run("BF.ADD f a"), ":1");
    let written = bench.server.keys.txn().changes().bytes();
    assert!(written < 5_000, "{written} bytes for a filter of 190 MB");
}

#[test]
fn a_dump_makes_the_same_filter() {
    let mut bench = Bench::new();
    for n in 0..500 {
        bench.run(&format!("BF.ADD f {n}"));
    }
    let client = bench.client.clone();
    let mut iterator = b"0".to_vec();
    loop {
        let mut call = |args: &[&[u8]]| {
            bench.server.request(&client, args);
            std::mem::take(&mut client.borrow_mut().output.buffer)
        };
        // `*2 :next $len data`
        let reply = call(&[b"BF.SCANDUMP", b"f", &iterator]);
        let mut lines = reply.splitn(4, |byte| *byte == b'\n');
        let next = lines
            .nth(1)
            .and_then(|line| line.trim_ascii_end().strip_prefix(b":"))
            .expect("a number")
            .to_vec();
        if next == b"0" {
            break;
        }
        let data = lines.nth(1).and_then(|rest| rest.strip_suffix(b"\r\n")).expect("data").to_vec();
        assert_eq!(call(&[b"BF.LOADCHUNK", b"g", &next, &data]), b"+OK\r\n");
        iterator = next;
    }
    assert_eq!(bench.run("BF.INFO g"), bench.run("BF.INFO f"));
    for n in 0..600 {
        assert_eq!(bench.run(&format!("BF.EXISTS g {n}")), bench.run(&format!("BF.EXISTS f {n}")), "{n}");
    }
    bench.script(
        r#"
        > BF.LOADCHUNK h 1 abc
        -ERR received bad data
        > BF.LOADCHUNK h 2 abc
        -ERR not found
        > BF.LOADCHUNK g 2 abc
        -ERR received bad data
        > BF.LOADCHUNK g 100000 abc
        -ERR invalid offset - no link found
        "#,
    );
}
