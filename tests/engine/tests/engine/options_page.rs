//! The configuration page matches the option table. `NOKV_BLESS=1` regenerates it.

use std::path::Path;

#[test]
fn the_options_page_matches_the_option_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let page = nokv_db::options_page();
    if std::env::var_os("NOKV_BLESS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        stored == page,
        "docs/reference/configuration.md does not match the option table: run this test with NOKV_BLESS=1"
    );
}

#[test]
fn every_option_appears_in_the_page_once() {
    let page = nokv_db::options_page();
    let (_, table) = page.split_once("\n## Options\n").unwrap();
    let table = table.split("\n## ").next().unwrap();
    for field in nokv_db::OPTION_FIELDS {
        assert_eq!(table.matches(&format!("`{}`", field.name)).count(), 1, "{}", field.name);
    }
}

#[test]
fn option_names_match_the_option_table() {
    let (_, section) = include_str!("../../../compat/parity/README.md").split_once("\n## Options\n").unwrap();
    let section = section.split("\n## ").next().unwrap();
    for field in nokv_db::OPTION_FIELDS.iter().filter(|field| !field.original.is_empty()) {
        let row = format!("\n| `{}` | `{}` |", field.original, field.name);
        assert!(section.contains(&row), "the parity page lacks {row}");
    }
}
