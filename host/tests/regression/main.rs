//! Golden data of released clusters and backups, and the Redis gateway and the backup code in the simulator.
#![allow(missing_docs)]

mod golden;
mod simulated;

#[path = "../cluster/recovery/bank.rs"]
mod bank;
#[path = "../cluster/nodes.rs"]
#[expect(dead_code, reason = "shared with the suite `cluster`")]
mod nodes;
#[path = "../cluster/process.rs"]
#[expect(dead_code, reason = "shared with the suite `cluster`")]
mod process;
#[path = "../cluster/redis"]
#[expect(dead_code, reason = "shared with the suite `cluster`")]
mod redis {
    pub mod world;
}
