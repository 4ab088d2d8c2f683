//! Storms that once failed, named by their symptoms. `.ci/net gateways` appends them.
#![allow(dead_code, unused_imports, reason = "while there is none")]

use nokv_sim::storm::Part::{self, *};
use nokv_sim::storm::Plan;

fn holds(seed: u64, operations: u64, parts: &[Part]) {
    super::run(&Plan { seed, operations, parts: parts.to_vec() })
        .unwrap_or_else(|failure| panic!("{failure}"));
}
