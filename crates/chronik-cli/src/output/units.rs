//! Formats sizes, optional values and id lists for tables.

use std::collections::BTreeMap;
use std::fmt::Display;

use chronik_types::TopicPartition;

/// Formats a size in decimal units: `440 kB`, `5.9 MB`.
#[expect(clippy::cast_precision_loss, reason = "three digits are shown")]
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["kB", "MB", "GB", "TB", "PB", "EB"];
    if count < 1000 {
        return format!("{count} B");
    }
    let mut size = count as f64 / 1000.0;
    let mut units = UNITS.iter();
    let mut unit = units.next();
    while size >= 999.5
        && let Some(larger) = units.next()
    {
        size /= 1000.0;
        unit = Some(larger);
    }
    let unit = unit.unwrap_or(&"");
    if size < 99.95 { format!("{size:.1} {unit}") } else { format!("{size:.0} {unit}") }
}

/// Formats the value, or `-` for `None`.
pub(crate) fn dash<T: Display>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats ids as `1,2,3`.
pub(crate) fn ids(ids: &[i32]) -> String {
    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Formats partitions as Kafka's tools do: `clicks:2;orders:0,1`, or `-` if there are none.
pub(crate) fn partitions(partitions: &[TopicPartition]) -> String {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for id in partitions {
        topics.entry(&id.topic).or_default().push(id.partition.0);
    }
    let topics = topics.into_iter().map(|(topic, mut indexes)| {
        indexes.sort_unstable();
        format!("{topic}:{}", ids(&indexes))
    });
    dash(topics.reduce(|all, topic| all + ";" + &topic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_sorted_and_grouped_by_topic() {
        let ids = [("orders", 10), ("clicks", 2), ("orders", 9)]
            .map(|(topic, index)| TopicPartition::new(topic, index));
        assert_eq!([partitions(&ids), partitions(&[])], ["clicks:2;orders:9,10", "-"]);
    }

    #[test]
    fn sizes_have_two_or_three_digits() {
        for (count, expected) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (1049, "1.0 kB"),
            (1050, "1.1 kB"),
            (99_949, "99.9 kB"),
            (440_000, "440 kB"),
            (999_499, "999 kB"),
            (999_500, "1.0 MB"),
            (5_900_000, "5.9 MB"),
            (u64::MAX, "18.4 EB"),
        ] {
            assert_eq!(bytes(count), expected, "{count}");
        }
    }
}
