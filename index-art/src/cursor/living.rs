//! Iteration that skips deleted keys; see `gone.rs`.

use nokv_core::formats::Seq;

use super::{ArtCursor, Step, Way, inner_of, resolve};
use crate::key::TreeKey;
use crate::node::Node;
use crate::seen::Seen;

impl Way {
    /// Does `key` come before `limit` in this direction?
    fn is_before(self, key: TreeKey<'_>, limit: Option<TreeKey<'_>>) -> bool {
        self.is_all_before(key, usize::MAX, limit)
    }

    /// Do all keys that share the first `depth` bytes with `key` come before `limit` in this direction?
    fn is_all_before(self, key: TreeKey<'_>, depth: usize, limit: Option<TreeKey<'_>>) -> bool {
        let Some(limit) = limit else { return true };
        match key.common(limit) {
            Some(common) if common < depth => {
                (key.branch(common) < limit.branch(common)) == (self == Self::Forward)
            }
            _ => false,
        }
    }
}

impl ArtCursor {
    /// Moves to the next key in direction `way` that may be visible at `seq`, or that is at or past `limit`.
    pub(super) fn step_living(&mut self, way: Way, seq: Seq, limit: Option<TreeKey<'_>>) {
        let leaf = self.leaf.expect("the cursor is on a key");
        let tree = self.tree.clone();
        let mut look = tree.gone().look();
        // The number of trailing path steps pushed by this call. Only they are known to be current and scanned in
        // full.
        let mut fresh = 0;
        let mut below = resolve(&tree, leaf);
        loop {
            let Some(step) = self.way.last_mut() else {
                return if tree.root() == Some(below) { self.stand_on(None) } else { self.step_anew(way) };
            };
            let inner = inner_of(&tree, *step);
            let is_old = fresh == 0
                && (inner.is_replaced() || inner.child(step.branch).map(|found| found.1) != Some(below));
            if is_old {
                return self.step_anew(way);
            }
            let Some((branch, child)) = way.child(inner, Some(step.branch), &mut step.seen) else {
                if fresh > 0 {
                    fresh -= 1;
                    if look.is_some() {
                        inner.end_look();
                    }
                }
                below = inner.node();
                self.way.pop();
                continue;
            };
            step.branch = branch;
            below = child;
            // Descend to the first leaf, unless a whole subtree can be skipped.
            loop {
                match below.get() {
                    Node::Leaf(leaf) => {
                        match leaf.deleted_at() {
                            Some(at) if at <= seq && way.is_before(leaf.key(), limit) => {
                                look.iter().for_each(|look| look.saw(at));
                            }
                            _ => return self.stand_on(Some((below.raw(), leaf.entries().first()))),
                        }
                        break;
                    }
                    Node::Inner(inner) => {
                        if inner.is_gone()
                            && tree.gone().is_before(seq)
                            && way.is_all_before(inner.leaf().key(), inner.depth(), limit)
                        {
                            break;
                        }
                        if look.is_some() {
                            inner.begin_look();
                            if !tree.meet_inserts() {
                                look = None;
                            }
                        }
                        let mut seen = Seen::NOTHING;
                        // An inner node always has children.
                        let Some((branch, child)) = way.child(inner, None, &mut seen) else { break };
                        self.way.push(Step { inner: inner.node().raw(), branch, seen });
                        fresh += 1;
                        below = child;
                    }
                }
            }
        }
    }
}
