//! A cache with a limit on its memory.

use std::borrow::Borrow;
use std::collections::BTreeMap;

/// It evicts entries at random, so its hits fall gradually once the keys in use exceed it, also if they come in a cycle.
pub(super) struct Cache<K, V> {
    positions: BTreeMap<K, usize>,
    /// Each has its size.
    entries: Vec<(K, V, usize)>,
    size_bytes: usize,
    size_bytes_max: usize,
    random: u32,
}

impl<K: Ord + Clone, V> Cache<K, V> {
    pub(super) const fn new(size_bytes_max: usize) -> Self {
        Self { positions: BTreeMap::new(), entries: Vec::new(), size_bytes: 0, size_bytes_max, random: 0 }
    }

    /// The value of a key. `create` returns a missing entry with its size, which alone may exceed the limit.
    pub(super) fn get<Q: Ord + ?Sized>(&mut self, key: &Q, create: impl FnOnce() -> (K, V, usize)) -> &mut V
    where
        K: Borrow<Q>,
    {
        let at = self.positions.get(key).copied().unwrap_or_else(|| self.insert(create()));
        &mut self.entries[at].1
    }

    fn insert(&mut self, entry: (K, V, usize)) -> usize {
        self.size_bytes += entry.2;
        while self.size_bytes_max < self.size_bytes && !self.entries.is_empty() {
            self.random = self.random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let at = (self.random >> 8) as usize % self.entries.len();
            let (key, _, size_bytes) = self.entries.swap_remove(at);
            self.size_bytes -= size_bytes;
            self.positions.remove(&key);
            self.positions.extend(self.entries.get(at).map(|moved| (moved.0.clone(), at)));
        }
        self.positions.insert(entry.0.clone(), self.entries.len());
        self.entries.push(entry);
        self.entries.len() - 1
    }
}
