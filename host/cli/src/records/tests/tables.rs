//! CSV, TSV with names, JSON arrays, nested keys, and formats found by their first lines.

use super::*;
use crate::commands::data::args::InputFormat;
use crate::records::text::Head;

fn head(text: &str) -> Head {
    Head { bytes: text.into(), is_whole: true, ..Head::default() }
}

fn table(text: &str, field: Option<&str>) -> Result<Vec<Owned>, String> {
    let separator = csv::separator(&head(text), field);
    drain(csv::Reader::new(text.as_bytes(), separator, field)).map_err(|error| error.to_string())
}

#[test]
fn a_row_becomes_an_object_with_any_separator() {
    for separator in [",", ";", "\t", "|"] {
        let text = "id,name,note\r\n7,\"Ada \"\"A\"\" L.\",\"two\nlines\"\r\n\r\n007,\u{e9},\r\n";
        let all = table(&text.replace(',', separator), Some("id")).unwrap();
        let first = "{\"id\":\"7\",\"name\":\"Ada \\\"A\\\" L.\",\"note\":\"two\\nlines\"}";
        let second = "{\"id\":\"007\",\"name\":\"\u{e9}\",\"note\":\"\"}";
        assert_eq!(all, [record("7", first, 2), record("007", second, 5)], "{separator:?}");
    }
    // A comma inside the numbers is none between cells.
    let all = table("price;id\n1,5;a\n2,5;b\n", Some("id")).unwrap();
    assert_eq!(all[0], record("a", "{\"price\":\"1,5\",\"id\":\"a\"}", 2));
    assert_eq!(table("value,key\n\"1,2\",a\n", None).unwrap(), [record("a", "1,2", 2)]);
}

#[test]
fn spreadsheet_extras_around_a_table_are_skipped() {
    let text = "sep=;\nStaff 2024;;;\n;;;\nid; name;;\n1;Ada;;\n;;;\n2;Bo;;\n";
    let all = table(text, Some("id")).unwrap();
    let ada = "{\"id\":\"1\",\"name\":\"Ada\"}";
    assert_eq!(all, [record("1", ada, 5), record("2", "{\"id\":\"2\",\"name\":\"Bo\"}", 7)]);
    let all = table(",id\n0,a\n", Some("id")).unwrap();
    assert_eq!(all, [record("a", "{\"column 1\":\"0\",\"id\":\"a\"}", 2)]);
}

#[test]
fn the_column_of_the_key_may_have_other_letter_case() {
    assert_eq!(table("ID,a\n7,x\n", Some("id")).unwrap(), [record("7", "{\"ID\":\"7\",\"a\":\"x\"}", 2)]);
    assert_eq!(table("ID,id\n7,8\n", Some("id")).unwrap(), [record("8", "{\"ID\":\"7\",\"id\":\"8\"}", 2)]);
    assert_eq!(table("Key,Value\na,1\n", None).unwrap(), [record("a", "1", 2)]);
}

#[test]
fn objects_are_utf8() {
    let text = b"{\"id\":\"a\",\"name\":\"Zo\xeb\"}";
    for error in [
        drain(jsonl::Reader::new(&text[..], Some("id"))).unwrap_err(),
        drain(json::Reader::new(&text[..], Some("id"))).unwrap_err(),
    ] {
        assert_eq!((error.line, error.what.as_str()), (1, "the text is not UTF-8"));
    }
}

#[test]
fn a_wrong_table_is_named_by_its_line() {
    let complain = |text: &str| table(text, Some("id")).unwrap_err();
    assert!(complain("nr,name\n1,a\n").starts_with("line 1: there is no column id, but nr, name: "));
    assert!(complain("ID,Id\n1,a\n").starts_with("line 1: there is no column id, but ID, Id: "));
    assert!(complain("id,name\n1,a\n2,b,c\n").starts_with("line 3: the row has 3 cells, and there are 2"));
    assert!(complain("id,name\n,a\n").starts_with("line 2: the cell of the key is empty"));
    assert!(complain("id,a,a\n1,2,3\n").starts_with("line 1: the column a appears twice"));
    assert!(complain("id,a\n1,\"b\n2,c\n3,d\n").starts_with("line 2: a quote of the row is not closed"));
    assert!(complain("id\n1,5\n2,5\n").starts_with("line 2: the row has 2 cells, and there are 1"));
    let latin = drain(csv::Reader::new(&b"id,a\n1,\xe9\n"[..], b',', Some("id"))).unwrap_err();
    assert_eq!((latin.line, latin.what.as_str()), (2, "the text is not UTF-8"));
}

