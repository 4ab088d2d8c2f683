//! The shape of the repository: folders, directions between packages, dependencies, lints, where unsafe
//! stands.
//!
//! It reads manifests and sources, so it holds for code that no build here compiles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Folder, package, and its place in the order of directions: a package uses packages of lower places only.
pub(crate) const PACKAGES: &[(&str, &str, u8)] = &[
    ("formats", "nokv-formats", 0),
    ("core", "nokv-core", 1),
    ("index-skiplist", "nokv-index-skiplist", 2),
    ("index-art", "nokv-index-art", 2),
    ("vfs-mem", "nokv-vfs-mem", 2),
    ("tests/support/conformance", "nokv-conformance", 3),
    ("vfs-std", "nokv-vfs-std", 4),
    ("core/flash", "nokv-flash", 5),
    ("host/db", "nokv-db", 5),
    ("host/redis/lua", "nokv-lua", 5),
    ("host/net", "nokv-net", 6),
    ("host/cluster/proto", "nokv-proto", 5),
    ("host/cluster/percolator", "nokv-percolator", 5),
    ("host/cluster/raftstore", "nokv-raftstore", 7),
    ("host/redis/data", "nokv-redis-data", 7),
    ("host/cluster/client", "nokv-client", 7),
    ("host/redis/executor", "nokv-redis-executor", 8),
    ("host/redis/server", "nokv-redis", 9),
    ("tests/support/sim", "nokv-sim", 8),
    ("host/redis/cluster", "nokv-redis-cluster", 10),
    ("host/metrics", "nokv-metrics", 7),
    ("host/cluster/node", "nokv-node", 12),
    ("host/backup/embedded", "nokv-backup-embedded", 7),
    ("host/backup/location", "nokv-location", 8),
    ("host/cluster/transfer", "nokv-transfer", 13),
    ("host/server", "nokv-server", 13),
    ("host/cli", "nokv-cli", 14),
    ("host", "nokv", 15),
    ("tests/support/kit", "nokv-testkit", 6),
    ("tests/support/harness", "nokv-harness", 7),
    ("tests/engine", "nokv-engine-tests", 8),
    ("tests/cluster", "nokv-cluster-tests", 9),
    ("tests/redis", "nokv-redis-tests", 10),
    ("tests/program", "nokv-program-tests", 16),
    ("tests/program/manual", "nokv-manual", 16),
    ("tests/support/features", "nokv-test-features", 17),
    ("tests/repository", "nokv-repository-tests", 0),
];

/// Packages of the workspace that stand in for those of others below the Raft crate: see `[patch.crates-io]`.
const SHIMS: &[&str] = &[
    "host/cluster/raftstore/shims/fxhash",
    "host/cluster/raftstore/shims/protobuf",
    "host/cluster/raftstore/shims/raft-proto",
];

/// Folders at the root that are no package.
const OTHER_FOLDERS: &[&str] = &["docs", "tests", ".cargo", ".ci"];

/// Files at the root.
const FILES: &[&str] = &[
    ".gitignore",
    "CHANGELOG.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "pyproject.toml",
    "rustfmt.toml",
];

/// Packages that build without std.
const NO_STD: &[&str] = &["formats", "core", "core/flash", "index-skiplist", "index-art", "vfs-mem"];

/// Dependencies that are part of the design: where each is used, and what for.
const SET_DEPENDENCIES: &[(&str, &str, &str)] = &[
    ("hashbrown", "core", "tables that nothing iterates"),
    ("hashbrown", "host/cluster/raftstore", "the rows that a request has read, which nothing iterates"),
    ("hashbrown", "host/redis/lua", "tables of scripts, found by the hash of a value"),
    ("crc", "formats", "CRC-32C where no hardware does it, and the oracle of its tests"),
    ("crc", "host/redis/server", "the slots of Redis Cluster"),
    ("crc", "host/redis/data", "the checksum of RDB files and DUMP payloads"),
    ("zerocopy", "formats", "views of fixed records"),
    ("memmap2", "vfs-std", "writable maps of log segments (feature mmap)"),
    ("spin", "core", "locks without std"),
    ("arrayvec", "formats", "file names"),
    ("arrayvec", "core", "spare buffers of the value log"),
    ("proptest", "formats", "round trips of every format"),
    ("proptest", "core", "readers against models"),
    ("proptest", "host/cli", "round trips of the text formats"),
    ("proptest", "tests/support/features", "the features of its dependencies"),
    ("proptest", "host/redis/server", "pipelines and configuration files"),
    ("proptest", "host/redis/data", "packed values, scores, patterns"),
    ("proptest", "tests/engine", "laws and models"),
];

