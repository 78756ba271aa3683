//! An ordered map by stream ID that is cloned in constant time: a B-tree whose nodes are copied on write.
//!
//! Invariants
//! - No node but the root is empty.
//! - All IDs below a child are at least its separator and less than the next one's. The first separator is unused.
//!
//! Absent on purpose: merging of sparse nodes. They shrink their allocation and are removed when empty.

use ecow::EcoVec;
use l1::allocated_size;

use super::StreamId;

/// Maximum entries per node. One less than a power of two, so that a node with its header fills a size class.
const NODE_ENTRIES: usize = 31;
/// The size of the reference count and capacity that `EcoVec` stores at the start of its allocation.
const HEADER_BYTES: usize = 16;

type Entries<T> = EcoVec<(StreamId, T)>;

/// A copy-on-write B-tree keyed by stream ID.
#[derive(Clone, Debug)]
pub(in crate::values) struct IdMap<V> {
    root: Node<V>,
    len: usize,
    held_bytes: usize,
}

#[derive(Clone, Debug)]
enum Node<V> {
    Leaf(Entries<V>),
    Inner(Entries<Node<V>>),
}

impl<V> Default for IdMap<V> {
    fn default() -> IdMap<V> {
        IdMap { root: Node::Leaf(EcoVec::new()), len: 0, held_bytes: 0 }
    }
}

impl<V: Clone> IdMap<V> {
    pub fn len(&self) -> usize {
        self.len
    }

    /// The bytes allocated for the nodes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub fn get(&self, id: StreamId) -> Option<&V> {
        self.root.at_or_after(id).first().filter(|(found, _)| *found == id).map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, id: StreamId) -> Option<&mut V> {
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Leaf(entries) => {
                    let at = search(entries, id).ok()?;
                    return Some(&mut unshared(entries, &mut self.held_bytes)[at].1);
                }
                Node::Inner(children) => {
                    let at = child_of(children, id);
                    node = &mut unshared(children, &mut self.held_bytes)[at].1;
                }
            }
        }
    }

    /// The entries from `from` on, ascending.
    pub fn ascending(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &V)> {
        let mut leaf = self.root.at_or_after(from).iter();
        let mut last: Option<StreamId> = None;
        std::iter::from_fn(move || {
            if leaf.len() == 0 {
                leaf = self.root.at_or_after(last?.next()?).iter();
            }
            let (id, value) = leaf.next()?;
            item::work::count(item::work::ELEMENT);
            last = Some(*id);
            Some((*id, value))
        })
    }

    /// The entries from `from` on, descending.
    pub fn descending(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &V)> {
        let mut leaf = self.root.at_or_before(from).iter();
        let mut last: Option<StreamId> = None;
        std::iter::from_fn(move || {
            if leaf.len() == 0 {
                leaf = self.root.at_or_before(last?.previous()?).iter();
            }
            let (id, value) = leaf.next_back()?;
            item::work::count(item::work::ELEMENT);
            last = Some(*id);
            Some((*id, value))
        })
    }

    /// The number of entries up to and including `last`. It takes one step per leaf.
    pub fn count_up_to(&self, last: StreamId) -> usize {
        self.root.count_up_to(last)
    }

    /// Moves all nodes to new allocations of the same size.
    pub fn reallocate(&mut self) {
        self.root = self.root.copied();
    }

    /// Frees the first leaf of a map that is no longer used. Returns false if there is none.
    pub fn free_some(&mut self) -> bool {
        let count = self.root.remove_first_leaf(&mut self.held_bytes);
        self.len -= count;
        count > 0
    }

    /// Adds an entry, and returns the value that it replaces.
    pub fn insert(&mut self, id: StreamId, value: V) -> Option<V> {
        let mut old = None;
        if let Some(right) = self.root.insert((id, value), true, &mut old, &mut self.held_bytes) {
            let left = std::mem::replace(&mut self.root, Node::Leaf(EcoVec::new()));
            let children = EcoVec::from([(StreamId::MIN, left), right]);
            self.held_bytes += node_bytes(&children);
            self.root = Node::Inner(children);
        }
        self.len += usize::from(old.is_none());
        old
    }

    pub fn remove(&mut self, id: StreamId) -> Option<V> {
        let old = self.root.remove(id, &mut self.held_bytes)?;
        self.len -= 1;
        while let Node::Inner(children) = &mut self.root
            && children.len() <= 1
        {
            self.held_bytes -= node_bytes(children);
            self.root = children.pop().map_or(Node::Leaf(EcoVec::new()), |(_, child)| child);
        }
        Some(old)
    }
}

impl<V: Clone> Node<V> {
    fn is_empty(&self) -> bool {
        match self {
            Node::Leaf(entries) => entries.is_empty(),
            Node::Inner(children) => children.is_empty(),
        }
    }

