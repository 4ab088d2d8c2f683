//! The measured figures are of this version, and the README repeats them unchanged.

use crate::workspace::{read, root};

const RENEW: &str = "tests/bench/headline/run.py --write";

fn performance_page() -> String {
    read(&root().join("docs/reference/performance.md"))
}

#[test]
fn every_row_of_the_readmes_speed_table_is_on_the_performance_page() {
    let readme = read(&root().join("README.md"));
    let (_, rest) = readme.split_once("\n## Speed\n").expect("a section on speed");
    let section = rest.lines().take_while(|line| !line.starts_with("## "));
    let rows: Vec<&str> = section.filter(|line| line.starts_with("| ")).collect();
    assert!(rows.len() > 5, "{rows:#?}");

    let page = performance_page();
    for row in rows {
        assert!(page.lines().any(|line| line == row), "run {RENEW}: the page lacks {row}");
    }
}

#[test]
fn every_table_of_the_performance_page_is_of_this_version() {
    let page = performance_page();
    let tables: Vec<&str> = page.split("<!-- table ").skip(1).collect();
    assert!(!tables.is_empty());

    let start = format!("of version {} -->\n| Workload |", env!("CARGO_PKG_VERSION"));
    for table in tables {
        let (name, rest) = table.split_once(", ").expect("a name and a version");
        assert!(rest.starts_with(&start), "run {RENEW}: the table {name} is old");
    }
}
