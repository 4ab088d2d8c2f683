use crate::testing::Bench;

#[test]
fn keys_are_renamed_and_moved_between_databases() {
    Bench::new().script(
        r#"
        > SET a 1 EX 1000
        +OK
        > RENAME a b
        +OK
        > TTL b
        :1000
        > RENAME none x
        -ERR no such key
        > RENAMENX b b
        :0
        > SET c 2
        +OK
        > RENAMENX b c
        :0
        > COPY b c
        :0
        > COPY b c REPLACE
        :1
        > TTL c
        :1000
        > COPY b b
        -ERR source and destination objects are the same
        > COPY b x DB 16
        -ERR DB index is out of range
        > COPY b x DB 3
        :1
        > MOVE b 0
        -ERR source and destination objects are the same
        > MOVE b 99999999999
        -ERR value is out of range, value must between -2147483648 and 2147483647
        > MOVE b 3
        :1
        > MOVE b 3
        :0
        > EXISTS b c c
        :2
        > SELECT 3
        +OK
        > DBSIZE
        :2
        > TTL b
        :1000
        > UNLINK b x nothing
        :2
        > TYPE b
        +none
        "#,
    );
}

#[test]
fn lookups_count_the_hits_and_misses_of_redis() {
    let mut bench = Bench::new();
    for command in ["SET s 1", "ZADD z 1 a", "PFADD p a", "XGROUP CREATE x g 0 MKSTREAM"] {
        bench.run(command);
    }
    for (command, expected) in [
        ("OBJECT ENCODING s", (1, 0)),
        ("COPY s copy", (1, 0)),
        ("ZUNIONSTORE union 2 z none", (1, 1)),
        ("PFMERGE merged p", (1, 1)),
        ("XREAD STREAMS x none 0 0", (2, 2)),
        ("XREADGROUP GROUP g c STREAMS x >", (2, 0)),
        ("XACK none g 1-1", (0, 1)),
        ("XAUTOCLAIM x g c 0 0", (1, 0)),
        ("XACKDEL x g IDS 1 1-1", (1, 0)),
    ] {
        bench.run("CONFIG RESETSTAT");
        bench.run(command);
        let counters = &bench.server.state.diagnostics.counters;
        assert_eq!((counters.keys.hits, counters.keys.misses), expected, "{command}");
    }
}
