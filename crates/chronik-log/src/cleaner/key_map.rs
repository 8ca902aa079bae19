//! A bounded hash table from each key to its latest offset (Kafka's offset map).
//!
//! As in Kafka, keys are stored as 16-byte hashes, so all entries have the same size. A hash collision would lose the
//! older of two records. The hash is therefore keyed (128-bit SipHash-1-3), and a producer cannot construct a collision
//! without the secret.
//!
//! The table grows in place with the number of distinct keys, so that few keys stay in the CPU's cache. It never exceeds
//! its memory limit or load factor. The first key that does not fit ends the range that a pass cleans.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

/// The hash that represents a key in the map.
pub(super) type KeyHash = [u64; 2];

/// The size of an entry: the hash and the offset, as in Kafka.
pub(super) const ENTRY_BYTES: usize = 24;
/// The number of keys to [prefetch](KeyMap::prefetch) together.
pub(super) const PREFETCH_KEYS: usize = 64;
const INITIAL_SLOTS: usize = 64;
/// The table doubles at this load while memory allows it. At 0.9, a new key probes six times as many slots.
const GROWTH_LOAD_FACTOR: f64 = 0.75;
/// Marks the offset of an entry that growth has yet to move.
const UNMOVED: u64 = 1 << 63;

/// The hash, and the offset plus one. Zero in place of the offset marks an empty slot.
type Slot = (KeyHash, u64);

/// The last offset of each key.
#[derive(Debug)]
pub(super) struct KeyMap {
    /// Has the capacity for `slots_max`, which uses no memory until it is written.
    slots: Vec<Slot>,
    slots_max: usize,
    len: usize,
    len_max: usize,
    secret: [u64; 2],
}

impl KeyMap {
    /// Creates a map for `len_max` keys, or for as many as fit into `bytes_max` at `load_factor` if that is fewer. It
    /// holds at least one key.
    pub(super) fn new(bytes_max: usize, load_factor: f64, len_max: u64, secret: [u64; 2]) -> Self {
        let slots_max = (bytes_max / ENTRY_BYTES).max(2);
        // At least one slot stays empty, so that every probe terminates.
        let len_max = usize::try_from(len_max).unwrap_or(usize::MAX);
        let len_max = len_max.min(portion(slots_max, load_factor).min(slots_max - 1)).max(1);
        let slots_max = slots_for(len_max, load_factor.min(GROWTH_LOAD_FACTOR)).clamp(len_max + 1, slots_max);
        let mut slots = Vec::with_capacity(slots_max);
        slots.resize(slots_max.min(INITIAL_SLOTS), Slot::default());
        Self { slots, slots_max, len: 0, len_max, secret }
    }

    /// The hash of a key.
    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        let mut hasher = SipHasher13::new_with_keys(self.secret[0], self.secret[1]);
        hasher.write(key);
        let hash = hasher.finish128();
        [hash.h1, hash.h2]
    }

    /// The memory that the map uses, in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        self.slots.len() * ENTRY_BYTES
    }

    /// Loads the slots of several keys into the CPU's cache. Nothing depends on these loads, so their cache misses
    /// overlap, unlike those of consecutive lookups.
    pub(super) fn prefetch(&self, hashes: impl Iterator<Item = KeyHash>) {
        let touch = |at: usize| self.slots.get(at).map_or(0, |(hash, stored)| hash[0] ^ stored);
        let homes = hashes.map(|hash| self.home(hash));
        std::hint::black_box(homes.fold(0, |sum, at| sum ^ touch(at) ^ touch(at + 2)));
    }

    /// Records the key's offset, unless a later one is known. Returns false if the key is new and the map is full.
    pub(super) fn put(&mut self, hash: KeyHash, offset: i64) -> bool {
        if self.slots.len() < self.slots_max && portion(self.slots.len(), GROWTH_LOAD_FACTOR) <= self.len {
            self.grow();
        }
        let stored = offset.max(0).saturating_add(1).unsigned_abs();
        let at = self.find(hash);
        match self.slots.get_mut(at) {
            Some((_, known)) if *known != 0 => *known = stored.max(*known),
            Some(empty) if self.len < self.len_max => {
                *empty = (hash, stored);
                self.len += 1;
            }
            Some(_) | None => return false,
        }
        true
    }

    /// The last offset of the key.
    pub(super) fn get(&self, hash: KeyHash) -> Option<i64> {
        let (_, stored) = self.slots.get(self.find(hash))?;
        i64::try_from(stored.checked_sub(1)?).ok()
    }

    /// Doubles the table without a second one. An entry may take the slot of an unmoved entry, which then moves next.
    /// So no moved entry lies beyond a slot that becomes empty later.
    fn grow(&mut self) {
        let count = self.slots.len();
        for (_, stored) in &mut self.slots {
            *stored |= if *stored == 0 { 0 } else { UNMOVED };
        }
        self.slots.resize((count * 2).min(self.slots_max), Slot::default());
        for from in (0..count).rev() {
            while let Some(&(hash, UNMOVED..)) = self.slots.get(from) {
                let to = self.find(hash);
                self.slots.swap(from, to);
                if let Some((_, stored)) = self.slots.get_mut(to) {
                    *stored &= !UNMOVED;
                }
            }
        }
    }

    /// The first slot to probe. Slots are in the order of the hashes, so growth accesses memory sequentially.
    fn home(&self, hash: KeyHash) -> usize {
        usize::try_from((u128::from(hash[0]) * self.slots.len() as u128) >> 64).unwrap_or(0)
    }

    /// The index of the key's slot, or of the empty or unmoved slot where it belongs.
    fn find(&self, hash: KeyHash) -> usize {
        let mut at = self.home(hash);
        while matches!(self.slots.get(at), Some((other, 1..UNMOVED)) if *other != hash) {
            at = if at + 1 == self.slots.len() { 0 } else { at + 1 };
        }
        at
    }
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is rounded down anyway"
)]
fn portion(count: usize, share: f64) -> usize {
    (count as f64 * share.clamp(0.0, 1.0)) as usize
}

