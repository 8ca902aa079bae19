//! Uploads the topics of schema registries before the records that may refer to them (ADR 56).
//!
//! A producer gets a schema's id only after the schema is committed. So once an upload has fixed its end offset, the high
//! watermarks of these topics are beyond all its schemas. It waits until their heads have reached them, and every image,
//! and thus every checkpoint, has the schemas of its records.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_controller::{TopicOperation, allows};
use chronik_metadata::{
    CONSISTENT_RESTORE_FORMAT, ConfigResource, MetadataImage, PartitionKey, SCHEMA_REGISTRY_MANAGED,
    TopicImage,
};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use chronik_types::PartitionIndex;
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use parking_lot::Mutex;

use super::{CHECKS_MAX, Failure, REPAIRS_MAX, Remote};
use crate::budget::Budget;
use crate::config::UPLOAD_FIRST;
use crate::partition::{Partition, Proof};
use crate::peer::requests::SerialChannel;

/// The topic of Confluent's registry and of Karapace.
const SCHEMAS_TOPIC: &str = "_schemas";
/// A longer wait is reported as a failure, at this interval.
const REPORT_MS: u64 = 5_000;
/// After this time the upload fails, and releases its memory and its log's cleaner.
const WAIT_MS_MAX: u64 = 60_000;
/// How long the leader of a schema topic may take to respond.
const RESPONSE_MS_MAX: u64 = 5_000;
const LIST_OFFSETS_VERSION: i16 = 7;
/// As a consumer's replica id and timestamp in `ListOffsets`, these select the high watermark.
const CONSUMER: i32 = -1;
const LATEST: i64 = -1;

/// The high watermark of each partition with schemas, or why they are unknown.
type SchemaEnds = Result<Vec<(PartitionKey, i64)>, String>;

/// The queries for the ends of the schema topics. One runs at a time, and serves all uploads that were waiting before it.
pub(super) struct SchemaQueries {
    turn: Arc<Budget>,
    begun_count: AtomicU64,
    /// The number of the latest complete query, and its result.
    latest: Mutex<(u64, SchemaEnds)>,
    /// For the uploads of schemas, because the uploads that wait for them hold the other memory.
    upload_memory: Arc<Budget>,
    /// Likewise for their audits and repairs, which keep them from being uploaded.
    audit_permits: Arc<Budget>,
    repair_permits: Arc<Budget>,
}

impl SchemaQueries {
    pub(super) fn new(object_bytes: u64) -> Self {
        Self {
            turn: Budget::new(1),
            begun_count: AtomicU64::new(0),
            latest: Mutex::new((0, Ok(Vec::new()))),
            upload_memory: Budget::new(object_bytes),
            audit_permits: Budget::new(CHECKS_MAX),
            repair_permits: Budget::new(REPAIRS_MAX),
        }
    }
}

/// Whether a topic is uploaded at once and before all others. A leader of an earlier release would keep them waiting.
pub(super) fn is_uploaded_first(image: &MetadataImage, topic: &Arc<str>) -> bool {
    let config = |name| image.config(&ConfigResource::Topic(Arc::clone(topic)), name);
    let has_schemas = match config(UPLOAD_FIRST) {
        None | Some("auto") => &**topic == SCHEMAS_TOPIC || config(SCHEMA_REGISTRY_MANAGED) == Some("true"),
        Some(value) => value == "true",
    };
    has_schemas
        && allows(image, &**topic, TopicOperation::HoldSchemas)
        && CONSISTENT_RESTORE_FORMAT <= image.format_version()
        && config("remote.backup.enable") != Some("false")
}

fn stall(topic: &TopicImage, index: PartitionIndex, cause: &str) -> String {
    let name = &topic.name;
    format!(
        "the schemas in {name}-{index} must be uploaded first, but {cause}; repair that partition or its leader, or set \
         {UPLOAD_FIRST}=false on {name}, so that a restore may lack schemas"
    )
}

/// Checks that the heads have reached the ends. Topics that are deleted or no longer come first do not count.
fn check_uploaded(image: &MetadataImage, ends: &SchemaEnds) -> Result<(), String> {
    for &(key, end_offset) in ends.as_ref()? {
        if let Some(topic) =
            image.topic_by_id(key.topic_id).filter(|topic| is_uploaded_first(image, &topic.name))
            && image.remote_head(key).map_or(0, |head| head.end_offset()) < end_offset
        {
            return Err(stall(topic, key.index, "their upload is late"));
        }
    }
    Ok(())
}

impl Remote {
    /// The channel for requests for end offsets, which share groups use too.
    pub(crate) fn end_offset_channel(&self) -> &Arc<SerialChannel> {
        &self.end_offset_channel
    }

