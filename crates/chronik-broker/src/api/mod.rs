//! Request dispatch and the API handlers. Each API has one file and one entry in [`APIS`].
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
mod alter_share_group_offsets;
mod alter_user_scram_credentials;
mod api_versions;
pub(crate) mod audited;
mod authorized_operations;
mod config_audit;
mod config_changes;
mod config_proposals;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_acls;
mod create_partitions;
mod create_topics;
mod delegation_tokens;
mod delete_acls;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod delete_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_share_group_offsets;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_txn;
mod entry;
mod fetch;
mod find_coordinator;
mod fixed_features;
mod health;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leader_hints;
mod leave_group;
mod limits;
mod links;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod lost_brokers;
mod metadata;
mod mirror_list;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod outcomes;
mod planned_change;
mod produce;
mod raft_voters;
mod referrals;
mod released;
mod remote_operations;
mod repeats;
mod sasl_authenticate;
mod sasl_handshake;
mod schema_registry;
mod sessions;
mod set_aside;
mod share_acknowledge;
mod share_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod share_group_state;
mod standings;
mod streams_group_describe;
mod streams_group_heartbeat;
mod streams_group_topology_description_update;
mod streams_internal_topics;
mod sync_group;
mod tables;
mod telemetry;
mod txn_offset_commit;
mod undelete;
mod unregister_broker;
mod unsupported;
mod update_features;
mod upgrade;
mod write_txn_markers;

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FrameError, RequestHeader};
use chronik_protocol::messages;
use chronik_protocol::wire::Reader;
use chronik_types::Now;

use crate::broker::Broker;
use crate::connection::Connection;
use crate::context::RequestContext;
use crate::reply::{Reply, Responder};

pub use entry::{ApiSpec, Operation, Quota, RequiredAcl, Resource};

use entry::ApiEntry;
use released::WithReleasedForms;
use share_group_state::ShareGroupState;

