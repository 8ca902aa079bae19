//! Maps a group id or transactional id to a partition of its internal topic.

/// The partition whose leader coordinates `key`, such as a group id; `FindCoordinator` returns that leader. The hash is
/// Java's `String.hashCode`, as in Kafka, so that a topic written by Kafka can be taken over. Returns `None` if
/// `partition_count` is not positive.
pub fn partition_for(key: &str, partition_count: i32) -> Option<i32> {
    if partition_count <= 0 {
        return None;
    }
    // Kafka's `Utils.abs` maps `i32::MIN` to 0.
    java_hash(key).checked_abs().unwrap_or(0).checked_rem(partition_count)
}

/// Java's `String.hashCode`: over UTF-16 units, wrapping.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_javas_string_hash_code() {
        // Printed by `"…".hashCode()` of a JVM.
        for (text, hash) in [
            ("", 0),
            ("a", 97),
            ("my-group", -1_906_497_762),
            ("connect-cluster", 1_440_343_063),
            ("gruppe-äöü-日本", 164_993_212),
            ("😀", 1_772_899),
            ("polygenelubricants", i32::MIN),
        ] {
            assert_eq!(java_hash(text), hash, "{text}");
        }
    }

    #[test]
    fn minimum_hash_maps_to_partition_0() {
        assert_eq!(partition_for("polygenelubricants", 50), Some(0));
        assert_eq!(partition_for("a", 50), Some(47));
        assert_eq!(partition_for("a", 1), Some(0));
        assert_eq!(partition_for("a", 0), None);
        assert_eq!(partition_for("a", -3), None);
    }
}
