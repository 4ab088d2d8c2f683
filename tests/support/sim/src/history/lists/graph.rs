//! The dependency graph of a transaction history. A cycle is an isolation anomaly.
//!
//! A transaction is two nodes: its snapshot and its commit. An anti-dependency runs from a snapshot to a
//! commit, and every other dependency from a commit to a snapshot. So two anti-dependencies in a row form no
//! path, and the cycles that are left are those that snapshot isolation forbids. For serializability the two
//! nodes are merged, so every cycle counts.

use std::collections::VecDeque;

use super::{Anomaly, End, Txn};

/// After finding a dependency cycle, the checker searches for a simpler one from at most this many of its
/// nodes.
const STARTS_MAX: usize = 32;

/// The kind of a dependency edge. The cycle search adds the kinds in this order, so that it reports the
/// simplest anomaly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Edge {
    /// A structural edge: from a transaction's snapshot to its commit, or out of an auxiliary node.
    Then,
    WriteWrite,
    WriteRead,
    RealTime,
    /// One client sent the two transactions in this order.
    Session,
    /// An anti-dependency: the reader did not see the write.
    ReadWrite,
}

/// The nodes of a cycle, each with its outgoing edge.
type Cycle = Vec<(usize, Edge)>;

pub struct Graph<'a> {
    history: &'a [Txn],
    is_serial: bool,
    edges: Vec<Vec<(usize, Edge)>>,
}

impl<'a> Graph<'a> {
    /// Builds the real-time edges. A chain of auxiliary nodes, one per acknowledgement, keeps the number of
    /// edges linear.
    pub fn new(history: &'a [Txn], is_serial: bool) -> Self {
        let mut graph = Self { history, is_serial, edges: vec![Vec::new(); 2 * history.len()] };
        let mut events = Vec::new();
        for (at, txn) in history.iter().enumerate() {
            graph.add(Self::snapshot(at), Edge::Then, Self::commit(at));
            events.push((txn.begun, false, at));
            if let End::Committed(ended) = txn.end {
                events.push((ended, true, at));
            }
        }
        events.sort_unstable();
        let mut now = graph.add_auxiliary_node();
        for (_, is_end, txn) in events {
            if is_end {
                let next = graph.add_auxiliary_node();
                graph.add(now, Edge::Then, next);
                graph.add(Self::commit(txn), Edge::RealTime, next);
                now = next;
            } else {
                graph.add(now, Edge::Then, Self::snapshot(txn));
            }
        }
        graph
    }

    pub const fn snapshot(txn: usize) -> usize {
        2 * txn
    }

    pub const fn commit(txn: usize) -> usize {
        2 * txn + 1
    }

    /// Adds an auxiliary node: a point in time that belongs to no transaction.
    pub fn add_auxiliary_node(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    pub fn add(&mut self, from: usize, edge: Edge, to: usize) {
        let is_merged = |node| self.is_serial && node < 2 * self.history.len();
        let [from, to] = [from, to].map(|node| if is_merged(node) { Self::snapshot(node / 2) } else { node });
        if from != to {
            self.edges[from].push((to, edge));
        }
    }

    pub fn check(&self) -> Result<(), Anomaly> {
        let find = |up_to| Some((up_to, self.any_cycle(up_to)?));
        let Some(any) = find(Edge::ReadWrite) else { return Ok(()) };
        let simpler = [Edge::WriteWrite, Edge::WriteRead, Edge::RealTime, Edge::Session];
        let (up_to, nodes) = simpler.into_iter().find_map(find).unwrap_or(any);
        let count = |cycle: &Cycle, kind| cycle.iter().filter(|(_, edge)| *edge == kind).count();
        let starts = nodes.iter().step_by(nodes.len().div_ceil(STARTS_MAX));
        let cycle = starts
            .filter_map(|start| self.cycle_through(*start, up_to))
            .min_by_key(|cycle| (count(cycle, Edge::ReadWrite), cycle.len()))
            .expect("the nodes lie on a cycle");
        let name = match (count(&cycle, Edge::ReadWrite), count(&cycle, Edge::WriteRead)) {
            (0, 0) => "G0",
            (0, _) => "G1c",
            (1, _) => "G-single",
            _ if self.is_serial => "G2",
            _ => "G-nonadjacent",
        };
        let txns: Vec<usize> = cycle.iter().map(|(node, _)| node / 2).collect();
        let path: String = cycle.iter().map(|(node, edge)| format!("T{} -{edge:?}-> ", node / 2)).collect();
        Err(Anomaly::new(self.history, name, &format!("{path}T{}", txns[0]), &txns))
    }

    /// The nodes of some cycle, by a depth-first search.
    fn any_cycle(&self, up_to: Edge) -> Option<Vec<usize>> {
        let mut untried: Vec<_> = self.edges.iter().map(|edges| edges.iter()).collect();
        let mut depths = vec![None; self.edges.len()];
        let mut path = Vec::new();
        for root in 0..self.edges.len() {
            path.push(root);
            while let Some(&node) = path.last() {
                depths[node] = Some(path.len() - 1);
                match untried[node].find(|(_, edge)| *edge <= up_to) {
                    Some(&(next, _)) => match depths[next] {
                        Some(depth) => return Some(path.split_off(depth)),
                        None => path.push(next),
                    },
                    None => {
                        depths[node] = None;
                        path.pop();
                    }
                }
            }
        }
        None
    }

    /// The dependencies of the cycle through `start` that has the fewest anti-dependencies.
    fn cycle_through(&self, start: usize, up_to: Edge) -> Option<Cycle> {
        let mut reached_by = vec![None; self.edges.len()];
        let mut near = VecDeque::new();
        let mut far = VecDeque::new();
        let mut node = start;
        while reached_by[start].is_none() {
            for &(to, edge) in self.edges[node].iter().filter(|(_, edge)| *edge <= up_to) {
                match edge {
                    Edge::Then => near.push_front((node, edge, to)),
                    // Anti-dependencies wait until all other edges are tried, so the cycle has the fewest of
                    // them.
                    Edge::ReadWrite => far.push_back((node, edge, to)),
                    _ => near.push_back((node, edge, to)),
                }
            }

            node = loop {
                if near.is_empty() {
                    std::mem::swap(&mut near, &mut far);
                }
                let (from, edge, to) = near.pop_front()?;
                if reached_by[to].is_none() {
                    reached_by[to] = Some((from, edge));
                    break to;
                }
            };
        }

        let back = |(node, _): &(usize, Edge)| if *node == start { None } else { reached_by[*node] };
        let steps = std::iter::successors(reached_by[start], back);
        let mut cycle: Cycle = steps.filter(|(_, edge)| *edge != Edge::Then).collect();
        cycle.reverse();
        Some(cycle)
    }
}
