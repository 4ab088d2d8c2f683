//! Checks a history of list-append transactions for strict snapshot isolation or strict serializability, in
//! the manner of Jepsen's Elle.
//!
//! Lists must start empty, and each value may be appended to a key only once. The checked properties are:
//!
//! 1. A transaction reads one snapshot plus its own appends, even if it aborts later.
//! 2. A snapshot contains every commit that was acknowledged before the transaction began.
//! 3. Of two committed writers of a key, one has the other in its snapshot. Write skew is allowed.
//! 4. For [`check_serializable`] only: all transactions fit one serial order that respects real time, the
//!    order of each session, and what key scans have found. So there is no write skew and no phantom.
//!
//! The longest read of a key gives the order of its writers. There are no false positives. Every anomaly is
//! found if the history ends with a read of all keys; otherwise the order of appends that were never read is
//! not checked.

mod graph;

use std::collections::BTreeMap;
use std::fmt;

use graph::{Edge, Graph};

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Appends an element to a list.
    Append {
        /// The key of the list.
        key: u64,
        /// The appended element.
        value: u64,
    },
    /// Reads a whole list.
    Read {
        /// The key of the list.
        key: u64,
        /// The elements that the read returned.
        list: Vec<u64>,
    },
}

/// The outcome of a transaction, as reported to its client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The transaction committed, and the acknowledgement arrived at this time.
    Committed(u64),
    /// The transaction has no effect and can never commit.
    Aborted,
    /// The outcome is unknown: the transaction may have committed, or may still commit.
    Unknown,
}

/// A transaction as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Txn {
    /// The transaction's operations, in order.
    pub steps: Vec<Step>,
    /// The transaction's start time on the history's logical clock. Any time before the transaction took its
    /// snapshot is valid.
    pub begun: u64,
    /// The outcome reported to the client.
    pub end: End,
}

/// What clients know beside the steps of their transactions. Transactions are identified by their index in
/// the history.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct Constraints {
    /// Transactions that a client sent without waiting for replies. Those that commit do so in this order.
    pub sessions: Vec<Vec<usize>>,
    /// (transaction, key): a key scan before the transaction's own appends listed this key. A key that a scan
    /// did not list is a [`Step::Read`] of an empty list.
    pub listed: Vec<(usize, u64)>,
}

/// An isolation anomaly. Displays its name, an explanation, and the transactions involved with their indexes
/// in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anomaly(String);

