//! Describes Iceberg tables. One node lists them, and each table's writer adds its state.

mod change;
mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_client::{Client, ClientError, Deadline};
use chronik_protocol::messages::describe_tables_response_v1::DescribedTable;
use chronik_protocol::messages::{DescribeTablesRequestV1, DescribeTablesResponseV1};
use chronik_types::{TimestampMs, TopicId};
use serde::Serialize;

pub use change::{TableChange, TableOperation};
pub use query::{catalog_query, catalog_url};

use crate::error::{AdminError, node_failure_message};
use crate::layout::Layout;
use crate::text::abbreviated_list;
use crate::time::iso_time;

/// How long to wait for the writers, which respond from memory.
const WRITER_TIMEOUT: Duration = Duration::from_secs(3);
/// The state of a table whose writer has not responded.
const UNKNOWN: &str = "unknown";
const LIST: &str = "cannot describe tables";

/// An Iceberg table. The figures are those of its newest version, if that is known.
#[derive(Clone, Debug, Default, Serialize)]
pub struct IcebergTable {
    /// The id that the topic had when the table was created.
    pub id: String,
    /// The topic's current or last name.
    pub topic: Option<String>,
    /// `starting`, `active`, `off`, `held`, `paused`, `failing`, `deleted` or `unknown`.
    pub state: String,
    /// Whether the topic exists.
    pub has_topic: bool,
    /// The leader of partition 0.
    pub writer: Option<i32>,
    /// The URL for readers.
    pub location: String,
    /// The URL of the newest version.
    pub metadata_location: Option<String>,
    /// The newest version.
    pub version: Option<u64>,
    /// `iceberg.mode`.
    pub mode: Option<String>,
    /// `iceberg.upsert`.
    pub is_upsert: bool,
    /// `iceberg.partition.by`.
    pub partition_by: Option<String>,
    /// The columns. They are empty in a list of all tables, without READ on the topic, and if the node is older.
    pub columns: Vec<TableColumn>,
    /// Sentences about problems of its contents, with a remedy. Without READ on the topic, a generic one replaces them.
    pub warnings: Vec<String>,
    /// `iceberg.commit.interval.ms`.
    pub commit_interval_ms: Option<u64>,
    /// The time of the newest version.
    pub committed_at: Option<String>,
    /// The number of uploaded offsets that the table has not read.
    pub lag_records: Option<u64>,
    /// For how long it has had some.
    pub lag_ms: Option<u64>,
    /// The number of rows.
    pub row_count: Option<u64>,
    /// The number of rows that were written with a `kafka_error`.
    pub invalid_row_count: Option<u64>,
    /// The number of data and delete files.
    pub file_count: Option<u64>,
    /// Their size.
    pub size_bytes: Option<u64>,
    /// The number of retained snapshots.
    pub snapshot_count: Option<u64>,
    /// The next offset to read, by partition. A missing one is 0.
    pub next_offsets: Vec<i64>,
    /// The number of offsets in gaps.
    pub skipped_count: Option<u64>,
    /// The gaps.
    pub gaps: Vec<TableGap>,
    /// Whether an upsert table has lagged beyond `delete.retention.ms`.
    pub may_lack_tombstones: bool,
    /// The version that `iceberg.catalog.url` has confirmed.
    pub published_version: Option<u64>,
    /// Why the latest attempt to publish has failed.
    pub publish_error: Option<String>,
    /// The cause of the state `held`, `paused` or `failing`. In other states, an earlier failure.
    pub last_error: Option<String>,
    /// Its time.
    pub last_error_at: Option<String>,
}

/// A column of a table.
#[derive(Clone, Debug, Serialize)]
pub struct TableColumn {
    /// The name.
    pub name: String,
    /// Iceberg's name of the type, such as `long` or `list<string>`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether it is never null.
    pub is_required: bool,
}

/// Offsets that the topic deleted before the table read them.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct TableGap {
    /// The partition.
    pub partition: i32,
    /// The first offset.
    pub start_offset: i64,
    /// The offset after the last.
    pub end_offset: i64,
}

/// Tables that the user may describe.
#[derive(Clone, Debug, Default, Serialize)]
pub struct IcebergTables {
    /// The tables by name. That of an existing topic precedes those of deleted ones.
    pub tables: Vec<IcebergTable>,
    /// Why the result is incomplete.
    pub missing: Vec<String>,
}

impl IcebergTable {
    /// Returns the topic's name, or else the id.
    pub fn name(&self) -> &str {
        self.topic.as_deref().unwrap_or(&self.id)
    }

    /// Returns whether its writer has not responded.
    pub fn is_unknown(&self) -> bool {
        self.state == UNKNOWN
    }

