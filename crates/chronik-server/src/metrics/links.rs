//! Link metrics. Every node counts the topics in each state, and a partition's leader reports the rest. A cluster without
//! links has none of them.

use std::collections::BTreeMap;
use std::fmt;

use chronik_metadata::{MetadataLog as _, MirrorState};

use super::NodeSources;
use super::exposition::Exposition;
use super::rows::{Omitted, SeriesLimits};

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let image = node.metadata.image();
    if image.links().next().is_none() {
        return Ok(());
    }
    into.gauges("chronik_link_topics", "Topics of a link in each state.", |sample| {
        image.links().try_for_each(|link| {
            let mut counts = BTreeMap::from(MirrorState::ALL.map(|state| (state, 0_u64)));
            for mirror in
                image.mirrors_of(&link.name).filter(|it| image.topic_by_id(it.topic_id.get()).is_some())
            {
                *counts.entry(mirror.state()).or_default() += 1;
            }
            counts.iter().try_for_each(|(state, count)| {
                sample(&[("link", &link.name), ("state", state.name())], *count)
            })
        })
    })?;
    let links = node.broker.links.stats();
    let lags = || {
        links.iter().flat_map(|link| link.lag_records.iter().map(|(topic, lag)| (&link.name, topic, *lag)))
    };
    omitted.add("link_topic", lags().count().saturating_sub(limits.topics_max));
    into.gauges(
        "chronik_link_lag_records",
        "Offsets of a topic that the source had at the last fetch and that are not committed here, in the partitions led \
         by this node.",
        |sample| {
            let mut rows = lags().take(limits.topics_max);
            rows.try_for_each(|(link, topic, lag)| sample(&[("link", link), ("topic", topic)], gauge_value(lag)))
        },
    )?;
    into.gauges(
        "chronik_link_total_lag_records",
        "The lag of all topics of a link, in the partitions led by this node.",
        |sample| {
            links.iter().try_for_each(|link| {
                let total = link.lag_records.iter().map(|(_, lag)| *lag).fold(0, u64::saturating_add);
                sample(&[("link", &link.name)], gauge_value(total))
            })
        },
    )?;
    into.gauges(
        "chronik_link_failing_partitions",
        "Partitions led by this node that a link cannot copy now.",
        |sample| links.iter().try_for_each(|link| sample(&[("link", &link.name)], link.problem_count)),
    )?;
    into.gauges(
        "chronik_link_failing_offset_copies",
        "Groups, or brokers of the source, whose offsets this node could not copy in its last attempt.",
        |sample| links.iter().try_for_each(|link| sample(&[("link", &link.name)], link.offset_failure_count)),
    )?;
    into.counters(
        "chronik_link_copied_bytes",
        "Bytes that this node has copied from the source of a link.",
        |sample| links.iter().try_for_each(|link| sample(&[("link", &link.name)], link.copied_bytes)),
    )
}

/// The encoder fails the whole scrape for a larger value, and the source chooses the offsets.
fn gauge_value(lag: u64) -> i64 {
    i64::try_from(lag).unwrap_or(i64::MAX)
}