/// The files where unsafe code may stand, each with the reason at its top.
pub(crate) const UNSAFE_FILES: &[&str] = &[
    "core/src/arena/mod.rs",
    "core/src/arena/entries.rs",
    "core/src/arena/pages.rs",
    "core/src/hotring/once.rs",
    "core/src/prefetch.rs",
    "host/cli/src/process/arguments/linux.rs",
    "host/server/src/memory/glibc.rs",
    "index-art/src/cursor/mod.rs",
    "index-art/src/node.rs",
    "index-skiplist/src/cursor.rs",
    "index-skiplist/src/node.rs",
    // Benchmarks: an allocator that counts, a plain map to compare with, a rival.
    "tests/bench/examples/wal/count.rs",
    "tests/bench/examples/wal/floor.rs",
    "tests/bench/src/engines/lmdb.rs",
    // Counting allocators.
    "tests/engine/firmware/examples/firmware/memory.rs",
    "tests/engine/tests/budget/counting.rs",
    "tests/engine/tests/hostile/meter.rs",
    "vfs-std/src/exclusive.rs",
    "vfs-std/src/map.rs",
    "vfs-std/src/read_map.rs",
    "vfs-std/src/sys/windows/api.rs",
    "vfs-std/src/write_back.rs",
];

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace").to_owned()
}

/// The folders at the root that contain packages.
pub(crate) fn source_folders() -> Vec<PathBuf> {
    let names: BTreeSet<&str> = PACKAGES.iter().filter_map(|(folder, ..)| folder.split('/').next()).collect();
    names.into_iter().map(|name| root().join(name)).collect()
}

/// The names at the root that Git tracks. Empty in an unpacked archive, or without Git.
fn tracked_root_entries() -> BTreeSet<String> {
    let output = Command::new("git").current_dir(root()).args(["ls-files", "-z"]).output();
    let listing = output.map(|output| output.stdout).unwrap_or_default();
    let paths = String::from_utf8_lossy(&listing);
    paths.split_terminator('\0').filter_map(|path| path.split('/').next()).map(str::to_owned).collect()
}

fn manifest(folder: &str) -> toml::Table {
    let path = root().join(folder).join("Cargo.toml");
    let text = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    text.parse().unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Names in the dependency tables of a manifest, those of single targets included; true for those of tests
/// only.
fn dependencies(folder: &str) -> Vec<(String, bool)> {
    let manifest = manifest(folder);
    let mut tables = vec![&manifest];
    if let Some(targets) = manifest.get("target").and_then(toml::Value::as_table) {
        tables.extend(targets.values().filter_map(toml::Value::as_table));
    }
    let mut names = Vec::new();
    for table in tables {
        for (section, only_tests) in
            [("dependencies", false), ("build-dependencies", false), ("dev-dependencies", true)]
        {
            let Some(section) = table.get(section).and_then(toml::Value::as_table) else { continue };
            names.extend(section.iter().map(|(name, value)| {
                let renamed = value.get("package").and_then(toml::Value::as_str);
                (renamed.unwrap_or(name).to_owned(), only_tests)
            }));
        }
    }
    names
}

/// All Rust files below a folder, paths from the root; build output and hidden entries left out.
pub(crate) fn rust_files(folder: &Path) -> Vec<PathBuf> {
    files(folder, "rs")
}

/// The files with this extension below `folder`, outside hidden folders and build output.
pub(crate) fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![folder.to_owned()];
    while let Some(dir) = open.pop() {
        let Ok(entries) = fs::read_dir(&dir) else { continue };
        for entry in entries {
            let path = entry.expect("a readable directory").path();
            if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")) {
                continue;
            }
            if path.is_dir() {
                if !path.ends_with("target") && !path.ends_with("node_modules") {
                    open.push(path);
                }
            } else if path.extension().is_some_and(|e| e == extension) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// The code of a file: comments and the contents of strings are left out, lines stay.
pub(crate) fn code_of(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let skipped = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").map_or(rest.len(), |at| at + 2)
        } else if let Some(hashes) = raw_string_hashes(rest) {
            let close = format!("\"{}", "#".repeat(hashes));
            let open = 2 + hashes;
            rest[open..].find(&close).map_or(rest.len(), |at| open + at + close.len())
        } else if c == '"' {
            string_len(rest)
        } else if rest.starts_with("'\"'") {
            3
        } else if rest.starts_with("'\\\"'") {
            4
        } else {
            0
        };
        if skipped == 0 {
            // Copies all up to the next byte that can start a comment or a literal.
            let (bytes, mut end) = (rest.as_bytes(), c.len_utf8());
            while end < bytes.len() && !matches!(bytes[end], b'/' | b'r' | b'"' | b'\'') {
                end += 1;
            }
            code.push_str(&rest[..end]);
            rest = &rest[end..];
        } else {
            code.extend(rest[..skipped].chars().filter(|c| *c == '\n'));
            code.push(' ');
            rest = &rest[skipped..];
        }
    }
    code
}

