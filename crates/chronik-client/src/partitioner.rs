//! Maps keys to partitions as Kafka's Java producer does.

/// Computes the 32-bit murmur2 hash with Kafka's seed, matching `org.apache.kafka.common.utils.Utils`.
pub fn murmur2(bytes: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const M: u32 = 0x5bd1_e995;
    const R: u32 = 24;
    // Java uses an `int` length, and a key is never longer than that.
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let mut hash = SEED ^ length;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> R;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (index, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * index);
        }
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

/// Returns a key's partition, or `None` if `partition_count` is not positive.
pub fn partition_of_key(key: &[u8], partition_count: i32) -> Option<i32> {
    let count = u32::try_from(partition_count).ok().filter(|count| *count > 0)?;
    i32::try_from((murmur2(key) & 0x7fff_ffff) % count).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cases of Kafka's `UtilsTest.testMurmur2`.
    #[test]
    fn hash_matches_java() {
        let cases: [(&[u8], i32); 6] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            (b"abc", 479_470_107),
        ];
        for (key, expected) in cases {
            assert_eq!(murmur2(key).cast_signed(), expected, "{}", key.escape_ascii());
        }
    }

    #[test]
    fn partition_matches_java() {
        assert_eq!(partition_of_key(b"c-419", 6), Some(1));
        assert_eq!(partition_of_key(b"", 1), Some(0));
        assert_eq!(partition_of_key(b"a", 0), None);
        assert_eq!(partition_of_key(b"a", -1), None);
    }
}
