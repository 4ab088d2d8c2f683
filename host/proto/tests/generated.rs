//! The generated code is that of the `.proto` files.

use std::fs;
use std::path::Path;

/// Generates a package, and compares it with what is kept.
fn check(package: &str, files: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let include = root.join("proto");
    let files = files.iter().map(|name| include.join(format!("{name}.proto")));
    let set = protox::compile(files, [&include]).expect("the files are valid");
    let out = tempfile_dir(package);
    tonic_prost_build::configure().bytes(".").out_dir(&out).compile_fds(set).expect("code is generated");
    let made = fs::read_to_string(out.join(format!("{package}.rs"))).expect("the package has this name");
    fs::remove_dir_all(&out).expect("the folder is ours");
    let kept = root.join(format!("src/generated/{package}.rs"));
    if std::env::var_os("NOKV_BLESS").is_some() {
        fs::write(&kept, &made).expect("the source tree can be written");
    }
    let there = fs::read_to_string(&kept).unwrap_or_default();
    assert!(there == made, "NOKV_BLESS=1 cargo test -p nokv-proto writes {} again", kept.display());
}

#[test]
fn the_generated_code_is_up_to_date() {
    check("nokv.v1", &["nokv/v1/region", "nokv/v1/raft", "nokv/v1/state", "nokv/v1/store", "nokv/v1/redis"]);
}

#[test]
fn so_is_that_for_the_clients_of_nokv_0_7() {
    check("pb", &["pb/region", "pb/mutation", "pb/errors", "pb/tinykv", "pb/pd"]);
}

fn tempfile_dir(package: &str) -> std::path::PathBuf {
    let dir = std::env::temp_dir().join(format!("nokv-proto-{package}-{}", std::process::id()));
    fs::create_dir_all(&dir).expect("a temporary folder");
    dir
}
