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
fn paths_select_as_they_say() {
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
        ("$..*..title", json!(["A", "B", "C"])),
        (".store.bicycle.price", json!([20])),
        ("store.book[1].title", json!(["B"])),
        ("$.none", json!([])),
    ] {
        assert_eq!(selected(path), expected, "{path}");
    }
    assert_eq!(selected("."), selected("$"));
}

#[test]
fn paths_that_make_no_sense_are_told() {
    for path in
        ["$.", "$[", "$['a", "$[a]", "$.a[0", "$[?(@.a", "$[?(@..a == 1)]", "$[::0]", "a..", "$[?(@.a == )]"]
    {
        let Err(fail) = parse(path.as_bytes()) else { panic!("{path} was taken") };
        assert!(fail.line().starts_with("ERR Error occurred on position "), "{path}: {}", fail.line());
    }
    let deep = format!("$[?{}@.a{}]", "(".repeat(40), ")".repeat(40));
    assert!(parse(deep.as_bytes()).is_err());
}

#[test]
fn what_is_removed_leaves_the_others_in_place() {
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
fn a_patch_is_merged_as_its_standard_says() {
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
    fn any_text_is_a_path_or_none(text in r#"\$?[\[\].a0'"*?()@=<&|!:, -]{0,20}"#) {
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
