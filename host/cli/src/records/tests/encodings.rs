//! Byte order marks and other encodings.

use super::*;

fn open(bytes: &[u8]) -> Result<source::Source, String> {
    let bytes = std::io::Cursor::new(bytes.to_vec());
    source::Source::new(bytes, "x".into(), None).map_err(|failure| failure.what)
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

#[test]
fn a_byte_order_mark_is_stripped_from_the_first_key() {
    let source = open("\u{feff}a\t\u{feff}1\n".as_bytes()).unwrap();
    assert!(source.head.had_mark);
    assert_eq!(drain(tsv::Reader::new(source.reader, None, true)).unwrap(), [record("a", "\u{feff}1", 1)]);
}

#[test]
fn utf16_becomes_utf8_with_a_mark_and_is_rejected_by_name_without() {
    let long = "key\tvalue\r\n".repeat(20_000);
    let chinese = "\u{4e0a}\u{6d77}\t\u{4f60}\u{597d}\n";
    for text in ["a\t1\r\nb\t2\r\n", "{\"id\":\"\u{e9}\u{4f60}\"}\n", chinese, &long] {
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            let mut source = open(&utf16(&format!("\u{feff}{text}"), to_bytes)).unwrap();
            let mut read = String::new();
            source.reader.read_to_string(&mut read).unwrap();
            assert!(read == text && source.head.had_mark);
            assert!(text.as_bytes().starts_with(&source.head.bytes) && source.head.bytes.contains(&b'\n'));

            let error = open(&utf16(text, to_bytes)).err().unwrap();
            assert_eq!(error, "the text is in UTF-16 without a byte order mark");
        }
    }
}

#[test]
fn half_a_character_of_utf16_is_an_error_with_its_line() {
    let text = [&utf16("\u{feff}a\t1\nb\t", u16::to_le_bytes)[..], b"\x3d\xd8", b"\n\0"].concat();
    let mut reader = tsv::Reader::new(open(&text).unwrap().reader, None, true);
    assert_eq!(reader.next().unwrap().unwrap(), Record { key: b"a", value: b"1", expires_at: 0, line: 1 });
    let error = reader.next().unwrap_err();
    assert!(error.line == 2 && error.what.contains("an incomplete character after 12 bytes"), "{error}");
}

#[test]
fn format_detection_reads_past_a_short_first_line() {
    for text in ["sep=,\nid,name\n7,Ada\n", "id\n7\n8\n", "k,v\n"] {
        assert_eq!(open(text.as_bytes()).unwrap().head.bytes, text.as_bytes());
    }
}

#[test]
fn utf32_input_is_rejected_by_name() {
    assert_eq!(open(b"\xff\xfe\0\0a\0\0\0").err().unwrap(), "the text is in UTF-32");
}

#[test]
fn binary_input_is_not_transcoded() {
    let lines: [&[u8]; 4] = [
        b"caf\xe9\t\xff\xfe\n",
        b"\0\0\0\x01\t\0\0\0\x05\n\0\0\0\x02\t\0\0\0\x06\n",
        b"k1\tA\0B\0C\0\n",
        b"a\t\x01\0\x02\0\n",
    ];
    for line in lines {
        let mut read = Vec::new();
        open(line).unwrap().reader.read_to_end(&mut read).unwrap();
        assert_eq!(read, line);
    }
}
