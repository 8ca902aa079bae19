//! `ListOffsets` (key 2, versions 1–11): looks up offsets by timestamp.
//!
//! A non-negative timestamp selects the first record at or after that time. Negative timestamps select special
//! positions, each from a certain version. Consumers never get an offset that they cannot fetch yet: results are
//! bounded by the high watermark, or with `read_committed` by the last stable offset (KIP-98).

mod tiered;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_log::{OffsetQuery, TimestampAndOffset};
use chronik_metadata::{MetadataImage, PartitionKey, TopicImage};
use chronik_protocol::messages::list_offsets_request::ListOffsetsPartition;
use chronik_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use chronik_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TimestampMs, TopicPartition};
use futures_util::FutureExt as _;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::partition::Partition;
use crate::replication::{ANY_REPLICA_READER, COMPACTED_OFFSET, ConfirmedEpochs, metadata_stamp};

/// The replica id of a consumer.
const CONSUMER: i32 = -1;
/// The first version that returns the leader epoch.
const LEADER_EPOCH_FROM: i16 = 4;
/// The first version whose clients know `OFFSET_NOT_AVAILABLE`.
const OFFSET_NOT_AVAILABLE_FROM: i16 = 5;
/// The `read_committed` isolation level.
const READ_COMMITTED: i8 = 1;

/// The sender's replica id and isolation level, which bound the offsets that it may see.
#[derive(Clone, Copy, Debug)]
struct Requester<'a> {
    confirmed: &'a ConfirmedEpochs,
    replica_id: i32,
    read_committed: bool,
}

/// The position that a client looks up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OffsetSpec {
    /// −1: after the last record that the client may fetch.
    Latest,
    /// −2: the first record.
    Earliest,
    /// −3: the record with the largest timestamp (version 7 on, KIP-734).
    MaxTimestamp,
    /// −4: the first record that is not in tiered storage alone (version 8 on, KIP-405).
    EarliestLocal,
    /// −5: the last record in tiered storage (version 9 on, KIP-1005).
    LatestTiered,
    /// −6: the first record that has not been uploaded to tiered storage (version 11 on, KIP-1023).
    EarliestPendingUpload,
    /// The first record at or after this time.
    At(TimestampMs),
}

impl OffsetSpec {
    /// Decodes a timestamp. Returns `None` if this version does not support it.
    fn of(timestamp: i64, version: i16) -> Option<Self> {
        let (spec, from) = match timestamp {
            -1 => (Self::Latest, 0),
            -2 => (Self::Earliest, 0),
            -3 => (Self::MaxTimestamp, 7),
            -4 => (Self::EarliestLocal, 8),
            -5 => (Self::LatestTiered, 9),
            -6 => (Self::EarliestPendingUpload, 11),
            0.. => (Self::At(TimestampMs(timestamp)), 0),
            _ => return None,
        };
        (from <= version).then_some(spec)
    }
}

/// The handler of this API.
pub(super) struct ListOffsets;

impl Api for ListOffsets {
    type Request = ListOffsetsRequest;
    type Response = ListOffsetsResponse;

    const VERSIONS: (i16, i16) = (1, 11);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ListOffsetsRequest) {
        let request = Arc::new(request);
        let (responding, named) = (Arc::clone(broker), Arc::clone(&request));
        let partitions = || {
            let all = named
                .topics
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it.partition_index)));
            let all = all.filter(|_| named.replica_id != ANY_REPLICA_READER);
            all.filter_map(|(name, index)| broker.partitions.open_partition(name, index)).collect()
        };
        broker
            .confirmations
            .confirm(partitions, move |confirmed| respond(&responding, context, &request, &confirmed));
    }
}

fn respond(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: &ListOffsetsRequest,
    confirmed: &ConfirmedEpochs,
) {
    let version = context.version();
    let requester = Requester {
        confirmed,
        replica_id: request.replica_id,
        read_committed: request.isolation_level == READ_COMMITTED,
    };
    let mut counts = BTreeMap::<&str, BTreeMap<i32, usize>>::new();
    for topic in &request.topics {
        let counts = counts.entry(&topic.name).or_default();
        for partition in &topic.partitions {
            *counts.entry(partition.partition_index).or_default() += 1;
        }
    }
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut remote_lookups = Vec::new();
    let permissions = broker.access_control.permissions(&context);
    // A leader confirms its epoch with this request, and may have only the ACL that replication needs.
    let may_see_all = request.replica_id == ANY_REPLICA_READER
        && permissions.allows(Operation::ClusterAction, AclResource::CLUSTER);
    for topic in &request.topics {
        let is_allowed =
            may_see_all || permissions.authorize(Operation::Describe, AclResource::topic(&topic.name));
        let image = broker.cluster.metadata.image();
        let (counts, known) = (counts.entry(&topic.name).or_default(), image.topic(&topic.name));
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            // A duplicate partition gets a single result, with an error.
            let lookup = match counts.remove(&partition.partition_index) {
                None => continue,
                Some(_) if !is_allowed => Err(ErrorCode::TopicAuthorizationFailed),
                Some(1) => find(broker, &image, requester, known, partition, version),
                Some(_) => Err(ErrorCode::InvalidRequest),
            };
            let found = lookup.and_then(|lookup| match lookup {
                Lookup::Done(found) => Ok(found),
                Lookup::Remote(lookup) => {
                    remote_lookups.push(((topics.len(), partitions.len()), lookup));
                    Err(ErrorCode::RequestTimedOut)
                }
            });
            partitions.push(response(partition.partition_index, found, version));
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name.clone(), partitions });
    }
    drop(permissions);
    if remote_lookups.is_empty() {
        context.reply(&ListOffsetsResponse { topics, ..Default::default() });
    } else {
        tiered::respond_later(broker, context, request.timeout_ms, topics, remote_lookups);
    }
}

