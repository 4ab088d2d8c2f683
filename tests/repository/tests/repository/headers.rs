//! The header of a module names only files that exist.

use std::path::{Path, PathBuf};

use crate::workspace::{read, root, rust_files, source_folders};

/// The words in backticks that end in `.rs`.
fn named_files(header: &str) -> impl Iterator<Item = &str> {
    header.split('`').filter(|word| word.ends_with(".rs") && !word.contains([' ', '{', '*']))
}

/// The lower-case names in the first column of a text block.
fn first_column(block: &str) -> Vec<&str> {
    let is_name =
        |name: &&str| name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_/".contains(c));
    let cells = block.lines().filter_map(|line| line.trim_start().split_once("  "));
    cells.flat_map(|(first, _)| first.split(", ")).filter(is_name).collect()
}

/// Returns whether `name` is a file or a folder at any depth below `folder`.
fn is_module(files: &[PathBuf], folder: &Path, name: &str) -> bool {
    let mut paths = files.iter().filter_map(|file| file.strip_prefix(folder).ok()).flat_map(Path::ancestors);
    paths.any(|path| path.with_extension("").ends_with(name))
}

/// The names in the header of `file` that are none of `files`.
fn stale_names(files: &[PathBuf], file: &Path, text: &str) -> Vec<String> {
    let header = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("//!"))).join("\n");
    let exists = |name: &&str| files.iter().any(|other| other.ends_with(name.trim_start_matches("../")));
    let mut stale = Vec::from_iter(named_files(&header).filter(|name| !exists(name)));

    // A block is a list of modules if most of its names are. Others describe formats or steps.
    let folder = file.parent().expect("a folder");
    for names in header.split("```").skip(1).step_by(2).map(first_column) {
        let unknown = Vec::from_iter(names.iter().copied().filter(|name| !is_module(files, folder, name)));
        if 2 * unknown.len() < names.len() && (file.ends_with("mod.rs") || file.ends_with("lib.rs")) {
            stale.extend(unknown);
        }
    }
    stale.into_iter().map(str::to_owned).collect()
}

#[test]
fn a_name_without_a_file_is_found() {
    let files = ["a/mod.rs", "a/one.rs", "a/two/mod.rs", "b/gone.rs"].map(PathBuf::from);
    let text = "//! See `b/gone.rs` and `lost.rs`.\n//! ```text\n//! one, two/  exist\n//! gone       is elsewhere\n//! ```";
    assert_eq!(stale_names(&files, &files[0], text), ["lost.rs", "gone"]);
}

#[test]
fn no_header_names_a_file_that_is_gone() {
    let folders = source_folders().into_iter().chain([root().join("docs")]);
    let files = Vec::from_iter(folders.flat_map(|folder| rust_files(&folder)));
    let stale = files.iter().map(|file| (file, stale_names(&files, file, &read(file))));
    let stale = Vec::from_iter(stale.filter(|(_, names)| !names.is_empty()));
    assert!(stale.is_empty(), "{stale:#?}");
}
