//! Masters and replicas that are all ours, with their databases on simulated disks.

mod backlog;
mod doubt;
mod equality;
mod failover;
mod full_disk;
mod model;
mod node;
mod relay;
mod restarts;
