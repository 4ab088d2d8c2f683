//! Iteration that skips deleted keys; see `marks.rs`.

use nokv_core::formats::Seq;

use super::{ArtCursor, Direction, Step, inner_of, resolve};
use crate::bitmap::KeyBitmap;
use crate::key::TreeKey;
use crate::node::Node;

impl Direction {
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
    /// Moves to the next key in `direction` that may be visible at `seq`, or that is at or past `limit`.
    pub(super) fn step_living(&mut self, direction: Direction, seq: Seq, limit: Option<TreeKey<'_>>) {
        let leaf = self.leaf.expect("the cursor is on a key");
        let tree = self.tree.clone();
        let mut guard = tree.marks().try_mark();
        // The number of trailing path steps pushed by this call. Only they are known to be current and
        // scanned in full.
        let mut fresh = 0;
        let mut below = resolve(&tree, leaf);

        loop {
            let Some(step) = self.path.last_mut() else {
                return if tree.root() == Some(below) {
                    self.set_position(None)
                } else {
                    self.reseek_and_step(direction)
                };
            };
            let inner = inner_of(&tree, *step);
            let is_old = fresh == 0
                && (inner.is_replaced() || inner.child(step.branch).map(|found| found.1) != Some(below));
            if is_old {
                return self.reseek_and_step(direction);
            }

            let Some((branch, child)) = direction.child(inner, Some(step.branch), &mut step.bitmap) else {
                if fresh > 0 {
                    fresh -= 1;
                    if guard.is_some() {
                        inner.finish_marking();
                    }
                }
                below = inner.node();
                self.path.pop();
                continue;
            };
            step.branch = branch;
            below = child;

            // Descend to the first leaf, unless a whole subtree can be skipped.
            loop {
                match below.get() {
                    Node::Leaf(leaf) => {
                        match leaf.deleted_at() {
                            Some(at) if at <= seq && direction.is_before(leaf.key(), limit) => {
                                if let Some(guard) = &guard {
                                    guard.saw(at);
                                }
                            }
                            _ => return self.set_position(Some((below.raw(), leaf.entries().first()))),
                        }
                        break;
                    }
                    Node::Inner(inner) => {
                        if inner.is_all_deleted()
                            && tree.marks().is_before(seq)
                            && direction.is_all_before(inner.leaf().key(), inner.depth(), limit)
                        {
                            break;
                        }

                        if guard.is_some() {
                            inner.begin_marking();
                            if !tree.sync_with_inserts() {
                                guard = None;
                            }
                        }

                        let mut bitmap = KeyBitmap::NOTHING;
                        // An inner node always has children.
                        let Some((branch, child)) = direction.child(inner, None, &mut bitmap) else { break };
                        self.path.push(Step { inner: inner.node().raw(), branch, bitmap });
                        fresh += 1;
                        below = child;
                    }
                }
            }
        }
    }
}
