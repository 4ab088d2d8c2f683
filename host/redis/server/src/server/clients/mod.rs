//! What the server keeps for each client: its state, and what it waits for, watches or has subscribed to.

pub mod client;
pub mod monitor;
pub mod parts;
pub mod pubsub;
mod resting;
pub mod subscriptions;
pub mod tracking;
pub mod wait_queues;
pub mod watching;
