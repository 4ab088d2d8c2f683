use crate::testing::Bench;

/// Walks on from `cursor` to the end; gives the members that come.
fn rest(bench: &mut Bench, command: &str, key: &str, mut cursor: String) -> Vec<String> {
    let mut given = Vec::new();
    loop {
        let reply = bench.run(&format!("{command} {key} {cursor} COUNT 50")).replace(['[', ']'], "");
        let mut words = reply.split_whitespace().map(str::to_owned);
        cursor = words.next().expect("a cursor");
        assert!(!cursor.starts_with('-'), "{reply}");
        given.extend(words.filter(|word| word.starts_with('m')));
        if cursor == "0" {
            return given;
        }
    }
}

/// A first step, something else, and the rest: what is there all the time comes.
fn goes_on_after(command: &str, make: &str, between: &[&str], stays: impl Fn(usize) -> bool) {
    let mut bench = Bench::new();
    let words: Vec<String> = (0..600)
        .map(|i| match command {
            "SSCAN" => format!("m{i:03}"),
            "HSCAN" => format!("m{i:03} v"),
            _ => format!("{i} m{i:03}"),
        })
        .collect();
    let make = format!("{make} k {}", words.join(" "));
    assert_eq!(bench.run(&make), ":600");
    let first = bench.run(&format!("{command} k 0 COUNT 50")).replace(['[', ']'], "");
    let cursor = first.split(' ').next().expect("a cursor").to_owned();
    for line in between {
        let reply = bench.run(if *line == "make" { &make } else { line });
        assert!(!reply.starts_with('-'), "{reply}");
    }
    let given = rest(&mut bench, command, "k", cursor);
    let wanted: Vec<String> = (50..600).filter(|i| stays(*i)).map(|i| format!("m{i:03}")).collect();
    assert_eq!(given, wanted, "{command} {between:?}");
}

#[test]
fn scan_cursor_stays_valid_after_its_collection_changes() {
    goes_on_after("SSCAN", "SADD", &["DEL k", "make"], |_| true);
    goes_on_after("SSCAN", "SADD", &["SUNIONSTORE k k"], |_| true);
    goes_on_after("SSCAN", "SADD", &["RENAME k l", "COPY l k"], |_| true);
    goes_on_after("HSCAN", "HSET", &["DEL k", "make"], |_| true);
    goes_on_after("ZSCAN", "ZADD", &["ZREMRANGEBYRANK k 0 399"], |i| i >= 400);
    goes_on_after("ZSCAN", "ZADD", &["ZUNIONSTORE k 1 k"], |_| true);
    let mut bench = Bench::new();
    bench.run(&format!("SADD k {}", (0..600).map(|i| format!("m{i} ")).collect::<String>()));
    let reply = bench.run("SSCAN k 0");
    let cursor = reply.trim_start_matches('[').split(' ').next().expect("a cursor").to_owned();
    bench.run("COPY k l");
    assert_eq!(bench.run(&format!("SSCAN l {cursor}")), bench.run("SSCAN l 0"));
}

#[test]
fn a_full_scan_of_others_leaves_a_cursor_alone() {
    let mut bench = Bench::new();
    let name = "n".repeat(60_000);
    (0..300).for_each(|i| drop(bench.run(&format!("SET {i}{name} v"))));
    let cursor_of =
        |reply: &str| reply.trim_start_matches('[').split(' ').next().expect("a cursor").to_owned();
    let mine = cursor_of(&bench.run("SCAN 0 COUNT 1"));
    let other = bench.connect();
    let (mut cursor, mut steps) = ("0".to_owned(), 0);
    loop {
        cursor = cursor_of(&bench.run_as(&other, &format!("SCAN {cursor} COUNT 1")));
        steps += 1;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(steps, 300);
    assert!(bench.run(&format!("SCAN {mine} COUNT 1")).contains("nnn"));
}

#[test]
fn a_scan_returns_each_name_once_if_lua_converts_its_cursor_to_a_number() {
    let kinds = [
        ("'SCAN'", "SET m# v"),
        ("'SSCAN', 'k'", "SADD k m#"),
        ("'HSCAN', 'k'", "HSET k m# v"),
        ("'ZSCAN', 'k'", "ZADD k 1 m#"),
    ];
    for (scan, add) in kinds {
        let mut bench = Bench::new();
        (0..600).for_each(|n| drop(bench.run(&add.replace('#', &format!("{n:03}")))));
        for text in ["tostring(page[1] + 0)", "cjson.encode(page[1] + 0)"] {
            let script = format!(
                "local page = redis.call({scan}, ARGV[1] + 0, 'COUNT', 200) return {{{text}, page[2]}}"
            );
            let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
            for _ in 0..3 {
                let reply = bench.run(&format!("EVAL \"{script}\" 0 {cursor}")).replace(['[', ']'], "");
                let mut words = reply.split_whitespace().map(str::to_owned);
                cursor = words.next().expect("a cursor");
                seen.extend(words.filter(|word| word.starts_with('m')));
            }
            let names: Vec<String> = (0..600).map(|n| format!("m{n:03}")).collect();
            assert_eq!((cursor.as_str(), seen), ("0", names), "{scan}: {text}");
        }
    }
}
