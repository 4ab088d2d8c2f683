//! TSV: what export writes comes back, and what other programs write is not taken for escapes in silence.

use super::*;
use crate::records::tsv::Escapes;

fn read(text: &str, escapes: Option<Escapes>, had_mark: bool) -> Result<Vec<Owned>, String> {
    drain(tsv::Reader::new(text.as_bytes(), escapes, had_mark)).map_err(|error| error.to_string())
}

#[test]
fn a_windows_path_in_tsv_requires_the_escapes_flag() {
    for path in ["C:\\temp", "see C:\\new", "\"d:\\reports", "\\\\server\\temp"] {
        let text = format!("a\t{path}\n");
        let error = read(&text, None, false).unwrap_err();
        assert!(error.contains("may be plain text") && error.contains("--escapes no"), "{path}: {error}");
        assert_eq!(read(&text, Some(Escapes::No), false).unwrap(), [record("a", path, 1)]);
    }
    let error = read("a\tC:\\Users\n", None, false).unwrap_err();
    assert!(error.contains("\\U is not an escape") && error.contains("--escapes no"), "{error}");
    assert_eq!(read("a\tC:\\temp\n", Some(Escapes::Yes), false).unwrap(), [record("a", "C:\temp", 1)]);
}

#[test]
fn unambiguous_escapes_need_no_flag() {
    let released = "a\tName:\\tx\\n b:\\n c\\\\d\\r\\x00\\\\temp\n";
    let value = "Name:\tx\n b:\n c\\d\r\0\\temp";
    assert_eq!(read(released, None, false).unwrap(), [record("a", value, 1)]);
    // Export writes no byte order mark: after one, any backslash is in doubt.
    let error = read("a\tTEAM\\tom\n", None, true).unwrap_err();
    assert!(error.starts_with("line 1: TEAM\\tom may be"), "{error}");
}

#[test]
fn a_quoted_key_and_value_require_the_escapes_flag() {
    let text = "\"a\"\t\"1\"\n";
    let error = read(text, None, false).unwrap_err();
    assert!(error.contains("may be in quotes") && error.contains("--escapes"), "{error}");
    assert_eq!(read(text, Some(Escapes::No), false).unwrap(), [record("\"a\"", "\"1\"", 1)]);
    assert_eq!(read("a\t\"1\"\n", None, false).unwrap(), [record("a", "\"1\"", 1)]);
    // What export writes leaves no doubt.
    let all = [(b"\"a\"".to_vec(), b"\"1\"".to_vec())];
    let written = print(tsv::Writer, &all);
    assert_eq!(written, b"\\x22a\"\t\"1\"\n");
    assert_eq!(pairs(drain(tsv::Reader::new(&written[..], None, false)).unwrap()), all);
}

#[test]
fn whitespace_only_lines_are_skipped() {
    assert_eq!(
        read("a\t1\n   \n \r\nb\t2\n", None, false).unwrap(),
        [record("a", "1", 1), record("b", "2", 4)]
    );
}

proptest! {
    #[test]
    fn path_like_values_are_exported_unambiguously(
        key in "[C:\\\\t\t\n\r a.\u{feff}]{0,12}",
        value in "[C:\\\\nr\t\n\r s-]{0,20}",
    ) {
        let all = [(key.into_bytes(), value.into_bytes())];
        let text = print(tsv::Writer, &all);
        let has_mark = text.starts_with("\u{feff}".as_bytes());
        prop_assert!(!has_mark);
        prop_assert_eq!(&pairs(drain(tsv::Reader::new(&text[..], None, false)).unwrap()), &all);
    }
}
