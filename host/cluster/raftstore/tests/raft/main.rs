//! Tests of the raft-rs wrapper under message loss, duplication and reordering, and crashes.

mod cluster;
mod disk;
mod no_faults;
mod random_faults;
mod rng;
