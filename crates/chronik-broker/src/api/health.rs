//! `DescribeHealth` (key 32019), Chronik's own API for a node's readiness, losses and contact with the others (ADR 111).
//!
//! The response waits for a barrier and for a probe of each other active broker, so it is newer than the request.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::Roles;
use chronik_protocol::messages::describe_health_response::LostRecords;
use chronik_protocol::messages::{
    DescribeHealthRequest, DescribeHealthResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use chronik_security::Resource;
use chronik_types::{NodeId, Now};

use super::entry::{Api, Operation};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::waiting::Waiting;

/// The longest wait that a client may request, in milliseconds.
const TIMEOUT_MS_MAX: u64 = 10_000;
/// The version of the probe, an empty request that needs no ACL.
const PROBE_VERSION: i16 = 4;

/// The handler of this API.
pub(super) struct DescribeHealth;

/// What a parked request has learned.
#[derive(Default)]
struct Evidence {
    may_describe: bool,
    /// The barrier and the probes that have not ended.
    pending_count: usize,
    is_confirmed: bool,
    /// The probed brokers that have not responded.
    unreached: BTreeSet<NodeId>,
}

type Parked = Waiting<(RequestContext, Evidence)>;

impl Api for DescribeHealth {
    type Request = DescribeHealthRequest;
    type Response = DescribeHealthResponse;

    const VERSIONS: (i16, i16) = (0, 0);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let cluster = &broker.cluster;
        let may_describe =
            broker.access_control.permissions(&context).allows(Operation::Describe, Resource::CLUSTER);
        let image = cluster.metadata.image();
        let others = image.active_brokers().map(|other| other.id);
        let probed: BTreeSet<NodeId> = others.filter(|id| may_describe && *id != cluster.node_id()).collect();
        let (pending_count, unreached) = (probed.len() + 1, probed.clone());
        let evidence = Evidence { may_describe, pending_count, is_confirmed: false, unreached };
        let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0).min(TIMEOUT_MS_MAX);
        let deadline = context.now.monotonic.plus_ms(timeout_ms);
        let (connection, later) = (Arc::clone(&context.connection), Arc::downgrade(broker));
        let respond = move |(context, evidence): (RequestContext, Evidence), now| {
            if let Some(broker) = later.upgrade() {
                context.reply(&describe(&broker, now, evidence));
            }
        };
        let parked = Waiting::new(cluster, Some(&connection), |_| (context, evidence), respond);
        parked.park(deadline);
        for node in probed {
            let parked = Arc::clone(&parked);
            let done = move |now, response: Option<OffsetForLeaderEpochResponse>| {
                record(&parked, now, |it| it.unreached.retain(|other| *other != node || response.is_none()));
            };
            broker.health_probes.send_twice(
                node,
                OffsetForLeaderEpochRequest::default(),
                PROBE_VERSION,
                done,
            );
        }
        let later = Arc::downgrade(cluster);
        cluster.with_fresh_image(move |image| {
            if let Some(cluster) = later.upgrade() {
                record(&parked, cluster.clock.now(), |it| it.is_confirmed = image.is_ok());
            }
        });
    }
}

/// Records the end of the barrier or of a probe, and responds after the last one.
fn record(parked: &Parked, now: Now, update: impl FnOnce(&mut Evidence)) {
    let pending_count = parked.with_request(|(_, evidence)| {
        update(evidence);
        evidence.pending_count = evidence.pending_count.saturating_sub(1);
        evidence.pending_count
    });
    if pending_count == Some(0) {
        parked.end(now);
    }
}

fn describe(broker: &Broker, now: Now, evidence: Evidence) -> DescribeHealthResponse {
    let Evidence { may_describe, is_confirmed, mut unreached, .. } = evidence;
    let cluster = &broker.cluster;
    let (reason, message) = broker.readiness.get().and_then(|check| check()).unzip();
    let voters = if may_describe { cluster.metadata.quorum().voters.clone() } else { Vec::new() };
    if let Some(channel) = cluster.controller_channel.get() {
        unreached.extend(voters.iter().filter(|id| **id != cluster.node_id() && !channel.is_connected(**id)));
    }
    let image = cluster.metadata.image();
    let controllers = voters.iter().filter(|id| image.roles(**id) == Some(Roles::Controller));
    let logs = if may_describe { broker.partitions.logs.logs_with_losses() } else { Vec::new() };
    let lost = logs.iter().filter(|log| 0 < log.lost_offset_count()).map(|log| LostRecords {
        topic: log.topic_partition().topic.to_string(),
        partition_index: log.topic_partition().partition.get(),
        offset_count: log.lost_offset_count().try_into().unwrap_or(i64::MAX),
    });
    let recreated_count = if may_describe { broker.controller.recreated_log_count() } else { 0 };
    DescribeHealthResponse {
        throttle_time_ms: 0,
        unready_reason: reason.map(str::to_owned),
        is_confirmed,
        has_quorum_lease: cluster.has_quorum_lease(now.monotonic),
        metadata_age_ms: broker.metadata_age_ms().and_then(|age| age.try_into().ok()).unwrap_or(-1),
        unready_message: message.filter(|_| may_describe),
        dedicated_controllers: controllers.map(|id| id.get()).collect(),
        voters: voters.iter().map(|id| id.get()).collect(),
        unreached_nodes: unreached.into_iter().map(NodeId::get).collect(),
        lost_records: lost.collect(),
        recreated_log_count: recreated_count.try_into().unwrap_or(i64::MAX),
        has_seen_unissued_id: may_describe && cluster.has_seen_unissued_id(),
    }
}