    /// Returns whether no node writes it, because its partition 0 is offline.
    pub fn lacks_writer(&self) -> bool {
        self.state == "failing" && self.writer.is_none()
    }
}

impl From<DescribedTable> for IcebergTable {
    fn from(table: DescribedTable) -> Self {
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let positive = |number: i64| u64::try_from(number).ok().filter(|number| 0 < *number);
        let version = positive(table.version);
        let figure = |number: i64| version.and(u64::try_from(number).ok());
        let gaps = table.gaps.iter().map(|gap| TableGap {
            partition: gap.partition,
            start_offset: gap.start_offset,
            end_offset: gap.end_offset,
        });
        let columns = table.columns.into_iter().map(|column| TableColumn {
            name: column.name,
            kind: column.type_name,
            is_required: column.is_required,
        });
        Self {
            id: table.table_id.to_string(),
            topic: text(table.topic),
            state: table.state,
            has_topic: table.topic_id != TopicId::ZERO,
            writer: Some(table.writer_id).filter(|id| 0 <= *id),
            location: table.location,
            metadata_location: text(table.metadata_location),
            version,
            mode: text(table.mode),
            is_upsert: table.is_upsert,
            partition_by: text(table.partition_by),
            columns: columns.collect(),
            warnings: table.warnings,
            commit_interval_ms: positive(table.commit_interval_ms),
            committed_at: version.and(iso_time(TimestampMs(table.committed_ms))),
            lag_records: figure(table.lag_offsets).filter(|_| table.is_live),
            lag_ms: figure(table.lag_ms).filter(|_| table.is_live),
            row_count: figure(table.row_count),
            invalid_row_count: figure(table.invalid_row_count),
            file_count: figure(table.file_count),
            size_bytes: figure(table.size_bytes),
            snapshot_count: figure(table.snapshot_count),
            next_offsets: table.next_offsets,
            skipped_count: figure(table.skipped_count),
            gaps: gaps.collect(),
            may_lack_tombstones: table.may_lack_tombstones,
            published_version: positive(table.published_version),
            publish_error: table.publish_error,
            last_error_at: table.last_error.as_ref().and(iso_time(TimestampMs(table.last_error_ms))),
            last_error: table.last_error,
        }
    }
}

/// Describes all tables. Fails with [`AdminError::Invalid`] if the cluster does not support tables.
pub fn list_tables(client: &Client, deadline: Deadline) -> Result<IcebergTables, AdminError> {
    describe(client, &DescribeTablesRequestV1::default(), deadline)
}

/// Like [`list_tables`], but promptly: it omits what only the bucket knows.
pub(crate) fn known_tables(client: &Client, deadline: Deadline) -> Result<IcebergTables, AdminError> {
    describe(client, &DescribeTablesRequestV1 { skips_bucket: true, ..Default::default() }, deadline)
}

/// Describes the table with this id, or else those of the existing and the deleted topics with this name.
pub fn find_tables(client: &Client, name: &str, deadline: Deadline) -> Result<IcebergTables, AdminError> {
    // A table's directory has its id in hex.
    let directory = u128::from_str_radix(name, 16).ok().filter(|_| name.len() == 32).map(TopicId);
    if let Some(table_id) = TopicId::parse(name).or(directory).filter(|id| *id != TopicId::ZERO) {
        let found = describe(client, &DescribeTablesRequestV1 { table_id, ..Default::default() }, deadline)?;
        if !found.tables.is_empty() {
            return Ok(found);
        }
    }
    // In a request, the empty name selects all tables.
    if name.is_empty() {
        return Ok(IcebergTables::default());
    }
    describe(client, &DescribeTablesRequestV1 { topic: name.to_owned(), ..Default::default() }, deadline)
}

/// Returns the existing topics that have a table, as far as the cluster reports them promptly.
pub fn topics_with_tables(client: &Client, deadline: Deadline) -> BTreeSet<String> {
    let found = known_tables(client, deadline.at_most(WRITER_TIMEOUT)).unwrap_or_default();
    found.tables.into_iter().filter(|table| table.has_topic).filter_map(|table| table.topic).collect()
}

/// Each node's tables, or a sentence about its failure.
type Reports = BTreeMap<i32, Result<Vec<DescribedTable>, String>>;

