//! The Rust client. If its error says that a write had no effect, no read may return that write.

use nokv::cluster::{Client, ClusterError, ClusterOptions, ReadFrom};
use nokv_client::{NextStep, delete, put};
use nokv_proto::v1::Value;
use nokv_sim::history::lists::Step;

use super::{Answer, DEADLINE_MS, Failure, Session, cluster_key, key_of, list_name, take_step, text};
use crate::real::hosts;

pub struct Rust(Client);

impl Rust {
    pub fn new(read_from: ReadFrom) -> Self {
        let (deadline_ms, try_ms, lock_ms) = (DEADLINE_MS, 700, 1500);
        Self(hosts::client(ClusterOptions { deadline_ms, try_ms, lock_ms, read_from, ..Default::default() }))
    }
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        match error.next_step() {
            NextStep::TryAgain | NextStep::BeginAgain => Self::Refused(error.to_string()),
            NextStep::Look => Self::Unknown(error.to_string()),
            NextStep::Change => panic!("a passing fault is reported as the caller's mistake: {error:?}"),
        }
    }
}

fn stored(found: Option<Value>) -> String {
    text(&found.unwrap_or_default().value)
}

impl Session for Rust {
    fn kind(&self) -> &'static str {
        "Rust"
    }

    fn get(&mut self, key: &str) -> Answer<String> {
        Ok(stored(self.0.wait(self.0.cluster().get(cluster_key(key)))?))
    }

    fn set(&mut self, key: &str, value: Option<String>) -> Answer<()> {
        let write = value.map_or(delete(cluster_key(key)), |value| put(cluster_key(key), value));
        self.0.wait(self.0.cluster().write(vec![write]))?;
        Ok(())
    }

    fn transact(&mut self, round: u64, plan: &[Step], done: &mut Vec<Step>) -> Answer<()> {
        let mut txn = self.0.wait(self.0.cluster().begin())?;
        for step in plan {
            let key = cluster_key(&list_name(round, key_of(step)));
            if let Some(list) = take_step(step, &stored(self.0.wait(txn.get(key.clone()))?), done) {
                txn.put(key, list.into());
            }
        }
        self.0.wait(txn.commit())?;
        Ok(())
    }
}
