//! `topic list`: lists topics with their size and consumer groups.
#![expect(clippy::doc_markdown, reason = "these doc comments are help text, printed verbatim")]

use std::cmp::Reverse;

use chronik_admin::{RecordCounts, Snapshot, TopicSummary, summarize_topics, with_separators};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, dash};
use crate::session::Session;

/// List topics with their size and consumer groups.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik topic list --sort size\n  chronik topic list --all --format json"
)]
pub(crate) struct Arguments {
    /// Show only topics whose name contains this text.
    #[arg(value_name = "TEXT")]
    find: Option<String>,
    /// Include internal topics such as __consumer_offsets.
    #[arg(short, long)]
    all: bool,
    /// Omit internal topics, which is the default.
    #[arg(long, hide = true, conflicts_with = "all")]
    exclude_internal: bool,
    /// Sort by name, or by size or record count in descending order.
    #[arg(
        long,
        value_enum,
        default_value = "name",
        value_name = "name|size|records",
        hide_possible_values = true
    )]
    sort: Sort,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sort {
    Name,
    Size,
    Records,
}

#[derive(Serialize)]
struct TopicListOutput<'a> {
    topics: &'a [TopicSummary],
    missing: &'a [String],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| {
        let is_found = |name: &str| arguments.find.as_ref().is_none_or(|text| name.contains(text.as_str()));
        let mut snapshot = session.execute(Snapshot::take_uncounted)?;
        let mut topics = summarize(session, &mut snapshot, is_found)?;
        topics.retain(|topic| arguments.all || !topic.is_internal);
        match arguments.sort {
            Sort::Name => {}
            Sort::Size => topics.sort_by_key(|topic| Reverse(topic.size_bytes)),
            Sort::Records => topics.sort_by_key(|topic| Reverse(topic.record_count)),
        }
        let missing: Vec<_> =
            snapshot.assessment.stale_warning().into_iter().chain(snapshot.groups.missing).collect();
        print(session, &topics, &missing)
    })
}

/// Summarizes the selected topics, with their records counted.
pub(super) fn summarize(
    session: &mut Session,
    snapshot: &mut Snapshot,
    is_selected: impl Fn(&str) -> bool,
) -> Result<Vec<TopicSummary>, CliError> {
    // These commands show no lag.
    let groups = std::mem::take(&mut snapshot.groups);
    snapshot.count_records(&session.connect()?, &RecordCounts::default(), &is_selected, session.deadline());
    snapshot.groups = groups;
    let mut topics = summarize_topics(snapshot);
    topics.retain(|topic| is_selected(&topic.topic));
    Ok(topics)
}

fn print(session: &mut Session, topics: &[TopicSummary], missing: &[String]) -> Result<Exit, CliError> {
    if session.is_json() {
        session.output.json(&TopicListOutput { topics, missing })?;
        return Ok(Exit::Success);
    }
    let table = table(topics);
    if table.is_empty() {
        session.output.remark("no topics found; 'chronik topic list --all' includes internal topics")?;
    } else {
        session.output.table(&table)?;
    }
    for missing in missing {
        session.output.remark(missing)?;
    }
    Ok(Exit::Success)
}

/// Builds the table of topics.
pub(crate) fn table(topics: &[TopicSummary]) -> Table {
    let mut headers = vec!["TOPIC", ">PARTITIONS", ">REPLICAS", ">IN SYNC", ">RECORDS", ">SIZE", "GROUPS"];
    let has_mirrors = topics.iter().any(|topic| topic.mirror_of_link.is_some());
    headers.extend(has_mirrors.then_some("NOTE"));
    let mut table = Table::new(&headers);
    for topic in topics {
        let note = topic.mirror_of_link.as_ref().map(|link| format!("read-only mirror of link {link}"));
        let cells = [
            topic.topic.to_string(),
            topic.partition_count.to_string(),
            topic.replica_count.to_string(),
            in_sync(topic),
            records(topic),
            dash(topic.size_bytes.map(bytes)),
            if topic.groups.is_empty() { "-".to_owned() } else { topic.groups.join(", ") },
        ];
        table.row(cells.into_iter().chain(has_mirrors.then(|| dash(note))));
    }
    table
}

/// Summarizes the in-sync replicas of the partitions: `all`, `2 of 3` or `1 to 3 of 3`.
fn in_sync(topic: &TopicSummary) -> String {
    let (min, max, replicas) =
        (topic.in_sync_min, topic.in_sync_max.min(topic.replica_count), topic.replica_count);
    if topic.offline_count > 0 {
        format!("{} offline", topic.offline_count)
    } else if topic.behind_count == 0 {
        "all".to_owned()
    } else if replicas <= min {
        // Only a reassignment gives a partition more replicas than the replication factor.
        format!("{replicas} of {replicas}, {} moving", topic.behind_count)
    } else if min < max {
        format!("{min} to {max} of {replicas}")
    } else {
        format!("{min} of {replicas}")
    }
}

fn records(topic: &TopicSummary) -> String {
    let bound = if topic.is_record_count_bound && topic.record_count > Some(0) { "≤ " } else { "" };
    dash(topic.record_count.map(|count| format!("{bound}{}", with_separators(count))))
}
