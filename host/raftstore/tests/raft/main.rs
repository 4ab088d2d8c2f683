//! The Raft seam under drivers that lose, double and reorder messages, crash members, and send what no member would.

mod cluster;
mod disk;
mod no_faults;
mod random_faults;
mod rng;
