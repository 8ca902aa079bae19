//! Limits on the number of series, and counts of omitted ones.

use std::collections::BTreeMap;
use std::fmt;

use super::exposition::Exposition;

/// Limits for one scrape. The names that sort last are omitted, so that every scrape has the same series; among groups,
/// those that were unused for longest. `chronik_metrics_omitted` counts them.
#[derive(Clone, Debug)]
pub struct SeriesLimits {
    /// Topics with series of their own: 9 series each.
    pub topics_max: usize,
    /// The maximum number of partitions with their own series. Each has 16, for about 7 MB of text in total.
    pub partitions_max: usize,
    /// Groups with series of their own.
    pub groups_max: usize,
    /// Partitions of groups with series of their own, all groups together.
    pub group_partitions_max: usize,
    /// The maximum length of a reported group id, in bytes. Kafka's tools and consoles stay well below it.
    pub label_bytes_max: usize,
}

impl Default for SeriesLimits {
    fn default() -> Self {
        Self {
            topics_max: 1_000,
            partitions_max: 5_000,
            groups_max: 1_000,
            group_partitions_max: 10_000,
            label_bytes_max: 256,
        }
    }
}

/// The numbers of omitted objects, by kind.
#[derive(Debug, Default)]
pub(super) struct Omitted(BTreeMap<&'static str, u64>);

impl Omitted {
    /// Adds `count` omitted objects of a kind.
    pub(super) fn add(&mut self, kind: &'static str, count: usize) {
        *self.0.entry(kind).or_default() += count as u64;
    }

    pub(super) fn collect(&self, into: &mut Exposition<'_>) -> fmt::Result {
        into.gauges(
            "chronik_metrics_omitted",
            "Objects left out of this scrape because of the series limits.",
            |sample| {
                for (kind, count) in &self.0 {
                    sample(&[("kind", kind)], *count)?;
                }
                Ok(())
            },
        )
    }
}