/// The result for one partition.
type Found = Result<Option<TimestampAndOffset>, ErrorCode>;

/// How far a partition's lookup has come.
enum Lookup {
    Done(Option<TimestampAndOffset>),
    /// It needs the bucket.
    Remote(TimeLookup),
}

/// A lookup by time, and the bounds of its result.
struct TimeLookup {
    partition: Arc<Partition>,
    query: OffsetQuery,
    bounds: Bounds,
}

#[derive(Clone, Copy)]
struct Bounds {
    /// The requester cannot fetch from this offset on.
    fetchable_end: Offset,
    /// The error if nothing is found, because the high watermark may still rise.
    unsettled: Option<ErrorCode>,
}

impl Bounds {
    fn apply(self, found: Found) -> Found {
        match found?.filter(|found| found.offset < self.fetchable_end) {
            None => self.unsettled.map_or(Ok(None), Err),
            found => Ok(found),
        }
    }
}

fn response(index: i32, found: Found, version: i16) -> ListOffsetsPartitionResponse {
    let response = ListOffsetsPartitionResponse { partition_index: index, ..Default::default() };
    match found {
        Ok(None) => response,
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            timestamp: found.timestamp.get(),
            offset: found.offset.get(),
            leader_epoch: if LEADER_EPOCH_FROM <= version { found.leader_epoch } else { LeaderEpoch::NONE }
                .get(),
            ..response
        },
        Err(error) => ListOffsetsPartitionResponse { error_code: error.code(), ..response },
    }
}

fn find(
    broker: &Broker,
    image: &MetadataImage,
    requester: Requester<'_>,
    topic: Option<&Arc<TopicImage>>,
    wanted: &ListOffsetsPartition,
    version: i16,
) -> Result<Lookup, ErrorCode> {
    if requester.replica_id == ANY_REPLICA_READER && wanted.timestamp == COMPACTED_OFFSET {
        return compacted_offset(broker, topic, PartitionIndex(wanted.partition_index))
            .map(|it| Lookup::Done(Some(it)));
    }
    let spec = OffsetSpec::of(wanted.timestamp, version).ok_or(ErrorCode::UnsupportedVersion)?;
    let topic = topic.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if let Some(leader_epoch) = epoch_without_log(broker, image, topic, wanted) {
        let start = TimestampAndOffset { timestamp: TimestampMs::NONE, offset: Offset::ZERO, leader_epoch };
        let is_found = matches!(spec, OffsetSpec::Latest | OffsetSpec::Earliest | OffsetSpec::EarliestLocal);
        return Ok(Lookup::Done(is_found.then_some(start)));
    }
    let partition = broker.partitions.partition_of(topic, PartitionIndex(wanted.partition_index))?;
    partition.check_leader_epoch(wanted.current_leader_epoch)?;
    if let Some(error) = requester
        .confirmed
        .check_leader(&partition)
        .err()
        .filter(|_| requester.replica_id != ANY_REPLICA_READER)
    {
        // Tools need these two before they delete the records that the partition waits for.
        let offset = match (broker.remote.offsets_if_stalled(&partition), spec) {
            (Some(offsets), OffsetSpec::Earliest) => offsets.start,
            (Some(offsets), OffsetSpec::Latest) => offsets.end,
            _ => return Err(error),
        };
        let found =
            TimestampAndOffset { timestamp: TimestampMs::NONE, offset, leader_epoch: LeaderEpoch::NONE };
        return Ok(Lookup::Done(Some(found)));
    }
    // A new leader does not know the true high watermark yet (KIP-207). Results below its current one are still
    // correct.
    let unsettled = (requester.replica_id == CONSUMER && !partition.is_settled()).then_some(
        if OFFSET_NOT_AVAILABLE_FROM <= version {
            ErrorCode::OffsetNotAvailable
        } else {
            ErrorCode::LeaderNotAvailable
        },
    );
    let fetchable_end = match (requester.replica_id, requester.read_committed) {
        (CONSUMER, true) => partition.last_stable_offset(),
        (CONSUMER, false) => partition.high_watermark(),
        _ => partition.log().log_end_offset(),
    };
    look_up(broker, partition, spec, Bounds { fetchable_end, unsettled })
}