#[test]
fn objects_of_an_array_are_stored_as_lines() {
    let text = "[\n  {\n    \"id\": \"a b\",\n    \"n\": [1, true]\n  },\n  {\"id\": 2}\n]\n";
    let all = drain(json::Reader::new(text.as_bytes(), Some("id"))).unwrap();
    assert_eq!(all, [record("a b", "{\"id\":\"a b\",\"n\":[1,true]}", 2), record("2", "{\"id\":2}", 6)]);
    let all = drain(json::Reader::new(&b"[{\"key\":\"a\\\"}\",\"value\":\"1\"}]"[..], None)).unwrap();
    assert_eq!(all, [record("a\"}", "1", 1)]);
    assert!(drain(json::Reader::new(&b" [ ] "[..], None)).unwrap().is_empty());

    let complain =
        |text: &str| drain(json::Reader::new(text.as_bytes(), Some("id"))).unwrap_err().to_string();
    assert!(
        complain("[{\"id\":1}\n{\"id\":2}]").starts_with("line 2: there is no comma between two objects")
    );
    assert!(complain("[{\"id\":1},\n").starts_with("line 2: the array is not closed"));
    assert!(complain("[1]").starts_with("line 1: this is not a JSON object"));
    assert!(complain("[{\"id\":1 2}]").starts_with("line 1: there is no comma or closing brace"));
    assert!(complain("[\n{\"id\":1").starts_with("line 2: the object is not closed"));
}

#[test]
fn a_key_may_be_inside_an_object() {
    let key = |text: &str, field: &str| {
        drain(jsonl::Reader::new(text.as_bytes(), Some(field)))
            .map(|all| all[0].0.clone())
            .map_err(|e| e.what)
    };
    let text = "{\"x\":{\"y.z\":\"d\"},\"user\":{\"a\":0,\"id\":{\"n\":7}}}";
    assert_eq!(key(text, "user.id.n").unwrap(), b"7");
    assert_eq!(key(text, "x.y.z").unwrap(), b"d");
    assert_eq!(key("{\"a\":{\"b\":1},\"a.b\":2}", "a.b").unwrap(), b"2");
    assert!(key(text, "user.name").unwrap_err().starts_with("there is no field user.name"));
    assert!(key("{\"user\":1}", "user.id").unwrap_err().starts_with("there is no field user.id"));
}

#[test]
fn unambiguous_formats_are_detected() {
    for (text, field, format) in [
        ("{\"id\":1}\n{\"id\":2}\n", Some("id"), Some(InputFormat::Jsonl)),
        ("{\n  \"id\": 1\n}\n", Some("id"), Some(InputFormat::Json)),
        ("\n[{\"id\":1}]", Some("id"), Some(InputFormat::Json)),
        ("a\t1\r\nb\t\r\n", None, Some(InputFormat::Tsv)),
        ("id\tname\n1\ta\n", Some("id"), Some(InputFormat::Csv)),
        ("key;value\na;1\n", None, Some(InputFormat::Csv)),
        ("Package: a\nSize: 1\n", Some("package"), Some(InputFormat::Deb822)),
        ("user,name\nuser:1,Ada\n", Some("user"), Some(InputFormat::Csv)),
        ("Date: today\nuser\nuser:1\n", Some("user"), None),
        ("id,note\n1,\"call\nID: 77\"\n", Some("id"), Some(InputFormat::Csv)),
        ("Tags: a, name, b\nName: x\n", Some("name"), Some(InputFormat::Deb822)),
        ("{user}:1\tAda\n", None, Some(InputFormat::Tsv)),
        ("[Staff]\nid,name\n1,a\n", Some("id"), Some(InputFormat::Csv)),
        ("{id:1}\n", Some("id"), Some(InputFormat::Jsonl)),
        ("id,name\n1,a\n", None, None),
        ("id,name\n1,a\n", Some("nr"), None),
        ("plain text\n", None, None),
        ("", None, None),
    ] {
        assert_eq!(detect::format_of(&head(text), field), format, "{text:?}");
    }
}
