use std::sync::atomic::AtomicBool;

use crate::rdb::dump::{Source, write};
use crate::rdb::file::check;
use crate::rdb::load::{Expired, Loaded, load};
use crate::testing::Bench;

/// A document, a filter of three layers, and one that is longer than a piece of the reader.
fn filled() -> Bench {
    let mut bench = Bench::new();
    let items: Vec<String> = (0..500).map(|n| n.to_string()).collect();
    bench.run(r#"JSON.SET doc $ '{"b":[1,2.5,"é"],"a":null}'"#);
    bench.run("PEXPIREAT doc 4102444800000");
    bench.run("BF.RESERVE large 0.001 100000 NONSCALING");
    for key in ["grown", "large"] {
        bench.run(&format!("BF.MADD {key} {}", items.join(" ")));
    }
    assert_eq!(bench.run("BF.INFO grown FILTERS"), "[:3]");
    bench
}

/// What clients see, after the filters were given more items.
fn seen(bench: &mut Bench) -> Vec<String> {
    let items: Vec<String> = (400..1_000).map(|n| n.to_string()).collect();
    let mut replies = vec![bench.run("JSON.GET doc")];
    for key in ["grown", "large"] {
        replies.push(bench.run(&format!("BF.MADD {key} {}", items.join(" "))));
        replies.push(bench.run(&format!("BF.DEBUG {key}")));
    }
    replies
}

fn dump(bench: &mut Bench) -> Vec<u8> {
    bench.server.keys.begin(1_000);
    let source = Source::new(&mut bench.server.keys, 1_000).expect("a view").expect("a store with views");
    let mut file = Vec::new();
    write(&source, &mut file, &AtomicBool::new(false)).expect("a file");
    file
}

#[test]
fn json_and_bloom_values_round_trip_through_rdb_files() {
    let (mut bench, mut other) = (filled(), Bench::new());
    let (file, mut loaded) = (dump(&mut bench), Loaded::default());
    load(&file[..], &mut other.server.keys, 1_000, Expired::LeftOut, &mut loaded, &mut |_| Ok(()))
        .expect("a file");
    assert_eq!((loaded.keys, loaded.unknown), (3, 0));
    assert_eq!(dump(&mut other), file);
    assert_eq!(other.run("PEXPIRETIME doc"), ":4102444800000");
    assert_eq!(seen(&mut other), seen(&mut bench));
    for end in (0..file.len()).step_by(1_999).chain(0..400) {
        assert!(check(&file[..end]).is_err(), "cut at {end}");
    }
}

#[test]
fn json_and_bloom_values_round_trip_through_dump_payloads() {
    let (mut bench, mut other) = (filled(), Bench::new());
    let call = |bench: &mut Bench, args: &[&[u8]]| {
        let client = bench.client.clone();
        bench.server.request(&client, args);
        std::mem::take(&mut client.borrow_mut().output.buffer)
    };
    for key in ["doc", "grown", "large"].map(str::as_bytes) {
        let reply = call(&mut bench, &[b"DUMP", key]);
        let start = reply.iter().position(|byte| *byte == b'\n').expect("a length") + 1;
        assert_eq!(call(&mut other, &[b"RESTORE", key, b"0", &reply[start..reply.len() - 2]]), b"+OK\r\n");
        assert_eq!(call(&mut other, &[b"DUMP", key]), reply);
    }
    assert_eq!(seen(&mut other), seen(&mut bench));
}

#[test]
fn a_document_that_cannot_be_parsed_is_named() {
    let mut file = dump(&mut filled());
    let at = file.windows(4).position(|bytes| bytes == b"null").expect("the document");
    file[at] = b'x';
    let why = check(&file[..]).expect_err("damage").to_string();
    assert!(why.contains("JSON document cannot be parsed") && why.contains("key doc "), "{why}");
}
