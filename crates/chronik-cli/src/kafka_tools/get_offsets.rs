//! `kafka-get-offsets`: prints one offset of each selected partition.

use std::ops::Range;

use chronik_admin::{Layout, OffsetSpec, missing_offset_error, offsets_at};
use chronik_types::TopicPartition;

use super::Call;
use super::connect::Cluster;
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::topic_filter::TopicFilter;

const FLAGS: &str = "bootstrap-server|broker-list= command-config= topic= partitions= topic-partitions= time= \
                     exclude-internal-topics";
/// The names of the special timestamps.
const TIMES: [(&str, i64); 6] = [
    ("latest", -1),
    ("earliest", -2),
    ("max-timestamp", -3),
    ("earliest-local", -4),
    ("latest-tiered", -5),
    ("earliest-pending-upload", -6),
];

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let time = flags.one("time")?.unwrap_or("latest");
    let named = TIMES.iter().find(|(name, _)| *name == time).map(|(_, timestamp)| *timestamp);
    let Some(timestamp) = named.or(time.parse().ok()) else {
        return fail(format!(
            "invalid --time '{time}'; expected milliseconds, or {}",
            TIMES.map(|it| it.0).join(", ")
        ));
    };
    let rules = rules(&flags)?;
    let cluster = Cluster::connect(call, &flags)?;
    let (client, deadline) = (&cluster.client, cluster.deadline());
    let mut layout = Layout::fetch_all(client, deadline)?;
    if flags.has("exclude-internal-topics") {
        layout.topics.retain(|_, topic| !topic.is_internal);
    }
    let mut ids: Vec<TopicPartition> = Vec::new();
    for id in layout.ids() {
        for (topics, indexes) in &rules {
            if indexes.contains(&id.partition.0) && topics.matches(&id.topic)? {
                ids.push(id);
                break;
            }
        }
    }
    if ids.is_empty() {
        return fail("Could not match any topic-partitions with the specified filters");
    }
    ids.sort_by_cached_key(ToString::to_string);
    let offsets = offsets_at(client, &layout, ids.iter().cloned(), OffsetSpec::Raw(timestamp), deadline)?;
    for id in &ids {
        if let Some(found) = offsets.get(id).filter(|found| found.offset >= 0) {
            call.out.line(&format!("{}:{}:{}", id.topic, id.partition.0, found.offset));
        }
    }
    let missing = ids.iter().find(|id| !offsets.contains_key(*id));
    missing.map_or(Ok(()), |id| Err(missing_offset_error(client, &layout, id, deadline).into()))
}

/// Returns the selected topics, each pattern with its partitions.
fn rules(flags: &Flags) -> Result<Vec<(TopicFilter, Range<i32>)>, ToolError> {
    let texts: Vec<(&str, &str)> = if let Some(list) = flags.one("topic-partitions")? {
        flags.reject_with("topic-partitions", &["topic", "partitions"])?;
        list.split(',').map(|rule| rule.split_once(':').unwrap_or((rule, ""))).collect()
    } else {
        let topic = flags.one("topic")?.unwrap_or_default();
        flags.one("partitions")?.unwrap_or_default().split(',').map(|index| (topic, index)).collect()
    };
    let parse = |(topic, indexes): (&str, &str)| {
        let rule =
            TopicFilter::include_list(if topic.is_empty() { ".*" } else { topic }).ok().zip(range(indexes));
        rule.map_or_else(|| fail(format!("Invalid rule specification: {topic}:{indexes}")), Ok)
    };
    texts.into_iter().map(parse).collect()
}

/// Parses one partition, or a range that excludes its end and may lack either bound.
fn range(text: &str) -> Option<Range<i32>> {
    let bound = |text: &str, default: i32| if text.is_empty() { Some(default) } else { text.parse().ok() };
    match text.split_once('-') {
        Some((start, end)) => Some(bound(start, 0)?..bound(end, i32::MAX)?),
        None => Some(bound(text, 0)?..bound(text, i32::MAX)?.saturating_add(1)),
    }
}
