//! `DescribeTables` (key 32010) and `AlterTable` (key 32011), Chronik's own APIs for Iceberg tables.
//!
//! A table has the ACLs of its topic's current or last name. One that only the bucket knows has those of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::MetadataImage;
use chronik_protocol::messages::describe_tables_response_v1::{DescribedTable, TableColumn, TableGap};
use chronik_protocol::messages::{
    AlterTableRequest, AlterTableResponse, DescribeTablesRequestV1, DescribeTablesResponseV1,
};
use chronik_remote::hold::Hold;
use chronik_security::{Operation, Resource, ResourceType};
use chronik_table::{Layout, Summary, TableError, versions};
use chronik_types::{ErrorCode, NodeId, TopicId};
use futures_util::future::join_all;

use super::entry::{self, Api, RequiredAcl, error_response};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::table::{Located, TableState, TableStatus, layout_names};

/// The maximum number of tables that one request reads from the bucket at once.
const READS_MAX: usize = 4;
const BUSY: &str = "Too many requests for tables wait for the bucket. Check its availability, and try again.";
const HIDDEN_WARNINGS: &str =
    "The table has warnings that may name its columns. To see them, get READ on the topic.";

/// The handler of `DescribeTables`.
pub(super) struct DescribeTables;

impl Api for DescribeTables {
    type Request = DescribeTablesRequestV1;
    type Response = DescribeTablesResponseV1;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: entry::Resource::Topic });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let topic = Resource::topic(&request.topic);
        if !request.topic.is_empty()
            && !broker.access_control.permissions(&context).authorize(Operation::Describe, topic)
        {
            return Self::reject(context, request, rejection(ResourceType::Topic));
        }
        if request.live_only || request.skips_bucket || broker.remote.store().is_none() {
            let listing = Listing::new(broker, &context, &request);
            let tables = listing.without_hidden_columns(listing.known());
            return context.reply(&Self::Response { tables, ..Default::default() });
        }
        let Some(admitted) = broker.tables.admit_request() else {
            return Self::reject(context, request, (ErrorCode::ThrottlingQuotaExceeded, BUSY));
        };
        let (executor, broker) = (&broker.tables.executor, Arc::clone(broker));
        executor.spawn(async move {
            // Without a quorum, the node's own image serves.
            drop(broker.cluster.current_image().await);
            let mut tables = Listing::new(&broker, &context, &request).known();
            let is_named = is_named(&request);
            // While the bucket is unavailable, the metadata's tables are still listed.
            let (mut failure, mut error_message) = (None, None);
            if let Some(store) = broker.remote.store().filter(|_| !is_named || tables.is_empty()) {
                let ids = match broker.remote.proof.hold() {
                    Some(hold @ Hold::Unverified) => Err(TableError::Held(hold.to_string())),
                    Some(_) | None => versions::table_ids(store).await,
                };
                match ids {
                    Ok(ids) => tables.extend(Listing::new(&broker, &context, &request).unregistered(ids)),
                    Err(error) => {
                        error_message =
                            Some(format!("tables that only the bucket knows are omitted: {error}"));
                        failure = matches!(error, TableError::Remote(_)).then_some(error);
                    }
                }
            }
            let mut unread: Vec<_> = tables
                .iter_mut()
                .filter(|it| it.version == 0 && (is_named || it.commit_interval_ms == 0))
                .collect();
            for chunk in unread.chunks_mut(READS_MAX) {
                let reads: Vec<_> =
                    chunk.iter_mut().map(|table| read(&broker, table, is_named, failure.clone())).collect();
                failure = join_all(reads).await.into_iter().flatten().next();
            }
            let image = broker.cluster.metadata.image();
            tables.retain(|it| {
                let exists = 0 < it.version || it.last_error.is_some() || image.table(it.table_id).is_some();
                (exists || 0 < it.commit_interval_ms)
                    && (request.topic.is_empty() || request.topic == it.topic)
            });
            let tables = Listing::new(&broker, &context, &request).without_hidden_columns(tables);
            context.reply(&Self::Response { error_message, tables, ..Default::default() });
            drop(admitted);
        });
    }
}

/// Whether a request selects tables by their topic or id. Only then does it get their columns.
fn is_named(request: &DescribeTablesRequestV1) -> bool {
    !request.topic.is_empty() || request.table_id != TopicId::default()
}

/// Selects the tables that a request names, and that its client may see.
struct Listing<'a> {
    broker: &'a Broker,
    context: &'a RequestContext,
    request: &'a DescribeTablesRequestV1,
    image: Arc<MetadataImage>,
}

impl<'a> Listing<'a> {
    fn new(broker: &'a Broker, context: &'a RequestContext, request: &'a DescribeTablesRequestV1) -> Self {
        Self { broker, context, request, image: broker.cluster.metadata.image() }
    }