fn describe(
    client: &Client,
    request: &DescribeTablesRequestV1,
    deadline: Deadline,
) -> Result<IcebergTables, AdminError> {
    let nodes = Layout::fetch(client, [""; 0], deadline)?.nodes;
    // The list needs the bucket. If that hangs, there must be time left to get the cause from the writers.
    let listed = client.any_once(request, deadline.at_most(deadline.remaining().unwrap_or_default() / 4 * 3));
    let omission = listed.as_ref().ok().and_then(|response| response.error_message.clone());
    match listed.map_err(client_error).and_then(tables_of) {
        Ok(listed) => {
            let writers =
                listed.iter().filter(|it| !it.is_live && it.state == "starting").map(|it| it.writer_id);
            let reports = ask_writers(client, writers, request, deadline);
            let mut found = combine(listed, reports);
            found.missing.extend(omission);
            Ok(found)
        }
        Err(error @ AdminError::Invalid(_)) => Err(error),
        Err(error) => {
            let mut found =
                combine(Vec::new(), ask_writers(client, nodes.iter().map(|node| node.id), request, deadline));
            found.missing.push(format!("tables without a writer are omitted: {error}"));
            if found.tables.is_empty() { Err(error) } else { Ok(found) }
        }
    }
}

fn ask_writers(
    client: &Client,
    nodes: impl Iterator<Item = i32>,
    request: &DescribeTablesRequestV1,
    deadline: Deadline,
) -> Reports {
    let requests = nodes.map(|node| (node, DescribeTablesRequestV1 { live_only: true, ..request.clone() }));
    let reports = client.each(requests.collect(), deadline.at_most(WRITER_TIMEOUT)).into_iter().map(
        |(node, response)| {
            let response = response.map_err(|error| node_failure_message(node, &error));
            (node, response.and_then(|it| tables_of(it).map_err(|error| format!("node {node} {error}"))))
        },
    );
    reports.collect()
}

fn combine(listed: Vec<DescribedTable>, reports: Reports) -> IcebergTables {
    let mut by_id = BTreeMap::new();
    for mut table in listed {
        let is_reported = table.is_live || reports.get(&table.writer_id).is_some_and(Result::is_ok);
        if !is_reported && table.state == "starting" {
            UNKNOWN.clone_into(&mut table.state);
        }
        by_id.insert(table.table_id, table);
    }
    let mut missing = Vec::new();
    for report in reports.into_values() {
        match report {
            Ok(tables) => by_id.extend(tables.into_iter().map(|table| (table.table_id, table))),
            Err(sentence) => missing.push(sentence),
        }
    }
    let mut tables: Vec<IcebergTable> = by_id.into_values().map(IcebergTable::from).collect();
    tables.sort_by(|one, other| (one.name(), !one.has_topic).cmp(&(other.name(), !other.has_topic)));
    let offline: Vec<&str> = tables.iter().filter(|it| it.lacks_writer()).map(IcebergTable::name).collect();
    if !offline.is_empty() {
        missing
            .push(format!("no node writes {}, because partition 0 is offline", abbreviated_list(&offline)));
    }
    IcebergTables { tables, missing }
}

fn tables_of(response: DescribeTablesResponseV1) -> Result<Vec<DescribedTable>, AdminError> {
    match response.error_code {
        0 => Ok(response.tables),
        code => Err(AdminError::rejected(LIST, code, response.error_message.as_deref())),
    }
}

fn client_error(error: ClientError) -> AdminError {
    let ClientError::Unsupported { address, .. } = &error else { return error.into() };
    AdminError::Invalid(format!(
        "the broker at {address} does not support Iceberg tables. Apache Kafka has none; if it is Chronik, upgrade all \
         nodes and run 'chronik upgrade finalize'"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(id: u128, topic: &str, writer_id: i32, state: &str) -> DescribedTable {
        let topic_id = TopicId(if state == "deleted" { 0 } else { id });
        DescribedTable {
            table_id: TopicId(id),
            topic: topic.to_owned(),
            topic_id,
            writer_id,
            state: state.to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn writers_give_the_state_and_those_that_are_offline_are_named() {
        let listed = vec![
            table(1, "a", -1, "deleted"),
            table(2, "a", 2, "starting"),
            table(3, "b", 3, "starting"),
            table(4, "c", -1, "failing"),
        ];
        let live = DescribedTable { is_live: true, version: 2, row_count: 7, ..table(2, "a", 2, "active") };
        let found =
            combine(listed, [(2, Ok(vec![live])), (3, Err("node 3 is unreachable".to_owned()))].into());
        assert_eq!(
            found.tables.iter().map(|it| (it.name(), it.state.as_str(), it.row_count)).collect::<Vec<_>>(),
            [("a", "active", Some(7)), ("a", "deleted", None), ("b", UNKNOWN, None), ("c", "failing", None)]
        );
        assert_eq!(
            found.missing,
            ["node 3 is unreachable", "no node writes c, because partition 0 is offline"]
        );
    }
}