/// Returns how far this broker has compacted its replica, for the log cleaners of the other replicas. Does not open the
/// partition.
fn compacted_offset(
    broker: &Broker,
    topic: Option<&Arc<TopicImage>>,
    index: PartitionIndex,
) -> Result<TimestampAndOffset, ErrorCode> {
    let topic = topic.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let state = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let log =
        broker.partitions.logs.get(&TopicPartition { topic: Arc::clone(&topic.name), partition: index });
    let log = log.filter(|log| log.topic_id() == topic.id && log.check_usable().is_ok());
    Ok(TimestampAndOffset {
        timestamp: TimestampMs(metadata_stamp(topic.id, state)),
        offset: log.map_or(Offset::ZERO, |log| log.compacted_offset()),
        leader_epoch: state.leader_epoch,
    })
}

/// Returns the leader epoch of a partition that has no log yet and of which this broker is the leader and only replica.
/// Such a partition is empty and is not opened (ADR 3): otherwise, monitoring 10,000 of them would create 10,000
/// directories. Returns `None` for all other partitions, and if the result could be an error.
fn epoch_without_log(
    broker: &Broker,
    image: &MetadataImage,
    topic: &TopicImage,
    wanted: &ListOffsetsPartition,
) -> Option<LeaderEpoch> {
    let (index, node) = (PartitionIndex(wanted.partition_index), broker.cluster.node_id());
    let state = topic.partition(index).filter(|state| state.replicas.len() == 1)?;
    let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
    let logs = &broker.partitions.logs;
    let is_led = state.leader == Some(node)
        && !state.is_recovering
        && image.remote_head(PartitionKey { topic_id: topic.id, index }).is_none()
        && image.broker(node).is_some_and(|own| own.incarnation == broker.cluster.incarnation)
        && [LeaderEpoch::NONE, state.leader_epoch].contains(&LeaderEpoch(wanted.current_leader_epoch));
    let has_no_log = || !logs.is_failed(&name) && logs.get(&name).is_none() && !logs.dirs().has_failed();
    // Logs are deleted after the image changes, so with an older image a just-reassigned partition would look empty.
    let is_current = || std::ptr::eq(image, Arc::as_ptr(&broker.cluster.metadata.image()));
    (is_led && has_no_log() && is_current()).then_some(state.leader_epoch)
}

fn look_up(
    broker: &Broker,
    partition: Arc<Partition>,
    spec: OffsetSpec,
    bounds: Bounds,
) -> Result<Lookup, ErrorCode> {
    let local_start =
        || partition.log().offset_for(OffsetQuery::Earliest).map_err(|error| error.error_code());
    let query = match spec {
        OffsetSpec::MaxTimestamp => OffsetQuery::MaxTimestamp,
        OffsetSpec::At(timestamp) => OffsetQuery::Timestamp(timestamp),
        OffsetSpec::Latest => {
            let (offset, leader_epoch) = (bounds.fetchable_end, partition.leader_epoch());
            let end = TimestampAndOffset { timestamp: TimestampMs::NONE, offset, leader_epoch };
            return bounds.unsettled.map_or(Ok(Lookup::Done(Some(end))), Err);
        }
        OffsetSpec::Earliest | OffsetSpec::EarliestLocal => {
            let (local, head) = (local_start()?, broker.remote.tiered_head(&partition));
            return Ok(Lookup::Done(tiered::start(head.as_deref(), local, spec)));
        }
        OffsetSpec::LatestTiered | OffsetSpec::EarliestPendingUpload => {
            let head = broker.remote.tiered_head(&partition);
            return Ok(Lookup::Done(head.and_then(|head| tiered::end(&partition, &head, spec))));
        }
    };
    let found = broker.remote.find(&partition, query).now_or_never();
    match found {
        Some(found) => bounds.apply(found).map(Lookup::Done),
        None => Ok(Lookup::Remote(TimeLookup { partition, query, bounds })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_offset_spec_is_accepted_from_its_first_version() {
        for (timestamp, first) in
            [(-1, 1), (-2, 1), (0, 1), (i64::MAX, 1), (-3, 7), (-4, 8), (-5, 9), (-6, 11)]
        {
            for version in 1..=11 {
                assert_eq!(
                    OffsetSpec::of(timestamp, version).is_some(),
                    first <= version,
                    "{timestamp} in {version}"
                );
            }
        }
        for unknown in [-7, i64::MIN] {
            assert_eq!(OffsetSpec::of(unknown, 11), None);
        }
    }
}
