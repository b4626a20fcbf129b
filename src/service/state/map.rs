//! A copy-on-write ordered map that clones in constant time.
//!
//! It is a B+ tree of reference-counted nodes. A clone shares all nodes, and a write copies the shared nodes on its
//! path: about four with a million keys. Seeking to a range in either direction is as fast as a lookup, which the state
//! relies on for every scan and deadline.
//!
//! The crate `imbl` has such a map, but its license, MPL-2.0, is not one that dependencies may have. This one also
//! keeps the first bytes of each key in its node (`map_key`), and lets a write reuse the [`Path`] of a read.

use std::cmp::Ordering;
use std::slice::Iter;
use std::sync::Arc;

use crate::component::Key;
use crate::service::state::map_key::{NodeKey, SearchKey};
use crate::service::{KeyRange, Order};

/// Maximum number of entries in a node. More would make lookups slightly faster and copying slower.
const MAX_ENTRIES: usize = 32;
/// A node with fewer entries is merged with a sibling. At least 2, so that each leaf has a sibling.
const MIN_ENTRIES: usize = MAX_ENTRIES / 4;
// A `Path` has one byte for each position.
const _: () = assert!(MIN_ENTRIES >= 2 && MAX_ENTRIES <= u8::MAX as usize);

/// An ordered map from keys to `V`.
///
/// # Invariants
/// - All leaves are on one level, and their keys ascend strictly.
/// - A node has at most [`MAX_ENTRIES`] entries. An inner node has at least two, and only the root can be empty.
/// - `len` is the number of entries in all leaves.
#[derive(Clone)]
pub(in crate::service) struct Map<V> {
    root: Arc<Node<V>>,
    len: usize,
}

#[derive(Clone)]
enum Node<V> {
    Leaf(Vec<(NodeKey, V)>),
    /// The children, each with a lower bound on its keys. The first child's bound is unused.
    Inner(Vec<(NodeKey, Arc<Node<V>>)>),
}

/// Where a [search](Map::search) has ended: the position in each node on its way, a byte each, starting at the root.
///
/// It is only a hint. An update checks each position, and searches the node if the map has changed there.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::service) struct Path(u64);

impl Path {
    /// Returns the first position, and the path below it.
    fn split(self) -> (usize, Self) {
        (usize::from(self.0 as u8), Self(self.0 >> u8::BITS))
    }
}

/// The result of an insertion: the previous value, and the new sibling if the node was split.
type Inserted<V> = (Option<V>, Option<(NodeKey, Arc<Node<V>>)>);

impl<V> Default for Map<V> {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<V> Map<V> {
    /// The number of keys.
    pub(in crate::service) fn len(&self) -> usize {
        self.len
    }

    /// Returns the value of a key.
    pub(in crate::service) fn get(&self, key: &[u8]) -> Option<&V> {
        self.search(key).0
    }

    /// Returns the value of a key, and a path with which to [update](Self::update) it without a second search.
    pub(in crate::service) fn search(&self, key: &[u8]) -> (Option<&V>, Path) {
        let mut node = &*self.root;
        let key = SearchKey::of(key);
        let mut path = Path::default();
        let mut shift = 0;
        let mut record = |at: usize| {
            path.0 |= (at as u64).unbounded_shl(shift);
            shift += u8::BITS;
            at
        };

        loop {
            match node {
                Node::Inner(children) => node = &children[record(child_of(children, &key))].1,
                Node::Leaf(entries) => {
                    let found = find(entries, &key).map(&mut record).map_err(record);
                    return (found.ok().map(|at| &entries[at].1), path);
                }
            }
        }
    }

    /// The entry with the greatest key that is less than or equal to `key`.
    pub(in crate::service) fn floor(&self, key: &[u8]) -> Option<(&NodeKey, &V)> {
        floor(&self.root, &SearchKey::of(key)).map(|(key, value)| (key, value))
    }

    /// The entries of a range in order.
    pub(in crate::service) fn range(&self, range: &KeyRange, order: Order) -> Range<'_, V> {
        let mut found = Range { above: Vec::new(), leaf: [].iter(), order, range: range.clone() };

        // Descend to the first leaf, and keep the siblings that follow it on each level.
        let mut node = &*self.root;
        loop {
            match (node, order) {
                (Node::Inner(children), Order::Ascending) => {
                    let at = child_of(children, &SearchKey::of(&range.start));
                    found.above.push(children[at + 1..].iter());
                    node = &children[at].1;
                }
                (Node::Inner(children), Order::Descending) => {
                    let at =
                        range.end.as_ref().map_or(children.len() - 1, |end| child_of(children, &SearchKey::of(end)));
                    found.above.push(children[..at].iter());
                    node = &children[at].1;
                }
                (Node::Leaf(entries), Order::Ascending) => {
                    found.leaf = entries[entries.partition_point(|(key, _)| **key < *range.start)..].iter();
                    return found;
                }
                (Node::Leaf(entries), Order::Descending) => {
                    let is_inside = |(key, _): &(NodeKey, V)| range.end.as_ref().is_none_or(|end| **key < **end);
                    found.leaf = entries[..entries.partition_point(is_inside)].iter();
                    return found;
                }
            }
        }
    }
}

