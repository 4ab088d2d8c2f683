//! Reaches a raw store through any [`Vfs`](crate::Vfs) wrapper, by calls that every wrapper forwards.
//!
//! The file system serves the store as a device file at [`PATH`]. It is named like a WAL segment, so a
//! wrapper treats it like the log of a store on files: it counts, delays or fails a write and a sync for each
//! batch, and reads for each lookup.
//!
//! 1. `list(PATH)` gives [`EXISTING`] or [`NEW`]. Any other file system has no such directory.
//! 2. For a new store, the client creates the file and writes `HELLO`. The server answers only if that
//!    arrives unchanged.
//! 3. The client pings twice. A wrapper that transforms or caches bytes fails step 2 or 3, and its store uses
//!    files.
//!
//! ```text
//! write at 0      := len u32, crc u32 of the rest, number u32, batch (empty to maintain)
//! read at CALL_AT := frame; the buffer carries a piece of a request in, and a piece of the reply out
//! frame           := flags u8, len u8, data, zeros, crc u32 (of a reply: continued from the crc of the request)
//! request         := PING data | OPEN ram u64, storage u64 | GET key | SCAN start, [end] | STATUS number u32
//! reply           := 0, data | error
//! ```
//! These bytes are never stored.

mod client;
mod server;
mod wire;

pub(super) use client::connect;
pub use server::Server;

/// The device file, from the directory of the store. No WAL has a segment 0.
pub const PATH: &str = "wal/000000000.wal";
/// The entry that listing `PATH` returns if the directory has a raw store.
pub const EXISTING: &str = "existing raw store";
/// The entry that listing `PATH` returns if the directory has no database, and can get a raw store.
pub const NEW: &str = "new raw store";
