//! Sets `cfg(published_protobuf)`, unless the `protobuf` shim is patched in.

fn main() {
    println!("cargo::rustc-check-cfg=cfg(published_protobuf)");
    if std::env::var_os("DEP_NOKV_PROTOBUF_SHIM").is_none() {
        println!("cargo::rustc-cfg=published_protobuf");
    }
    println!("cargo::rerun-if-changed=build.rs");
}