fn raw_string_hashes(text: &str) -> Option<usize> {
    let after = text.strip_prefix('r')?;
    let hashes = after.len() - after.trim_start_matches('#').len();
    after[hashes..].starts_with('"').then_some(hashes)
}

/// Length of the plain string that `text` opens with.
fn string_len(text: &str) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// Does `word` stand in `code` as a whole word?
pub(crate) fn has_word(code: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(word)
        .any(|(at, _)| !code[..at].ends_with(is_part) && !code[at + word.len()..].starts_with(is_part))
}

/// Does `code` name the crate in a path or an import? A module of our own with the same name does not count.
fn names_crate(code: &str, name: &str) -> bool {
    let name = name.replace('-', "_");
    let imports = [format!("use {name};"), format!("extern crate {name}"), format!("use {name} as")];
    let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    imports.iter().any(|import| code.contains(import))
        || code.match_indices(&format!("{name}::")).any(|(at, _)| !code[..at].ends_with(is_part))
}

pub(crate) fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

#[test]
fn the_scanner_leaves_out_comments_and_strings() {
    let code =
        code_of("a // unsafe {\n/* unsafe */ \"unsafe \\\" {\" r#\"unsafe \"\"# '\"' b\nunsafe_code x");
    assert!(!has_word(&code, "unsafe"), "{code}");
    assert!(code.contains('b') && code.contains("unsafe_code"), "{code}");
    assert_eq!(code.lines().count(), 3);
    assert!(has_word(&code_of("\"a\"; unsafe { b() }"), "unsafe"));
    assert!(names_crate("use crc::Crc;", "crc") && names_crate("let a = crc::X;", "crc"));
    assert!(!names_crate("use crate::crc::{Crc}; mycrc::x; crc32c::y", "crc"));
}

#[test]
fn the_root_holds_what_the_readme_lists_and_nothing_else() {
    let expected: BTreeSet<String> = PACKAGES
        .iter()
        .map(|(folder, _, _)| *folder)
        .filter(|folder| !folder.contains('/'))
        .chain(OTHER_FOLDERS.iter().copied())
        .chain(FILES.iter().copied())
        .map(str::to_owned)
        .collect();
    for name in &expected {
        assert!(root().join(name).exists(), "{name} is missing");
    }
    // Hidden and untracked entries belong to the user: an editor's settings, or a database.
    for name in tracked_root_entries() {
        assert!(name.starts_with('.') || expected.contains(&name), "{name} does not belong at the root");
    }
}

#[test]
fn members_are_the_packages() {
    let workspace = manifest("");
    let members: Vec<&str> = workspace["workspace"]["members"]
        .as_array()
        .expect("a list of members")
        .iter()
        .filter_map(toml::Value::as_str)
        .collect();
    let folders: BTreeSet<&str> =
        PACKAGES.iter().map(|(folder, _, _)| *folder).chain(SHIMS.iter().copied()).collect();
    assert_eq!(members.iter().copied().collect::<BTreeSet<_>>(), folders);
    assert_eq!(workspace["workspace"]["default-members"].as_array().expect("a list"), &["host".into()]);
    for (folder, package, _) in PACKAGES {
        assert_eq!(manifest(folder)["package"]["name"].as_str(), Some(*package), "{folder}");
    }
}

