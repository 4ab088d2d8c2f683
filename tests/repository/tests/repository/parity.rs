//! `tests/compat/parity/README.md` against the original's names and our tests.
//!
//! A row has one or more names of the original in its first cell, each in backticks.
//! - Every name of `tests/compat/parity/names.txt` (all public names of the original's reference texts) is in
//!   its section exactly once, and the page has no other names.
//! - Every row says what its names are here, and names tests that exist. Only in the section of distributed
//!   names may a row say "none" and why, and have no test.
#![allow(missing_docs)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::workspace::{root, rust_files, source_folders};

const DISTRIBUTED: &str = "distributed";

struct Row {
    originals: Vec<String>,
    here: String,
    note: String,
    tests: String,
}

/// Words in backticks.
fn ticked(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

/// The rows of each `## Section`, by its name in lower case.
fn sections(page: &str) -> BTreeMap<String, Vec<Row>> {
    let mut sections: BTreeMap<String, Vec<Row>> = BTreeMap::new();
    let mut current = None;
    for line in page.lines() {
        if let Some(name) = line.strip_prefix("## ") {
            current = Some(name.to_lowercase());
            continue;
        }
        let (Some(section), true) = (&current, line.starts_with("| `")) else { continue };
        let cells: Vec<String> =
            line.replace("\\|", "\u{1}").split('|').map(|c| c.replace('\u{1}', "|")).collect();
        assert_eq!(cells.len(), 6, "four cells: {line}");
        let cell = |n: usize| cells[n].trim().to_owned();
        let names = cell(1);
        let originals: Vec<String> = ticked(&names).into_iter().map(str::to_owned).collect();
        let listed = originals.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
        assert_eq!(names, listed, "the first cell has names in backticks, with commas between them");
        sections.entry(section.clone()).or_default().push(Row {
            originals,
            here: cell(2),
            note: cell(3),
            tests: cell(4),
        });
    }
    sections
}

fn page() -> BTreeMap<String, Vec<Row>> {
    sections(
        &fs::read_to_string(root().join("tests/compat/parity/README.md"))
            .expect("tests/compat/parity/README.md"),
    )
}

fn names() -> Vec<(String, String)> {
    let mut section = String::new();
    let mut names = Vec::new();
    for line in include_str!("../../../compat/parity/names.txt").lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        } else if !line.is_empty() && !line.starts_with('#') {
            names.push((section.clone(), line.to_owned()));
        }
    }
    names
}

/// `stem::function` of every test function of the project, and `stem::option` of every case of an option.
fn tests() -> BTreeSet<String> {
    let mut tests = BTreeSet::new();
    for path in source_folders().iter().flat_map(|folder| rust_files(folder)) {
        let text = fs::read_to_string(&path).expect("source");
        let mut stem = path.file_stem().and_then(|s| s.to_str()).unwrap_or_default().to_owned();
        if ["mod", "tests", "lib", "main"].contains(&stem.as_str()) {
            let parent = path.parent().and_then(Path::file_name).and_then(|n| n.to_str());
            stem = parent.unwrap_or_default().to_owned();
        }
        if let Some(cases) = text.split("CASES: &[Case] = &[").nth(1).and_then(|rest| rest.split("];").next())
        {
            // Pairs of an option's name and its case.
            let names = cases.split("(\"").skip(1).filter_map(|rest| rest.split('"').next());
            tests.extend(names.map(|name| format!("{stem}::{name}")));
        }
        let mut is_test = false;
        for line in text.lines().map(str::trim) {
            let Some(name) = line.strip_prefix("fn ").and_then(|rest| rest.split(['(', '<']).next()) else {
                is_test |= line == "#[test]";
                is_test &= line.is_empty() || line.starts_with("#[") || line.starts_with("//");
                continue;
            };
            if is_test {
                tests.insert(format!("{stem}::{name}"));
            }
            is_test = false;
        }
    }
    tests
}

#[test]
fn every_name_of_the_original_is_there_once() {
    // How often a name is wanted, less how often it is on the page.
    let mut missing: BTreeMap<(String, String), i32> = BTreeMap::new();
    for name in names() {
        *missing.entry(name).or_default() += 1;
    }
    for (section, rows) in page() {
        for original in rows.into_iter().flat_map(|row| row.originals) {
            *missing.entry((section.clone(), original)).or_default() -= 1;
        }
    }
    missing.retain(|_, count| *count != 0);
    assert!(missing.is_empty(), "missing (above 0), unknown or there twice (below 0):\n{missing:#?}");
}

#[test]
fn every_row_names_a_test_that_exists() {
    let tests = tests();
    let mut faults = Vec::new();
    for (section, rows) in page() {
        for row in rows {
            let (named, names) = (ticked(&row.tests), row.originals.join(", "));
            let is_nothing = row.here == "none";
            if row.here.is_empty() || is_nothing && row.note.len() < 20 {
                faults.push(format!("{section}: {names} is nothing here and does not say why"));
            }
            if named.is_empty() && !(section == DISTRIBUTED && is_nothing) {
                faults.push(format!("{section}: {names} has no test"));
            }
            for name in named.iter().filter(|name| !tests.contains(**name)) {
                faults.push(format!("{section}: {names} names `{name}`, which is no test"));
            }
        }
    }
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
}

#[test]
fn the_scanner_knows_tests_from_other_functions() {
    let tests = tests();
    assert!(tests.contains("parity::the_scanner_knows_tests_from_other_functions"));
    assert!(!tests.contains("parity::ticked"));
    let rows = sections(
        "## A b\n| original | here | note | test |\n|---|---|---|---|\n| `X.y`, `Z w` | `x` | a \\| b | `t::u` |\n",
    );
    let row = &rows["a b"][0];
    assert_eq!(row.originals, ["X.y", "Z w"]);
    assert_eq!((row.note.as_str(), ticked(&row.tests)), ("a | b", vec!["t::u"]));
}
