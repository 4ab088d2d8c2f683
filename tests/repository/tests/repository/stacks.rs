//! The test commands of the stacks, which are aliases in `.cargo/config.toml`.

use std::collections::{BTreeMap, BTreeSet};

use crate::workspace::{PACKAGES, names, read, root, tree};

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
    assert!(
        different.is_empty(),
        "enable the missing features in tests/support/features/Cargo.toml: {different:#?}"
    );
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

#[test]
#[ignore = "long: .ci/run runs it"]
fn the_documented_package_graph_is_the_real_one() {
    let page = read(&root().join("docs/reference/internals.md"));
    let block = page.split("<!-- package-graph -->\n```text\n").nth(1).unwrap().split("```").next().unwrap();
    // Each package stands above those that it uses.
    let mut reached = BTreeMap::<&str, BTreeSet<&str>>::new();
    for line in block.lines().rev() {
        let (left, uses) = line.split_once("->").unwrap_or((line, ""));
        let name = left.split_whitespace().last().unwrap();
        let below = uses.split_whitespace().flat_map(|used| reached[used].clone());
        reached.insert(name, below.chain([name]).collect());
    }
    let packages = PACKAGES.iter().filter(|(folder, ..)| !folder.starts_with("tests"));
    let below = |package| names(&tree(&["-p", package, "--all-features", "--edges", "normal"]));
    let trees: BTreeMap<&str, _> = packages.map(|(_, package, _)| (*package, below(package))).collect();
    for (package, used) in &trees {
        // The graph shows the optional dependencies of the packages below too, whoever enables them.
        let real = Vec::from_iter(used.iter().filter_map(|name| trees.get(name.as_str())).flatten());
        let ours = real
            .iter()
            .filter(|name| name.starts_with("nokv") && **name != "nokv-testkit")
            .map(|name| name.trim_start_matches("nokv-"));
        assert_eq!(reached.remove(package.trim_start_matches("nokv-")), Some(ours.collect()), "{package}");
    }
    assert!(reached.is_empty(), "no such packages: {:?}", reached.keys());
}
