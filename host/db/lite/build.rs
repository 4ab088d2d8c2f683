//! Sets `cfg(nokv_lite)`.

fn main() {
    println!("cargo::rustc-cfg=nokv_lite");
    println!("cargo::rerun-if-changed=build.rs");
}