impl<V: Clone> Map<V> {
    /// Sets the value of a key, and returns the previous value.
    pub(in crate::service) fn insert(&mut self, key: &Key, value: V) -> Option<V> {
        self.update(key, Path::default(), |_| value)
    }

    /// Sets a key to a value computed from its previous value, and returns the previous value.
    pub(in crate::service) fn update(
        &mut self,
        key: &Key,
        path: Path,
        value: impl FnOnce(Option<&V>) -> V,
    ) -> Option<V> {
        let (before, split) = insert(&mut self.root, key, &SearchKey::of(key), path, value);
        if let Some(right) = split {
            // The key of a first child is never compared.
            let left =
                (NodeKey::from(&Key::new()), std::mem::replace(&mut self.root, Arc::new(Node::Leaf(Vec::new()))));
            self.root = Arc::new(Node::Inner(vec![left, right]));
        }
        self.len += usize::from(before.is_none());
        before
    }

    /// Removes a key, and returns its value.
    pub(in crate::service) fn remove(&mut self, key: &[u8]) -> Option<V> {
        // Avoid copying nodes for a missing key.
        self.get(key)?;
        let removed = remove(&mut self.root, &SearchKey::of(key));
        if let Node::Inner(children) = &*self.root
            && let [(_, only)] = &children[..]
        {
            self.root = only.clone();
        }
        self.len -= 1;
        assert!(removed.is_some(), "a removal finds the key that a search has found");
        debug_assert_eq!(self.len == 0, self.root.len() == 0, "an empty map is an empty leaf");
        removed
    }
}

/// The entries of a range.
pub(in crate::service) struct Range<'a, V> {
    /// For each level, the nodes that have not been visited yet.
    above: Vec<Iter<'a, (NodeKey, Arc<Node<V>>)>>,
    leaf: Iter<'a, (NodeKey, V)>,
    order: Order,
    range: KeyRange,
}

impl<'a, V> Range<'a, V> {
    /// Advances to the next leaf. Returns false if there is none.
    fn next_leaf(&mut self) -> bool {
        // Ascend to the nearest level that has a node left.
        let next = loop {
            let Some(level) = self.above.last_mut() else { return false };
            match take(level, self.order) {
                Some((_, child)) => break child,
                None => _ = self.above.pop(),
            }
        };

        // Descend to that node's first leaf.
        let mut node = &**next;
        loop {
            match node {
                Node::Leaf(entries) => {
                    self.leaf = entries.iter();
                    return true;
                }
                Node::Inner(children) => {
                    let mut level = children.iter();
                    let (_, child) = take(&mut level, self.order).expect("an inner node has children");
                    self.above.push(level);
                    node = child;
                }
            }
        }
    }
}

impl<'a, V> Iterator for Range<'a, V> {
    type Item = (&'a NodeKey, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = take(&mut self.leaf, self.order) {
                let is_inside = match self.order {
                    Order::Ascending => self.range.end.as_ref().is_none_or(|end| **key < **end),
                    Order::Descending => **key >= *self.range.start,
                };
                return is_inside.then_some((key, value));
            }
            if !self.next_leaf() {
                return None;
            }
        }
    }
}

fn take<'a, T>(items: &mut Iter<'a, T>, order: Order) -> Option<&'a T> {
    match order {
        Order::Ascending => items.next(),
        Order::Descending => items.next_back(),
    }
}

fn find<V>(entries: &[(NodeKey, V)], key: &SearchKey<'_>) -> Result<usize, usize> {
    let at = count_leading(entries, |other| other.compare(key).is_lt());
    if entries.get(at).is_some_and(|(other, _)| other.compare(key).is_eq()) { Ok(at) } else { Err(at) }
}

/// Counts the leading items whose keys match, which must precede all others. It compares twice as many keys as a binary
/// search, but in two rounds instead of five, and the CPU cache misses of a round overlap.
fn count_leading<T>(items: &[(NodeKey, T)], matches: impl Fn(&NodeKey) -> bool) -> usize {
    const BLOCK: usize = MAX_ENTRIES.isqrt() + 1;
    // Most new keys are appended to a table, which is the end of most nodes on their path.
    if items.last().is_some_and(|(last, _)| matches(last)) {
        return items.len();
    }

    let count = |(key, _): &(NodeKey, T)| usize::from(matches(key));
    let start = BLOCK * items.as_chunks::<BLOCK>().0.iter().map(|block| count(&block[BLOCK - 1])).sum::<usize>();
    start + items[start..].iter().take(BLOCK - 1).map(count).sum::<usize>()
}

