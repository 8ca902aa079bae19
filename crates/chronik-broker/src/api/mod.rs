//! Every API that this broker offers: a file each, and a row in the table below.
#![allow(
    clippy::needless_pass_by_value,
    reason = "all handlers take their request by value, even if they only read it"
)]

mod acl_codes;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_user_scram_credentials;
mod api_versions;
mod asker;
mod authorized_operations;
mod config_changes;
mod config_lines;
mod config_proposals;
mod create_acls;
mod create_partitions;
mod create_topics;
mod delete_acls;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_txn;
mod fetch;
mod find_coordinator;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leader_hints;
mod leave_group;
mod limits;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod lost_brokers;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod outcomes;
mod planned_change;
mod produce;
mod repeats;
mod row;
mod sasl_authenticate;
mod sasl_handshake;
mod sync_group;
mod txn_offset_commit;
mod unregister_broker;
mod update_features;
mod write_txn_markers;

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FrameError, RequestHeader};
use chronik_protocol::wire::Reader;
use chronik_types::Now;

use crate::broker::Broker;
use crate::connection::Connection;
use crate::context::RequestContext;
use crate::reply::{Reply, Responder};

pub use row::{Needs, Offer, Operation, Quota, Resource};

use row::Row;

/// What clients are told that this broker can do, in the order of the keys. An API stands here when its handler
/// works in every version named.
pub(crate) const APIS: &[Row] = &[
    Row::of::<produce::Produce>(),
    Row::of::<fetch::Fetch>(),
    Row::of::<list_offsets::ListOffsets>(),
    Row::of::<metadata::Metadata>(),
    Row::of::<offset_commit::OffsetCommit>(),
    Row::of::<offset_fetch::OffsetFetch>(),
    Row::of::<find_coordinator::FindCoordinator>(),
    Row::of::<join_group::JoinGroup>(),
    Row::of::<heartbeat::Heartbeat>(),
    Row::of::<leave_group::LeaveGroup>(),
    Row::of::<sync_group::SyncGroup>(),
    Row::of::<describe_groups::DescribeGroups>(),
    Row::of::<list_groups::ListGroups>(),
    Row::of::<sasl_handshake::SaslHandshake>(),
    Row::of::<api_versions::ApiVersions>(),
    Row::of::<create_topics::CreateTopics>(),
    Row::of::<delete_topics::DeleteTopics>(),
    Row::of::<delete_records::DeleteRecords>(),
    Row::of::<init_producer_id::InitProducerId>(),
    Row::of::<offset_for_leader_epoch::OffsetForLeaderEpoch>(),
    Row::of::<add_partitions_to_txn::AddPartitionsToTxn>(),
    Row::of::<add_offsets_to_txn::AddOffsetsToTxn>(),
    Row::of::<end_txn::EndTxn>(),
    Row::of::<write_txn_markers::WriteTxnMarkers>(),
    Row::of::<txn_offset_commit::TxnOffsetCommit>(),
    Row::of::<describe_acls::DescribeAcls>(),
    Row::of::<create_acls::CreateAcls>(),
    Row::of::<delete_acls::DeleteAcls>(),
    Row::of::<describe_configs::DescribeConfigs>(),
    Row::of::<alter_configs::AlterConfigs>(),
    Row::of::<alter_replica_log_dirs::AlterReplicaLogDirs>(),
    Row::of::<describe_log_dirs::DescribeLogDirs>(),
    Row::of::<sasl_authenticate::SaslAuthenticate>(),
    Row::of::<create_partitions::CreatePartitions>(),
    Row::of::<delete_groups::DeleteGroups>(),
    Row::of::<elect_leaders::ElectLeaders>(),
    Row::of::<incremental_alter_configs::IncrementalAlterConfigs>(),
    Row::of::<alter_partition_reassignments::AlterPartitionReassignments>(),
    Row::of::<list_partition_reassignments::ListPartitionReassignments>(),
    Row::of::<offset_delete::OffsetDelete>(),
    Row::of::<describe_client_quotas::DescribeClientQuotas>(),
    Row::of::<alter_client_quotas::AlterClientQuotas>(),
    Row::of::<describe_user_scram_credentials::DescribeUserScramCredentials>(),
    Row::of::<alter_user_scram_credentials::AlterUserScramCredentials>(),
    Row::of::<describe_quorum::DescribeQuorum>(),
    Row::of::<update_features::UpdateFeatures>(),
    Row::of::<describe_cluster::DescribeCluster>(),
    Row::of::<describe_producers::DescribeProducers>(),
    Row::of::<unregister_broker::UnregisterBroker>(),
    Row::of::<describe_transactions::DescribeTransactions>(),
    Row::of::<list_transactions::ListTransactions>(),
    Row::of::<list_config_resources::ListConfigResources>(),
    Row::of::<describe_topic_partitions::DescribeTopicPartitions>(),
];

