//! Compares the spellings of cluster ids.

/// Whether two ids name the same cluster. An imported cluster may have another spelling than its settings:
///
/// - Kafka 3.3 to 3.6 store the canonical base64 of an id's 16 bytes, without padding.
/// - 0.4.0 has kept the backslashes that escape characters in `meta.properties`.
pub fn is_same_cluster_id(one: &str, other: &str) -> bool {
    let unescaped = |id: &str| {
        ["=", ":", "#", "!"].into_iter().fold(id.to_owned(), |id, it| id.replace(&format!("\\{it}"), it))
    };
    let (one, other) = (unescaped(one), unescaped(other));
    // One must be the canonical form, so that names of 22 characters that end in 1 and 2 still differ.
    one == other || canonical(&one).as_ref() == Some(&other) || canonical(&other).as_ref() == Some(&one)
}

/// The canonical form of an id that is the base64 of 16 bytes.
fn canonical(id: &str) -> Option<String> {
    let (first, last) = id.strip_suffix("==").unwrap_or(id).split_at_checked(21)?;
    // The last of the 22 digits carries only its two highest bits.
    let last = match last.as_bytes() {
        [b'A'..=b'P'] => 'A',
        [b'Q'..=b'Z' | b'a'..=b'f'] => 'Q',
        [b'g'..=b'v'] => 'g',
        [b'w'..=b'z' | b'0'..=b'9' | b'-' | b'_'] => 'w',
        _ => return None,
    };
    first
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
        .then(|| format!("{first}{last}"))
}

#[cfg(test)]
mod tests {
    use super::is_same_cluster_id;

    #[test]
    fn ids_match_if_they_have_the_same_bytes() {
        for (one, other, is_same) in [
            ("MkU3OEVBNTcwNTJENDM2Qk", "MkU3OEVBNTcwNTJENDM2Qg", true),
            ("MkU3OEVBNTcwNTJENDM2Qk", "MkU3OEVBNTcwNTJENDM2Qw", false),
            ("bm90IGEgcmVhbCBjbHVzdA==", "bm90IGEgcmVhbCBjbHVzdA", true),
            ("bm90IGEgcmVhbCBjbHVzdA==", r"bm90IGEgcmVhbCBjbHVzdA\=\=", true),
            ("shop:eu#1", r"shop\:eu\#1", true),
            ("shop==", "shop", false),
            ("cluster-a", "cluster-b", false),
            ("the cluster of a shop1", "the cluster of a shopw", false),
            ("the-cluster-of-shop-01", "the-cluster-of-shop-02", false),
        ] {
            assert_eq!(is_same_cluster_id(one, other), is_same, "{one} {other}");
        }
    }
}
