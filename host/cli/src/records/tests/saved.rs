//! Tables as people save and join them: each gives the clean file's records, or an error that names the cause.

use super::*;

fn read(text: &str, flags: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    pairs(import(text.as_bytes(), flags).unwrap_or_else(|error| panic!("{text:?}: {error}")))
}

fn owned(all: &[(&str, &str)]) -> Vec<(Vec<u8>, Vec<u8>)> {
    all.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec())).collect()
}

#[test]
fn joined_tables_give_the_records_of_one_table() {
    let wanted = owned(&[
        ("1", r#"{"id":"1","first name":"Ada","city":"Leeds"}"#),
        ("2", r#"{"id":"2","first name":"Bo","city":"York"}"#),
    ]);
    for second in [
        "id,first name,city\n2,Bo,York\n",
        "\u{feff}id,first name,city\r\n2,Bo,York\r\n",
        "\u{feff}\"id\",\"first name\",\"city\"\n\"2\",\"Bo\",\"York\"\n",
        "\"id\",\"first name\",\"city\"\n2,Bo,York\n",
        "\u{feff}2,Bo,York\n",
        "city,id,first name\nYork,2,Bo\n",
        "ID,First_Name,CITY\n2,Bo,York\n",
        "id, first name, city\n2, Bo, York\n",
        "\n,id,first name,city,,\n,2,Bo,York,,\n",
        "# id,first name,city\n2,Bo,York\n",
    ] {
        for separator in [",", ";", "\t"] {
            let text = format!("id,first name,city\n1,Ada,Leeds\n{second}").replace(',', separator);
            assert_eq!(read(&text, "--key id"), wanted, "{text:?}");
        }
    }
}

#[test]
fn joined_pairs_do_not_store_their_header() {
    for second in
        ["key,value\nb,2\n", "\u{feff}Key,Value\nb,2\n", "value,key\n2,b\n", "\"key\",\"value\"\nb,2\n"]
    {
        for separator in [",", "\t"] {
            let text = format!("key,value\na,1\n{second}").replace(',', separator);
            assert_eq!(read(&text, ""), owned(&[("a", "1"), ("b", "2")]), "{text:?}");
        }
    }
    assert_eq!(read("\u{feff}a\t1\n\u{feff}b\t2\n", ""), owned(&[("a", "1"), ("b", "2")]));
}

#[test]
fn a_column_name_may_be_data() {
    for (text, flags, records) in [
        ("word,count\nword,7\ncount,3\n", "--key word", 2),
        ("word,meaning\nword,a unit of a language\n", "--key word", 1),
        ("key,value\nkey,other\n", "", 1),
        ("\t\n{\"key\":\"a\",\"value\":\"b\"}\t\n", "", 2),
        ("id,red,green\n1,red,green\n", "--key id", 1),
        ("id,name\n\"id\",name\n", "--key id", 1),
        ("word\n\"word\"\n", "--key word", 1),
    ] {
        assert_eq!(read(text, flags).len(), records, "{text:?}");
    }
}

#[test]
fn a_mark_may_be_split_between_reads() {
    // U+FEFC starts with the same two bytes as the mark.
    let text = "key,value\r\n\u{fefc},1\r\n\u{feff}key,value\r\n\u{ff21},2\r\n";
    for buffer in 1..8 {
        let reader = csv::Reader::new(BufReader::with_capacity(buffer, text.as_bytes()), b',', None);
        assert_eq!(drain(reader).unwrap(), [record("\u{fefc}", "1", 2), record("\u{ff21}", "2", 4)]);
    }
}

#[test]
fn all_lines_may_end_with_cr() {
    for (text, flags) in [
        ("Staff\nid,name\n1,Ada\n\n2,Bo\n", "--key id"),
        ("id\tname\n1\tAda\n2\tBo", "--key id"),
        ("key\tvalue\na\t1\nb\t2\n", ""),
        ("# note\na\t1\nb\t2\n", ""),
        ("{\"id\":1}\n{\"id\":2}\n", "--key id"),
    ] {
        let clean = import(text.as_bytes(), flags).unwrap();
        let saved = text.replace('\n', "\r");
        let utf16: Vec<_> = format!("\u{feff}{saved}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [saved.as_bytes(), format!("{}\r\n", saved.trim_end()).as_bytes(), &utf16] {
            assert_eq!(import(bytes, flags).as_ref(), Ok(&clean), "{saved:?}");
        }
    }
    for text in ["key,value\ra,\"x\ny\"\rb,\"x\ry\"\r", "key\tvalue\ra\t\"x\ny\"\rb\t\"x\ry\"\r"] {
        assert_eq!(read(text, ""), owned(&[("a", "x\ny"), ("b", "x\ry")]));
    }
    assert_eq!(read("key,value\r\r\na,1\r\r\nb,2\nc,3\r", ""), owned(&[("a", "1"), ("b", "2"), ("c", "3")]));
}

#[test]
fn tab_separated_text_from_a_spreadsheet_gives_its_cells() {
    let text = "Prices\t\r\n\t\r\nkey\tvalue\r\na\t\"5\"\" disk\"\r\n\t\r\n\"b, c\"\t\"x\ny\tz\"\r\n";
    assert_eq!(read(text, ""), owned(&[("a", "5\" disk"), ("b, c", "x\ny\tz")]));
    assert_eq!(read("key\tvalue\na\tx\\ty\n", ""), owned(&[("a", "x\ty")]));
    assert_eq!(read("a\t1\t\t\n\t\t\t\n\t\nb\t\t\t\n", ""), owned(&[("a", "1"), ("b", "")]));
    assert_eq!(read("a\t\"x, y\"\nb\tx\ry\n", "--escapes yes"), owned(&[("a", "\"x, y\""), ("b", "x\ry")]));
}

#[test]
fn empty_columns_are_not_stored() {
    let empty = ",".repeat(8_000);
    let text = format!("id{empty}name{empty}\n1\n2,x\n");
    let wanted = [("1", r#"{"id":"1","name":""}"#), ("2", r#"{"id":"2","column 2":"x","name":""}"#)];
    assert_eq!(read(&text, "--key id"), owned(&wanted));
}

#[test]
fn an_unclear_table_names_the_cause() {
    for (text, flags, wanted) in [
        ("key,value\na,1\nb,Main Street\ra\nc,3\n", "", "line 3: there is a CR outside quotes"),
        ("key,value\r\na,1\r\nb,x\r\ra", "", "line 3: there is a CR outside quotes"),
        ("key,value\ra,1\rb,x\ny\rc,3\r", "", "line 3: there is an LF outside quotes"),
        ("a\t1\nb\t2\rc\t3\n", "--format tsv", "line 2: there is a CR inside the line"),
        ("id,a\n1,xid,a\n2,y\n", "--key id", "line 2: a header follows the row without a line end"),
        ("id,a\n1,\"x\"\u{feff}id,a\n2,y\n", "--key id", "line 2: a header follows the row"),
        ("id,a,,\n1,xid,a,,\n2,y\n", "--key id", "line 2: a header follows the row"),
        ("key\tvalue\na\t1key\tvalue\nb\t2\n", "", "line 2: a header follows the row"),
        ("id,a,b\n1,x,y\nid,a,c\n2,x,y\n", "--key id", "line 3: the row may be the header of another table"),
        ("id,a,b\n1,x,y\nb,id\ny,2\n", "--key id", "line 3: the row may be the header"),
        ("id,a\n1,x\n\u{feff}id,b\n2,y\n", "--key id", "line 3: the row may be the header"),
        ("id,name\nuser:1,a\nid,city\nuser:2,b\n", "--key id", "line 3: the row may be the header"),
        ("id,name,age\n1,a,7\nzip code,id\n9,2\n", "--key id", "line 3: the row may be the header"),
        ("a\t1\nb\t2\rc\t\n", "--format tsv", "line 2: there is a CR inside the line"),
        ("key,value\na,1\nkey,value\nz,2\n", "", "line 3: the row may be a record, or the header"),
        ("key,value\nkey,value\n", "", "line 2: the row may be a record, or the header"),
        ("key,value\nm,1\nvalue,key\nz,2\n", "", "line 3: the row may be a record, or the header"),
        ("id\n1\nid\n2\n", "--key id", "line 3: the row may be the header"),
        ("May,\nid,a\n1,x\nJune,\nid,a\n2,y\n", "--key id", "line 5: the row above this repeated header"),
        ("a\t1\nb\t\"5\"\" disk\"\n", "", "line 2: key or value may be in quotes"),
        ("a\t1\nb\t\"x\ny\"\n", "", "line 3: the line has quotes"),
        ("a\t1\nb\t\"x\ty\"\n", "", "line 2: the line has quotes"),
        ("a\t1\r\nb\t\"x, y\"\r\n", "", "line 2: key or value may be in quotes"),
        ("a\t1\rb\t\"x, y\"\r", "", "line 2: key or value may be in quotes"),
        ("a\t1\r\nb\t\"x\ny\tz\"\r\n", "", "line 2: key or value may be in quotes"),
    ] {
        let error = import(text.as_bytes(), flags).expect_err(text);
        assert!(error.contains(wanted), "{text:?}: {error}");
    }
}

/// Text that resembles a header, a mark, a comment or a spreadsheet's quotes.
fn cell() -> impl Strategy<Value = Vec<u8>> {
    "(key|value|Key|id|name|\"|\"\"|\u{feff}|#|,| |\r|\n|\t|a){0,3}".prop_map(String::into_bytes)
}

proptest! {
    #[test]
    fn exports_import_unchanged(all in prop::collection::btree_map(cell(), cell(), 1..4)) {
        let all: Vec<_> = all.into_iter().collect();
        let text = print(tsv::Export::default(), &all);
        let flags = if text.trim_ascii().is_empty() { "--format tsv" } else { "" };
        prop_assert_eq!(import(&text, flags).map(pairs), Ok(all.clone()));

        let is_exact = |(key, value): &(Vec<u8>, Vec<u8>)| {
            !key.is_empty() && spreadsheet::changed_cells(&Row::new(key, value)) == 0
        };
        let all: Vec<_> = all.into_iter().filter(is_exact).collect();
        let text = [spreadsheet::HEADER.as_bytes(), &print(spreadsheet::Writer::default(), &all)].concat();
        // Two empty tables look like an older export of the key "key" with the value "value".
        let copies = if all.is_empty() { 1 } else { 2 };
        prop_assert_eq!(import(&text.repeat(copies), "").map(pairs), Ok([all.clone(), all].concat()));
    }
}