/// What clients are told that this broker can do, in the order of the keys.
pub const OFFERS: [Offer; APIS.len()] = {
    let mut offers = [APIS[0].offer; APIS.len()];
    let mut at = 1;
    while at < APIS.len() {
        offers[at] = APIS[at].offer;
        at += 1;
    }
    offers
};

fn row(api_key: ApiKey) -> Option<&'static Row> {
    APIS.iter().find(|row| row.offer.api_key == api_key)
}

/// What may be asked for before somebody has logged in.
const LOGIN_APIS: [ApiKey; 3] = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];

/// Whether a request, as it comes without its length, has to see what those before it on its connection have done. Kafka runs
/// all requests of a connection one after the other, and clients read what they have just written: `OffsetFetch` right behind
/// `OffsetCommit`. Until somebody has logged in, everything waits.
pub fn waits_for_earlier(connection: &Connection, frame: &[u8]) -> bool {
    if connection.is_new() || connection.expects_token() {
        return true;
    }
    let api_key = frame.first_chunk().and_then(|key| ApiKey::from_key(i16::from_be_bytes(*key)));
    !api_key.and_then(row).is_some_and(|row| row.runs_beside_earlier)
}

impl Broker {
    /// Handles one request: responds to it, or parks it. `frame` is the request without its length prefix.
    pub fn handle(
        self: &Arc<Self>,
        now: Now,
        connection: &Arc<Connection>,
        frame: BytesMut,
        responder: Responder,
    ) {
        dispatch(self, now, connection, frame, responder);
    }
}

/// Decodes the header, checks that the connection may send this request, and calls the API's handler.
fn dispatch(
    broker: &Arc<Broker>,
    now: Now,
    connection: &Arc<Connection>,
    frame: BytesMut,
    responder: Responder,
) {
    if connection.expects_token() {
        sasl_authenticate::take_bare(broker, now, connection, &frame, responder);
        return;
    }
    let mut frame = frame.freeze();
    let mut reader = Reader::new(&frame);
    let header = match RequestHeader::decode(&mut reader) {
        Ok(header) => header,
        Err(FrameError::UnknownVersion { api_key: ApiKey::ApiVersions, correlation_id, .. }) => {
            broker.quotas.charge_refusal(now.monotonic, connection);
            api_versions::refuse_version(correlation_id, responder);
            return;
        }
        Err(error) => {
            responder(Reply::Close(error.to_string()));
            return;
        }
    };
    let frame_bytes = frame.len();
    let header_bytes = frame_bytes.saturating_sub(reader.remaining());
    let (api_key, version) = (header.api_key, header.api_version);
    if !connection.is_open(now.monotonic) && !LOGIN_APIS.contains(&api_key) {
        let reason = if connection.is_new() {
            "without authenticating: set its security.protocol to SASL_SSL or SASL_PLAINTEXT, and set \
             sasl.mechanism"
        } else {
            "after its SASL session expired, without re-authenticating"
        };
        responder(Reply::Close(format!("the client sent {api_key} {reason}")));
        return;
    }
    let Some(row) = row(api_key).filter(|row| row.offer.has(version)) else {
        if api_key == ApiKey::ApiVersions {
            broker.quotas.charge_refusal(now.monotonic, connection);
            api_versions::refuse_version(header.correlation_id, responder);
        } else {
            responder(Reply::Close(format!("{api_key} version {version} is not supported by this broker")));
        }
        return;
    };
    if broker.guard.refuses_node(connection, api_key) {
        responder(Reply::Close(format!("a cluster node sent {api_key}, which is not allowed between nodes")));
        return;
    }
    // The body is the frame's only owner, so that Produce can stamp batches where they lie.
    frame.advance(header_bytes);
    let memory_limit = broker.quotas.request_memory_of(connection, header.client_id.as_deref());
    let connection = Arc::clone(connection);
    let context =
        RequestContext::new(now, connection, header, frame_bytes, row.offer.quota, memory_limit, responder);
    broker.quotas.charge_request(&context, frame.len());
    (row.run)(broker, context, frame);
}
