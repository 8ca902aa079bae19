//! Trees from iterators, without a sort for each.

use std::collections::{BTreeMap, BTreeSet};

/// A `BTreeMap` or a `BTreeSet` of these items.
pub trait Tree<Item>: Default + Extend<Item> {}

impl<K: Ord, V> Tree<(K, V)> for BTreeMap<K, V> {}
impl<T: Ord> Tree<T> for BTreeSet<T> {}

/// For iterators whose items go into a [`Tree`].
pub trait CollectTree: Iterator + Sized {
    /// Inserts the items one after the other; of two with the same key the later one's value stays.
    ///
    /// `collect` into a tree sorts the items first, and that sort is compiled anew for each iterator's type: 150 places
    /// that collect so add 0.6 MB to the binary (ADR 27).
    fn collect_tree<T: Tree<Self::Item>>(self) -> T {
        let mut tree = T::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trees_are_those_of_collect() {
        let pairs = [(3, 'a'), (1, 'b'), (3, 'c'), (2, 'd')];
        let map: BTreeMap<_, _> = pairs.into_iter().collect_tree();
        assert_eq!(map, BTreeMap::from([(1, 'b'), (2, 'd'), (3, 'c')]));
        let set: BTreeSet<_> = pairs.into_iter().map(|(key, _)| key).collect_tree();
        assert_eq!(set, BTreeSet::from([1, 2, 3]));
    }
}
