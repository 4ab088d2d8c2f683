//! Links with the script of `cortex-m-rt`, which includes the `memory.x` of the example.

fn main() {
    let example = if cfg!(feature = "engine") { "archive" } else { "firmware" };
    println!("cargo::rustc-link-search={}/examples/{example}", env!("CARGO_MANIFEST_DIR"));
    println!("cargo::rustc-link-arg=-Tlink.x");
    println!("cargo::rerun-if-changed=examples/{example}/memory.x");
}
