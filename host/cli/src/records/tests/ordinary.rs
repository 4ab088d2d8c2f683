//! Files as people write them: short rows, comments, headers and misplaced quotes.

use super::*;

/// The keys that `import` reads from `text`, or its error.
fn keys(text: &str, flags: &str) -> String {
    match import(text.as_bytes(), flags) {
        Ok(all) => all.iter().map(|(key, ..)| String::from_utf8_lossy(key)).collect::<Vec<_>>().join("|"),
        Err(error) => error,
    }
}

#[test]
fn omitted_last_cells_are_empty() {
    let all = drain(csv::Reader::new(&b"id,a,b\n1,x\n2\n"[..], b',', Some("id"))).unwrap();
    assert_eq!(
        all,
        [record("1", r#"{"id":"1","a":"x","b":""}"#, 2), record("2", r#"{"id":"2","a":"","b":""}"#, 3)]
    );
    assert_eq!(drain(csv::Reader::new(&b"key,value\na\n"[..], b',', None)).unwrap(), [record("a", "", 2)]);
}

#[test]
fn blanks_around_cells_are_padding_if_the_header_has_them() {
    let read = |text: &str, field| drain(csv::Reader::new(text.as_bytes(), b',', field)).unwrap();
    assert_eq!(
        read("name, id\nAda L. , 007 , \n", Some("id")),
        [record("007", r#"{"name":"Ada L.","id":"007"}"#, 2)]
    );
    assert_eq!(
        read("key, value\na, 1\n\" b \" ,\" 2\"\n", None),
        [record("a", "1", 2), record(" b ", " 2", 3)]
    );
    assert_eq!(read("key,value\n\" a\", 1 \n", None), [record(" a", " 1 ", 2)]);
    assert_eq!(read("key,value\n\" \",\"\"\n , \n", None), [record(" ", "", 2)]);
}

#[test]
fn ordinary_files_give_their_records() {
    for (text, flags, wanted) in [
        ("# a, b, c, id\nid,a\n# it's,\u{20}\"odd\n1,x\n#note\n2,y\n#", "--key id", "1|2"),
        ("#made,by,some,tool\nid,a\n1,x\n", "--key id", "1"),
        ("id,a\n#12\n", "--key id", "#12"),
        ("id,a\n", "--key id", ""),
        ("name | id\nAda  | 7\nBo   |\u{a0}8\n", "--key id", "7|8"),
        ("name; id\r\nAda; 7\r\n\"B;o\";\" 8\"\r\n", "--key id", "7| 8"),
        ("# id,a\n1,x\n", "--key id", "1"),
        ("#id\ta\n1\tx\n", "--key id", "1"),
        ("id,a\r\n#fff,\"x\r\ny\"\r\n#000,z", "--key id", "#fff|#000"),
        ("key,value\n# a,1\n\"key\",value\n", "", "# a|key"),
        ("id,a\n1,x\nid,a\n2,y\n", "--key id", "1|2"),
        ("id,a\n1,5\" disk\n2,\"y\" \n", "--key id", "1|2"),
        ("\"Staff\" 2024\nid,a\n1,x\n", "--key id", "1"),
        ("# note\nKey\tValue\n#a\t1\n# note\nkey\tvalue\n", "", "#a"),
        ("\"key\"\t\"value\"\n\"a\"\t\"1\"\n", "", "a"),
        ("# key\tvalue\na\t1\n", "", "a"),
        ("value\tkey\n1\ta\n", "", "a"),
        ("key\tvalue\na\t1\n", "--escapes yes", "key|a"),
        ("id\tname\n1\tAda\n", "--escapes no", "id|1"),
        ("# note\n{\"id\":1}\n// note\n{\"id\":2}\n", "--key id", "1|2"),
        ("# note\n\nPackage: a\n\n# one\n# two\n\n \n\nPackage: b\n\n#", "--key Package", "a|b"),
    ] {
        assert_eq!(keys(text, flags), wanted, "{text:?}");
    }
}

#[test]
fn unclear_files_name_the_cause() {
    for (text, flags, wanted) in [
        ("id,a,b\n1,x,\"open\n2,y,z\n3,y,\"z\"\n", "--key id", "a quote of the row is not closed"),
        ("id,a\n1,x\n2,\"open", "--key id", "line 3: a quote of the row is not closed"),
        ("id,a,b\n1,\"x,\"y\"\n", "--key id", "text follows a closing quote"),
        ("id,a\n1, \"x, y\"\n", "--key id", "remove the spaces before"),
        ("a, id\nx, \"1\"\n", "--key id", "remove the spaces before"),
        ("a,id\nx,1\ny, 2\n", "--key id", "line 3: the key starts or ends with a blank"),
        ("id,a\n\"1\" ,x\n", "--key id", "line 2: the key starts or ends with a blank"),
        ("a, id\nx, \n", "--key id", "line 2: the cell of the key is empty"),
        ("id,a\n1,x\n(1 row)\n", "--key id", "line 3: the row has one cell"),
        ("id,a\n1,x\n2;y\n", "--key id", "line 3: the row has one cell"),
        ("id,a,b\n1,x,y\n2,x", "--key id", "line 3: the last row is short"),
        ("id,a\n1,x\n# 2,y\n", "--key id", "line 3: the line may be a comment or a row"),
        ("id,name\n1,x\n", "--key ib", "there is no column ib, but id, name"),
        ("id\tname\n1\tx\n", "--key ib", "there is no column ib, but id, name"),
        ("id;name\n1;x\n", "", "there are no columns key and value, but id, name"),
        ("id\tname\n1\tx\n", "", "the first pair may be a header"),
        ("Package: a\nSize: 1\n \nPackage: b\n", "--key Package", "line 3: the field Package appears twice"),
        ("Package: a, b\nSize: 1\n", "--key Pakage", "no field Pakage, but Package, Size"),
        ("{\"id\":1,\"a\":2}\n", "--key ib", "there is no field ib, but id, a"),
    ] {
        let said = keys(text, flags);
        assert!(said.contains(wanted), "{text:?}: {said}");
    }
}

#[test]
fn a_likely_header_row_gets_a_note() {
    let flags = Flags::parse_from(["import"]);
    for (text, has_note) in [
        ("city\tpeople\nRome\t2.7\nOslo\t0.7\n", true),
        ("sku\tcolor\n1\tred\n2\tblue\n", true),
        ("apple\tred\nplum\tblue\nlime\tgreen\n", false),
        ("a\t1\nb\t2\nc\t3\n", false),
    ] {
        let source = source::Source::new(std::io::Cursor::new(text.to_owned()), "x".into(), None).unwrap();
        assert_eq!(import::header_note(&flags.import, &source.head).is_some(), has_note, "{text:?}");
    }
}

#[test]
fn an_exported_first_record_is_no_header() {
    for (key, value) in [("key", "value"), ("id", "name"), ("value", "key")] {
        let text = print(tsv::Export::default(), &[(key.into(), value.into())]);
        assert_eq!(keys(std::str::from_utf8(&text).unwrap(), ""), key);
    }
}