    /// The tables that have an entry in the metadata, or are about to get one.
    fn known_ids(&self) -> BTreeSet<TopicId> {
        let values = self.broker.cluster.configs.values();
        let all = self.image.topics().map(|topic| Located::by_topic(&self.image, topic.id));
        let enabled = all.filter(|table| table.config(&values).is_some()).map(|table| table.id);
        enabled.chain(self.image.tables().map(|table| table.id)).collect()
    }

    fn known(&self) -> Vec<DescribedTable> {
        let mut live: BTreeMap<_, _> =
            self.broker.tables.statuses().into_iter().map(|it| (it.id, it)).collect();
        let ids = if self.request.live_only { live.keys().copied().collect() } else { self.known_ids() };
        let all = ids.into_iter().filter_map(|id| self.describe(id, live.remove(&id)));
        all.filter(|table| table.is_live || !self.request.live_only).collect()
    }

    fn unregistered(&self, ids: Vec<TopicId>) -> Vec<DescribedTable> {
        let known = self.known_ids();
        ids.into_iter().filter(|id| !known.contains(id)).filter_map(|id| self.describe(id, None)).collect()
    }

    /// The columns require READ, as in the catalog. So does the text of the warnings, which may name them.
    fn without_hidden_columns(&self, mut tables: Vec<DescribedTable>) -> Vec<DescribedTable> {
        let permissions = self.broker.access_control.permissions(self.context);
        for table in tables.iter_mut().filter(|it| !it.columns.is_empty() || !it.warnings.is_empty()) {
            if !permissions.is_visible(Operation::Read, Resource::topic(&table.topic)) {
                table.columns.clear();
                if !table.warnings.is_empty() {
                    table.warnings = vec![HIDDEN_WARNINGS.to_owned()];
                }
            }
        }
        tables
    }

    fn describe(&self, id: TopicId, live: Option<TableStatus>) -> Option<DescribedTable> {
        let (Self { broker, context, request, .. }, table) = (self, Located::by_id(&self.image, id));
        let resource = table.name().map_or(Resource::CLUSTER, |name| Resource::topic(name));
        if ![TopicId::default(), id].contains(&request.table_id)
            || table.name().is_some_and(|name| !["", name].contains(&request.topic.as_str()))
            || !broker.access_control.permissions(context).is_visible(Operation::Describe, resource)
        {
            return None;
        }
        let config = table.config(&broker.cluster.configs.values());
        let leader = table.partition().and_then(|first| first.leader);
        let live = live.filter(|_| config.is_some() && leader == Some(broker.cluster.node_id()));
        let (state, cause) = match (table.topic, config, leader) {
            (None, ..) => (TableState::Deleted, None),
            (_, None, _) => (TableState::Off, None),
            (.., None) => {
                (TableState::Failing, Some("partition 0 of the topic has no leader; start its replicas"))
            }
            _ => (TableState::Starting, None),
        };
        let (is_live, last_error) = (live.is_some(), cause.map(|it| (it.to_owned(), context.now.wall.get())));
        let status = live.unwrap_or(TableStatus { state, last_error, ..TableStatus::default() });
        let (last_error, last_error_ms) = status.last_error.unzip();
        let mut described = DescribedTable {
            table_id: id,
            topic: table.name().map_or_default(ToString::to_string),
            topic_id: table.topic.map_or_default(|topic| topic.id),
            writer_id: leader.map_or(-1, NodeId::get),
            is_live,
            state: status.state.name().to_owned(),
            last_error,
            last_error_ms: last_error_ms.unwrap_or(-1),
            location: broker.tables.place(id).map_or_default(|place| place.location),
            commit_interval_ms: config.map_or(0, |config| long(config.commit_interval_ms)),
            lag_offsets: long(status.lag_offsets),
            lag_ms: long(status.lag_ms),
            published_version: status.published_version.map_or(0, long),
            publish_error: status.publish_error,
            ..Default::default()
        };
        if let Some(summary) = &status.summary {
            add_summary(&mut described, summary, is_named(request));
        } else if let Some(config) = config {
            add_layout(&mut described, config.layout);
        }
        Some(described)
    }
}

/// Adds a table's newest version from the bucket, unless the bucket has failed already. Returns the bucket's failure.
async fn read(
    broker: &Broker,
    table: &mut DescribedTable,
    with_columns: bool,
    failure: Option<TableError>,
) -> Option<TableError> {
    let place = broker.tables.place(table.table_id)?;
    let newest = match failure {
        Some(failure) => Err(failure),
        None => versions::newest(&place).await,
    };
    let error = newest
        .transpose()?
        .and_then(|it| it.summary())
        .map(|it| add_summary(table, &it, with_columns))
        .err()?;
    table.last_error.get_or_insert_with(|| error.to_string());
    matches!(error, TableError::Remote(_)).then_some(error)
}

