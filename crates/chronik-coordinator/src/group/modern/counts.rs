//! An index of how many members have each key, such as a topic name.

use std::collections::BTreeMap;

/// The number of members that have each key. No count is zero.
#[derive(Clone, Debug)]
pub(crate) struct Counts<K>(pub(crate) BTreeMap<K, usize>);

impl<K> Default for Counts<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> Counts<K> {
    /// Adds or removes a member's keys.
    pub(crate) fn change<'a>(&mut self, is_added: bool, keys: impl IntoIterator<Item = &'a K>)
    where
        K: 'a,
    {
        for key in keys {
            match self.0.get_mut(key) {
                Some(count) if is_added => *count += 1,
                Some(count) if 1 < *count => *count -= 1,
                Some(_) => drop(self.0.remove(key)),
                None if is_added => drop(self.0.insert(key.clone(), 1)),
                None => {}
            }
        }
    }
}
