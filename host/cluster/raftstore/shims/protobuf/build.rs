//! Tells the `raft-proto` shim that this crate replaces the published protobuf.

fn main() {
    println!("cargo::metadata=shim=1");
    println!("cargo::rerun-if-changed=build.rs");
}