fn long(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn add_layout(table: &mut DescribedTable, layout: Layout) {
    [table.mode, table.partition_by] = layout_names(layout).map(str::to_owned);
    table.is_upsert = layout.is_upsert;
}

fn add_summary(table: &mut DescribedTable, summary: &Summary, with_columns: bool) {
    add_layout(table, summary.layout);
    if table.topic.is_empty() {
        table.topic.clone_from(&summary.topic_name);
    }
    let progress = &summary.progress;
    let gaps = progress.gaps.iter();
    let columns = summary.columns.iter().take_while(|_| with_columns).map(|it| TableColumn {
        name: it.name.clone(),
        type_name: it.kind.to_string(),
        is_required: it.is_required,
    });
    *table = DescribedTable {
        version: long(summary.version),
        metadata_location: summary.metadata_url.clone(),
        committed_ms: summary.committed_ms,
        row_count: long(summary.row_count),
        file_count: long(summary.file_count),
        size_bytes: long(summary.size_bytes),
        snapshot_count: long(summary.snapshot_count),
        invalid_row_count: long(progress.invalid_count),
        skipped_count: long(progress.skipped_count),
        may_lack_tombstones: progress.may_lack_tombstones,
        next_offsets: progress.positions.iter().map(|it| it.next_offset).collect(),
        gaps: gaps
            .map(|it| TableGap {
                partition: it.partition,
                start_offset: it.start_offset,
                end_offset: it.end_offset,
            })
            .collect(),
        columns: columns.collect(),
        warnings: summary.warnings.clone(),
        ..std::mem::take(table)
    };
}

/// The handler of `AlterTable`. Both operations delete rows, so they need the ACL of `DeleteRecords`.
pub(super) struct AlterTable;

impl Api for AlterTable {
    type Request = AlterTableRequest;
    type Response = AlterTableResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Delete, resource: entry::Resource::Topic });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let (cluster, broker) = (&broker.cluster, Arc::clone(broker));
        cluster.with_fresh_image(move |image| {
            let checked = image.map_err(|error| ApiError::from(&error)).and_then(|image| {
                let admitted = admit(&broker, &context, &image, &request);
                Ok((image, admitted.map_err(|(code, text)| ApiError::new(code, text))?))
            });
            let (image, admitted) = match checked {
                Ok(checked) => checked,
                Err(error) => return Self::reject(context, request, (error.code, &error.message)),
            };
            let tables = Arc::clone(&broker.tables);
            broker.tables.executor.spawn(async move {
                let AlterTableRequest { table_id, is_drop, validate_only, .. } = request;
                let result = tables.alter(&image, table_id, (is_drop, validate_only)).await;
                let name = Located::by_id(&image, table_id).name();
                let name = name.map_or_else(|| format!("{:032x}", table_id.0), ToString::to_string);
                let (verb, done) =
                    if is_drop { ("drop", "Dropped") } else { ("rebuild", "Began to rebuild") };
                match result {
                    Ok(counts) => {
                        if !validate_only {
                            tracing::info!("{done} table {name} for {}", context.requester());
                        }
                        let (row_count, lost_row_count) =
                            counts.map_or((-1, -1), |it| (long(it.0), long(it.1)));
                        context.reply(&Self::Response { row_count, lost_row_count, ..Default::default() });
                    }
                    Err(ApiError { code, message }) => {
                        Self::reject(
                            context,
                            request,
                            (code, &format!("Cannot {verb} table {name}: {message}")),
                        );
                    }
                }
                drop(admitted);
            });
        });
    }
}

/// Checks the ACLs of a request, and that its name is that of the table.
fn admit(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    request: &AlterTableRequest,
) -> Result<Arc<()>, (ErrorCode, &'static str)> {
    let (permissions, name) =
        (broker.access_control.permissions(context), Located::by_id(image, request.table_id).name());
    if !request.topic.is_empty() && !permissions.authorize(Operation::Delete, Resource::topic(&request.topic))
    {
        Err(rejection(ResourceType::Topic))
    } else if name.is_none() && !permissions.authorize(Operation::Alter, Resource::CLUSTER) {
        Err(rejection(ResourceType::Cluster))
    } else if request.table_id == TopicId::default() || name.is_some_and(|name| **name != *request.topic) {
        Err((ErrorCode::ResourceNotFound, "No table has this topic and id. See `chronik table list`."))
    } else {
        broker.tables.admit_request().ok_or((ErrorCode::ThrottlingQuotaExceeded, BUSY))
    }
}
