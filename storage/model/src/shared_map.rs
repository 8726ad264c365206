//! An ordered map whose clones share their nodes.
//!
//! It is a copy-on-write B+ tree. A clone takes constant time, and a change copies only the nodes on the path to its key. So a
//! new image of the cluster's metadata costs time in proportion to the change, not to the number of topics.
//!
//! Nodes are removed when they become empty and are never merged: the depth depends on the largest size that the map has had.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Index;
use std::slice;
use std::sync::Arc;

/// Entries or children of one node. A change copies this many keys on each level.
const NODE_LEN: usize = 32;

/// A copy-on-write map whose clones share unchanged parts.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    root: Arc<Node<K, V>>,
    len: usize,
}

/// A subtree with a lower bound of its keys. The bound of a branch's first child is not used.
type Child<K, V> = (K, Arc<Node<K, V>>);

#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Branch(Vec<Child<K, V>>),
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Sets the value of a key, and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let root = Arc::make_mut(&mut self.root);
        let previous = root.insert(key, value);
        if let Some(right) = root.split() {
            let left = (right.0.clone(), Arc::clone(&self.root));
            self.root = Arc::new(Node::Branch(vec![left, right]));
        }
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Removes a key, and returns its value. Nothing is copied if the key is absent.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let removed = Arc::make_mut(&mut self.root).remove(key);
        while let Node::Branch(children) = &*self.root
            && let [(_, child)] = &children[..]
        {
            self.root = Arc::clone(child);
        }
        self.len -= 1;
        removed
    }

    /// Returns a mutable reference to the value of a key.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(entries) => {
                    return search(entries, key).ok().map(|at| &mut entries[at].1);
                }
                Node::Branch(children) => {
                    let at = child_index(children, key);
                    node = &mut children[at].1;
                }
            }
        }
    }
}

impl<K: Ord, V> SharedMap<K, V> {
    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(entries) => return search(entries, key).ok().map(|at| &entries[at].1),
                Node::Branch(children) => node = &children[child_index(children, key)].1,
            }
        }
    }

    /// Whether the key is present.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// The entries whose keys are `first` or greater, in order.
    pub fn iter_from<'a, Q: Ord + ?Sized>(
        &'a self,
        first: &Q,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let (mut node, mut branches) = (&*self.root, Vec::new());
        loop {
            match node {
                Node::Leaf(entries) => {
                    let (Ok(at) | Err(at)) = search(entries, first);
                    let leaf = entries[at..].iter();
                    return Entries { branches, leaf };
                }
                Node::Branch(children) => {
                    let at = child_index(children, first);
                    branches.push(children[at + 1..].iter());
                    node = &children[at].1;
                }
            }
        }
    }

    /// The keys that `other` lacks or has with another value, in order. Nodes that the two maps share are skipped.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Vec<&K>
    where
        V: PartialEq,
    {
        let (mut keys, mut nodes) = (Vec::new(), vec![&self.root]);
        while let Some(node) = nodes.pop() {
            match &**node {
                _ if other.has_node(node) => {}
                Node::Leaf(entries) => {
                    let differs = |(key, value): &&(K, V)| other.get(key) != Some(value);
                    keys.extend(entries.iter().filter(differs).map(|(key, _)| key));
                }
                Node::Branch(children) => nodes.extend(children.iter().rev().map(|it| &it.1)),
            }
        }
        keys
    }

    fn has_node(&self, target: &Arc<Node<K, V>>) -> bool {
        let Some(key) = target.first_key() else {
            return false;
        };
        let mut node = &self.root;
        while !Arc::ptr_eq(node, target) {
            match &**node {
                Node::Leaf(_) => return false,
                Node::Branch(children) => node = &children[child_index(children, key)].1,
            }
        }
        true
    }
}

impl<K, V> SharedMap<K, V> {
    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&K, &V)> + Clone {
        let mut entries = Entries {
            branches: Vec::new(),
            leaf: [].iter(),
        };
        entries.enter(&self.root);
        (0..self.len).map(move |_| entries.next().expect("`len` counts the entries"))
    }

    /// All keys, in order.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// All values, in the order of their keys.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    /// The caller splits this node afterwards.
    fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self {
            Self::Leaf(entries) => match search(entries, &key) {
                Ok(at) => Some(std::mem::replace(&mut entries[at].1, value)),
                Err(at) => {
                    entries.insert(at, (key, value));
                    None
                }
            },
            Self::Branch(children) => {
                let at = child_index(children, &key);
                let child = Arc::make_mut(&mut children[at].1);
                let previous = child.insert(key, value);
                if let Some(right) = child.split() {
                    children.insert(at + 1, right);
                }
                previous
            }
        }
    }

    fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(entries) => search(entries, key).ok().map(|at| entries.remove(at).1),
            Self::Branch(children) => {
                let at = child_index(children, key);
                let removed = Arc::make_mut(&mut children[at].1).remove(key);
                if children[at].1.first_key().is_none() {
                    children.remove(at);
                }
                removed
            }
        }
    }

    /// Splits off the upper half of an overfull node.
    fn split(&mut self) -> Option<Child<K, V>> {
        let (bound, right) = match self {
            Self::Leaf(entries) => {
                let right = upper_half(entries)?;
                (right[0].0.clone(), Self::Leaf(right))
            }
            Self::Branch(children) => {
                let right = upper_half(children)?;
                (right[0].0.clone(), Self::Branch(right))
            }
        };
        Some((bound, Arc::new(right)))
    }
}