/// The supported APIs, in key order. Add an API only when its handler supports every version that it declares.
pub(crate) const APIS: &[ApiEntry] = &[
    ApiEntry::of::<produce::Produce>(),
    ApiEntry::of::<fetch::Fetch>(),
    ApiEntry::of::<list_offsets::ListOffsets>(),
    ApiEntry::of::<metadata::Metadata>(),
    ApiEntry::of::<offset_commit::OffsetCommit>(),
    ApiEntry::of::<offset_fetch::OffsetFetch>(),
    ApiEntry::of::<find_coordinator::FindCoordinator>(),
    ApiEntry::of::<join_group::JoinGroup>(),
    ApiEntry::of::<heartbeat::Heartbeat>(),
    ApiEntry::of::<leave_group::LeaveGroup>(),
    ApiEntry::of::<sync_group::SyncGroup>(),
    ApiEntry::of::<describe_groups::DescribeGroups>(),
    ApiEntry::of::<list_groups::ListGroups>(),
    ApiEntry::of::<sasl_handshake::SaslHandshake>(),
    ApiEntry::of::<api_versions::ApiVersions>(),
    ApiEntry::of::<WithReleasedForms<create_topics::CreateTopics>>(),
    ApiEntry::of::<delete_topics::DeleteTopics>(),
    ApiEntry::of::<delete_records::DeleteRecords>(),
    ApiEntry::of::<init_producer_id::InitProducerId>(),
    ApiEntry::of::<offset_for_leader_epoch::OffsetForLeaderEpoch>(),
    ApiEntry::of::<add_partitions_to_txn::AddPartitionsToTxn>(),
    ApiEntry::of::<add_offsets_to_txn::AddOffsetsToTxn>(),
    ApiEntry::of::<end_txn::EndTxn>(),
    ApiEntry::of::<write_txn_markers::WriteTxnMarkers>(),
    ApiEntry::of::<txn_offset_commit::TxnOffsetCommit>(),
    ApiEntry::of::<describe_acls::DescribeAcls>(),
    ApiEntry::of::<create_acls::CreateAcls>(),
    ApiEntry::of::<delete_acls::DeleteAcls>(),
    ApiEntry::of::<WithReleasedForms<describe_configs::DescribeConfigs>>(),
    ApiEntry::of::<alter_configs::AlterConfigs>(),
    ApiEntry::of::<alter_replica_log_dirs::AlterReplicaLogDirs>(),
    ApiEntry::of::<describe_log_dirs::DescribeLogDirs>(),
    ApiEntry::of::<sasl_authenticate::SaslAuthenticate>(),
    ApiEntry::of::<create_partitions::CreatePartitions>(),
    ApiEntry::of::<delegation_tokens::CreateDelegationToken>(),
    ApiEntry::of::<delegation_tokens::RenewDelegationToken>(),
    ApiEntry::of::<delegation_tokens::ExpireDelegationToken>(),
    ApiEntry::of::<delegation_tokens::DescribeDelegationToken>(),
    ApiEntry::of::<delete_groups::DeleteGroups>(),
    ApiEntry::of::<elect_leaders::ElectLeaders>(),
    ApiEntry::of::<WithReleasedForms<incremental_alter_configs::IncrementalAlterConfigs>>(),
    ApiEntry::of::<alter_partition_reassignments::AlterPartitionReassignments>(),
    ApiEntry::of::<list_partition_reassignments::ListPartitionReassignments>(),
    ApiEntry::of::<offset_delete::OffsetDelete>(),
    ApiEntry::of::<describe_client_quotas::DescribeClientQuotas>(),
    ApiEntry::of::<alter_client_quotas::AlterClientQuotas>(),
    ApiEntry::of::<describe_user_scram_credentials::DescribeUserScramCredentials>(),
    ApiEntry::of::<alter_user_scram_credentials::AlterUserScramCredentials>(),
    ApiEntry::of::<describe_quorum::DescribeQuorum>(),
    ApiEntry::of::<update_features::UpdateFeatures>(),
    ApiEntry::of::<describe_cluster::DescribeCluster>(),
    ApiEntry::of::<describe_producers::DescribeProducers>(),
    ApiEntry::of::<unregister_broker::UnregisterBroker>(),
    ApiEntry::of::<describe_transactions::DescribeTransactions>(),
    ApiEntry::of::<list_transactions::ListTransactions>(),
    ApiEntry::of::<consumer_group_heartbeat::ConsumerGroupHeartbeat>(),
    ApiEntry::of::<consumer_group_describe::ConsumerGroupDescribe>(),
    ApiEntry::of::<telemetry::GetTelemetrySubscriptions>(),
    ApiEntry::of::<telemetry::PushTelemetry>(),
    ApiEntry::of::<list_config_resources::ListConfigResources>(),
    ApiEntry::of::<describe_topic_partitions::DescribeTopicPartitions>(),
    ApiEntry::of::<share_group_heartbeat::ShareGroupHeartbeat>(),
    ApiEntry::of::<share_group_describe::ShareGroupDescribe>(),
    ApiEntry::of::<share_fetch::ShareFetch>(),
    ApiEntry::of::<share_acknowledge::ShareAcknowledge>(),
    ApiEntry::of::<raft_voters::AddRaftVoter>(),
    ApiEntry::of::<raft_voters::RemoveRaftVoter>(),
    ApiEntry::of::<ShareGroupState<messages::InitializeShareGroupStateRequest>>(),
    ApiEntry::of::<ShareGroupState<messages::ReadShareGroupStateRequest>>(),
    ApiEntry::of::<ShareGroupState<messages::WriteShareGroupStateRequest>>(),
    ApiEntry::of::<ShareGroupState<messages::DeleteShareGroupStateRequest>>(),
    ApiEntry::of::<ShareGroupState<messages::ReadShareGroupStateSummaryRequest>>(),
    ApiEntry::of::<streams_group_heartbeat::StreamsGroupHeartbeat>(),
    ApiEntry::of::<streams_group_describe::StreamsGroupDescribe>(),
    ApiEntry::of::<describe_share_group_offsets::DescribeShareGroupOffsets>(),
    ApiEntry::of::<alter_share_group_offsets::AlterShareGroupOffsets>(),
    ApiEntry::of::<delete_share_group_offsets::DeleteShareGroupOffsets>(),
    ApiEntry::of::<streams_group_topology_description_update::StreamsGroupTopologyDescriptionUpdate>(),
    ApiEntry::of::<raft_voters::UnregisterController>(),
];