    /// The rest of the leaf that has the first entry at or after `id`; empty if there is no such entry.
    fn at_or_after(&self, id: StreamId) -> &[(StreamId, V)] {
        match self {
            Node::Leaf(entries) => &entries[entries.partition_point(|(other, _)| *other < id)..],
            Node::Inner(children) => {
                let mut found = children[child_of(children, id)..].iter().map(|(_, child)| child.at_or_after(id));
                found.find(|entries| !entries.is_empty()).unwrap_or_default()
            }
        }
    }

    /// The start of the leaf that has the last entry at or before `id`; empty if there is no such entry.
    fn at_or_before(&self, id: StreamId) -> &[(StreamId, V)] {
        match self {
            Node::Leaf(entries) => &entries[..entries.partition_point(|(other, _)| *other <= id)],
            Node::Inner(children) => {
                let found = children[..=child_of(children, id)].iter().map(|(_, child)| child.at_or_before(id));
                found.rev().find(|entries| !entries.is_empty()).unwrap_or_default()
            }
        }
    }

    fn count_up_to(&self, last: StreamId) -> usize {
        match self {
            Node::Leaf(entries) => entries.partition_point(|(id, _)| *id <= last),
            Node::Inner(children) => {
                let at = child_of(children, last);
                children[..at].iter().map(|(_, child)| child.count()).sum::<usize>() + children[at].1.count_up_to(last)
            }
        }
    }

    fn copied(&self) -> Node<V> {
        fn copy<T: Clone>(entries: &Entries<T>, copy_one: fn(&T) -> T) -> Entries<T> {
            let mut copy = EcoVec::with_capacity(entries.capacity());
            entries.iter().for_each(|(id, value)| copy.push((*id, copy_one(value))));
            copy
        }
        match self {
            Node::Leaf(entries) => Node::Leaf(copy(entries, V::clone)),
            Node::Inner(children) => Node::Inner(copy(children, Node::copied)),
        }
    }

    fn count(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len(),
            Node::Inner(children) => children.iter().map(|(_, child)| child.count()).sum(),
        }
    }

    /// Returns the number of entries removed. A node that becomes empty gives up its allocation.
    fn remove_first_leaf(&mut self, held: &mut usize) -> usize {
        let count = match self {
            Node::Leaf(entries) => entries.len(),
            Node::Inner(children) => {
                let count = unshared(children, held)[0].1.remove_first_leaf(held);
                if children[0].1.is_empty() {
                    children.remove(0);
                }
                if !children.is_empty() {
                    return count;
                }
                count
            }
        };
        *held -= std::mem::replace(self, Node::Leaf(EcoVec::new())).own_bytes();
        count
    }

    /// Returns the new right sibling, with its separator, if this node had to be split. `is_last` says that no node of
    /// its level follows it.
    fn insert(
        &mut self,
        (id, value): (StreamId, V),
        is_last: bool,
        old: &mut Option<V>,
        held: &mut usize,
    ) -> Option<(StreamId, Node<V>)> {
        match self {
            Node::Leaf(entries) => match search(entries, id) {
                Ok(at) => {
                    *old = Some(std::mem::replace(&mut unshared(entries, held)[at].1, value));
                    None
                }
                Err(at) => insert_or_split(entries, at, (id, value), is_last, held)
                    .map(|right| (right[0].0, Node::Leaf(right))),
            },
            Node::Inner(children) => {
                let at = child_of(children, id);
                let is_child_last = is_last && at + 1 == children.len();
                let sibling = unshared(children, held)[at].1.insert((id, value), is_child_last, old, held)?;
                insert_or_split(children, at + 1, sibling, is_last, held).map(|right| (right[0].0, Node::Inner(right)))
            }
        }
    }

    fn remove(&mut self, id: StreamId, held: &mut usize) -> Option<V> {
        match self {
            Node::Leaf(entries) => search(entries, id).ok().map(|at| remove_at(entries, at, held)),
            Node::Inner(children) => {
                let at = child_of(children, id);
                let old = unshared(children, held)[at].1.remove(id, held)?;
                if children[at].1.is_empty() {
                    let empty = remove_at(children, at, held);
                    *held -= empty.own_bytes();
                }
                Some(old)
            }
        }
    }

    /// The size of this node's allocation, without its children.
    fn own_bytes(&self) -> usize {
        match self {
            Node::Leaf(entries) => node_bytes(entries),
            Node::Inner(children) => node_bytes(children),
        }
    }
}

fn node_bytes<T>(entries: &Entries<T>) -> usize {
    match entries.capacity() {
        0 => 0,
        capacity => allocated_size(HEADER_BYTES + capacity * size_of::<(StreamId, T)>()),
    }
}

