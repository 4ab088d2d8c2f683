//! Conditional and bounded writes of strings, with the replies of Redis 8.8.

use crate::testing::Bench;

#[test]
fn conditional_set_and_delete_compare_value_or_digest() {
    Bench::new().script(
        "
        > set a 1 ifeq 1
        nil
        > set a 2 ifne 1
        +OK
        > digest a
        fb95a7322f5da314
        > set a 3 ifdne FB95A7322F5DA314 get
        2
        > set a 3 ifdeq short
        -ERR must be exactly 16 hexadecimal characters
        > set a 3 nx ifeq 2
        -ERR syntax error
        > delifeq a 3
        :0
        > delex a ifdeq fb95a7322f5da314
        :1
        > rpush l a
        :1
        > delex l ifeq a
        -ERR Key should be of string type if conditions are specified
        > delex l
        :1
        ",
    );
}

#[test]
fn msetex_sets_all_keys_or_none() {
    Bench::new().script(
        "
        > msetex 2 a 1 b 2 nx ex 100
        :1
        > msetex 2 c 3 b 4 nx
        :0
        > msetex 1 a 5 xx keepttl
        :1
        > mget a b c
        [5 2 nil]
        > ttl a
        :100
        > msetex 2 a 1
        -ERR wrong number of key-value pairs
        ",
    );
}

#[test]
fn increx_stays_within_its_bounds() {
    Bench::new().script(
        "
        > increx n ex 100
        [:1 :1]
        > increx n byint 5 ubound 3 persist
        [:1 :0]
        > increx n byint 5 ubound 3 saturate ex 500 enx
        [:3 :2]
        > ttl n
        :100
        > increx n byfloat -10.5 lbound -0.25 saturate
        [-0.25 -3.25]
        > increx n
        -ERR value is not an integer or out of range
        > set n 9223372036854775807
        +OK
        > increx n
        [:9223372036854775807 :0]
        > increx n ubound -9 saturate
        -ERR applied increment would overflow
        ",
    );
}