/// Chronik's own APIs. They are not advertised, because clients and tools list the keys that they do not know.
pub(crate) const OWN_APIS: &[ApiEntry] = &[
    ApiEntry::of::<links::AlterLink>(),
    ApiEntry::of::<links::DescribeLinks>(),
    ApiEntry::of::<schema_registry::SchemaRegistry>(),
    ApiEntry::of::<schema_registry::SchemaRegistryFetch>(),
    ApiEntry::of::<undelete::DescribeDeletedTopics>(),
    ApiEntry::of::<undelete::UndeleteTopic>(),
    ApiEntry::of::<upgrade::DescribeBuilds>(),
    ApiEntry::of::<mirror_list::ListMirrors>(),
    ApiEntry::of::<remote_operations::AlterRemoteOperation>(),
    ApiEntry::of::<remote_operations::DescribeRemoteOperation>(),
    ApiEntry::of::<tables::DescribeTables>(),
    ApiEntry::of::<tables::AlterTable>(),
    ApiEntry::of::<set_aside::ListSetAside>(),
    ApiEntry::of::<set_aside::ReadSetAside>(),
    ApiEntry::of::<set_aside::DiscardSetAside>(),
    ApiEntry::of::<standings::DescribeStandings>(),
    ApiEntry::of::<standings::AlterStanding>(),
    ApiEntry::of::<sessions::DescribeSessions>(),
    ApiEntry::of::<sessions::RevokeSessions>(),
    ApiEntry::of::<health::DescribeHealth>(),
];

/// The APIs and versions that this broker advertises, in key order.
pub const API_SPECS: [ApiSpec; APIS.len()] = {
    let mut specs = [APIS[0].spec; APIS.len()];
    let mut at = 1;
    while at < APIS.len() {
        specs[at] = APIS[at].spec;
        at += 1;
    }
    specs
};

fn entry(api_key: ApiKey) -> Option<&'static ApiEntry> {
    APIS.iter().chain(OWN_APIS).find(|entry| entry.spec.api_key == api_key)
}

/// The APIs that a client may use before it authenticates.
const PRE_AUTHENTICATION_APIS: [ApiKey; 3] =
    [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];

/// The APIs that the controller listener serves besides those: the admin APIs of Kafka's controllers, and those that
/// end the connections to it.
const CONTROLLER_APIS: [ApiKey; 29] = [
    ApiKey::CreateTopics,
    ApiKey::DeleteTopics,
    ApiKey::DescribeAcls,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::DescribeConfigs,
    ApiKey::AlterConfigs,
    ApiKey::CreatePartitions,
    ApiKey::CreateDelegationToken,
    ApiKey::RenewDelegationToken,
    ApiKey::ExpireDelegationToken,
    ApiKey::DescribeDelegationToken,
    ApiKey::ElectLeaders,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::ListPartitionReassignments,
    ApiKey::DescribeClientQuotas,
    ApiKey::AlterClientQuotas,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeQuorum,
    ApiKey::UpdateFeatures,
    ApiKey::DescribeCluster,
    ApiKey::UnregisterBroker,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
    ApiKey::UnregisterController,
    ApiKey::DescribeSessions,
    ApiKey::RevokeSessions,
];

