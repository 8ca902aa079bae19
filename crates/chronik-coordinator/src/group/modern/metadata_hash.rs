//! The hash of a group's subscribed topics. A different hash raises the group epoch.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_types::TopicId;
use twox_hash::XxHash3_64;

/// The first byte of each topic's input.
const HASH_VERSION: u8 = 0;

/// Hashes the id and partition count of each topic name. Returns 0 without topics.
///
/// The result equals Kafka's if no broker has a rack. Racks are left out because no assignor uses them.
pub(crate) fn metadata_hash(topics: &BTreeMap<Arc<str>, (TopicId, i32)>) -> i64 {
    if topics.is_empty() {
        return 0;
    }
    let mut input = Vec::with_capacity(topics.len() * size_of::<u64>());
    for (name, &(id, partition_count)) in topics {
        input.extend(topic_hash(name, id, partition_count).to_le_bytes());
    }
    XxHash3_64::oneshot(&input).cast_signed()
}

/// Uses the encoding of hash4j: numbers are little-endian, and a string is UTF-16 followed by its length.
fn topic_hash(name: &str, id: TopicId, partition_count: i32) -> u64 {
    let mut input = vec![HASH_VERSION];
    for half in id.to_bytes().chunks(size_of::<u64>()) {
        input.extend(half.iter().rev());
    }
    let mut length = 0_u32;
    for unit in name.encode_utf16() {
        input.extend(unit.to_le_bytes());
        length += 1;
    }
    input.extend(length.to_le_bytes());
    input.extend(partition_count.to_le_bytes());
    input.extend((0..partition_count).flat_map(i32::to_le_bytes));
    XxHash3_64::oneshot(&input)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: u128 = 0x0123_4567_89ab_cdef_fedc_ba98_7654_3210;

    fn hash<Name: Into<Arc<str>>>(topics: impl IntoIterator<Item = (Name, u128, i32)>) -> i64 {
        metadata_hash(
            &topics.into_iter().map(|(name, id, count)| (name.into(), (TopicId(id), count))).collect(),
        )
    }

    #[test]
    fn the_hash_of_no_topics_is_zero() {
        assert_eq!(metadata_hash(&BTreeMap::new()), 0);
    }

    /// The values come from the jars of Kafka 4.3.1. A `MetadataDelta` replayed one broker without a rack, the topics
    /// and their partitions. `Utils.computeTopicHash` hashed each topic of the resulting
    /// `KRaftCoordinatorMetadataImage`, and `Utils.computeGroupHash` combined them.
    #[test]
    fn hashes_equal_kafkas() {
        assert_eq!(hash([("orders", ID, 1)]), -6_770_912_035_738_735_559);
        assert_eq!(hash([("orders", ID, 3)]), 6_309_767_880_947_472_006);
        assert_eq!(hash([("orders", 7, 3)]), 7_886_777_883_867_497_908);
        assert_eq!(hash([("x".repeat(249), ID, 1_000)]), 2_588_081_331_213_298_175);
        assert_eq!(hash([("b", 7, 2), ("a", 8, 30), ("C", ID, 12)]), 6_250_545_655_715_238_572);
        let many = (1..=200_u8).map(|n| (format!("topic-{n}"), 100 + u128::from(n), i32::from(n)));
        assert_eq!(hash(many), 3_299_147_429_362_221_057);
    }
}
