//! Evaluates a path, segment by segment. Each value that is reached is a node that points to the one it was
//! reached from, so a match takes the same memory at any depth.

use super::{NormalizedPath, Segment, Step, Value, Work};
use crate::fail::Answer;

/// Memory usage of a node, including its entries in the match lists.
const NODE_BYTES: usize = size_of::<Node<'_>>() + 3 * size_of::<usize>();

#[derive(Clone, Copy)]
enum Edge<'v> {
    Index(usize),
    Name(&'v str),
}

struct Node<'v> {
    value: &'v Value,
    /// The parent's index among the nodes; the start has none.
    from: Option<(usize, Edge<'v>)>,
}

/// The values that a path selects, in order.
pub(crate) struct Selection<'v> {
    /// The document, which filters can refer to.
    root: &'v Value,
    nodes: Vec<Node<'v>>,
    matches: Vec<usize>,
}

fn children(value: &Value) -> impl Iterator<Item = (Edge<'_>, &Value)> {
    let items =
        value.as_array().into_iter().flatten().enumerate().map(|(index, item)| (Edge::Index(index), item));
    items.chain(value.as_object().into_iter().flatten().map(|(name, value)| (Edge::Name(name), value)))
}

/// Resolves an index or slice bound. A negative one counts from the end and is clamped to 0, as in RedisJSON.
fn bound_in(bound: i64, len: usize) -> usize {
    let far = usize::try_from(bound.unsigned_abs()).unwrap_or(usize::MAX);
    if bound < 0 { len.saturating_sub(far) } else { far.min(len) }
}

impl<'v> Selection<'v> {
    /// Evaluates `segments` from `start`, which is a value in the document `root`.
    pub(super) fn new(
        root: &'v Value,
        start: &'v Value,
        segments: &[Segment],
        work: &mut Work<'_>,
    ) -> Answer<Self> {
        let mut this = Self { root, nodes: vec![Node { value: start, from: None }], matches: vec![0] };
        for segment in segments {
            if this.matches.is_empty() {
                break;
            }
            for node in std::mem::take(&mut this.matches) {
                work.spend(1)?;
                this.apply(segment, node, work)?;
            }
        }
        Ok(this)
    }

    fn add(
        &mut self,
        parent: usize,
        (edge, value): (Edge<'v>, &'v Value),
        work: &mut Work<'_>,
    ) -> Answer<usize> {
        work.spend(1)?;
        work.budget.work(NODE_BYTES)?;
        self.nodes.push(Node { value, from: Some((parent, edge)) });
        Ok(self.nodes.len() - 1)
    }

    fn select(&mut self, parent: usize, child: (Edge<'v>, &'v Value), work: &mut Work<'_>) -> Answer<()> {
        let node = self.add(parent, child, work)?;
        self.matches.push(node);
        Ok(())
    }

    fn apply(&mut self, segment: &Segment, node: usize, work: &mut Work<'_>) -> Answer<()> {
        let value = self.nodes[node].value;
        match (segment, value) {
            (Segment::Deep, _) => {
                self.matches.push(node);
                for child in children(value) {
                    let child = self.add(node, child, work)?;
                    self.apply(segment, child, work)?;
                }
            }
            (Segment::All, _) => {
                for child in children(value) {
                    self.select(node, child, work)?;
                }
            }
            (Segment::Filter(filter), _) => {
                for child in children(value) {
                    if filter.holds(self.root, child.1, work)? {
                        self.select(node, child, work)?;
                    }
                }
            }
            (Segment::Names(names), Value::Object(members)) => {
                for name in names {
                    work.spend_on_bytes(name.len())?;
                    if let Some((name, value)) = members.get_key_value(name) {
                        self.select(node, (Edge::Name(name), value), work)?;
                    }
                }
            }
            (Segment::Indexes(indexes), Value::Array(items)) => {
                work.spend(indexes.len())?;
                let indexes = indexes.iter().map(|index| bound_in(*index, items.len()));
                for index in indexes.filter(|index| *index < items.len()) {
                    self.select(node, (Edge::Index(index), &items[index]), work)?;
                }
            }
            (Segment::Slice(from, to, step), Value::Array(items)) => {
                let bound = |bound| bound_in(bound, items.len());
                for index in (from.map_or(0, bound)..to.map_or(items.len(), bound)).step_by(*step) {
                    self.select(node, (Edge::Index(index), &items[index]), work)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &'v Value> {
        self.matches.iter().map(|node| self.nodes[*node].value)
    }

    /// Returns the selection's memory to the budget, for a command that evaluates many paths.
    pub(crate) fn release(self, work: &mut Work<'_>) {
        work.budget.release_work((self.nodes.len() - 1) * NODE_BYTES);
    }

    /// The locations of the matches, for updating them.
    pub(crate) fn places(&self, work: &mut Work<'_>) -> Answer<Vec<NormalizedPath>> {
        self.matches.iter().map(|node| self.path_of(*node, work)).collect()
    }

    fn path_of(&self, node: usize, work: &mut Work<'_>) -> Answer<NormalizedPath> {
        let edges = std::iter::successors(self.nodes[node].from, |(parent, _)| self.nodes[*parent].from);
        let mut place = Vec::with_capacity(edges.clone().count());
        for (_, edge) in edges {
            let name_bytes = if let Edge::Name(name) = edge { name.len() } else { 0 };
            work.budget.work(2 * size_of::<Step>() + name_bytes)?;
            place.push(match edge {
                Edge::Index(index) => Step::Index(index),
                Edge::Name(name) => Step::Name(name.to_owned()),
            });
        }
        place.reverse();
        Ok(place)
    }
}
