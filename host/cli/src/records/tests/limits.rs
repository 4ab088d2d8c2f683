//! Input that would take memory or time without end.

use std::cell::Cell;
use std::io::{Cursor, repeat};
use std::rc::Rc;

use super::*;
use crate::records::limits::Expansion;

/// Reads `input` as `nokv import FLAGS` does; gives the number of records, or the error.
fn count(flags: &str, input: impl Read + 'static) -> Result<u64, String> {
    let flags = Flags::parse_from(std::iter::once("import").chain(flags.split(' ')));
    let source = source::Source::new(input, "x".into(), None).map_err(|failure| failure.what)?;
    let mut reader =
        crate::commands::data::import::reader(&flags.import, source).map_err(|failure| failure.what)?;
    let mut records = 0;
    while reader.next().map_err(|error| error.what)?.is_some() {
        records += 1;
    }
    Ok(records)
}

#[test]
fn an_endless_record_stops_at_the_limit_in_every_format() {
    for (flags, start, byte) in [
        ("--format tsv", "k\t", b'v'),
        ("--format jsonl", r#"{"key":"k","value":""#, b'v'),
        ("--format json", r#"[{"key":"k","value":""#, b'v'),
        ("--format json", r#"[{"key":"k","#, b' '),
        ("--format csv", "key,value\nk,\"", b'\n'),
        ("--format deb822 --key a", "a: ", b'v'),
    ] {
        let read = count(&format!("{flags} --max-record-bytes 5000"), start.as_bytes().chain(repeat(byte)));
        assert_eq!(read, Err("the record is longer than 5000 bytes".to_owned()), "{flags}");
    }
}

#[test]
fn an_endless_row_of_empty_cells_stops_at_the_limit() {
    let read = count("--format csv", b"key,value\nk".chain(repeat(b',')));
    assert_eq!(read, Err("the row has more than 16384 cells".to_owned()));
}

#[test]
fn the_limit_is_for_each_record_and_not_for_what_is_buffered() {
    let object = r#"{"key":"k","value":"v"}"#;
    let read = |max: usize| {
        count(&format!("--format json --max-record-bytes {max}"), Cursor::new(object.repeat(100)))
    };
    assert_eq!(read(object.len()), Ok(100));
    assert!(read(object.len() - 1).is_err());
}

#[test]
fn a_row_is_bounded_as_json_too() {
    let table = |cell: String| Cursor::new(format!("id,text\n1,{cell}\n"));
    let flags = "--format csv --key id --max-record-bytes 20000";
    assert_eq!(count(flags, table("v".repeat(19_000))), Ok(1));
    for control_bytes in [4_000, 19_000] {
        let read = count(flags, table("\x01".repeat(control_bytes)));
        assert_eq!(read, Err("the record is longer than 20000 bytes".to_owned()));
    }
    let cell = "a\u{20ac}\\".repeat(3_000);
    let rows = drain(csv::Reader::new(table(cell.clone()), b',', Some("id"))).unwrap();
    assert_eq!(rows[0].1, serde_json::json!({"id": "1", "text": cell}).to_string().as_bytes());

    let names = Cursor::new(format!("id,{}\n1,2\n", "n".repeat(1 << 20)));
    let read = count("--format csv --key id", names);
    assert_eq!(read, Err("the column names are longer than 1 MiB".to_owned()));
}

#[test]
fn a_message_shows_only_the_start_of_a_name() {
    let error =
        count("--format jsonl", Cursor::new(format!("{{\"{}\":1}}", "n".repeat(100_000)))).unwrap_err();
    assert!(error.contains("n does not belong here") && error.len() < 200, "{error:.300}");
}

#[test]
fn blank_lines_are_bounded_between_two_records() {
    let read = |between: &str| {
        let blank = " ".repeat(99);
        let mut lines = Lines::new(Cursor::new(format!("{blank}\n{between}{blank}\n")));
        // The limit leaves space for one of the two blank lines.
        lines.blank.add((128 << 20) - 150, 1).unwrap();
        while lines.next(&mut Vec::new()).map_err(|error| error.what)? {}
        Ok(())
    };
    assert_eq!(read("k\tv\n"), Ok(()));
    assert_eq!(read(""), Err("there are more than 128 MiB of blank lines in a row".to_owned()));
}

#[test]
fn endless_blank_lines_stop_in_every_format() {
    for (format, start) in [("tsv", "k\tv"), ("csv", "key,value\nk,v"), ("json", "[")] {
        let read = count(&format!("--format {format}"), start.as_bytes().chain(repeat(b'\n')));
        assert_eq!(read, Err("there are more than 4194304 blank lines in a row".to_owned()), "{format}");
    }
}

#[test]
fn a_compressed_input_is_bounded_by_its_size() {
    let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    packer.write_all(&b"a\tb\n".repeat(1 << 18)).unwrap();
    let member = packer.finish().unwrap();
    assert_eq!(count("--format tsv", Cursor::new(member.repeat(4))), Ok(1 << 20));
    let error = count("--format tsv", Cursor::new(member.repeat(1_000))).unwrap_err();
    assert_eq!(error, "the input has more than 1048576 records plus 100 for each compressed byte");

    let read = |bytes: u64| {
        let mut content = Expansion::new(repeat(0).take(bytes), Rc::new(Cell::new(10)), 1 << 20);
        std::io::copy(&mut content, &mut std::io::sink()).map_err(|error| error.to_string())
    };
    assert_eq!(read((1 << 20) + 5_000), Ok((1 << 20) + 5_000));
    let error = read((1 << 20) + 5_001).unwrap_err();
    assert!(error.starts_with("it expands to more than 1 MiB plus 500 times its compressed size"), "{error}");
}
