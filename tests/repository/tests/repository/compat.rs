//! Deprecated interfaces live in one `compat` module for each package, and product code does not use them.

use std::path::{Path, PathBuf};

use crate::workspace::{PACKAGES, code_of, has_word, read, root, rust_files};

/// Uses of `compat` that a released signature forces: the file, the path that it names, and the reason.
const EXCEPTIONS: &[(&str, &str, &str)] = &[
    (
        "host/redis/data/src/store/backend.rs",
        "compat::cluster::Cluster",
        "the released method `Backend::cluster` returns this trait",
    ),
    (
        "host/redis/src/server/remote/mod.rs",
        "compat::attach",
        "a backend that implements only `Backend::cluster` must still be attached to its server",
    ),
    (
        "host/redis/src/server/listen.rs",
        "compat::connector",
        "the released `Bound::run` takes only a backend",
    ),
    (
        "host/redis/src/server/simulated.rs",
        "compat::connector",
        "the released `Driven::start` takes only a backend",
    ),
];

/// The path and code of each source file of the product, except those of `compat` modules.
fn product_code() -> Vec<(PathBuf, String)> {
    let root = root();
    PACKAGES
        .iter()
        .filter(|(folder, ..)| !folder.starts_with("tests"))
        .flat_map(|(folder, ..)| rust_files(&root.join(folder).join("src")))
        .map(|file| (file.strip_prefix(&root).unwrap().to_owned(), code_of(&read(&file))))
        .filter(|(file, _)| !file.iter().any(|part| part == "compat" || part == "compat.rs"))
        .collect()
}

#[test]
fn product_code_only_declares_and_reexports_compat() {
    let mut uses = Vec::new();
    for (file, code) in product_code() {
        for line in code.lines().map(str::trim).filter(|line| has_word(line, "compat")) {
            if !["mod ", "pub mod ", "pub use "].iter().any(|start| line.starts_with(start)) {
                uses.push((file.clone(), line.to_owned()));
            }
        }
    }
    for (excepted, path, reason) in EXCEPTIONS {
        let before = uses.len();
        uses.retain(|(file, line)| file.as_path() != Path::new(excepted) || !line.contains(path));
        assert!(uses.len() < before, "{excepted} no longer uses {path}; remove the exception ({reason})");
    }
    assert!(uses.is_empty(), "product code uses compat: {uses:#?}");
}

#[test]
fn deprecated_items_are_defined_in_compat() {
    let files = product_code().into_iter().filter(|(_, code)| code.contains("#[deprecated"));
    let files: Vec<_> = files.map(|(file, _)| file).collect();
    assert!(files.is_empty(), "move the deprecated items to the package's compat module: {files:#?}");
}

#[test]
fn data_commands_do_not_use_the_backend() {
    let is_command = |file: &Path| {
        ["commands", "types"]
            .iter()
            .any(|folder| file.starts_with(Path::new("host/redis/data/src").join(folder)))
    };
    let commands: Vec<_> = product_code().into_iter().filter(|(file, _)| is_command(file)).collect();
    assert!(!commands.is_empty());
    for (file, code) in commands {
        assert!(!code.contains(".backend()"), "{}: use the keyspace or its rows", file.display());
    }
}
