//! Client library for a NoKV cluster: region routing, retries and transactions.
//!
//! [`Cluster`] is the asynchronous core. All of its I/O, time and randomness go through a [`Net`], so a
//! simulator can run many clients deterministically in one thread. The `wire` feature adds the gRPC
//! implementation of `Net`, and two clients with plain keys: the blocking `Client` and `AsyncClient`.
#![forbid(unsafe_code)]

#[cfg(feature = "wire")]
mod asynchronous;
mod backoff;
#[cfg(feature = "wire")]
mod blocking;
mod chunked;
mod cluster;
mod error;
#[doc(hidden)]
pub mod internal;
mod net;
mod options;
pub mod space;
#[cfg(feature = "wire")]
mod wire;

#[cfg(feature = "wire")]
pub use asynchronous::{AsyncClient, AsyncTransaction, Event, Watch};
#[cfg(feature = "wire")]
pub use blocking::{BlockingNet, Client};
pub use cluster::{ClockOffset, Cluster, Feed, Page, Position, SnapshotPin, Span, Txn};
pub use error::{ClusterError, NextStep, Result};
pub use net::{BoxedTask, Net, Unreachable};
#[cfg(feature = "wire")]
pub use nokv_net::{CredentialFiles, Credentials};
pub use nokv_percolator::unix_ms;
pub use nokv_proto::Bytes;
pub use nokv_proto::v1::{
    Change, Mutation, MutationKind, OverviewAnswer, Pair, Sickness, StatusAnswer, StoreInfo, StoreState,
    Value,
};
pub use options::{ClusterOptions, PAIR_BYTES_MAX, ReadFrom};
#[cfg(feature = "wire")]
pub use wire::Wire;
#[cfg(feature = "wire")]
#[doc(hidden)]
pub use wire::{LocalStore, Respond};

/// A mutation that sets a key.
pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Mutation {
    Mutation { kind: MutationKind::Put.into(), key: key.into(), value: value.into(), ..Mutation::default() }
}

/// A mutation that removes a key.
pub fn delete(key: impl Into<Bytes>) -> Mutation {
    Mutation { kind: MutationKind::Delete.into(), key: key.into(), ..Mutation::default() }
}
