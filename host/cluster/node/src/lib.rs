//! A complete cluster node. [`Node`] joins the Raft store with what needs a cluster client: joining, lock
//! resolution, the gRPC API for applications and that of the Go original.
//! [`local`] runs a whole cluster on this machine.
//!
//! Programs use this package as `nokv::cluster`.
#![forbid(unsafe_code)]

#[cfg(not(unix))]
compile_error!(
    "the feature `cluster` needs Linux or another Unix; the default features build on this system"
);

mod api;
#[doc(hidden)]
pub mod erase;
mod fence;
mod join;
pub mod local;
mod node;
mod own_store;
mod reflection;
mod resolver;
mod secret;
mod survey;
mod tinykv;
pub mod tokens;
#[doc(hidden)]
pub mod ttl_keys;

pub use node::{Node, NodeError, NodeOptions};

/// For the other packages of NoKV. Not part of the API.
#[doc(hidden)]
pub mod internal {
    pub use crate::local::node_count;
    pub use crate::node::{MEM_TABLE_BYTES_MIN, database, self_address};
    pub use crate::tinykv::keys::meta as region_meta;

    pub mod secret {
        pub use crate::secret::*;
    }

    pub mod survey {
        pub use crate::survey::*;
    }
}
