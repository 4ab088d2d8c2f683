//! The history of the Redis clients in a simulation run, and its consistency checks.

use std::collections::{BTreeMap, BTreeSet};

use nokv_sim::history::{Op, is_linearizable, lists};

use super::databases::Swaps;
use super::gateway::{Answer, Failed};
use super::queues::Queues;
use super::{Verdict, ensure};

/// A key that is only counted up.
#[derive(Debug, Default)]
pub struct Counter {
    /// The replies.
    given: BTreeSet<u64>,
    /// Increments with an unknown outcome.
    open: u64,
    /// Its value after the simulation run.
    pub last: u64,
}

impl Counter {
    pub fn highest(&self) -> u64 {
        self.given.last().copied().unwrap_or(0)
    }

    /// An increment began when `highest` was given already.
    pub fn note(&mut self, highest: u64, answer: Answer<u64>) -> Verdict {
        self.open += u64::from(answer == Err(Failed::Unknown));
        let Ok(number) = answer else { return Ok(()) };
        ensure(number > highest && self.given.insert(number), "a counter repeats a number", (number, self))
    }
}

#[derive(Default)]
pub struct History {
    pub strings: BTreeMap<u64, Vec<Op>>,
    pub lists: Vec<lists::Txn>,
    pub constraints: lists::Constraints,
    pub queues: Queues,
    pub swaps: Swaps,
    pub counters: BTreeMap<u64, Counter>,
    /// The SHA-1 of the script, once a gateway has acknowledged it.
    pub sha: Option<String>,
    /// A gateway has acknowledged the function.
    pub has_function: bool,
    /// Operations that were answered.
    pub answered: usize,
    /// All keys that were named.
    pub names: BTreeSet<String>,
}

impl History {
    pub fn check(&self) -> Verdict {
        for (key, ops) in &self.strings {
            ensure(is_linearizable(ops), "a Redis string is not linearizable", (key, ops))?;
        }
        for (key, counter) in &self.counters {
            let possible = counter.highest()..=counter.given.len() as u64 + counter.open;
            ensure(possible.contains(&counter.last), "increments are lost or doubled", (key, counter))?;
        }
        self.queues.check()?;
        lists::check_serializable(&self.lists, &self.constraints)
            .map_err(|anomaly| ("Redis units are not strictly serializable", anomaly.to_string()))
    }
}
