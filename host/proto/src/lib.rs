//! The messages of a cluster on the wire, and the service that takes them.
//!
//! Who may call it: the packages of the cluster. The `.proto` files in `proto/` are the source, also for clients in other
//! languages. The code in `src/generated` is made from them: `NOKV_BLESS=1 cargo test -p nokv-proto` writes it again, and the
//! same test fails when it is out of date. So building needs neither `protoc` nor a generator.
//!
//! 1. Numbers of fields are never used for anything else.
//! 2. A field that a reader does not know is passed over; one that is missing has its zero value.
#![forbid(unsafe_code)]

pub use bytes::{Buf, BufMut, Bytes};
pub use prost::Message;
pub use tonic;

pub mod attached;
pub mod weight;

/// Version 1 of the wire.
#[allow(missing_docs, clippy::all, reason = "generated; the .proto files have the comments")]
pub mod v1 {
    include!("generated/nokv.v1.rs");
}

/// The wire of NoKV 0.7, for its clients.
#[allow(missing_docs, clippy::all, reason = "generated; the .proto files have the comments")]
pub mod pb {
    include!("generated/pb.rs");
}

/// This key exists while a backup is being restored. Its delete marks the end of the restore.
pub const RESTORE_MARK: &[u8] = b"\xffrestore";
