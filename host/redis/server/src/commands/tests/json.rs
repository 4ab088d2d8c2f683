use crate::testing::{Bench, events};

#[test]
fn documents_are_set_and_read_by_paths() {
    let mut bench = Bench::new();
    let listener = bench.listen("Ed");
    bench.script(
        r#"
        > JSON.SET doc $.a 1
        -ERR new objects must be created at the root
        > JSON.SET doc $ '{"a":2, "b": {"a": [1.0, true, null, "x"]}}'
        +OK
        > JSON.GET doc
        {"a":2,"b":{"a":[1.0,true,null,"x"]}}
        > JSON.GET doc $..a
        [2,[1.0,true,null,"x"]]
        > JSON.GET doc .b.a[3]
        "x"
        > JSON.GET doc b
        {"a":[1.0,true,null,"x"]}
        > JSON.GET doc $.a .b.a[0]
        {"$.a":[2],".b.a[0]":[1.0]}
        > JSON.GET doc .a .b.a[0]
        {".a":2,".b.a[0]":1.0}
        > JSON.GET doc .none
        -ERR Path '$.none' does not exist
        > JSON.GET doc $.none
        []
        > JSON.GET none
        nil
        > JSON.SET doc $..a 3
        +OK
        > JSON.SET doc $.c '[]'
        +OK
        > JSON.SET doc $.c.d 1
        nil
        > JSON.SET doc $.c[0] 1
        -ERR array index out of range
        > JSON.SET doc $.*.d 1
        -ERR wrong static path
        > JSON.SET doc $.a 4 NX
        nil
        > JSON.SET doc $.new 4 XX
        nil
        > JSON.SET doc $.a 4 XX
        +OK
        > JSON.GET doc
        {"a":4,"b":{"a":3},"c":[]}
        > JSON.TYPE doc
        object
        > JSON.TYPE doc $.*
        [integer object array]
        > JSON.SET doc $ '{"a":'
        -ERR EOF while parsing a value at line 1 column 5
        > TYPE doc
        +ReJSON-RL
        > GET doc
        -WRONGTYPE Operation against a key holding the wrong kind of value
        > JSON.DEL doc $..a
        :2
        > JSON.FORGET doc $.none
        :0
        > JSON.DEL doc
        :1
        > EXISTS doc
        :0
        > SET s 1
        +OK
        > JSON.GET s
        -WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
    assert_eq!(
        events(&listener),
        "json.set doc, json.set doc, json.set doc, json.set doc, json.del doc, json.del doc"
    );
}

#[test]
fn multi_key_json_commands_handle_several_documents() {
    Bench::new().script(
        r#"
        > JSON.MSET a $ '{"x":1}' b . '{"x":2}'
        +OK
        > JSON.MSET a $.y 5 c $.x 1
        -ERR new objects must be created at the root
        > JSON.MGET a b none $.x
        [[1] [2] nil]
        > JSON.MGET a b none .x
        [1 2 nil]
        > JSON.MERGE a $ '{"x":null,"z":{"q":1}}'
        +OK
        > JSON.MERGE a $.z.r '{"s":1}'
        +OK
        > JSON.GET a
        {"z":{"q":1,"r":{"s":1}}}
        > COPY a d
        :1
        > EXPIRE d 100
        :1
        > JSON.SET d $.z 0
        +OK
        > TTL d
        :100
        > RENAME d e
        +OK
        > JSON.GET e
        {"z":0}
        "#,
    );
}

#[test]
fn json_get_applies_formatting_options() {
    let mut bench = Bench::new();
    bench.run(r#"JSON.SET d $ '{"a":[1,{}],"b":[]}'"#);
    assert_eq!(
        bench.run(r#"JSON.GET d INDENT '  ' NEWLINE "\x0a" SPACE ' '"#),
        "{\n  \"a\": [\n    1,\n    {}\n  ],\n  \"b\": []\n}"
    );
}

#[test]
fn document_depth_is_limited_to_what_can_be_parsed() {
    let mut bench = Bench::new();
    let nested = |levels: usize| format!("{}1{}", "[".repeat(levels), "]".repeat(levels));
    assert!(bench.run(&format!("JSON.SET d $ {}", nested(200))).starts_with("-ERR recursion limit exceeded"));
    assert_eq!(bench.run(&format!("JSON.SET d $ {}", nested(127))), "+OK");
    assert_eq!(bench.run("JSON.GET d"), nested(127));
    assert_eq!(
        bench.run(&format!("JSON.SET d $[0][0] {}", nested(126))),
        "-ERR the document would have too many levels"
    );
    assert_eq!(bench.run("JSON.GET d"), nested(127));
}

#[test]
fn json_options_are_accepted_in_any_position() {
    Bench::new().script(
        r#"
        > JSON.SET d $ '{"f":[1,1.23456],"i":[2049],"x":1.23456}' FPHA fp16 NX
        +OK
        > JSON.GET d noescape . SPACE _
        {"f":_[1.0,1.234],"i":_[2049],"x":_1.23456}
        > JSON.GET d $ INDENT
        -ERR wrong number of arguments for 'json.get' command
        > JSON.SET d $.f [1e5] XX FPHA FP16
        -ERR value out of range for the FPHA type
        > JSON.SET d $.f [] FPHA FP8
        -ERR invalid FPHA type
        > JSON.SET d $.f [] NX XX
        -ERR syntax error
        > JSON.MERGE new $ '{"a":null}'
        +OK
        > JSON.GET new
        {"a":null}
        "#,
    );
}
