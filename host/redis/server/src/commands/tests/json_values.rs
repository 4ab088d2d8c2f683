use crate::resp::reply::Protocol;
use crate::testing::Bench;

#[test]
fn numbers_strings_and_booleans_are_updated_in_place() {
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

#[test]
fn json_replies_have_resp3_forms() {
    let mut bench = Bench::new();
    bench.speak(Protocol::V3);
    bench.script(
        r#"
        > JSON.SET d $ '{"a":2,"b":1.5,"c":"x"}'
        +OK
        > JSON.TYPE d
        [object]
        > JSON.TYPE d $.*
        [[integer number string]]
        > JSON.TYPE none
        [nil]
        > JSON.NUMINCRBY d $.* 1
        [:3 ,2.5 nil]
        > JSON.NUMPOWBY d .a 2
        [:9]
        > JSON.NUMMULTBY d .none 2
        []
        > JSON.RESP d
        [+{ a :9 b ,2.5 c x]
        > JSON.GET d $.a
        [9]
        "#,
    );
}

#[test]
fn json_commands_reply_to_missing_keys_and_paths() {
    Bench::new().script(
        r#"
        > JSON.SET d $ '{"l":[1,2,3]}'
        +OK
        > JSON.OBJLEN d .none
        nil
        > JSON.OBJKEYS d .none
        nil
        > JSON.OBJLEN d .l
        -WRONGTYPE wrong type of path value - expected an object but found array
        > JSON.OBJLEN none $
        -ERR could not perform this operation on a key that doesn't exist
        > JSON.ARRLEN d .none
        -ERR Path '$.none' does not exist or not an array
        > JSON.RESP none $..a
        nil
        > JSON.DEBUG MEMORY none
        :0
        > JSON.DEBUG MEMORY none $
        []
        > JSON.ARRINDEX none . 1
        -ERR could not perform this operation on a key that doesn't exist
        > JSON.ARRINDEX d .l 3 99
        :2
        > JSON.ARRTRIM d .l 0 -99
        :1
        "#,
    );
}