impl<K, V> Node<K, V> {
    fn first_key(&self) -> Option<&K> {
        match self {
            Self::Leaf(entries) => entries.first().map(|(key, _)| key),
            Self::Branch(children) => children.first()?.1.first_key(),
        }
    }
}

fn upper_half<T>(items: &mut Vec<T>) -> Option<Vec<T>> {
    (items.len() > NODE_LEN).then(|| {
        let right = items.split_off(NODE_LEN / 2);
        items.shrink_to_fit();
        right
    })
}

fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// Returns the index of the child that covers `key`.
fn child_index<K: Borrow<Q>, V, Q: Ord + ?Sized>(children: &[Child<K, V>], key: &Q) -> usize {
    children[1..].partition_point(|(bound, _)| bound.borrow() <= key)
}

/// An iterator that holds the remaining entries of each node on the current path.
struct Entries<'a, K, V> {
    branches: Vec<slice::Iter<'a, Child<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Entries<'a, K, V> {
    fn enter(&mut self, node: &'a Node<K, V>) {
        match node {
            Node::Leaf(entries) => self.leaf = entries.iter(),
            Node::Branch(children) => self.branches.push(children.iter()),
        }
    }
}

impl<'a, K, V> Iterator for Entries<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            match self.branches.last_mut()?.next() {
                Some((_, node)) => self.enter(node),
                None => drop(self.branches.pop()),
            }
        }
    }
}

impl<K, V> Clone for Entries<'_, K, V> {
    fn clone(&self) -> Self {
        Self {
            branches: self.branches.clone(),
            leaf: self.leaf.clone(),
        }
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self {
            root: Arc::new(Node::Leaf(Vec::new())),
            len: 0,
        }
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.difference(other).is_empty()
    }
}

impl<K: Ord, V: Eq> Eq for SharedMap<K, V> {}

impl<K: Ord + Borrow<Q>, V, Q: Ord + ?Sized> Index<&Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("an index is a key of the map")
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_map_matches_btree_map_and_clones_are_isolated() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
        // The share of insertions in each round: the map grows to three levels and becomes empty twice.
        for percent in [90, 70, 50, 10, 0, 0, 0, 0, 100, 30, 0, 0, 0, 0] {
            let (earlier, earlier_model) = (map.clone(), model.clone());
            for value in 0..12_000 {
                let key = random.u16(..4_000);
                match random.u8(..100) < percent {
                    true => assert_eq!(map.insert(key, value), model.insert(key, value)),
                    false => assert_eq!(map.remove(&key), model.remove(&key)),
                }
                let key = random.u16(..4_000);
                assert_eq!(map.get_mut(&key), model.get_mut(&key));
                assert!(map.iter_from(&key).take(3).eq(model.range(key..).take(3)));
            }
            assert!(map.iter().eq(&model) && earlier.iter().eq(&earlier_model));
            let differs = |key: &&u16| earlier_model.get(key) != model.get(key);
            let expected: Vec<_> = model.keys().filter(differs).collect();
            assert_eq!(map.difference(&earlier), expected);
        }
    }

    thread_local!(static TOUCHED: Cell<usize> = const { Cell::new(0) });

    /// A value that counts how often it is copied or compared.
    struct Counted;

    impl Clone for Counted {
        fn clone(&self) -> Self {
            TOUCHED.set(TOUCHED.get() + 1);
            Self
        }
    }

    impl PartialEq for Counted {
        fn eq(&self, _: &Self) -> bool {
            TOUCHED.set(TOUCHED.get() + 1);
            true
        }
    }

    #[test]
    fn a_change_of_a_clone_and_its_difference_touch_one_leaf() {
        let mut map = SharedMap::default();
        for key in 0..100_000 {
            map.insert(2 * key, Counted);
        }
        let earlier = map.clone();
        map.insert(1_001, Counted);
        assert_eq!(map.difference(&earlier), [&1_001]);
        assert!(TOUCHED.get() <= 2 * NODE_LEN, "{}", TOUCHED.get());
    }
}
