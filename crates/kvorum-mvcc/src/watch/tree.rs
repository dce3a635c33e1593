//! An interval tree of watchers: an AVL tree by first key, in which each node knows the latest end in its subtree.
//!
//! Insertion and removal take logarithmic time, and so does a search for each watcher that it finds.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use kvorum_model::KeyRange;

use super::WatcherId;

/// The upper bound of a range. A greater bound admits more keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    At { key: Bytes, is_included: bool },
    Open,
}

impl End {
    fn of(range: &KeyRange) -> Self {
        if range.is_from_key() {
            return End::Open;
        }
        let is_included = range.is_point();
        let key = if is_included { &range.key } else { &range.end };
        End::At {
            key: key.clone(),
            is_included,
        }
    }

    fn admits(&self, candidate: &[u8]) -> bool {
        match self {
            End::At {
                key,
                is_included: true,
            } => candidate <= &key[..],
            End::At {
                key,
                is_included: false,
            } => candidate < &key[..],
            End::Open => true,
        }
    }
}

/// Invariants: nodes are ordered by `start`, then `id`. The heights of a node's subtrees differ by at most one.
#[derive(Debug, Default)]
pub(super) struct IntervalTree(Option<Box<Node>>);

#[derive(Debug)]
struct Node {
    start: Bytes,
    end: End,
    id: WatcherId,
    /// The greatest `end` of this node and its descendants.
    latest_end: End,
    height: u8,
    left: IntervalTree,
    right: IntervalTree,
}

impl IntervalTree {
    pub fn insert(&mut self, range: &KeyRange, id: WatcherId) {
        let end = End::of(range);
        self.insert_leaf(Box::new(Node {
            start: range.key.clone(),
            latest_end: end.clone(),
            end,
            id,
            height: 1,
            left: IntervalTree::default(),
            right: IntervalTree::default(),
        }));
    }

    /// Removes the watcher whose range begins at `start`.
    pub fn remove(&mut self, start: &[u8], id: WatcherId) {
        let mut node = self.0.take().expect("the watcher is in the tree");
        match (start, id).cmp(&node.order()) {
            Ordering::Less => node.left.remove(start, id),
            Ordering::Greater => node.right.remove(start, id),
            Ordering::Equal => {
                let Some(mut successor) = node.right.pop_first() else {
                    self.0 = node.left.0.take();
                    return;
                };
                successor.left.0 = node.left.0.take();
                successor.right.0 = node.right.0.take();
                node = successor;
            }
        }
        self.0 = Some(node.balanced());
    }

    /// Inserts all watchers of `other`.
    pub fn absorb(&mut self, other: IntervalTree) {
        let Some(mut node) = other.0 else { return };
        self.absorb(std::mem::take(&mut node.left));
        self.absorb(std::mem::take(&mut node.right));
        node.update();
        self.insert_leaf(node);
    }

    /// Visits the watchers whose ranges contain `key`, in the order of the tree, until `visit` breaks.
    pub fn search(
        &self,
        key: &[u8],
        visit: &mut impl FnMut(WatcherId) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let Some(node) = self.0.as_ref().filter(|node| node.latest_end.admits(key)) else {
            return ControlFlow::Continue(());
        };
        node.left.search(key, visit)?;
        if key < &node.start[..] {
            return ControlFlow::Continue(());
        }
        if node.end.admits(key) {
            visit(node.id)?;
        }
        node.right.search(key, visit)
    }

    fn insert_leaf(&mut self, leaf: Box<Node>) {
        let Some(mut node) = self.0.take() else {
            self.0 = Some(leaf);
            return;
        };
        if leaf.order() < node.order() {
            node.left.insert_leaf(leaf);
        } else {
            node.right.insert_leaf(leaf);
        }
        self.0 = Some(node.balanced());
    }

    fn pop_first(&mut self) -> Option<Box<Node>> {
        let mut node = self.0.take()?;
        let Some(first) = node.left.pop_first() else {
            self.0 = node.right.0.take();
            return Some(node);
        };
        self.0 = Some(node.balanced());
        Some(first)
    }

    fn height(&self) -> u8 {
        self.0.as_ref().map_or(0, |node| node.height)
    }
}

impl Node {
    fn order(&self) -> (&[u8], WatcherId) {
        (&self.start[..], self.id)
    }

    /// Computes `height` and `latest_end` from those of the children.
    fn update(&mut self) {
        self.height = 1 + self.left.height().max(self.right.height());

        let children = self.left.0.iter().chain(&self.right.0);
        let latest_end = children
            .map(|child| &child.latest_end)
            .fold(&self.end, std::cmp::max);
        if *latest_end != self.latest_end {
            self.latest_end = latest_end.clone();
        }
    }

    /// Restores the invariants after one insertion or removal below this node. Returns the subtree's new root.
    fn balanced(mut self: Box<Self>) -> Box<Self> {
        if self.left.height() > self.right.height() + 1 {
            if let Some(child) = self
                .left
                .0
                .take_if(|child| child.right.height() > child.left.height())
            {
                self.left.0 = Some(child.rotated_left());
            }
            return self.rotated_right();
        }
        if self.right.height() > self.left.height() + 1 {
            if let Some(child) = self
                .right
                .0
                .take_if(|child| child.left.height() > child.right.height())
            {
                self.right.0 = Some(child.rotated_right());
            }
            return self.rotated_left();
        }
        self.update();
        self
    }

    fn rotated_left(mut self: Box<Self>) -> Box<Self> {
        let mut root = self.right.0.take().expect("the higher subtree is not empty");
        self.right.0 = root.left.0.take();
        self.update();
        root.left.0 = Some(self);
        root.update();
        root
    }

    fn rotated_right(mut self: Box<Self>) -> Box<Self> {
        let mut root = self.left.0.take().expect("the higher subtree is not empty");
        self.left.0 = root.right.0.take();
        self.update();
        root.right.0 = Some(self);
        root.update();
        root
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::StreamId;

    /// Checks the invariants that bound the cost of each operation. Returns the latest end.
    fn check(tree: &IntervalTree) -> Option<End> {
        let node = tree.0.as_ref()?;
        assert!(node.left.height().abs_diff(node.right.height()) <= 1);
        assert_eq!(node.height, 1 + node.left.height().max(node.right.height()));
        let latest_end = check(&node.left)
            .max(check(&node.right))
            .max(Some(node.end.clone()));
        assert_eq!(latest_end.as_ref(), Some(&node.latest_end));
        latest_end
    }

    #[test]
    fn tree_stays_balanced_with_equal_sorted_and_scattered_ranges() {
        const WATCHERS: i64 = 300;
        let id = |watch| WatcherId {
            stream: StreamId(0),
            watch,
        };
        for step in [0, 1, WATCHERS - 1, 113] {
            let range = |watch: i64| KeyRange::prefix(format!("{:03}", watch * step % WATCHERS).as_bytes());
            let mut tree = IntervalTree::default();
            let mut other = IntervalTree::default();
            for watch in 0..WATCHERS {
                let part = if watch % 3 == 0 { &mut other } else { &mut tree };
                part.insert(&range(watch), id(watch));
                check(part);
            }

            tree.absorb(other);
            for watch in (0..WATCHERS).map(|n| n * 7 % WATCHERS) {
                check(&tree);
                tree.remove(&range(watch).key, id(watch));
            }
            assert_eq!(tree.height(), 0);
        }
    }
}
