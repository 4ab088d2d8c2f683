//! The structure of the Redis packages: the layers of the server, and the size of their types.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::workspace::{code_of, read, root, rust_files};

/// The modules of `server` with their layers, as its header draws them. The top layer is 0.
fn layers(header: &str) -> BTreeMap<&str, usize> {
    let drawing = header.split("//! ```").nth(1).unwrap();
    let mut layer = 0;
    let mut layers = BTreeMap::new();
    for line in drawing.lines().skip(1) {
        match line.split_whitespace().nth(1) {
            Some(module) => layers.extend([(module.trim_end_matches('/'), layer)]),
            None => layer += 1,
        }
    }
    layers
}

fn product_files(folder: &Path) -> impl Iterator<Item = (PathBuf, String)> {
    let files = rust_files(folder).into_iter().map(|file| (read(&file), file));
    let files =
        files.filter(|(_, file)| !file.strip_prefix(root()).unwrap().to_str().unwrap().contains("test"));
    files.map(|(text, file)| (file, code_of(text.split("#[cfg(test)]\nmod tests {").next().unwrap())))
}

#[test]
fn no_module_of_the_server_uses_a_higher_layer() {
    let folder = root().join("host/redis/server/src/server");
    let header = read(&folder.join("mod.rs"));
    let layers = layers(&header);

    let mut upward = Vec::new();
    for (file, code) in product_files(&folder) {
        let path = file.strip_prefix(&folder).unwrap().with_extension("");
        let path =
            Vec::from_iter(path.iter().map(|part| part.to_str().unwrap()).filter(|part| *part != "mod"));
        let Some(&module) = path.first().filter(|module| **module != "state") else { continue };
        let own = layers.get(module).unwrap_or_else(|| panic!("the header of server lacks {module}"));

        for (used, _) in layers.iter().filter(|(_, layer)| *layer < own) {
            let relative = format!(" {}{used}::", "super::".repeat(path.len()));
            if code.contains(&format!("crate::server::{used}::")) || code.contains(&relative) {
                upward.push(format!("{} uses {used}", path.join("/")));
            }
        }
    }
    assert!(upward.is_empty(), "{upward:#?}");
}

#[test]
fn no_type_has_over_25_fields_and_no_trait_over_25_methods() {
    let mut sizes = Vec::new();
    for (_, code) in product_files(&root().join("host/redis")) {
        let mut lines = code.lines();
        while let Some(line) = lines.next() {
            let mut words =
                line.split([' ', '<', ':']).skip_while(|word| !["struct", "trait"].contains(word));
            let Some(name) = words.nth(1).filter(|_| !line.starts_with(' ') && line.ends_with('{')) else {
                continue;
            };
            let body =
                lines.by_ref().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
            let is_member = |line: &&str| line.starts_with(|first: char| first.is_ascii_lowercase());
            sizes.push((body.filter(is_member).count(), name.to_owned()));
        }
    }
    // The scan does not see `Config`, which a macro declares with one field for each setting.
    let large = Vec::from_iter(sizes.iter().filter(|(members, _)| *members > 25).map(|(_, name)| name));
    assert!(sizes.len() > 100 && large.is_empty(), "{large:?}");
}
