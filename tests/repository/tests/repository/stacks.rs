//! The test commands of the stacks, which are aliases in `.cargo/config.toml`.

use std::collections::BTreeSet;

use crate::workspace::{names, read, root, tree};

const STACKS: [&str; 4] = ["engine", "cluster", "redis", "program"];
const FEATURES: &str = "nokv-test-features";

/// The dependency tree of the packages that `cargo test-STACK` names.
fn tree_of(stack: &str, flags: &[&str]) -> BTreeSet<String> {
    let config: toml::Table = read(&root().join(".cargo/config.toml")).parse().unwrap();
    let alias = config["alias"][format!("test-{stack}")].as_str().unwrap();
    let packages: Vec<_> = alias.strip_prefix("test-only").unwrap().split_whitespace().collect();
    tree(&[&packages[..], &["--all-features"], flags].concat())
}

#[test]
fn each_package_belongs_to_one_command() {
    let mut named: Vec<_> =
        STACKS.iter().flat_map(|stack| names(&tree_of(stack, &["--depth", "0"]))).collect();
    named.push(FEATURES.to_owned());
    named.sort();
    assert_eq!(named, Vec::from_iter(names(&tree(&["--workspace", "--depth", "0"]))));
}

#[test]
fn every_selection_of_packages_resolves_the_same_features() {
    let all = tree(&["--workspace", "--all-features"]);
    let different: Vec<_> = tree(&["-p", FEATURES]).difference(&all).cloned().collect();
    assert!(different.is_empty(), "enable the missing features in tests/features/Cargo.toml: {different:#?}");
}

#[test]
fn a_stack_does_not_build_those_above_it() {
    for (stack, above) in [
        ("engine", &["nokv", "nokv-redis-data", "nokv-raftstore", "nokv-proto"][..]),
        ("cluster", &["nokv", "nokv-redis-data"]),
        ("redis", &["nokv"]),
    ] {
        let built = names(&tree_of(stack, &[]));
        for package in above {
            assert!(!built.contains(*package), "the tests of {stack} build {package}");
        }
    }
}
