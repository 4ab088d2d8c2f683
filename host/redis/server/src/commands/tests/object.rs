use crate::testing::Bench;

#[test]
fn strings_have_three_encodings() {
    Bench::new().script(
        r#"
        > SET a 100
        +OK
        > OBJECT ENCODING a
        int
        > OBJECT REFCOUNT a
        :2147483647
        > SET a aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
        +OK
        > OBJECT ENCODING a
        embstr
        > SET a aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
        +OK
        > OBJECT ENCODING a
        raw
        > OBJECT FREQ a
        -ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.
        > OBJECT IDLETIME a
        :0
        > OBJECT ENCODING none
        nil
        > SET n 1
        +OK
        > APPEND n 2
        :2
        > OBJECT ENCODING n
        raw
        > OBJECT REFCOUNT n
        :1
        > SET n 12
        +OK
        > OBJECT ENCODING n
        int
        > SETRANGE n 0 2
        :2
        > OBJECT ENCODING n
        raw
        > INCR n
        :23
        > OBJECT ENCODING n
        int
        > SETBIT n 7 1
        :0
        > OBJECT ENCODING n
        raw
        > APPEND new 1
        :1
        > OBJECT ENCODING new
        int
        > OBJECT FOO
        -ERR unknown subcommand 'FOO'. Try OBJECT HELP.
        "#,
    );
}
