//! The cluster's wire protocol: protobuf messages and gRPC services.
//!
//! The `.proto` files in `proto/` are the source. The code generated from them is checked in
//! under `src/generated`, so building needs neither `protoc` nor a generator.
//! `NOKV_BLESS=1 cargo test -p nokv-proto` regenerates it; without the variable, the test fails if the code
//! is out of date.
//!
//! 1. Field numbers are never reused.
//! 2. A reader skips unknown fields, and a missing field has its zero value.
#![forbid(unsafe_code)]

pub use bytes::{Buf, BufMut, Bytes};
pub use prost::Message;
pub use tonic;

pub mod attached;
#[doc(hidden)]
pub mod features;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
mod meanings;
pub mod receipt;
pub mod spaces;
pub mod weight;

/// The API for applications, `nokv_api.v1`.
#[allow(missing_docs, clippy::all, reason = "generated; the .proto files have the comments")]
pub mod api {
    include!("generated/nokv_api.v1.rs");

    /// The descriptors of the API and of the health service, for server reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/reflection.binpb");
}

/// The internal protocol of stores and the Rust client.
#[allow(missing_docs, clippy::all, reason = "generated; the .proto files have the comments")]
pub mod v1 {
    include!("generated/nokv.v1.rs");
}

/// The protocol of the Go original, served for compatibility with its clients.
#[allow(missing_docs, clippy::all, reason = "generated; the .proto files have the comments")]
pub mod pb {
    include!("generated/pb.rs");
}

/// This key exists while a backup is being restored. Its delete marks the end of the restore.
pub const RESTORE_MARK: &[u8] = b"\xffrestore";

/// This key exists while the cluster follows a Redis master. Its value starts with 1 during a full sync.
pub const ROLE_KEY: &[u8] = b"\xcdshared/master";

/// The bytes of `Commit::secondaries` that a store keeps. Each key counts with two more bytes.
pub const SECONDARIES_BYTES_MAX: usize = 96 << 10;