/// `cargo install --git URL` looks at every manifest of the repository, also outside the workspace, and wants
/// exactly one package with programs. It skips folders whose names start with a dot.
#[test]
fn only_one_package_has_programs() {
    let mut open = source_folders();
    let mut with_programs = Vec::new();
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).expect("a readable directory") {
            let entry = entry.expect("a readable directory");
            let name = entry.file_name();
            let is_skipped = name.as_encoded_bytes().starts_with(b".") || name == "target";
            if !is_skipped && entry.file_type().expect("a type").is_dir() {
                open.push(entry.path());
            }
        }
        if !dir.join("Cargo.toml").exists() {
            continue;
        }
        let folder = dir.strip_prefix(root()).expect("below the root").to_str().expect("text").to_owned();
        let has_programs = manifest(&folder).contains_key("bin")
            || ["src/main.rs", "src/bin"].iter().any(|path| dir.join(path).exists());
        if has_programs {
            with_programs.push(folder);
        }
    }
    assert_eq!(with_programs, ["host"], "turn the programs of the others into examples");
}

/// `cargo package` asks for it.
#[test]
fn packages_have_versions_and_a_licence() {
    let workspace = manifest("");
    let version = &workspace["workspace"]["package"]["version"];
    for (name, dependency) in workspace["workspace"]["dependencies"].as_table().expect("a table") {
        if dependency.get("path").is_some() {
            assert_eq!(dependency.get("version"), Some(version), "{name}");
        }
    }
    let licence = read(&root().join("LICENSE"));
    for folder in PACKAGES.iter().map(|(folder, _, _)| folder).chain(SHIMS) {
        assert_eq!(read(&root().join(folder).join("LICENSE")), licence, "{folder}");
    }
}

#[test]
fn packages_depend_only_on_lower_layers() {
    let places: BTreeMap<&str, u8> = PACKAGES.iter().map(|(_, package, place)| (*package, *place)).collect();
    for (folder, package, place) in PACKAGES {
        for (name, _) in dependencies(folder) {
            let Some(other) = places.get(name.as_str()) else {
                assert!(
                    !name.starts_with("nokv"),
                    "{folder} uses {name}, which is no package of the workspace"
                );
                continue;
            };
            assert!(
                other < place,
                "{package} uses {name}: formats <- core <- index, vfs <- db <- redis <- host <- tests"
            );
        }
    }
    // Only the host joins indexes and file systems, and the core reaches them through its own traits.
    let core: Vec<_> = dependencies("core").into_iter().filter(|(n, _)| n.starts_with("nokv")).collect();
    assert!(core.iter().all(|(name, _)| name == "nokv-formats"), "{core:?}");
}

#[test]
fn tables_and_the_file_system_use_nothing_above_them() {
    const ABOVE: [&str; 9] =
        ["compact", "engine", "level", "manifest", "memtable", "read", "store", "vlog", "wal"];
    let core = root().join("core/src");
    let folders = ["access", "raw_store", "table"].into_iter().flat_map(|name| rust_files(&core.join(name)));
    for path in folders.chain(["range_set.rs", "sizes.rs", "vfs.rs"].map(|name| core.join(name))) {
        let code = code_of(&read(&path));
        for module in ABOVE {
            assert!(!code.contains(&format!("crate::{module}::")), "{} uses {module}", path.display());
        }
    }
}

#[test]
fn design_dependencies_are_declared_only_by_the_listed_packages() {
    let set: BTreeSet<&str> = SET_DEPENDENCIES.iter().map(|(name, _, _)| *name).collect();
    let mut declared = BTreeSet::new();
    for (folder, _, _) in PACKAGES {
        for (name, _) in dependencies(folder) {
            if let Some(name) = set.get(name.as_str()) {
                declared.insert((*name, *folder));
            }
        }
    }
    let expected: BTreeSet<_> = SET_DEPENDENCIES.iter().map(|(name, folder, _)| (*name, *folder)).collect();
    assert_eq!(declared, expected);
}

