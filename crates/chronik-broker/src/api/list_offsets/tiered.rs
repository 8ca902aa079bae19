//! The results of `ListOffsets` that depend on remote storage.

use std::sync::Arc;

use chronik_log::TimestampAndOffset;
use chronik_metadata::RemoteHead;
use chronik_protocol::messages::ListOffsetsResponse;
use chronik_protocol::messages::list_offsets_response::ListOffsetsTopicResponse;
use chronik_types::{LeaderEpoch, Offset, TimestampMs};

use super::{Found, OffsetSpec, TimeLookup, response};
use crate::api::outcomes::Outcomes;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::partition::Partition;

/// The config for the timeout of a request that has none.
const TIMEOUT_MS: &str = "remote.list.offsets.request.timeout.ms";

fn position(offset: i64, epoch: Option<LeaderEpoch>) -> TimestampAndOffset {
    let leader_epoch = epoch.unwrap_or(LeaderEpoch::NONE);
    TimestampAndOffset { timestamp: TimestampMs::NONE, offset: Offset(offset), leader_epoch }
}

/// The earliest or the earliest local offset, given the start of the local log and the head of a tiered partition.
pub(super) fn start(
    head: Option<&RemoteHead>,
    local: Option<TimestampAndOffset>,
    spec: OffsetSpec,
) -> Option<TimestampAndOffset> {
    let (Some(head), Some(local)) = (head, local) else { return local };
    // The local log follows a raised start offset a moment later.
    let is_local = head.start_offset == local.offset.get()
        || spec == OffsetSpec::EarliestLocal && head.start_offset < local.offset.get();
    let epoch = || head.contents.as_ref()?.epoch_at(head.start_offset);
    Some(if is_local { local } else { position(head.start_offset, epoch()) })
}

/// The last uploaded offset, or the first one that is not uploaded. Both are unknown while the bucket has no records.
pub(super) fn end(partition: &Partition, head: &RemoteHead, spec: OffsetSpec) -> Option<TimestampAndOffset> {
    let contents = head.contents.as_ref()?;
    Some(if spec == OffsetSpec::LatestTiered {
        position(contents.end_offset - 1, Some(contents.last_epoch()))
    } else {
        position(contents.end_offset, partition.log().epoch_before(Offset(contents.end_offset).next()))
    })
}

/// Parks a request until its lookups in the bucket have ended (KIP-1075). Each has the position of its result in
/// `topics`, which is a timeout until then.
pub(super) fn respond_later(
    broker: &Arc<Broker>,
    context: RequestContext,
    timeout_ms: i32,
    mut topics: Vec<ListOffsetsTopicResponse>,
    lookups: Vec<((usize, usize), TimeLookup)>,
) {
    let at_start = broker.cluster.config.remote_list_offsets_request_timeout_ms;
    let configured = || broker.cluster.configs.values().get_or(TIMEOUT_MS, at_start);
    let timeout_ms = u64::try_from(timeout_ms).ok().filter(|ms| 0 < *ms).unwrap_or_else(configured);
    let (version, deadline) = (context.version(), context.now.monotonic.plus_ms(timeout_ms));
    let (positions, lookups): (Vec<_>, Vec<_>) = lookups.into_iter().unzip();
    let finish = Box::new(move |context: RequestContext, outcomes: Vec<Option<Found>>| {
        for ((topic, partition), found) in positions.into_iter().zip(outcomes) {
            let slot = topics.get_mut(topic).and_then(|topic| topic.partitions.get_mut(partition));
            if let (Some(slot), Some(found)) = (slot, found) {
                *slot = response(slot.partition_index, found, version);
            }
        }
        context.reply(&ListOffsetsResponse { topics, ..Default::default() });
    });
    let outcomes = Outcomes::new(broker, context, lookups.len(), finish);
    for (at, TimeLookup { partition, query, bounds }) in lookups.into_iter().enumerate() {
        let outcomes = outcomes.clone();
        broker
            .remote
            .find_later(partition, (query, deadline), move |found| outcomes.set(at, bounds.apply(found)));
    }
    outcomes.wait_until(Some(deadline));
}
