use proptest::prelude::*;
use serde_json::json;

use super::*;

fn selected(path: &str) -> Value {
    let root = json!({
        "store": {
            "book": [
                { "title": "A", "price": 8.95, "tags": ["x"] },
                { "title": "B", "price": 12, "isbn": "1" },
                { "title": "C", "price": 9, "isbn": "2" }
            ],
            "bicycle": { "price": 20, "the color": "red" }
        },
        "price": null
    });
    let path = parse(path.as_bytes()).unwrap_or_else(|fail| panic!("{path}: {}", fail.line()));
    Value::Array(path.select(&root).into_iter().map(|(_, value)| value.clone()).collect())
}

#[test]
fn json_paths_select_the_expected_values() {
    for (path, expected) in [
        ("$.store.book[0].title", json!(["A"])),
        ("$['store'][\"book\"][-1]['title']", json!(["C"])),
        ("$.store.book[*].title", json!(["A", "B", "C"])),
        ("$.store.book[0,2].title", json!(["A", "C"])),
        ("$.store.book[1:].title", json!(["B", "C"])),
        ("$.store.book[:-1].title", json!(["A", "B"])),
        ("$.store.book[0:3:2].title", json!(["A", "C"])),
        ("$..price", json!([null, 8.95, 12, 9, 20])),
        ("$..[1].title", json!(["B"])),
        ("$.store.*.price", json!([20])),
        ("$.store.bicycle['the color','price']", json!(["red", 20])),
        ("$.store.book[?(@.isbn)].title", json!(["B", "C"])),
        ("$.store.book[?(@.price < 10 && @.title != 'C')].title", json!(["A"])),
        ("$.store.book[?@.price>=12||@.tags[0]=='x'].title", json!(["A", "B"])),
        ("$.store.book[?(!(@.isbn))].title", json!(["A"])),
        ("$..book[?(@.isbn == \"2\")].price", json!([9])),
        ("$.store..*..isbn", json!(["1", "2", "1", "2"])),
        ("$.store.book.[0].title", json!(["A"])),
        (".store.book.[1].title", json!(["B"])),
        ("$.store.book[ 0 , 2 ] .title", json!(["A", "C"])),
        ("$.store.book[-9,3].title", json!(["A"])),
        ("$.store.book[1:99999999999999999999].title", json!(["B", "C"])),
        ("$.store.book[?(@.isbn != '1')].title", json!(["A", "C"])),
        ("$.store.book[?(@.price > $.store.book[2].price)].title", json!(["B"])),
        ("$.store.book[?(@.tags == $.store.book[0].tags)].title", json!(["A"])),
        ("$.store.book[?(@.tags <= @.tags)].title", json!([])),
        ("$.store.book[?(@.* == '2')].title", json!(["C"])),
        ("$.store.book[?(@.tags[?(@ == 'x')])].title", json!(["A"])),
        ("$.store[?(@..isbn)][0].title", json!(["A"])),
        ("$.store.book[?(false || true && @.price == 12.0)].title", json!(["B"])),
        ("$.store.book[?(@.title =~ '(?i)^[ab]$')].title", json!(["A", "B"])),
        (r#"$.store.book[?(@.isbn=~"\\d")].title"#, json!(["B", "C"])),
        ("$.store.book[?(@.title =~ $.store.book[1].title)].title", json!(["B"])),
        ("$.store.book[?(@.price =~ '.*' || @.title =~ '(')].title", json!([])),
        (".store.bicycle.price", json!([20])),
        ("store.book[1].title", json!(["B"])),
        ("$.none", json!([])),
    ] {
        assert_eq!(selected(path), expected, "{path}");
    }
    assert_eq!(selected("."), selected("$"));
}

#[test]
fn invalid_json_paths_are_rejected() {
    for path in
        ["$.", "$[", "$['a", "$[a]", "$.a[0", "$[?(@.a", "$[?(@.a =~)]", "$[::0]", "a..", "$[?(@.a == )]"]
    {
        let Err(fail) = parse(path.as_bytes()) else { panic!("{path} was taken") };
        assert!(fail.line().starts_with("ERR Error occurred on position "), "{path}: {}", fail.line());
    }
    let deep = format!("$[?{}@.a{}]", "(".repeat(40), ")".repeat(40));
    assert!(parse(deep.as_bytes()).is_err());
    let deep = format!("${}{}", "[?@".repeat(40), "]".repeat(40));
    assert!(parse(deep.as_bytes()).is_err());
}

/// The number of matches, and the steps that finding them took.
fn evaluate(path: &str, root: &Value) -> Answer<(usize, usize)> {
    let mut budget = Budget::new(64 << 20, None);
    let mut work = Work::new(&mut budget, 0);
    let places = parse(path.as_bytes())?.locate_within(root, &mut work)?;
    Ok((places.len(), work.steps()))
}

#[test]
fn regular_expressions_that_cannot_be_answered_are_refused() {
    let root = json!(["a".repeat(100_000)]);
    for (pattern, why) in [
        (r"\p{L}", "Unicode character classes are not supported"),
        ("[a&&b]", "intersection is not supported"),
        ("(a{1000}){1000}", "too large"),
        ("a{1000}b", "steps"),
    ] {
        let fail = evaluate(&format!("$[?(@ =~ '{pattern}')]"), &root).expect_err(pattern);
        assert!(fail.line().contains(why), "{pattern}: {}", fail.line());
    }
}

#[test]
fn patterns_from_the_document_hold_no_memory() {
    let root: Value =
        (0..2_000).map(|n| json!({ "text": n.to_string(), "pattern": format!("^{n}$") })).collect();
    let mut budget = Budget::new(1 << 20, None);
    let path = parse(b"$[?(@.text =~ @.pattern)]").expect("a path");
    let found = path.select_within(&root, &mut Work::new(&mut budget, 0)).expect("matches");
    assert_eq!(found.values().count(), 2_000);
}

#[test]
fn json_path_cost_is_linear_in_the_number_of_fields() {
    let wide = |n| Value::Object((0..n).map(|n| (format!("f{n}"), json!({ "a": n, "b": "text" }))).collect());
    let (small, large) = (wide(300), wide(3_000));
    for path in ["$.*", "$..a", "$..*", "$[?(@.a >= $.f0.a)]", "$[?(@.b =~ 'x')].a"] {
        let [small, large] = [&small, &large].map(|root| evaluate(path, root).expect(path));
        assert_eq!(large.0, 10 * small.0, "{path}");
        assert!(large.1 <= 10 * small.1, "{path}: {} and {} steps", small.1, large.1);
    }
}

#[test]
fn numbers_read_back_with_the_digits_of_their_precision() {
    for (precision, number, shown) in [
        (Precision::F16, 0.3, Some(0.3)),
        (Precision::F16, 1.234_56, Some(1.234)),
        (Precision::F16, 2049.0, Some(2048.0)),
        (Precision::F16, -65_519.0, Some(-65_504.0)),
        (Precision::F16, 65_520.0, None),
        (Precision::F16, 1e-9, Some(0.0)),
        (Precision::Bf16, 1.234_56, Some(1.234)),
        (Precision::Bf16, 1001.0, Some(1000.0)),
        (Precision::F32, 0.123_456_789, Some(0.123_456_79)),
        (Precision::F32, 1e39, None),
        (Precision::F64, 0.123_456_789, Some(0.123_456_789)),
    ] {
        assert_eq!(precision.shown(number).and_then(|shown| shown.as_f64()), shown, "{precision:?} {number}");
    }
    assert_eq!([0x3c00, 0xc500, 0x7bff, 1].map(from_f16), [1.0, -5.0, 65_504.0, 1.0 / 16_777_216.0]);
}

#[test]
fn removing_values_keeps_the_others_in_place() {
    let mut root = json!({ "a": [1, { "a": 2, "b": 3 }, 4], "c": { "a": 5 }, "d": 6 });
    let places = parse(b"$..a").expect("a path").places(&root);
    assert_eq!((places.len(), remove(&mut root, places)), (3, 2));
    assert_eq!(root, json!({ "c": {}, "d": 6 }));
    let mut root = json!([0, 1, 2, 3, 4]);
    let places = parse(b"$[0,1,3,0]").expect("a path").places(&root);
    assert_eq!(remove(&mut root, places), 3);
    assert_eq!(root, json!([2, 4]));
}

#[test]
fn merge_patch_follows_its_rfc() {
    // From the examples of RFC 7396.
    for (target, patch, result) in [
        (json!({ "a": "b" }), json!({ "a": "c" }), json!({ "a": "c" })),
        (json!({ "a": "b", "b": "c" }), json!({ "a": null }), json!({ "b": "c" })),
        (json!({ "a": ["b"] }), json!({ "a": "c" }), json!({ "a": "c" })),
        (json!({ "a": { "b": "c" } }), json!({ "a": { "b": "d", "c": null } }), json!({ "a": { "b": "d" } })),
        (json!(["a", "b"]), json!(["c", "d"]), json!(["c", "d"])),
        (json!({ "e": null }), json!({ "a": 1 }), json!({ "e": null, "a": 1 })),
        (json!([1, 2]), json!({ "a": "b", "c": null }), json!({ "a": "b" })),
        (json!({}), json!({ "a": { "bb": { "ccc": null } } }), json!({ "a": { "bb": {} } })),
    ] {
        let mut merged = target.clone();
        merge(&mut merged, patch.clone());
        assert_eq!(merged, result, "{target} and {patch}");
    }
}

proptest! {
    #[test]
    fn arbitrary_path_text_does_not_panic(text in r#"\$?[\[\].a0'"*?()@$~=<&|!:, -]{0,20}"#) {
        let root = json!({ "a": [0, { "a": "0" }], "0": { "a": [] } });
        if let Ok(path) = parse(text.as_bytes()) {
            let mut changed = root.clone();
            let places = path.places(&root);
            for place in &places {
                prop_assert!(at_mut(&mut changed, place).is_some());
            }
            let _ = path.places_to_add(&root);
            if !places.iter().any(Vec::is_empty) {
                remove(&mut changed, places);
            }
        }
    }
}