#[test]
fn every_declared_dependency_is_used() {
    let mut unused = Vec::new();
    // `tests/support/features` has no code: it declares dependencies to enable their features.
    for (folder, _, _) in PACKAGES.iter().filter(|(folder, _, _)| *folder != "tests/support/features") {
        let base = root().join(folder);
        let code_below = |parts: &[&str]| -> Vec<String> {
            parts.iter().flat_map(|part| rust_files(&base.join(part))).map(|f| code_of(&read(&f))).collect()
        };
        let sources = code_below(&["src"]);
        let suites = if *folder == "host" { "../tests/nokv" } else { "tests" };
        let tests = code_below(&[suites, "benches", "examples"]);
        // Examples in the docs are tests, too.
        let mut docs: Vec<String> = rust_files(&base.join("src")).iter().map(|f| read(f)).collect();
        // This package compiles the examples of the manual.
        if *folder == "tests/program/manual" {
            docs.extend(files(&root().join("docs"), "md").iter().map(|page| read(page)));
        }
        for (name, only_tests) in dependencies(folder) {
            let in_sources = sources.iter().any(|code| names_crate(code, &name));
            let in_tests = tests.iter().any(|code| names_crate(code, &name))
                || (only_tests && docs.iter().any(|text| names_crate(text, &name)));
            // The suites are the product of the package of tests.
            if !in_sources && !(in_tests && (only_tests || ["tests/engine", "tests/redis"].contains(folder)))
            {
                unused.push(format!("{folder}: {name}"));
            }
        }
    }
    assert!(unused.is_empty(), "declared and not used: {unused:#?}");
}

#[test]
fn the_raft_crate_is_known_in_one_folder_only() {
    let seam = root().join("host/cluster/raftstore/src/group/raft");
    for file in rust_files(&root().join("host")) {
        let is_allowed =
            file.starts_with(&seam) || SHIMS.iter().any(|shim| file.starts_with(root().join(shim)));
        let code = code_of(&read(&file));
        let uses = ["use raft::", "use protobuf::", "use slog"].iter().any(|line| code.contains(line));
        assert!(is_allowed || !uses, "{} uses the Raft crate", file.display());
    }
}

/// On macOS only `fcntl(F_FULLFSYNC)` flushes the drive's cache. `File::sync_all` and `File::sync_data` call
/// it; these calls and flags of rustix and memmap2 do not.
#[test]
fn syncs_that_are_weak_on_macos_are_compiled_for_linux_only() {
    const WEAK: [&str; 8] =
        ["fsync", "fdatasync", "msync", "syncfs", "sync_file_range", "flush_range", "DSYNC", "MmapMut"];
    let linux_only = [
        ("vfs-std/src/btrfs.rs", "vfs-std/src/lib.rs", "#[cfg(target_os = \"linux\")]\nmod btrfs;"),
        ("vfs-std/src/map.rs", "vfs-std/src/lib.rs", "target_os = \"linux\"))]\nmod map;"),
        ("vfs-std/src/write_back.rs", "vfs-std/src/lib.rs", "#[cfg(target_os = \"linux\")]\nmod write_back;"),
        (
            "vfs-std/src/sys/unix/linux.rs",
            "vfs-std/src/sys/unix/mod.rs",
            "#[cfg(target_os = \"linux\")]\nmod linux;",
        ),
    ];
    let mut found = BTreeSet::new();
    for (folder, _, _) in PACKAGES.iter().filter(|(folder, _, _)| !folder.starts_with("tests")) {
        for path in rust_files(&root().join(folder).join("src")) {
            let code = code_of(&read(&path));
            if WEAK.iter().any(|word| has_word(&code, word)) || code.contains("OFlags::SYNC") {
                found.insert(path);
            }
        }
    }
    // The one exception: the fallback for file systems without `F_FULLFSYNC`.
    assert!(found.remove(&root().join("vfs-std/src/sys/unix/portable.rs")));
    assert_eq!(found, linux_only.iter().map(|(file, _, _)| root().join(file)).collect());
    for (file, parent, declaration) in linux_only {
        assert!(read(&root().join(parent)).contains(declaration), "{file} is not for Linux only");
    }
}

#[test]
fn the_lints_are_shared() {
    let workspace = manifest("");
    let lints = &workspace["workspace"]["lints"];
    for (group, lint) in [
        ("rust", "unsafe_code"),
        ("rust", "missing_docs"),
        ("clippy", "disallowed_types"),
        ("clippy", "disallowed_methods"),
        ("clippy", "self_named_module_files"),
    ] {
        assert_eq!(lints[group][lint].as_str(), Some("deny"), "{lint}");
    }
    for (folder, _, _) in PACKAGES {
        assert_eq!(manifest(folder)["lints"]["workspace"].as_bool(), Some(true), "{folder}");
    }
    for folder in ["formats", "core"] {
        let clippy: toml::Table = read(&root().join(folder).join("clippy.toml")).parse().expect("TOML");
        let listed: BTreeSet<&str> = ["disallowed-types", "disallowed-methods"]
            .iter()
            .filter_map(|key| clippy[*key].as_array())
            .flatten()
            .filter_map(|item| item["path"].as_str())
            .collect();
        for ambient in
            ["std::time::Instant", "std::thread::spawn", "std::fs::File", "std::collections::HashMap"]
        {
            assert!(listed.contains(ambient), "{folder}/clippy.toml allows {ambient}");
        }
    }
    for folder in NO_STD {
        let lib = code_of(&read(&root().join(folder).join("src/lib.rs")));
        assert!(lib.contains("no_std"), "{folder} needs std");
    }
}

