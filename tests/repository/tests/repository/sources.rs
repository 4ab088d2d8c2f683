//! Rules for the source of the product.

use std::path::{Path, PathBuf};

use crate::workspace::{PACKAGES, code_of, read, root, rust_files};

/// The path and code of each source file of the product.
fn product_code() -> Vec<(PathBuf, String)> {
    let root = root();
    PACKAGES
        .iter()
        .filter(|(folder, ..)| !folder.starts_with("tests"))
        .flat_map(|(folder, ..)| rust_files(&root.join(folder).join("src")))
        .map(|file| (file.strip_prefix(&root).unwrap().to_owned(), code_of(&read(&file))))
        .collect()
}

#[test]
fn no_item_is_kept_as_deprecated() {
    let files = product_code().into_iter().filter(|(_, code)| code.contains("#[deprecated"));
    let files: Vec<_> = files.map(|(file, _)| file).collect();
    assert!(files.is_empty(), "delete them, and put the upgrade step into the changelog: {files:#?}");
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

/// Otherwise a file would not follow its directory's owner and group.
#[test]
fn only_the_file_system_package_creates_files() {
    let ways = [
        "File::create",
        "fs::write(",
        "fs::copy(",
        "fs::create_dir",
        "fs::hard_link(",
        "DirBuilder",
        ".create(true)",
        ".create_new(",
        "OFlags::CREATE",
        "mkdirat(",
    ];
    // The second writes to a file of the kernel.
    let exempt = ["vfs-std/src/sys", "host/redis/server/src/server/memory/oom.rs"];
    let is_test = |file: &Path| file.iter().any(|part| part.to_string_lossy().contains("test"));

    let mut found = Vec::new();
    for (file, code) in product_code() {
        if is_test(&file) || exempt.iter().any(|path| file.starts_with(path)) {
            continue;
        }
        let product = code.split("mod tests {").next().unwrap();
        let used = ways.iter().filter(|way| product.contains(**way));
        found.extend(used.map(|way| format!("{}: {way}", file.display())));
    }
    assert!(found.is_empty(), "use a `Vfs` or `nokv_vfs_std::create`: {found:#?}");
}
