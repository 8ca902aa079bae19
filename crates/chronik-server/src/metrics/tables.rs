//! Metrics of Iceberg tables. A table's writer reports them, so a node that writes no table has none.

use std::fmt;

use chronik_broker::{TableState, TableStatus};

use super::NodeSources;
use super::exposition::Exposition;
use super::rows::{Omitted, SeriesLimits};

/// A family's name and help text, and a table's value if it is known.
type Family = (&'static str, &'static str, fn(&TableStatus) -> Option<u64>);

const GAUGES: [Family; 14] = [
    ("chronik_table_lag_records", "Checkpointed offsets that a table has not read.", |it| {
        Some(it.lag_offsets)
    }),
    ("chronik_table_lag_seconds", "How long the oldest unread offset has waited, at most.", |it| {
        Some(it.lag_ms / 1_000)
    }),
    ("chronik_table_overdue_seconds", "The part of the lag that exceeds the commit interval.", |it| {
        Some(it.lag_ms.saturating_sub(it.commit_interval_ms) / 1_000)
    }),
    ("chronik_table_rows", "Rows of a table.", |it| Some(it.summary.as_ref()?.row_count)),
    (
        "chronik_table_invalid_rows",
        "Rows written with a kafka_error since the table was created or rebuilt.",
        |it| Some(it.summary.as_ref()?.progress.invalid_count),
    ),
    ("chronik_table_gap_records", "Offsets that the topic deleted before the table read them.", |it| {
        Some(it.summary.as_ref()?.progress.skipped_count)
    }),
    (
        "chronik_table_missed_tombstones",
        "1 if an upsert table has lagged beyond delete.retention.ms.",
        |it| Some(it.summary.as_ref()?.progress.may_lack_tombstones.into()),
    ),
    ("chronik_table_warnings", "Warnings that chronik table describe shows for a table.", |it| {
        Some(it.summary.as_ref()?.warnings.len() as u64)
    }),
    ("chronik_table_files", "Data and delete files of the current snapshot.", |it| {
        Some(it.summary.as_ref()?.file_count)
    }),
    ("chronik_table_size_bytes", "The size of the current snapshot's files.", |it| {
        Some(it.summary.as_ref()?.size_bytes)
    }),
    ("chronik_table_snapshots", "Retained snapshots.", |it| Some(it.summary.as_ref()?.snapshot_count)),
    ("chronik_table_version", "The number of the newest metadata file.", |it| {
        Some(it.summary.as_ref()?.version)
    }),
    ("chronik_table_published_version", "The last version that the other catalog has confirmed.", |it| {
        it.published_version
    }),
    ("chronik_table_publish_failing", "1 if the last attempt to publish has failed.", |it| {
        Some(it.publish_error.is_some().into())
    }),
];

const COUNTERS: [Family; 3] = [
    ("chronik_table_commits", "Commits since this node became the writer.", |it| Some(it.commit_count)),
    ("chronik_table_failures", "Failed attempts to update a table.", |it| Some(it.failure_count)),
    ("chronik_table_publish_failures", "Failed attempts to publish a table.", |it| {
        Some(it.publish_failure_count)
    }),
];

fn is_healthy(table: &TableStatus) -> bool {
    table.state == TableState::Active
        && table.publish_error.is_none()
        && table.lag_ms / 2 <= table.commit_interval_ms
        && table.summary.as_ref().is_none_or(|it| {
            it.progress.skipped_count == 0 && !it.progress.may_lack_tombstones && it.warnings.is_empty()
        })
}

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let mut tables = node.broker.tables.statuses();
    // A deleted topic's name may be in use again.
    tables.retain(|it| TableState::LIVE.contains(&it.state));
    if tables.is_empty() {
        return Ok(());
    }
    into.gauges("chronik_tables", "Tables that this node writes, in each state.", |sample| {
        TableState::LIVE.into_iter().try_for_each(|state| {
            sample(&[("state", state.name())], tables.iter().filter(|it| it.state == state).count() as u64)
        })
    })?;
    omitted.add("table", tables.len().saturating_sub(limits.topics_max));
    // The alerts need the series of the tables with problems.
    tables.sort_by_cached_key(|it| (is_healthy(it), it.topic.clone()));
    tables.truncate(limits.topics_max);
    into.gauges("chronik_table_state", "1 for the current state of a table.", |sample| {
        tables.iter().try_for_each(|it| sample(&[("topic", &it.topic), ("state", it.state.name())], 1_u64))
    })?;
    // The encoder fails the whole scrape for a larger gauge, and these values come from the bucket.
    let rows = |value: fn(&TableStatus) -> Option<u64>| {
        tables.iter().filter_map(move |it| Some(([("topic", &*it.topic)], value(it)?.min(u64::MAX / 2))))
    };
    for (name, help, value) in GAUGES {
        into.gauges(name, help, |sample| rows(value).try_for_each(|(labels, value)| sample(&labels, value)))?;
    }
    for (name, help, value) in COUNTERS {
        into.counters(name, help, |sample| {
            rows(value).try_for_each(|(labels, value)| sample(&labels, value))
        })?;
    }
    Ok(())
}