/// Whether a connection's listener serves an API.
fn is_served(connection: &Connection, api_key: ApiKey) -> bool {
    !connection.access.is_controller_listener
        || PRE_AUTHENTICATION_APIS.contains(&api_key)
        || CONTROLLER_APIS.contains(&api_key)
}

/// Returns whether a request must wait for the earlier requests on its connection. `frame` has no length prefix.
///
/// Kafka runs a connection's requests sequentially, and clients rely on that to read their own writes, such as an
/// `OffsetFetch` pipelined after an `OffsetCommit`. All requests wait until the client has authenticated.
pub fn waits_for_earlier(connection: &Connection, frame: &[u8]) -> bool {
    if connection.awaits_authentication() || connection.expects_token() {
        return true;
    }
    let api_key = frame.first_chunk().and_then(|key| ApiKey::from_key(i16::from_be_bytes(*key)));
    !api_key.and_then(entry).is_some_and(|entry| entry.runs_concurrently)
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
        sasl_authenticate::handle_raw_token(broker, now, connection, &frame, responder);
        return;
    }
    let close = |client_id: Option<&str>, responder: Responder, reason: String| {
        connection.set_client_id(client_id);
        responder(Reply::Close(reason));
    };
    let mut frame = frame.freeze();
    let mut reader = Reader::new(&frame);
    let header = match RequestHeader::decode(&mut reader) {
        Ok(header) => header,
        Err(FrameError::UnknownVersion { api_key: ApiKey::ApiVersions, correlation_id, .. }) => {
            broker.quotas.charge_rejection(now.monotonic, connection);
            api_versions::reject_version(broker, correlation_id, responder);
            return;
        }
        Err(error) => {
            close(unsupported::client_id(&frame).as_deref(), responder, unsupported::explain_header(&error));
            return;
        }
    };
    let frame_bytes = frame.len();
    let header_bytes = frame_bytes.saturating_sub(reader.remaining());
    let (api_key, version) = (header.api_key, header.api_version);
    if !connection.is_authenticated(now.monotonic) && !PRE_AUTHENTICATION_APIS.contains(&api_key) {
        let reason = if connection.awaits_authentication() {
            "without authenticating: set its security.protocol to SASL_SSL or SASL_PLAINTEXT, and set \
             sasl.mechanism"
        } else {
            "after its SASL session expired, without re-authenticating"
        };
        close(header.client_id.as_deref(), responder, format!("the client sent {api_key} {reason}"));
        return;
    }
    let Some(entry) = entry(api_key).filter(|entry| entry.spec.has(version)) else {
        if api_key == ApiKey::ApiVersions {
            broker.quotas.charge_rejection(now.monotonic, connection);
            api_versions::reject_version(broker, header.correlation_id, responder);
        } else {
            close(header.client_id.as_deref(), responder, unsupported::explain_version(api_key, version));
        }
        return;
    };
    if !is_served(connection, api_key) {
        let reason = format!(
            "the client sent {api_key} to the controller listener; give it the address of a broker listener"
        );
        close(header.client_id.as_deref(), responder, reason);
        return;
    }
    tracing::debug!(
        target: "requests",
        "{api_key} version {version} with {frame_bytes} bytes from {} at {}, client {:?}",
        connection.principal(),
        connection.peer,
        header.client_id.as_deref().unwrap_or_default()
    );
    if broker.access_control.rejects_node_api(connection, api_key) {
        responder(Reply::Close(format!("a cluster node sent {api_key}, which is not allowed between nodes")));
        return;
    }
    // The body is the frame's only owner, so that Produce can update batch headers in place.
    frame.advance(header_bytes);
    let memory_limit = broker.quotas.request_memory_of(connection, header.client_id.as_deref());
    let connection = Arc::clone(connection);
    let context = RequestContext::new(
        now,
        connection,
        header,
        frame_bytes,
        entry.spec.quota,
        memory_limit,
        broker.requests.of_this_thread(),
        responder,
    );
    broker.quotas.charge_request(&context, frame.len());
    (entry.run)(broker, context, frame);
}
