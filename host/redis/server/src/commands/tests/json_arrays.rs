use crate::testing::Bench;

#[test]
fn arrays_grow_shrink_and_are_searched() {
    Bench::new().script(
        r#"
        > JSON.SET d $ '{"a":[1,2],"b":{"a":3}}'
        +OK
        > JSON.ARRAPPEND d $..a 3 '"x"'
        [:4 nil]
        > JSON.ARRINSERT d .a 0 0
        :5
        > JSON.ARRINSERT d .a -1 9
        :6
        > JSON.ARRINSERT d .a 7 9
        -ERR index out of bounds
        > JSON.GET d .a
        [0,1,2,3,9,"x"]
        > JSON.ARRINDEX d .a 9
        :4
        > JSON.ARRINDEX d .a 9 0 4
        :-1
        > JSON.ARRINDEX d $..a 1 1 -1
        [:1 nil]
        > JSON.ARRLEN d .a
        :6
        > JSON.ARRLEN none .a
        nil
        > JSON.ARRPOP d .a
        "x"
        > JSON.ARRPOP d $.a 0
        [0]
        > JSON.ARRTRIM d .a 1 -2
        :2
        > JSON.GET d .a
        [2,3]
        > JSON.ARRTRIM d .a 5 9
        :0
        > JSON.ARRPOP d .a
        nil
        > JSON.ARRLEN d .b
        -WRONGTYPE wrong type of path value - expected an array but found object
        "#,
    );
}