#[test]
fn unsafe_stands_in_named_files_only() {
    let mut found = BTreeSet::new();
    for folder in source_folders() {
        for path in rust_files(&folder) {
            let text = read(&path);
            let code = code_of(&text);
            let lifts = ["allow(unsafe_code", "expect(unsafe_code"].iter().any(|lint| code.contains(lint));
            if has_word(&code, "unsafe") || lifts {
                let name = path.strip_prefix(root()).expect("below the root").to_str().expect("text");
                assert!(
                    code.contains("#![allow(unsafe_code"),
                    "{name}: unsafe code, without the line that lifts the lint at the top of the file"
                );
                found.insert(name.replace('\\', "/"));
            }
        }
    }
    let named: BTreeSet<String> = UNSAFE_FILES.iter().map(|name| (*name).to_owned()).collect();
    assert_eq!(found, named, "left: files with unsafe code; right: the list in this test");
}

/// The packages that `cargo tree` lists with these flags, each with its version and features.
pub(crate) fn tree(flags: &[&str]) -> BTreeSet<String> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let tree = |offline: &[&str]| {
        Command::new(&cargo)
            .current_dir(root())
            .args(["tree", "--locked", "--color", "never", "--prefix", "none", "--format", "{p} {f}"])
            .args(flags)
            .args(offline)
            .output()
            .expect("cargo runs the tests, so it runs here")
    };
    // Packages of features that this build did not need may have to be fetched first.
    let mut output = tree(&["--offline"]);
    if !output.status.success() {
        output = tree(&[]);
    }
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("text");
    text.lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

/// The names in a result of [`tree`].
pub(crate) fn names(tree: &BTreeSet<String>) -> BTreeSet<String> {
    tree.iter().filter_map(|line| line.split(' ').next()).map(str::to_owned).collect()
}

/// Names of all packages that `nokv` is built from with these flags.
fn built_from(flags: &[&str]) -> BTreeSet<String> {
    names(&tree(&[&["-p", "nokv"], flags].concat()))
}

#[test]
fn the_library_alone_pulls_in_no_command_line_no_runtime_and_no_maps() {
    let alone = built_from(&["--no-default-features", "-e", "normal"]);
    assert!(alone.contains("nokv-core"), "{alone:?}");
    for name in ["clap", "tokio", "memmap2", "indicatif", "flate2", "serde_json"] {
        assert!(!alone.contains(name), "{name} comes with default-features = false");
    }
    let usual = built_from(&["-e", "normal"]);
    for name in ["clap", "memmap2", "nokv-index-skiplist", "nokv-index-art"] {
        assert!(usual.contains(name), "{name} does not come with the default features");
    }
}

#[test]
fn neither_the_default_build_nor_the_cluster_needs_a_c_compiler() {
    let mut usual = built_from(&["-e", "normal,build"]);
    usual.extend(built_from(&["-e", "normal,build", "--features", "cluster"]));
    for name in ["cc", "cmake", "bindgen", "prost-build", "protoc-bin-vendored", "zstd-sys", "libz-sys"] {
        assert!(!usual.contains(name), "{name} comes with the default features");
    }
}

#[test]
fn the_library_as_the_manual_adds_it_has_at_most_40_crates() {
    let flags = ["--no-default-features", "--features", "art,mmap,lz4", "-e", "normal,build"];
    let crates = tree(&[&["-p", "nokv", "--target", "x86_64-unknown-linux-gnu"], &flags[..]].concat());
    assert!(crates.len() <= 40, "{crates:#?}");
}

/// A direct use of `parking_lot` would bypass the feature `fork-safe`.
#[test]
fn the_embedded_database_uses_parking_lot_only_through_the_core() {
    let users =
        tree(&["-p", "nokv-db", "--all-features", "-e", "normal", "-i", "parking_lot", "--depth", "1"]);
    assert_eq!(Vec::from_iter(names(&users)), ["nokv-core", "parking_lot"]);
}