    /// The memory that a partition's uploads take from.
    pub(super) fn upload_memory_of(&self, partition: &Partition) -> &Arc<Budget> {
        let is_first = is_uploaded_first(&self.cluster.metadata.image(), &partition.topic);
        if is_first { &self.schemas.upload_memory } else { &self.upload_window.memory }
    }

    /// The permits for a partition's audits, and for its repairs.
    pub(super) fn permits_of(&self, partition: &Partition) -> (&Arc<Budget>, &Arc<Budget>) {
        if is_uploaded_first(&self.cluster.metadata.image(), &partition.topic) {
            (&self.schemas.audit_permits, &self.schemas.repair_permits)
        } else {
            (&self.audit_permits, &self.repair_permits)
        }
    }

    /// Completes once the schemas of all records that a partition has now are uploaded.
    pub(super) async fn await_schemas(&self, partition: &Partition) -> Result<(), Failure> {
        let (image, began) = (|| self.cluster.metadata.image(), self.now().monotonic);
        let (mut known, mut report_at) = (None, began.plus_ms(REPORT_MS));
        while CONSISTENT_RESTORE_FORMAT <= image().format_version()
            && !is_uploaded_first(&image(), &partition.topic)
        {
            let ends = match known {
                Some(ends) => Ok(ends),
                None => self.schema_ends().await,
            };
            let Err(cause) = check_uploaded(&image(), &ends) else { break };
            let now = self.now().monotonic;
            if WAIT_MS_MAX <= now.since_ms(began) || !partition.role().is_leading() {
                return Err(cause.into());
            } else if report_at <= now {
                report_at = now.plus_ms(REPORT_MS);
                self.report_failure(format_args!("upload {}-{}", partition.topic, partition.index), cause);
            }
            known = ends.ok();
            self.cluster.sleep_ms(self.tick_ms()).await;
        }
        Ok(())
    }

    /// The result of a query that began after this call.
    async fn schema_ends(&self) -> SchemaEnds {
        let queries = &self.schemas;
        let outdated_count = queries.begun_count.load(Ordering::Acquire);
        let _turn = queries.turn.acquire(1).await;
        if queries.latest.lock().0 <= outdated_count {
            let number = queries.begun_count.fetch_add(1, Ordering::AcqRel) + 1;
            let ends = self.query_schema_ends().await;
            *queries.latest.lock() = (number, ends);
        }
        queries.latest.lock().1.clone()
    }

    async fn query_schema_ends(&self) -> SchemaEnds {
        // An older image may lack such a topic, or name a deposed leader.
        let image = self.cluster.current_image().await.map_err(|error| error.to_string())?;
        let others = image.marked_schema_topics().filter(|topic| &*topic.name != SCHEMAS_TOPIC);
        let topics: Vec<_> = (image.topic(SCHEMAS_TOPIC).into_iter().chain(others))
            .filter(|topic| is_uploaded_first(&image, &topic.name))
            .collect();
        let mut ends = Vec::new();
        for topic in topics {
            for index in (0..topic.next_partition().get()).map(PartitionIndex) {
                let end = self.high_watermark_of(topic, index).await;
                let end = end.ok_or_else(|| stall(topic, index, "its leader is unavailable"))?;
                ends.push((PartitionKey { topic_id: topic.id, index }, end));
            }
        }
        Ok(ends)
    }

    /// A partition's high watermark, if its leader knows the true one.
    async fn high_watermark_of(&self, topic: &Arc<TopicImage>, index: PartitionIndex) -> Option<i64> {
        let state = topic.partition(index)?;
        let (leader, current_leader_epoch) = (state.leader?, state.leader_epoch.get());
        if leader == self.cluster.node_id() {
            let partition = self.partitions.partition_of(topic, index).ok()?;
            partition
                .check_leader_epoch(current_leader_epoch)
                .and(partition.check_leader(Proof::Lease))
                .ok()?;
            return partition.is_settled().then(|| partition.high_watermark().get());
        }
        let wanted =
            ListOffsetsPartition { partition_index: index.get(), current_leader_epoch, timestamp: LATEST };
        let topics = vec![ListOffsetsTopic { name: topic.name.to_string(), partitions: vec![wanted] }];
        let request = ListOffsetsRequest { replica_id: CONSUMER, topics, ..Default::default() };
        let (sender, response) = oneshot::channel::<Option<ListOffsetsResponse>>();
        self.end_offset_channel
            .send_twice(leader, request, LIST_OFFSETS_VERSION, |_, it| drop(sender.send(it)));
        let Either::Left((response, _)) =
            select(response, pin!(self.cluster.sleep_ms(RESPONSE_MS_MAX))).await
        else {
            return None;
        };
        let found = response.ok()??.topics.pop()?.partitions.pop()?;
        (found.error_code == 0).then_some(found.offset)
    }
}