/// Returns the position of the child that would contain `key`.
fn child_of<V>(children: &[(NodeKey, Arc<Node<V>>)], key: &SearchKey<'_>) -> usize {
    count_leading(&children[1..], |first| first.compare(key).is_le())
}

/// Like [`find`], but tries a position first.
fn find_at<V>(entries: &[(NodeKey, V)], key: &SearchKey<'_>, at: usize) -> Result<usize, usize> {
    let order = |at: usize| entries.get(at).map(|(other, _)| other.compare(key));
    match order(at) {
        Some(Ordering::Equal) => Ok(at),
        Some(Ordering::Greater) | None if at == 0 || order(at - 1) == Some(Ordering::Less) => Err(at),
        _ => find(entries, key),
    }
}

/// Like [`child_of`], but tries a position first.
fn child_at<V>(children: &[(NodeKey, Arc<Node<V>>)], key: &SearchKey<'_>, at: usize) -> usize {
    let has_begun = |at: usize| at == 0 || children.get(at).is_some_and(|(first, _)| first.compare(key).is_le());
    if has_begun(at) && !has_begun(at + 1) { at } else { child_of(children, key) }
}

fn floor<'a, V>(node: &'a Node<V>, key: &SearchKey<'_>) -> Option<&'a (NodeKey, V)> {
    match node {
        Node::Leaf(entries) => entries[..find(entries, key).map_or_else(|at| at, |at| at + 1)].last(),
        // If all keys of that child are greater, the answer is in the previous child.
        Node::Inner(children) => {
            children[..=child_of(children, key)].iter().rev().find_map(|(_, child)| floor(child, key))
        }
    }
}

fn insert<V: Clone>(
    node: &mut Arc<Node<V>>,
    key: &Key,
    sought: &SearchKey<'_>,
    path: Path,
    value: impl FnOnce(Option<&V>) -> V,
) -> Inserted<V> {
    let (expected, below) = path.split();
    match Arc::make_mut(node) {
        Node::Leaf(entries) => {
            let at = match find_at(entries, sought, expected) {
                Ok(at) => {
                    let value = value(Some(&entries[at].1));
                    return (Some(std::mem::replace(&mut entries[at].1, value)), None);
                }
                Err(at) => at,
            };
            if entries.len() >= MAX_ENTRIES / 2 {
                // Doubling its capacity just before it is split would leave half of a full leaf unused.
                entries.reserve_exact(MAX_ENTRIES + 1 - entries.len());
            }
            entries.insert(at, (key.into(), value(None)));
            debug_assert!(is_in_order_at(entries, at) && is_in_order_at(entries, at + 1), "keys ascend in a leaf");

            // Split so that ascending insertions produce full leaves.
            let half = if at + 1 == entries.len() { at } else { entries.len() / 2 };
            (None, split(entries, half).map(|(first, right)| (first, Arc::new(Node::Leaf(right)))))
        }
        Node::Inner(children) => {
            let at = child_at(children, sought, expected);
            let (before, new) = insert(&mut children[at].1, key, sought, below, value);
            let Some(new) = new else { return (before, None) };
            children.insert(at + 1, new);
            let half = children.len() / 2;
            (before, split(children, half).map(|(first, right)| (first, Arc::new(Node::Inner(right)))))
        }
    }
}

/// Whether the key at a position is greater than the one before it, if both exist.
fn is_in_order_at<V>(entries: &[(NodeKey, V)], at: usize) -> bool {
    at == 0 || at >= entries.len() || *entries[at - 1].0 < *entries[at].0
}

/// Splits an overfull node at `at`. Returns the moved items with the key of the first one.
fn split<T>(items: &mut Vec<(NodeKey, T)>, at: usize) -> Option<(NodeKey, Vec<(NodeKey, T)>)> {
    (items.len() > MAX_ENTRIES).then(|| {
        let right = items.split_off(at);
        assert!([at, right.len()].iter().all(|len| (1..=MAX_ENTRIES).contains(len)), "both parts fit in a node");
        (right[0].0.clone(), right)
    })
}

fn remove<V: Clone>(node: &mut Arc<Node<V>>, key: &SearchKey<'_>) -> Option<V> {
    match Arc::make_mut(node) {
        Node::Leaf(entries) => find(entries, key).ok().map(|at| entries.remove(at).1),
        Node::Inner(children) => {
            let at = child_of(children, key);
            let removed = remove(&mut children[at].1, key);
            if children[at].1.len() < MIN_ENTRIES && children.len() > 1 {
                merge(children, at.max(1));
            }
            removed
        }
    }
}

