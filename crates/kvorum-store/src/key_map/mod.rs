//! An ordered map from keys to small values: a B+ tree whose inner nodes know how many keys each child has. It holds the
//! index of live keys, and the order of a memtable.

mod sorted;

use std::hint::black_box;
use std::ops::ControlFlow;

use self::sorted::SortedKeys;
pub(crate) use self::sorted::{HEAD_BYTES, Head, split};

/// Maximum number of keys in a leaf, and of children of an inner node. Tests need deep trees.
pub const NODE_LEN_MAX: usize = if cfg!(test) { 8 } else { 64 };
/// A leaf whose keys take more bytes is split, too, if it has at least two keys.
const LEAF_BYTES_MAX: usize = 16 * 1024;
/// The values of a leaf grow in steps of this size. Doubling would leave a third of their memory unused.
const VALUES_GROWTH_BYTES: usize = 256;

/// An ordered map from keys to small values. Tests of other crates lower `LEN_MAX` to get deep trees.
///
/// Invariant: all leaves have the same depth, and only the root can be empty.
#[derive(Debug)]
pub struct KeyMap<V, const LEN_MAX: usize = NODE_LEN_MAX> {
    root: Node<V, LEN_MAX>,
}

#[derive(Debug)]
struct Node<V, const LEN_MAX: usize> {
    /// In a leaf, one key for each value. In an inner node, one separator between each two children: it is above the
    /// keys of the left child, and at most the first key of the right one.
    keys: SortedKeys,
    items: Items<V, LEN_MAX>,
    /// Number of keys in this subtree.
    len: usize,
    /// Memory of the subtrees of all children, in bytes.
    bytes_below: usize,
}

#[derive(Debug)]
enum Items<V, const LEN_MAX: usize> {
    Values(Vec<V>),
    Children(Vec<Node<V, LEN_MAX>>),
}

/// What an insertion did to a node.
enum Inserted<V, const LEN_MAX: usize> {
    Replaced(V),
    Added,
    /// The key was added, and the upper part of the node moved to a new one behind this separator.
    Split(Vec<u8>, Box<Node<V, LEN_MAX>>),
}

impl<V, const LEN_MAX: usize> Default for KeyMap<V, LEN_MAX> {
    fn default() -> Self {
        let root = Node::new(SortedKeys::default(), Items::Values(Vec::new()));
        KeyMap { root }
    }
}

impl<V, const LEN_MAX: usize> KeyMap<V, LEN_MAX> {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.root.len
    }

    /// Whether it has no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The allocated memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.root.memory_bytes()
    }

    /// Sets the value of a key. Returns its previous value.
    pub fn insert(&mut self, key: &[u8], value: V) -> Option<V> {
        match self.root.insert(key, value) {
            Inserted::Replaced(old) => return Some(old),
            Inserted::Added => {}
            Inserted::Split(separator, upper) => {
                let mut keys = SortedKeys::default();
                keys.insert(0, &separator);
                let lower = std::mem::take(self).root;
                self.root = Node::new(keys, Items::Children(vec![lower, *upper]));
            }
        }
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        let removed = self.root.remove(key)?;
        while let Items::Children(children) = &mut self.root.items
            && children.len() < 2
        {
            *self = children.pop().map(|root| KeyMap { root }).unwrap_or_default();
        }
        Some(removed)
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        let mut node = &self.root;
        loop {
            match &node.items {
                Items::Values(values) => return node.keys.find(key).ok().map(|at| &values[at]),
                Items::Children(children) => node = &children[child_of(&node.keys, key)],
            }
        }
    }

    /// Brings the ways to these keys into the processor's cache, and has `read` read the values that they probably have.
    ///
    /// A single search waits for memory at each node. These go down level by level, in loops so short that the processor waits for
    /// many at once.
    pub fn fetch(&self, keys: &[&[u8]], read: impl Fn(&V) -> u64) {
        let mut nodes = vec![&self.root; keys.len()];
        let mut sum = 0;
        while let Some(Items::Children(_)) = nodes.first().map(|node| &node.items) {
            for (node, key) in nodes.iter_mut().zip(keys) {
                if let Items::Children(children) = &node.items {
                    *node = &children[child_of(&node.keys, key)];
                }
            }
            sum ^= nodes.iter().fold(0, |sum, node| sum ^ node.keys.fetch_heads());
        }
        let places: Vec<usize> = nodes
            .iter()
            .zip(keys)
            .map(|(node, key)| node.keys.near(key))
            .collect();
        for (node, at) in nodes.iter().zip(places) {
            if let Items::Values(values) = &node.items
                && let Some(value) = values.get(at)
            {
                sum ^= read(value) ^ node.keys.fetch_tail(at);
            }
        }
        black_box(sum);
    }

    /// The number of keys before this one, which need not be in the map.
    pub fn rank(&self, key: &[u8]) -> usize {
        let (mut node, mut before) = (&self.root, 0);
        while let Items::Children(children) = &node.items {
            let at = child_of(&node.keys, key);
            before += children[..at].iter().map(|child| child.len).sum::<usize>();
            node = &children[at];
        }
        before + node.keys.find(key).unwrap_or_else(|at| at)
    }

    /// Skips `rank` keys, and visits the others in order until `visit` breaks.
    pub fn each_from(&self, rank: usize, mut visit: impl FnMut(&[u8], &V) -> ControlFlow<()>) {
        let _ = self.root.each_from(rank, &mut Vec::new(), &mut visit);
    }
}

