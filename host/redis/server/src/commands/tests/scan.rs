use crate::testing::Bench;

#[test]
fn options_of_scan() {
    Bench::new().script(
        r#"
        > SCAN 0
        [0 []]
        > RANDOMKEY
        nil
        > SET key:1 x
        +OK
        > SCAN 0 COUNT 0
        -ERR syntax error
        > SCAN 0 COUNT a
        -ERR value is not an integer or out of range
        > SCAN 0 FOO
        -ERR syntax error
        > SCAN x
        -ERR invalid cursor
        > SCAN 0 MATCH key:* TYPE string
        [0 [key:1]]
        > SCAN 0 TYPE list
        [0 []]
        > KEYS k*
        [key:1]
        > KEYS key:[2]
        []
        > RANDOMKEY
        key:1
        "#,
    );
}

#[test]
fn scan_returns_surviving_keys_once_despite_concurrent_writes() {
    let mut bench = Bench::new();
    (0..50).for_each(|i| drop(bench.run(&format!("SET stays:{i} x"))));
    let (mut cursor, mut given, mut step) = ("0".to_owned(), Vec::new(), 0);
    loop {
        let reply = bench.run(&format!("SCAN {cursor} COUNT 7"));
        assert_eq!(bench.run(&format!("SCAN {cursor} COUNT 7")), reply, "a repeated call");
        let reply = reply.replace(['[', ']'], "");
        let mut words = reply.split_whitespace().map(str::to_owned);
        cursor = words.next().expect("a cursor");
        given.extend(words.filter(|key| key.starts_with("stays:")));
        if cursor == "0" {
            break;
        }
        for i in 0..5 {
            bench.run(&format!("SET s{step} x"));
            bench.run(&format!("SET t{i}:{step} x"));
            bench.run(&format!("DEL s{}", step - 3));
        }
        step += 1;
    }
    let mut wanted: Vec<String> = (0..50).map(|i| format!("stays:{i}")).collect();
    wanted.sort();
    assert_eq!(given, wanted);
}

#[test]
fn scan_cursor_follows_its_database_through_swapdb() {
    let mut bench = Bench::new();
    (0..20).for_each(|i| drop(bench.run(&format!("SET k{i} x"))));
    let reply = bench.run("SCAN 0");
    let cursor = reply.trim_start_matches('[').split(' ').next().expect("a cursor").to_owned();
    bench.run("SWAPDB 0 1");
    assert_eq!(bench.run(&format!("SCAN {cursor}")), "[0 []]");
    bench.run("SELECT 1");
    assert!(bench.run(&format!("SCAN {cursor}")).starts_with("[0 ["));
}