/// Moves a node to a new allocation with room for at least `count` entries. `held` is the map's total of bytes.
fn reallocate<T: Clone>(entries: &mut Entries<T>, count: usize, held: &mut usize) {
    *held -= node_bytes(entries);
    let old = std::mem::replace(entries, EcoVec::with_capacity((count + 1).next_power_of_two().max(8) - 1));
    old.into_iter().for_each(|entry| entries.push(entry));
    *held += node_bytes(entries);
}

/// The entries for writing, copied first if a clone shares them.
fn unshared<'e, T: Clone>(entries: &'e mut Entries<T>, held: &mut usize) -> &'e mut [(StreamId, T)] {
    if !entries.is_unique() {
        reallocate(entries, entries.len(), held);
    }
    entries.make_mut()
}

fn search<T>(entries: &[(StreamId, T)], id: StreamId) -> Result<usize, usize> {
    entries.binary_search_by_key(&id, |(other, _)| *other)
}

fn child_of<T>(children: &[(StreamId, T)], id: StreamId) -> usize {
    children[1..].partition_point(|(separator, _)| *separator <= id)
}

fn insert_or_split<T: Clone>(
    entries: &mut Entries<T>,
    at: usize,
    entry: (StreamId, T),
    is_last: bool,
    held: &mut usize,
) -> Option<Entries<T>> {
    if entries.len() < NODE_ENTRIES {
        if entries.len() == entries.capacity() || !entries.is_unique() {
            reallocate(entries, entries.len() + 1, held);
        }
        entries.insert(at, entry);
        return None;
    }
    // IDs mostly arrive in order, so on an append keep this node full instead of splitting it in half.
    let kept = if is_last && at == NODE_ENTRIES { at } else { NODE_ENTRIES / 2 };
    let mut right = EcoVec::with_capacity(NODE_ENTRIES);
    *held += node_bytes(&right);
    unshared(entries, held);
    entries.drain(kept..).for_each(|entry| right.push(entry));
    match at.checked_sub(kept) {
        Some(at) => right.insert(at, entry),
        None => entries.insert(at, entry),
    }
    Some(right)
}

fn remove_at<T: Clone>(entries: &mut Entries<T>, at: usize, held: &mut usize) -> T {
    unshared(entries, held);
    let (_, value) = entries.remove(at);
    if entries.capacity() >= NODE_ENTRIES / 2 && entries.len() <= entries.capacity() / 4 {
        reallocate(entries, entries.len(), held);
    }
    value
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::random::Random;

    fn bytes_below(node: &Node<u64>) -> usize {
        let children = if let Node::Inner(children) = node { &children[..] } else { &[] };
        node.own_bytes() + children.iter().map(|(_, child)| bytes_below(child)).sum::<usize>()
    }

    fn check(map: &IdMap<u64>, model: &BTreeMap<StreamId, u64>, from: StreamId) {
        assert_eq!(map.held_bytes(), bytes_below(&map.root));
        assert_eq!((map.len(), map.get(from)), (model.len(), model.get(&from)));
        assert_eq!(map.count_up_to(from), model.range(..=from).count());
        let mut freed = map.clone();
        if from.ms.is_multiple_of(2) {
            freed.reallocate();
        }
        while freed.free_some() {}
        assert_eq!((freed.len(), freed.held_bytes()), (0, 0));
        assert!(map.ascending(from).eq(model.range(from..).map(|(id, value)| (*id, value))));
        assert!(map.descending(from).eq(model.range(..=from).rev().map(|(id, value)| (*id, value))));
    }

    #[test]
    fn descending_ids_after_a_full_leaf_share_leaves() {
        let mut map = IdMap::default();
        (0..NODE_ENTRIES as u64).chain((100..5000).rev()).for_each(|ms| _ = map.insert(StreamId { ms, seq: 0 }, ()));
        assert!(map.held_bytes() < 40 * map.len(), "{}", map.held_bytes());
    }

    #[test]
    fn the_map_acts_like_a_btree_map_and_clones_never_change() {
        let (mut random, mut clones) = (Random::new(1), Vec::new());
        let (mut map, mut model) = (IdMap::default(), BTreeMap::new());
        for step in 0..120_000 {
            // In turns: ascending inserts, random inserts, mostly removals, removals from the front.
            let (phase, any) = (step / 5000 % 4, StreamId { ms: random.below(6000), seq: 0 });
            let id = match phase {
                0 => StreamId { ms: step % 5000, seq: 0 },
                3 => model.keys().next().copied().unwrap_or(any),
                _ => any,
            };
            if phase < 2 || phase == 2 && step % 8 == 0 {
                assert_eq!(map.insert(id, step), model.insert(id, step));
            } else {
                assert_eq!(map.remove(id), model.remove(&id));
            }
            map.get_mut(any).into_iter().chain(model.get_mut(&any)).for_each(|value| *value += 1);
            if step % 499 == 0 {
                check(&map, &model, any);
                clones.push((map.clone(), model.clone()));
            }
        }
        clones.iter().for_each(|(map, model)| check(map, model, StreamId::MIN));
    }
}
