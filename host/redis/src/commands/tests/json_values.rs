use crate::testing::Bench;

#[test]
fn numbers_strings_and_truths_change_in_place() {
    Bench::new().script(
        r#"
        > JSON.SET d $ '{"a":1,"b":{"a":"x"},"c":1.5,"t":true}'
        +OK
        > JSON.NUMINCRBY d $..a 2
        [3,null]
        > JSON.NUMINCRBY d .a 2
        5
        > JSON.NUMMULTBY d .c 2
        3.0
        > JSON.NUMINCRBY d .b.a 1
        -WRONGTYPE wrong type of path value - expected a number but found string
        > JSON.NUMINCRBY d .none 1
        -ERR Path '$.none' does not exist or not a number
        > JSON.NUMINCRBY none .a 1
        -ERR could not perform this operation on a key that doesn't exist
        > JSON.NUMMULTBY d .c 1e308
        -ERR result is not a finite number
        > JSON.STRAPPEND d $..a '"yz"'
        [nil :3]
        > JSON.STRLEN d .b.a
        :3
        > JSON.STRLEN none
        nil
        > JSON.TOGGLE d .t
        false
        > JSON.TOGGLE d $.*
        [nil nil nil :1]
        > JSON.OBJKEYS d
        [a b c t]
        > JSON.OBJLEN d $.*
        [nil :1 nil nil]
        > JSON.RESP d .b
        [+{ a xyz]
        > JSON.DEBUG MEMORY d .b
        :11
        > JSON.CLEAR d $.*
        :3
        > JSON.GET d
        {"a":0,"b":{},"c":0,"t":true}
        > JSON.CLEAR d
        :1
        > JSON.GET d
        {}
        "#,
    );
}
