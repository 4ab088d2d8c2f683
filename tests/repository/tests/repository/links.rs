//! Links between pages, and the pages that sources and messages name, lead somewhere.

use std::path::PathBuf;

use crate::workspace::{files, read, root, rust_files, source_folders};

fn pages() -> Vec<PathBuf> {
    let folders = source_folders().into_iter().chain([root().join("docs"), root().join(".github")]);
    let below = folders.flat_map(|folder| files(&folder, "md"));
    below.chain([root().join("README.md"), root().join("CHANGELOG.md")]).collect()
}

/// The lines of a page outside its code blocks.
fn prose(page: &str) -> Vec<&str> {
    page.split("\n```").step_by(2).flat_map(str::lines).collect()
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase();
        words.replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    };
    prose(page).into_iter().filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// The targets of a page's links within the repository.
fn links(page: &str) -> Vec<&str> {
    let starts = prose(page).into_iter().flat_map(|line| line.split("](").skip(1));
    let targets = starts.filter_map(|start| Some(start.split_once(')')?.0));
    targets.filter(|target| !target.contains("://")).collect()
}

#[test]
fn every_link_of_a_page_leads_to_a_file_and_a_heading() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in pages() {
        for link in links(&read(&page)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_anchor = || anchor.is_empty() || anchors(&read(&target)).iter().any(|a| a == anchor);
            if !target.exists() || !has_anchor() {
                broken.push(format!("{}: {link}", page.display()));
            }
            checked += 1;
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
    assert!(checked > 100, "only {checked} links were found");
}

#[test]
fn every_page_that_a_source_names_exists() {
    let mut checked = 0;
    let mut missing = Vec::new();
    for source in source_folders().iter().flat_map(|folder| rust_files(folder)) {
        for rest in read(&source).split("docs/").skip(1) {
            let name = rest.split(|c: char| !c.is_alphanumeric() && !"/-".contains(c)).next().unwrap();
            if !rest[name.len()..].starts_with(".md") {
                continue;
            }
            if !root().join(format!("docs/{name}.md")).exists() {
                missing.push(format!("{}: {name}.md", source.display()));
            }
            checked += 1;
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
    assert!(checked > 10, "only {checked} names were found");
}
