//! Masters and replicas that are all ours, with their databases on simulated disks.

mod backlog;
mod model;
mod node;
mod restarts;
