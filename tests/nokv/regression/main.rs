//! Golden data of released clusters and backups, and the Redis gateway and the backup code in the simulator.
#![allow(missing_docs)]

mod gateway_simulation;
mod golden;
mod golden_0_10;
mod golden_0_9;
mod golden_packed;

#[path = "../cluster/recovery/bank.rs"]
mod bank;
#[path = "../fixture/mod.rs"]
#[expect(dead_code, unused_imports, reason = "shared with the suite `cluster`")]
mod fixture;
