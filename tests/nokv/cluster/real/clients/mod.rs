//! Three kinds of clients behind one interface. They share their keys, so each kind's writes are checked by
//! the others' reads.

mod grpc;
mod redis;
mod rust;

use nokv_client::Bytes;
use nokv_sim::history::lists::Step;

pub use grpc::Grpc;
pub use redis::Redis;
pub use rust::Rust;

/// Keys begin with the number of a slot, and regions are cut between slots. Each slot has one list, stored as
/// a string.
pub const SLOTS: u64 = 8;
/// Shorter than a fault, so that clients give up on some operations.
const DEADLINE_MS: u64 = 2500;

#[derive(Debug)]
pub enum Failure {
    /// The product has promised that nothing was written.
    Refused(String),
    Unknown(String),
}

pub type Answer<T> = Result<T, Failure>;

pub trait Session: Send {
    fn kind(&self) -> &'static str;

    /// How many lists it can use.
    fn lists(&self) -> u64 {
        SLOTS
    }

    /// Reads a string; empty if there is none.
    fn get(&mut self, key: &str) -> Answer<String>;

    /// Writes or deletes a string.
    fn set(&mut self, key: &str, value: Option<String>) -> Answer<()>;

    /// Runs `plan` as one transaction. Adds to `done` every read that was answered and every append that was
    /// tried.
    fn transact(&mut self, round: u64, plan: &[Step], done: &mut Vec<Step>) -> Answer<()>;
}

pub fn list_name(round: u64, list: u64) -> String {
    format!("{}/list/{round}/{list}", list % SLOTS)
}

pub fn cluster_key(name: &str) -> Bytes {
    nokv_client::space::cluster_key(nokv::CfId::DEFAULT, name.as_bytes()).expect("a short key")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("only text was written")
}

const fn key_of(step: &Step) -> u64 {
    let (Step::Append { key, .. } | Step::Read { key, .. }) = step;
    *key
}

/// A read of a list that is stored like `1,2,`.
fn read(key: u64, stored: &str) -> Step {
    Step::Read { key, list: stored.split_terminator(',').map(|value| value.parse().expect(stored)).collect() }
}

/// Takes a step on a list that the client has read. Returns what to write back.
fn take_step(step: &Step, stored: &str, done: &mut Vec<Step>) -> Option<String> {
    done.push(read(key_of(step), stored));
    let Step::Append { value, .. } = step else { return None };
    done.push(step.clone());
    Some(format!("{stored}{value},"))
}
