//! Repository checks: its layout, and documents that must agree with the code.
#![allow(missing_docs)]

mod figures;
mod headers;
mod links;
mod parity;
mod redis_server;
mod sources;
mod stacks;
mod unsafe_page;
mod workspace;
