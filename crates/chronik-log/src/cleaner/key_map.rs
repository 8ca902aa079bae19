//! A fixed-size hash table from each key to its latest offset (Kafka's offset map).
//!
//! As in Kafka, keys are stored as 16-byte hashes, so all entries have the same size. A hash collision would lose the
//! older of two records. The hash is therefore keyed (128-bit SipHash-1-3), and a producer cannot construct a collision
//! without the secret.
//!
//! The table never grows or exceeds its load factor. The first key that does not fit ends the range that a pass cleans.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

/// The hash that represents a key in the map.
pub(super) type KeyHash = [u64; 2];

/// The size of an entry: the hash and the offset, as in Kafka.
pub(super) const ENTRY_BYTES: usize = 24;
const WORDS: usize = ENTRY_BYTES / 8;

/// The last offset of each key.
#[derive(Debug)]
pub(super) struct KeyMap {
    /// Three words per slot: two for the hash, and the offset plus one. Zero in the third word marks an empty slot.
    words: Vec<u64>,
    slot_count: usize,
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
        let slot_count = slots_for(len_max, load_factor).clamp(len_max + 1, slots_max.max(len_max + 1));
        Self { words: vec![0; slot_count * WORDS], slot_count, len: 0, len_max, secret }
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
        self.words.len() * 8
    }

    /// Records the key's offset, unless a later one is known. Returns false if the key is new and the map is full.
    pub(super) fn put(&mut self, hash: KeyHash, offset: i64) -> bool {
        let stored = u64::try_from(offset).unwrap_or(0).saturating_add(1);
        let at = self.find(hash);
        let is_full = self.len >= self.len_max;
        let Some(slot) = self.words.get_mut(at..at + WORDS) else { return false };
        match slot {
            [_, _, known] if *known != 0 => {
                *known = stored.max(*known);
                true
            }
            [h1, h2, empty] if !is_full => {
                (*h1, *h2, *empty) = (hash[0], hash[1], stored);
                self.len += 1;
                true
            }
            _ => false,
        }
    }

    /// The last offset of the key.
    pub(super) fn get(&self, hash: KeyHash) -> Option<i64> {
        let stored = *self.words.get(self.find(hash) + WORDS - 1)?;
        i64::try_from(stored.checked_sub(1)?).ok()
    }

    /// The index in `words` of the key's slot, or of the empty slot where it belongs.
    fn find(&self, hash: KeyHash) -> usize {
        let slots = self.slot_count as u64;
        let mut slot = usize::try_from(hash[0] % slots).unwrap_or(0);
        loop {
            let at = slot * WORDS;
            match self.words.get(at..at + WORDS) {
                Some([h1, h2, stored]) if *stored != 0 && [*h1, *h2] != hash => {
                    slot = if slot + 1 == self.slot_count { 0 } else { slot + 1 };
                }
                _ => return at,
            }
        }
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