impl Anomaly {
    fn new(history: &[Txn], name: &str, why: &str, txns: &[usize]) -> Self {
        let txns: String = txns.iter().map(|at| format!("\n  T{at}: {:?}", history[*at])).collect();
        Self(format!("{name}: {why}{txns}"))
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Anomaly {}

/// Checks a history for strict snapshot isolation. The transactions may be listed in any order.
///
/// # Errors
/// Returns the first anomaly found.
pub fn check(history: &[Txn]) -> Result<(), Anomaly> {
    check_with(history, None)
}

/// Checks a history for strict serializability.
///
/// # Errors
/// Returns the first anomaly found.
pub fn check_serializable(history: &[Txn], constraints: &Constraints) -> Result<(), Anomaly> {
    check_with(history, Some(constraints))
}

fn check_with(history: &[Txn], serial: Option<&Constraints>) -> Result<(), Anomaly> {
    let mut lists = BTreeMap::new();
    for (at, txn) in history.iter().enumerate() {
        for step in &txn.steps {
            let (Step::Append { key, .. } | Step::Read { key, .. }) = *step;
            lists.entry(key).or_insert_with(|| List { history, key, ..List::default() }).note(at, step)?;
        }
    }

    // A transaction with an unknown outcome counts as committed if a read has seen one of its appends.
    let mut committed: Vec<bool> = history.iter().map(|txn| matches!(txn.end, End::Committed(_))).collect();
    for list in lists.values_mut() {
        list.find_order()?;
        list.check_reads()?;
        for writer in &list.order {
            committed[*writer] = true;
        }
    }

    let mut graph = Graph::new(history, serial.is_some());
    for list in lists.values() {
        list.check_losses(&committed)?;
        list.add_edges(&committed, &mut graph);
    }

    for session in serial.iter().flat_map(|constraints| &constraints.sessions) {
        let session: Vec<usize> = session.iter().copied().filter(|txn| committed[*txn]).collect();
        for pair in session.windows(2) {
            graph.add(Graph::commit(pair[0]), Edge::Session, Graph::snapshot(pair[1]));
        }
    }

    for &(reader, key) in serial.iter().flat_map(|constraints| &constraints.listed) {
        let list = lists.get(&key);
        let may_exist = |list: &List<'_>| {
            list.appends.keys().any(|writer| *writer != reader && history[*writer].end != End::Aborted)
        };
        match list.and_then(|list| list.order.first()) {
            Some(creator) if *creator != reader => {
                graph.add(Graph::commit(*creator), Edge::WriteRead, Graph::snapshot(reader));
            }
            None if list.is_some_and(may_exist) => {}
            _ => {
                let why = format!("key {key} was listed, but no other transaction created it");
                return Err(Anomaly::new(history, "invented key", &why, &[reader]));
            }
        }
    }

    graph.check()
}

/// The reads and appends of one key. Transactions are identified by their index in the history.
#[derive(Default)]
struct List<'a> {
    history: &'a [Txn],
    key: u64,
    /// The transaction that appended each value.
    writers: BTreeMap<u64, usize>,
    /// The values that each transaction appended.
    appends: BTreeMap<usize, Vec<u64>>,
    /// Each read of the list, as (reading transaction, elements), without the elements that the reader itself
    /// appended.
    reads: Vec<(usize, &'a [u64])>,
    longest: (usize, &'a [u64]),
    /// The position of each value in the longest read.
    positions: BTreeMap<u64, usize>,
    /// The transaction that appended the value at each position of the longest read.
    order: Vec<usize>,
}

impl<'a> List<'a> {
    fn refuse(&self, name: &str, why: &str, txns: &[usize]) -> Result<(), Anomaly> {
        Err(Anomaly::new(self.history, name, &format!("key {}: {why}", self.key), txns))
    }

    fn note(&mut self, txn: usize, step: &'a Step) -> Result<(), Anomaly> {
        match step {
            Step::Append { value, .. } => {
                if let Some(other) = self.writers.insert(*value, txn) {
                    return self.refuse("bad history", &format!("{value} is not unique"), &[other, txn]);
                }
                self.appends.entry(txn).or_default().push(*value);
            }
            Step::Read { list, .. } => {
                let own = self.appends.get(&txn).map_or(&[][..], Vec::as_slice);
                let Some(snapshot) = list.strip_suffix(own) else {
                    return self.refuse("own writes", &format!("a read does not end in {own:?}"), &[txn]);
                };
                self.reads.push((txn, snapshot));
                if snapshot.len() > self.longest.1.len() {
                    self.longest = (txn, snapshot);
                }
            }
        }
        Ok(())
    }

    fn find_order(&mut self) -> Result<(), Anomaly> {
        let (reader, list) = self.longest;
        for (position, value) in list.iter().enumerate() {
            let writer = self.writer_of(*value, reader)?;
            if self.positions.insert(*value, position).is_some() {
                return self.refuse("doubled element", &format!("{value} is there twice"), &[writer, reader]);
            }
            self.order.push(writer);
        }
        for (writer, values) in &self.appends {
            for pair in values.windows(2) {
                let name = match (self.positions.get(&pair[0]), self.positions.get(&pair[1])) {
                    (None, Some(_)) => "lost element",
                    (Some(first), Some(second)) if first > second => "incompatible order",
                    _ => continue,
                };
                let why = format!("{} is not before {}", pair[0], pair[1]);
                return self.refuse(name, &why, &[*writer, reader]);
            }
        }
        Ok(())
    }

    /// Returns the transaction that appended `value`, which transaction `reader` found in its snapshot.
    fn writer_of(&self, value: u64, reader: usize) -> Result<usize, Anomaly> {
        match self.writers.get(&value) {
            None => self.refuse("invented element", &format!("nobody appended {value}"), &[reader])?,
            Some(writer) if self.history[*writer].end == End::Aborted => {
                self.refuse("G1a", &format!("{value} was read, but its writer aborted"), &[*writer, reader])?;
            }
            Some(_) => {}
        }
        Ok(self.writers[&value])
    }

    fn check_reads(&self) -> Result<(), Anomaly> {
        for &(reader, list) in &self.reads {
            if !self.longest.1.starts_with(list) {
                list.iter().try_for_each(|value| self.writer_of(*value, reader).map(drop))?;
                let why = "neither read is a prefix of the other";
                return self.refuse("incompatible order", why, &[self.longest.0, reader]);
            }
            let Some(&writer) = self.order[..list.len()].last() else { continue };
            if writer == reader {
                return self.refuse("own writes", "its own append is in its snapshot", &[reader]);
            }
            if self.appends[&writer].last() != list.last() {
                return self.refuse(
                    "G1b",
                    "a read saw only part of another transaction's appends",
                    &[writer, reader],
                );
            }
        }
        Ok(())
    }

    /// The appends that no read returned, as (value, writer).
    fn unread(&self) -> impl Iterator<Item = (&u64, &usize)> {
        self.writers.iter().filter(|(value, _)| !self.positions.contains_key(value))
    }

    fn check_losses(&self, committed: &[bool]) -> Result<(), Anomaly> {
        let mut updaters = BTreeMap::new();
        for &(txn, list) in &self.reads {
            if committed[txn] && self.appends.contains_key(&txn) {
                let first = *updaters.entry(list.len()).or_insert(txn);
                if first != txn {
                    return self.refuse("lost update", "both read one version and changed it", &[first, txn]);
                }
            }
        }
        let readers = self.reads.iter().map(|(txn, _)| (self.history[*txn].begun, *txn));
        let Some((begun, reader)) = readers.max() else { return Ok(()) };
        for (value, writer) in self.unread() {
            if matches!(self.history[*writer].end, End::Committed(ended) if ended < begun) {
                let why = format!("{value} was acknowledged and is in no later read");
                return self.refuse("lost element", &why, &[*writer, reader]);
            }
        }
        Ok(())
    }

    fn add_edges(&self, committed: &[bool], graph: &mut Graph<'_>) {
        for pair in self.order.windows(2).filter(|pair| pair[0] != pair[1]) {
            graph.add(Graph::commit(pair[0]), Edge::WriteWrite, Graph::snapshot(pair[1]));
        }

        // Add a helper node to the dependency graph. It orders every snapshot that read this key before the
        // commit of every append that no read returned.
        let beyond = graph.add_auxiliary_node();
        let unread: Vec<usize> =
            self.unread().map(|(_, writer)| *writer).filter(|writer| committed[*writer]).collect();
        for &writer in &unread {
            graph.add(beyond, Edge::Then, Graph::commit(writer));
            if let Some(last) = self.order.last() {
                graph.add(Graph::commit(*last), Edge::WriteWrite, Graph::snapshot(writer));
            }
        }

        for &(reader, list) in &self.reads {
            if let Some(writer) = self.order[..list.len()].last() {
                graph.add(Graph::commit(*writer), Edge::WriteRead, Graph::snapshot(reader));
            }
            let from = Graph::snapshot(reader);
            match self.order.get(list.len()) {
                Some(next) => graph.add(from, Edge::ReadWrite, Graph::commit(*next)),
                // The helper node would lead back to the reader itself.
                None if unread.contains(&reader) => {
                    for next in &unread {
                        graph.add(from, Edge::ReadWrite, Graph::commit(*next));
                    }
                }
                None => graph.add(from, Edge::ReadWrite, beyond),
            }
        }
    }
}

#[cfg(test)]
mod tests;