/// The position of the child whose range contains a key.
#[inline]
fn child_of(separators: &SortedKeys, key: &[u8]) -> usize {
    separators.find(key).map_or_else(|at| at, |at| at + 1)
}

impl<V, const LEN_MAX: usize> Node<V, LEN_MAX> {
    fn new(keys: SortedKeys, items: Items<V, LEN_MAX>) -> Self {
        let mut node = Node {
            keys,
            items,
            len: 0,
            bytes_below: 0,
        };
        node.recount();
        node
    }

    fn recount(&mut self) {
        match &self.items {
            Items::Values(values) => self.len = values.len(),
            Items::Children(children) => {
                self.len = children.iter().map(|child| child.len).sum();
                self.bytes_below = children.iter().map(Node::memory_bytes).sum();
            }
        }
    }

    fn memory_bytes(&self) -> usize {
        let items = match &self.items {
            Items::Values(values) => values.capacity() * size_of::<V>(),
            Items::Children(children) => children.capacity() * size_of::<Self>(),
        };
        self.keys.memory_bytes() + items + self.bytes_below
    }

    fn insert(&mut self, key: &[u8], value: V) -> Inserted<V, LEN_MAX> {
        let (at, is_full) = match &mut self.items {
            Items::Values(values) => {
                let at = match self.keys.find(key) {
                    Ok(at) => return Inserted::Replaced(std::mem::replace(&mut values[at], value)),
                    Err(at) => at,
                };
                self.keys.insert(at, key);
                if values.len() == values.capacity() {
                    values.reserve_exact(
                        (VALUES_GROWTH_BYTES / size_of::<V>().max(1)).min(LEN_MAX - values.len()),
                    );
                }
                values.insert(at, value);
                let is_large = values.len() > 1 && self.keys.key_bytes() > LEAF_BYTES_MAX;
                (at, is_large || values.len() == LEN_MAX)
            }
            Items::Children(children) => {
                let at = child_of(&self.keys, key);
                let bytes_before = children[at].memory_bytes();
                match children[at].insert(key, value) {
                    replaced @ Inserted::Replaced(_) => return replaced,
                    Inserted::Added => {}
                    Inserted::Split(separator, upper) => {
                        self.bytes_below += upper.memory_bytes();
                        self.keys.insert(at, &separator);
                        children.insert(at + 1, *upper);
                    }
                }
                self.bytes_below = self.bytes_below + children[at].memory_bytes() - bytes_before;
                (at, children.len() == LEN_MAX)
            }
        };
        self.len += 1;
        if !is_full {
            return Inserted::Added;
        }
        // Keys that arrive in ascending order leave full nodes behind.
        let is_last = at + 1 == self.keys.len();
        self.split(if is_last { at } else { self.keys.len() / 2 })
    }

    fn split(&mut self, at: usize) -> Inserted<V, LEN_MAX> {
        let mut keys = self.keys.split_off(at);
        let separator = keys.key(0);
        let items = match &mut self.items {
            Items::Values(values) => {
                let upper = values.split_off(at);
                values.shrink_to_fit();
                Items::Values(upper)
            }
            Items::Children(children) => {
                keys.remove(0);
                Items::Children(children.split_off(at + 1))
            }
        };
        self.recount();
        Inserted::Split(separator, Box::new(Node::new(keys, items)))
    }

    fn remove(&mut self, key: &[u8]) -> Option<V> {
        let children = match &mut self.items {
            Items::Values(values) => {
                let at = self.keys.find(key).ok()?;
                self.keys.remove(at);
                self.len -= 1;
                return Some(values.remove(at));
            }
            Items::Children(children) => children,
        };
        let at = child_of(&self.keys, key);
        let (bytes_before, children_before) = (children[at].memory_bytes(), children.len());
        let removed = children[at].remove(key)?;
        self.len -= 1;
        self.bytes_below = self.bytes_below + children[at].memory_bytes() - bytes_before;
        if children[at].len == 0 {
            children.remove(at);
            if !children.is_empty() {
                self.keys.remove(at.saturating_sub(1));
            }
        } else if children[at].keys.len() < LEN_MAX / 4 && children.len() > 1 {
            merge(&mut self.keys, children, at.min(children_before - 2));
        }
        if children.len() < children_before {
            self.recount();
        }
        Some(removed)
    }

    /// `key` is a buffer in which each key is assembled.
    fn each_from(
        &self,
        mut rank: usize,
        key: &mut Vec<u8>,
        visit: &mut impl FnMut(&[u8], &V) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match &self.items {
            Items::Values(values) => {
                self.keys.prefix().clone_into(key);
                for (at, value) in values.iter().enumerate().skip(rank) {
                    key.truncate(self.keys.prefix().len());
                    self.keys.push_suffix(at, key);
                    visit(key, value)?;
                }
            }
            Items::Children(children) => {
                for child in children {
                    if rank < child.len {
                        child.each_from(rank, key, visit)?;
                    }
                    rank = rank.saturating_sub(child.len);
                }
            }
        }
        ControlFlow::Continue(())
    }
}

