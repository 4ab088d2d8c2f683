//! Interfaces of earlier releases, kept so that programs still compile.

pub mod cluster;