/// The number of slots that `len` keys need at a load factor.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is rounded anyway"
)]
fn slots_for(len: usize, load_factor: f64) -> usize {
    (len as f64 / load_factor.clamp(0.01, 1.0)).ceil() as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(bytes_max: usize, len_max: u64) -> KeyMap {
        KeyMap::new(bytes_max, 0.9, len_max, [1, 2])
    }

    #[test]
    fn the_last_offset_of_each_key_is_kept() {
        let mut keys = map(24 * 1000, u64::MAX);
        assert_eq!(keys.len_max, 900);
        for offset in 0..2000_i64 {
            let hash = keys.hash(format!("key {}", offset % 900).as_bytes());
            assert!(keys.put(hash, offset));
        }
        assert_eq!(keys.len, 900);
        for key in 0..900_i64 {
            let hash = keys.hash(format!("key {key}").as_bytes());
            let last = (0..2000).rev().find(|offset| offset % 900 == key);
            assert_eq!(keys.get(hash), last);
        }
        assert_eq!(keys.get(keys.hash(b"other")), None);
    }

    #[test]
    fn growth_keeps_every_key_and_follows_their_number_up_to_the_limit() {
        for slots_max in (60..3_000).step_by(67) {
            let mut keys = KeyMap::new(slots_max * ENTRY_BYTES, 1.0, u64::MAX, [slots_max as u64, 2]);
            let entries: Vec<_> = (1..slots_max).map(|key| keys.hash(&key.to_be_bytes())).zip(0..).collect();
            for &(hash, offset) in &entries {
                assert!(keys.put(hash, offset));
                assert!(keys.slots.len() <= (3 * keys.len).max(INITIAL_SLOTS));
            }
            assert!(entries.iter().all(|&(hash, offset)| keys.get(hash) == Some(offset)));
            assert!(!keys.put(keys.hash(b"other"), 0));
            assert_eq!(keys.slots.capacity() * size_of::<Slot>(), slots_max * ENTRY_BYTES);
        }
    }

    #[test]
    fn an_earlier_offset_does_not_replace_a_later_one() {
        let mut keys = map(1000, 10);
        let hash = keys.hash(b"");
        assert!(keys.put(hash, 7) && keys.put(hash, 3));
        assert_eq!(keys.get(hash), Some(7));
        assert!(keys.put(hash, 0));
    }

    #[test]
    fn a_full_map_accepts_only_known_keys() {
        let mut keys = map(24 * 10, u64::MAX);
        let hashes: Vec<KeyHash> = (0..20_u8).map(|key| keys.hash(&[key])).collect();
        let taken: Vec<bool> = hashes.iter().map(|&hash| keys.put(hash, 5)).collect();
        assert_eq!(taken.iter().filter(|&&taken| taken).count(), keys.len_max);
        assert!(keys.put(hashes[0], 9));
        assert_eq!((keys.get(hashes[0]), keys.get(hashes[19])), (Some(9), None));
    }

    #[test]
    fn memory_is_bounded_by_the_limit_and_the_key_count() {
        assert!(map(1 << 20, u64::MAX).size_bytes() <= 1 << 20);
        assert!(map(1 << 30, 100).size_bytes() < 24 * 120);
        // Even the smallest map holds one key, so that a pass makes progress.
        assert!(map(0, 0).put([0, 0], 0));
        for bytes in 0..500 {
            for len in [1, 2, 7, 100] {
                let keys = map(bytes, len);
                assert!(keys.size_bytes() <= bytes.max(48), "{bytes} {len}");
            }
        }
    }

    #[test]
    fn a_different_secret_gives_a_different_hash() {
        let other = KeyMap::new(1000, 0.9, 10, [1, 3]);
        assert_ne!(map(1000, 10).hash(b"key"), other.hash(b"key"));
    }
}