/// Merges a child into its left sibling, or rebalances the two if one node cannot hold all items.
fn merge<V: Clone>(children: &mut Vec<(NodeKey, Arc<Node<V>>)>, at: usize) {
    let (first, right) = children.remove(at);
    let left = Arc::make_mut(&mut children[at - 1].1);
    let new = match (left, Arc::unwrap_or_clone(right)) {
        (Node::Leaf(left), Node::Leaf(right)) => {
            let seam = left.len();
            left.extend(right);
            debug_assert!(is_in_order_at(left, seam), "keys ascend from one leaf to the next");
            let half = left.len() / 2;
            split(left, half).map(|(first, right)| (first, Node::Leaf(right)))
        }
        (Node::Inner(left), Node::Inner(mut right)) => {
            // The key of a first child is arbitrary.
            right[0].0 = first;
            left.extend(right);
            let half = left.len() / 2;
            split(left, half).map(|(first, right)| (first, Node::Inner(right)))
        }
        _ => unreachable!("all leaves are on one level"),
    };

    children.splice(at..at, new.map(|(first, node)| (first, Arc::new(node))));
}

impl<V> Node<V> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(children) => children.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn key(number: u16) -> Key {
        Key::copy_from_slice(&number.to_be_bytes())
    }

    fn range(start: u16, end: Option<u16>) -> KeyRange {
        KeyRange { start: key(start), end: end.map(key) }
    }

    fn contents(map: &Map<u32>, range: &KeyRange, order: Order) -> Vec<(Key, u32)> {
        map.range(range, order).map(|(key, value)| (key.to_key(), *value)).collect()
    }

    /// Checks the shape of a subtree, and returns its height.
    fn checked_height(node: &Node<u32>) -> usize {
        assert!(node.len() <= MAX_ENTRIES);
        let Node::Inner(children) = node else { return 0 };
        assert!(children.len() >= 2 && children.iter().all(|(_, child)| child.len() > 0));
        let heights: Vec<_> = children.iter().map(|(_, child)| checked_height(child)).collect();
        assert!(heights.iter().all(|height| *height == heights[0]));
        heights[0] + 1
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20))]

        /// Inserts and removes long runs of adjacent keys, so that the tree gains and loses levels.
        #[test]
        fn it_matches_a_plain_map_and_clones_are_unaffected_by_writes(
            runs in prop::collection::vec((any::<bool>(), 0u16..3_000, 1u16..1_500, any::<bool>()), 1..12),
            ranges in prop::collection::vec((0u16..4_600, prop::option::of(0u16..4_600)), 8),
        ) {
            let mut map = Map::default();
            let mut model = BTreeMap::new();
            let mut clones = Vec::new();
            for (round, (is_removal, first, count, is_backwards)) in runs.into_iter().enumerate() {
                clones.push((map.clone(), model.clone()));
                let mut numbers: Vec<_> = (first..first + count).collect();
                if is_backwards {
                    numbers.reverse();
                }
                for number in numbers {
                    if is_removal {
                        prop_assert_eq!(map.remove(&key(number)), model.remove(&key(number)));
                    } else {
                        let value = round as u32;
                        // The path is right, outdated, or that of a neighbour.
                        let (searched, neighbour) = [(&map, 0), (&clones[round].0, 0), (&map, 1)][usize::from(number % 3)];
                        let (_, path) = searched.search(&key(number + neighbour));
                        prop_assert_eq!(map.update(&key(number), path, |_| value), model.insert(key(number), value));
                    }
                }
            }
            clones.push((map, model));
            for (map, model) in clones {
                checked_height(&map.root);
                prop_assert_eq!(map.len(), model.len());
                prop_assert!((0..4_600).all(|number| map.get(&key(number)) == model.get(&key(number))));
                for (start, end) in &ranges {
                    let floor = model.range(..=key(*start)).next_back().map(|(key, value)| (key.clone(), value));
                    prop_assert_eq!(map.floor(&key(*start)).map(|(key, value)| (key.to_key(), value)), floor);
                    let range = range(*start, *end);
                    let is_inside = |key: &Key| *key >= range.start && range.end.as_ref().is_none_or(|end| key < end);
                    let mut expected: Vec<_> =
                        model.iter().filter(|(key, _)| is_inside(key)).map(|(key, value)| (key.clone(), *value)).collect();
                    prop_assert_eq!(&contents(&map, &range, Order::Ascending), &expected);
                    expected.reverse();
                    prop_assert_eq!(contents(&map, &range, Order::Descending), expected);
                }
            }
        }
    }
}
