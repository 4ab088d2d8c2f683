use crate::testing::{Bench, events};

#[test]
fn elements_are_counted_once() {
    let mut bench = Bench::new();
    let listener = bench.listen("E$g");
    bench.script(
        r#"
        > PFADD h
        :1
        > PFADD h
        :0
        > PFCOUNT h
        :0
        > PFADD h a b c ""
        :1
        > PFADD h a b c
        :0
        > PFCOUNT h
        :4
        > PFCOUNT none
        :0
        > PFADD g c d
        :1
        > PFCOUNT h g none
        :5
        > PFMERGE m h g
        +OK
        > PFCOUNT m
        :5
        > PFMERGE empty
        +OK
        > PFCOUNT empty
        :0
        "#,
    );
    assert_eq!(events(&listener), "pfadd h, pfadd h, pfadd g, pfadd m, pfadd empty");
}

#[test]
fn cardinality_is_cached_until_the_next_addition() {
    Bench::new().script(
        r#"
        > PFADD h 1 2 3
        :1
        > EXPIRE h 100
        :1
        > GETBIT h 120
        :1
        > PFCOUNT h
        :3
        > GETBIT h 120
        :0
        > TTL h
        :100
        > PFADD h 3
        :0
        > GETBIT h 120
        :0
        > PFADD h 4
        :1
        > GETBIT h 120
        :1
        "#,
    );
}

#[test]
fn strings_that_are_not_hyperloglogs_are_rejected() {
    Bench::new().script(
        r#"
        > SET s bar
        +OK
        > PFADD s 1
        -WRONGTYPE Key is not a valid HyperLogLog string value.
        > PFCOUNT s
        -WRONGTYPE Key is not a valid HyperLogLog string value.
        > PFMERGE m s
        -WRONGTYPE Key is not a valid HyperLogLog string value.
        > EXISTS m
        :0
        > SADD set 1
        :1
        > PFCOUNT set
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > PFADD h a b c
        :1
        > APPEND h hello
        :32
        > PFCOUNT h
        -INVALIDOBJ Corrupted HLL object detected
        > PFMERGE h h
        -INVALIDOBJ Corrupted HLL object detected
        "#,
    );
}

#[test]
fn large_hyperloglog_becomes_dense() {
    let mut bench = Bench::new();
    bench.script(
        r#"
        > PFADD h a b
        :1
        > PFDEBUG ENCODING h
        +sparse
        > PFDEBUG DECODE h
        Z:12711 v:2,1 Z:3068 v:1,1 Z:603
        > CONFIG SET hll-sparse-max-bytes 26
        +OK
        > PFADD h c
        :1
        > PFDEBUG ENCODING h
        +dense
        > PFDEBUG DECODE h
        -ERR HLL encoding is not sparse
        > STRLEN h
        :12304
        > PFCOUNT h
        :3
        > PFADD g a
        :1
        > PFDEBUG TODENSE g
        :1
        > PFDEBUG TODENSE g
        :0
        > PFDEBUG TODENSE none
        -ERR The specified key does not exist
        > PFDEBUG FOO g
        -ERR Unknown PFDEBUG subcommand 'foo'
        > PFSELFTEST
        +OK
        "#,
    );
    assert_eq!(bench.run("PFDEBUG GETREG g").split(' ').count(), 16_384);
}