/// Joins the child at `left` and the next one, if the result has room for more.
fn merge<V, const LEN_MAX: usize>(
    separators: &mut SortedKeys,
    children: &mut Vec<Node<V, LEN_MAX>>,
    left: usize,
) {
    let (lower, upper) = (&children[left].keys, &children[left + 1].keys);
    if lower.len() + upper.len() >= LEN_MAX * 3 / 4 || lower.key_bytes() + upper.key_bytes() > LEAF_BYTES_MAX
    {
        return;
    }
    let upper = children.remove(left + 1);
    let lower = &mut children[left];
    match (&mut lower.items, upper.items) {
        (Items::Values(values), Items::Values(more)) => values.extend(more),
        (Items::Children(children), Items::Children(more)) => {
            lower.keys.insert(lower.keys.len(), &separators.key(left));
            children.extend(more);
        }
        _ => unreachable!("all leaves have the same depth"),
    }
    lower.keys.extend(&upper.keys);
    lower.recount();
    separators.remove(left);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use kvorum_testkit::Random;

    /// Checks the shape and the sums of a subtree. Returns the number of its leaves.
    fn checked<V>(node: &Node<V, NODE_LEN_MAX>) -> usize {
        let Items::Children(children) = &node.items else {
            assert_eq!(node.len, node.keys.len());
            return 1;
        };
        assert_eq!(children.len(), node.keys.len() + 1);
        assert!(children.len() < NODE_LEN_MAX && children.iter().all(|child| child.len > 0));
        assert_eq!(node.len, children.iter().map(|child| child.len).sum::<usize>());
        assert_eq!(
            node.bytes_below,
            children.iter().map(Node::memory_bytes).sum::<usize>()
        );
        children.iter().map(checked).sum()
    }

    /// Keys with common prefixes of many lengths, some of them prefixes of others.
    fn random_key(random: &mut Random) -> Vec<u8> {
        let parts: [&[u8]; 4] = [b"\0", b"a", b"/registry/", b"\xff"];
        let parts = (0..=random.below(6)).flat_map(|_| parts[random.below(4) as usize]);
        parts.copied().collect()
    }

    #[test]
    fn it_is_an_ordered_map_that_counts() {
        for seed in 0..kvorum_testkit::scaled(20) {
            let mut random = Random::new(seed);
            let (mut map, mut model) = (KeyMap::<_>::default(), BTreeMap::new());
            // First it grows, then it shrinks until it is empty.
            for step in 0..8000 {
                let key = random_key(&mut random);
                if random.below(4000) > step {
                    assert_eq!(map.insert(&key, step), model.insert(key, step));
                } else {
                    let present = model
                        .keys()
                        .nth(random.below(2 * model.len() as u64 + 1) as usize);
                    let key = present.cloned().unwrap_or(key);
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
                assert_eq!(map.len(), model.len());
                if step % 20 == 0 {
                    checked(&map.root);
                    let from = random_key(&mut random);
                    assert_eq!(map.get(&from), model.get(&from));
                    map.fetch(&[&from, &[]], |step| *step);
                    assert_eq!(map.rank(&from), model.range(..from.clone()).count());
                    let mut expected = model.range(from.clone()..);
                    map.each_from(map.rank(&from), |key, value| {
                        assert_eq!(Some((&key.to_vec(), value)), expected.next());
                        ControlFlow::Continue(())
                    });
                    assert_eq!(expected.next(), None);
                }
            }
            assert_eq!((map.len(), checked(&map.root)), (0, 1));
        }
    }

    #[test]
    fn a_fetch_reads_the_values_of_its_keys() {
        let mut map = KeyMap::<u64>::default();
        let keys = Vec::from_iter((0..1000).map(|n| format!("/pods/{n:04}/status")));
        for (key, n) in keys.iter().zip(0..) {
            map.insert(key.as_bytes(), n);
        }
        let read = std::cell::RefCell::new(Vec::new());
        map.fetch(&[999, 0, 512].map(|n| keys[n].as_bytes()), |n| {
            read.borrow_mut().push(*n);
            0
        });
        assert_eq!(read.into_inner(), [999, 0, 512]);
    }

    #[test]
    fn ascending_keys_fill_the_leaves() {
        let mut map = KeyMap::<_>::default();
        for n in 0..7_000u32 {
            map.insert(&n.to_be_bytes(), ());
        }
        assert_eq!(checked(&map.root), 7_000 / (NODE_LEN_MAX - 1));
    }

    #[test]
    fn long_keys_do_not_pile_up_in_a_leaf() {
        let mut map = KeyMap::<_>::default();
        for n in 0..50u8 {
            map.insert(&[&[n][..], &[7; 60_000]].concat(), ());
        }
        assert_eq!((checked(&map.root), map.rank(&[25])), (50, 25));
    }
}
