//! ACL authorization: each API denies clients without the required ACL, and serves those that have it.

use std::sync::Arc;

use chronik_metadata::{AddAcl, Command, CommandBatch, RemoveAcl, SetFormatVersion};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages as m;
use chronik_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use chronik_protocol::messages::alter_configs_request::AlterConfigsResource;
use chronik_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::delete_acls_request::DeleteAclsFilter;
use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::delete_topics_request::DeleteTopicState;
use chronik_protocol::messages::describe_configs_request::DescribeConfigsResource;
use chronik_protocol::messages::describe_producers_request::TopicRequest;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use chronik_protocol::messages::incremental_alter_configs_request::AlterConfigsResource as ChangedResource;
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use chronik_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use chronik_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddRaftVoterRequest, AddRaftVoterResponse, AlterClientQuotasRequest, AlterClientQuotasResponse,
    AlterConfigsRequest, AlterConfigsResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    CreateAclsRequest, CreateAclsResponse, CreatePartitionsRequest, CreatePartitionsResponse,
    CreateTopicsRequest, CreateTopicsResponse, DeleteAclsRequest, DeleteAclsResponse, DeleteGroupsRequest,
    DeleteGroupsResponse, DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest,
    DeleteTopicsResponse, DescribeAclsRequest, DescribeAclsResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, DescribeConfigsRequest, DescribeConfigsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeProducersRequest,
    DescribeProducersResponse, DescribeQuorumRequest, DescribeQuorumResponse, DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse, DescribeTransactionsRequest, DescribeTransactionsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, ElectLeadersRequest,
    ElectLeadersResponse, EndTxnRequest, EndTxnResponse, FetchRequest, FetchResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, InitProducerIdRequest, InitProducerIdResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, ListConfigResourcesRequest,
    ListConfigResourcesResponse, ListGroupsRequest, ListGroupsResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    ListTransactionsRequest, ListTransactionsResponse, MetadataRequest, MetadataResponse,
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    OffsetFetchResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, ProduceRequest,
    ProduceResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse, StreamsGroupDescribeRequestV1,
    StreamsGroupDescribeResponseV1, StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1,
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
    SyncGroupRequest, SyncGroupResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
    UnregisterBrokerRequest, UnregisterBrokerResponse, UnregisterControllerRequest,
    UnregisterControllerResponse, UpdateFeaturesRequest, UpdateFeaturesResponse, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_security::{
    Acl, Entry, Operation, Pattern, PatternType, Permission, Principal, Resource, ResourceType,
};
use chronik_types::{ErrorCode, NodeId, TimestampMs, TopicId};

use super::{Fixture, LOCAL, code, connection, take_response};
use crate::api::{API_SPECS, OWN_APIS};
use crate::config::{Authorization, BrokerConfig, SecurityConfig};
use crate::connection::{Access, Connection, ConnectionId};

const CLUSTER: Resource<'static> = Resource::CLUSTER;

/// A broker with ACLs enabled, the topic `orders` and the super user `admin`.
pub(super) fn secured(authorization: Authorization) -> Fixture {
    let super_users = vec![Principal::user("admin")];
    let security = SecurityConfig { authorization, super_users, ..SecurityConfig::default() };
    let mut fixture = Fixture::with_config(BrokerConfig { security, ..BrokerConfig::default() });
    connect_as(&mut fixture, "admin");
    fixture.create_topic("orders", 1, &[]);
    change(&fixture, vec![SetFormatVersion::new(6).into()]);
    fixture
}

/// Replaces the fixture's connection with one that is authenticated as `user`.
pub(super) fn connect_as(fixture: &mut Fixture, user: &str) {
    let access = Access { certificate_principal: Some(Principal::user(user)), ..Access::default() };
    connect_with(fixture, access);
}

pub(super) fn connect_with(fixture: &mut Fixture, access: Access) {
    let id = connection(2).id;
    fixture.connection = Arc::new(Connection::new(id, LOCAL, LOCAL).with_access(access));
}

pub(super) fn change(fixture: &Fixture, commands: Vec<Command>) {
    let batch = CommandBatch::new(commands);
    fixture
        .broker
        .cluster
        .metadata
        .propose(batch, Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
}

pub(super) fn acl(user: &str, operation: Operation, resource: Resource<'_>) -> Acl {
    let Resource { resource_type, name } = resource;
    let entry = Entry {
        principal: format!("User:{user}").into(),
        host: "*".into(),
        operation,
        permission: Permission::Allow,
    };
    Acl { pattern: Pattern { resource_type, pattern_type: PatternType::Literal, name: name.into() }, entry }
}

pub(super) fn allow(fixture: &Fixture, user: &str, operation: Operation, resource: Resource<'_>) {
    change(fixture, vec![AddAcl::new(&acl(user, operation, resource)).into()]);
}

fn orders() -> String {
    "orders".to_owned()
}

/// One batch with one record for `orders`.
pub(super) fn produce(acks: i16) -> ProduceRequest {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.append(TimestampMs(1), None, Some(b"value"), &[]).unwrap();
    let records = Some(batch.finish().unwrap().freeze());
    let partition = PartitionProduceData { index: 0, records };
    let topic = TopicProduceData { name: orders(), partition_data: vec![partition], ..Default::default() };
    ProduceRequest { acks, topic_data: vec![topic], ..Default::default() }
}

pub(super) fn fetch(session_id: i32, session_epoch: i32) -> FetchRequest {
    let partition = FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() };
    let topic = FetchTopic { topic: orders(), partitions: vec![partition], ..Default::default() };
    let topics = if session_epoch < 1 { vec![topic] } else { Vec::new() };
    FetchRequest { min_bytes: 1, session_id, session_epoch, topics, ..Default::default() }
}

/// The error and whether there are records.
pub(super) fn fetched(response: &FetchResponse) -> (ErrorCode, bool) {
    let Some(topic) = response.responses.first() else { return (code(response.error_code), false) };
    let partition = &topic.partitions[0];
    let has_records = partition.records.as_ref().is_some_and(|records| !records.is_empty());
    (code(partition.error_code), has_records)
}

/// Calls every API that requires an ACL, and returns the error codes.
pub(super) fn call_every_api(fixture: &Fixture) -> Vec<(ApiKey, ErrorCode)> {
    let mut errors = Vec::new();
    macro_rules! call {
        ($api:ident, $version:literal, $request:expr, $response:ident: $response_type:ty => $code:expr) => {
            let $response: $response_type = fixture.call($version, &$request);
            errors.push((ApiKey::$api, code($code)));
        };
    }
    let group_id = || "readers".to_owned();
    let id = || "payer".to_owned();
    call!(Produce, 9, produce(1), r: ProduceResponse => r.responses[0].partition_responses[0].error_code);
    call!(Fetch, 12, fetch(0, -1), r: FetchResponse => r.responses[0].partitions[0].error_code);
    let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: orders(), partitions }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    call!(ListOffsets, 7, request, r: ListOffsetsResponse => r.topics[0].partitions[0].error_code);
    let topics = Some(vec![MetadataRequestTopic { name: Some(orders()), ..Default::default() }]);
    let request = MetadataRequest { topics, ..Default::default() };
    call!(Metadata, 12, request, r: MetadataResponse => r.topics[0].error_code);
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: orders(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id: group_id(), topics, ..Default::default() };
    call!(OffsetCommit, 8, request, r: OffsetCommitResponse => r.topics[0].partitions[0].error_code);
    let groups = vec![OffsetFetchRequestGroup { group_id: group_id(), topics: None, ..Default::default() }];
    let request = OffsetFetchRequest { groups, ..Default::default() };
    call!(OffsetFetch, 8, request, r: OffsetFetchResponse => r.groups[0].error_code);
    let request = FindCoordinatorRequest { key: group_id(), ..Default::default() };
    call!(FindCoordinator, 3, request, r: FindCoordinatorResponse => r.error_code);
    let request = JoinGroupRequest { group_id: group_id(), ..Default::default() };
    call!(JoinGroup, 6, request, r: JoinGroupResponse => r.error_code);
    let request = HeartbeatRequest { group_id: group_id(), ..Default::default() };
    call!(Heartbeat, 4, request, r: HeartbeatResponse => r.error_code);
    let request = LeaveGroupRequest { group_id: group_id(), ..Default::default() };
    call!(LeaveGroup, 4, request, r: LeaveGroupResponse => r.error_code);
    let request = SyncGroupRequest { group_id: group_id(), ..Default::default() };
    call!(SyncGroup, 4, request, r: SyncGroupResponse => r.error_code);
    let request = DescribeGroupsRequest { groups: vec![group_id()], ..Default::default() };
    call!(DescribeGroups, 6, request, r: DescribeGroupsResponse => r.groups[0].error_code);
    call!(ListGroups, 5, ListGroupsRequest::default(), r: ListGroupsResponse => r.error_code);
    let topics = vec![CreatableTopic { name: "mine".to_owned(), num_partitions: 1, ..Default::default() }];
    let request = CreateTopicsRequest { topics, ..Default::default() };
    call!(CreateTopics, 7, request, r: CreateTopicsResponse => r.topics[0].error_code);
    let topics = vec![DeleteTopicState { name: Some(orders()), ..Default::default() }];
    let request = DeleteTopicsRequest { topics, timeout_ms: 1_000, ..Default::default() };
    call!(DeleteTopics, 6, request, r: DeleteTopicsResponse => r.responses[0].error_code);
    let partitions = vec![DeleteRecordsPartition::default()];
    let topics = vec![DeleteRecordsTopic { name: orders(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 1_000 };
    call!(DeleteRecords, 2, request, r: DeleteRecordsResponse => r.topics[0].partitions[0].error_code);
    call!(InitProducerId, 4, InitProducerIdRequest { transactional_id: None, producer_id: -1, producer_epoch: -1,
        ..Default::default() }, r: InitProducerIdResponse => r.error_code);
    let partitions = vec![OffsetForLeaderPartition::default()];
    let topics = vec![OffsetForLeaderTopic { topic: orders(), partitions }];
    let request = OffsetForLeaderEpochRequest { topics, ..Default::default() };
    call!(OffsetForLeaderEpoch, 4, request,
        r: OffsetForLeaderEpochResponse => r.topics[0].partitions[0].error_code);
    let topics = vec![AddPartitionsToTxnTopic { name: orders(), partitions: vec![0] }];
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: id(),
        v3_and_below_topics: topics,
        ..Default::default()
    };
    call!(AddPartitionsToTxn, 3, request, r: AddPartitionsToTxnResponse =>
        r.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code);
    let request = AddOffsetsToTxnRequest { transactional_id: id(), ..Default::default() };
    call!(AddOffsetsToTxn, 3, request, r: AddOffsetsToTxnResponse => r.error_code);
    let request = EndTxnRequest { transactional_id: id(), ..Default::default() };
    call!(EndTxn, 3, request, r: EndTxnResponse => r.error_code);
    let topics =
        vec![WritableTxnMarkerTopic { name: orders(), partition_indexes: vec![0], ..Default::default() }];
    let markers = vec![WritableTxnMarker { topics, ..Default::default() }];
    call!(WriteTxnMarkers, 1, WriteTxnMarkersRequest { markers }, r: WriteTxnMarkersResponse =>
        r.markers[0].topics[0].partitions[0].error_code);
    let partitions = vec![TxnOffsetCommitRequestPartition::default()];
    let topics = vec![TxnOffsetCommitRequestTopic { name: orders(), partitions }];
    let request = TxnOffsetCommitRequest { transactional_id: id(), topics, ..Default::default() };
    call!(TxnOffsetCommit, 3, request,
        r: TxnOffsetCommitResponse => r.topics[0].partitions[0].error_code);
    let request = DescribeAclsRequest { resource_type_filter: 1, ..Default::default() };
    call!(DescribeAcls, 3, request, r: DescribeAclsResponse => r.error_code);
    let request = CreateAclsRequest { creations: vec![AclCreation::default()] };
    call!(CreateAcls, 3, request, r: CreateAclsResponse => r.results[0].error_code);
    let request = DeleteAclsRequest { filters: vec![DeleteAclsFilter::default()] };
    call!(DeleteAcls, 3, request, r: DeleteAclsResponse => r.filter_results[0].error_code);
    let resource =
        DescribeConfigsResource { resource_type: 2, resource_name: orders(), ..Default::default() };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    call!(DescribeConfigs, 4, request, r: DescribeConfigsResponse => r.results[0].error_code);
    let resource = AlterConfigsResource { resource_type: 2, resource_name: orders(), ..Default::default() };
    let request = AlterConfigsRequest { resources: vec![resource], ..Default::default() };
    call!(AlterConfigs, 2, request, r: AlterConfigsResponse => r.responses[0].error_code);
    let dir = chronik_protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDir {
        topics: vec![chronik_protocol::messages::alter_replica_log_dirs_request::AlterReplicaLogDirTopic {
            name: orders(),
            partitions: vec![0],
        }],
        ..Default::default()
    };
    call!(AlterReplicaLogDirs, 2, AlterReplicaLogDirsRequest { dirs: vec![dir] },
        r: AlterReplicaLogDirsResponse => r.results[0].partitions[0].error_code);
    call!(DescribeLogDirs, 4, DescribeLogDirsRequest::default(),
        r: DescribeLogDirsResponse => r.error_code);
    let topics = vec![CreatePartitionsTopic { name: orders(), count: 2, ..Default::default() }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 1_000, ..Default::default() };
    call!(CreatePartitions, 3, request, r: CreatePartitionsResponse => r.results[0].error_code);
    call!(DeleteGroups, 2, DeleteGroupsRequest { groups_names: vec![group_id()] },
        r: DeleteGroupsResponse => r.results[0].error_code);
    call!(ElectLeaders, 2, ElectLeadersRequest::default(), r: ElectLeadersResponse => r.error_code);
    let resource = ChangedResource { resource_type: 2, resource_name: orders(), ..Default::default() };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], ..Default::default() };
    call!(IncrementalAlterConfigs, 1, request,
        r: IncrementalAlterConfigsResponse => r.responses[0].error_code);
    call!(AlterPartitionReassignments, 0, AlterPartitionReassignmentsRequest::default(),
        r: AlterPartitionReassignmentsResponse => r.error_code);
    call!(ListPartitionReassignments, 0, ListPartitionReassignmentsRequest::default(),
        r: ListPartitionReassignmentsResponse => r.error_code);
    call!(OffsetDelete, 0, OffsetDeleteRequest { group_id: group_id(), ..Default::default() },
        r: OffsetDeleteResponse => r.error_code);
    call!(DescribeClientQuotas, 1, DescribeClientQuotasRequest::default(),
        r: DescribeClientQuotasResponse => r.error_code);
    let entity = chronik_protocol::messages::alter_client_quotas_request::EntryData::default();
    let request = AlterClientQuotasRequest { entries: vec![entity], ..Default::default() };
    call!(AlterClientQuotas, 1, request, r: AlterClientQuotasResponse => r.entries[0].error_code);
    call!(DescribeUserScramCredentials, 0, DescribeUserScramCredentialsRequest::default(),
        r: DescribeUserScramCredentialsResponse => r.error_code);
    let deletions = vec![ScramCredentialDeletion { name: "al".to_owned(), mechanism: 1 }];
    let request = AlterUserScramCredentialsRequest { deletions, ..Default::default() };
    call!(AlterUserScramCredentials, 0, request,
        r: AlterUserScramCredentialsResponse => r.results[0].error_code);
    call!(DescribeQuorum, 1, DescribeQuorumRequest::default(), r: DescribeQuorumResponse => r.error_code);
    call!(UpdateFeatures, 1, UpdateFeaturesRequest::default(), r: UpdateFeaturesResponse => r.error_code);
    let topics = vec![TopicRequest { name: orders(), partition_indexes: vec![0] }];
    call!(DescribeProducers, 0, DescribeProducersRequest { topics },
        r: DescribeProducersResponse => r.topics[0].partitions[0].error_code);
    call!(UnregisterBroker, 0, UnregisterBrokerRequest::default(),
        r: UnregisterBrokerResponse => r.error_code);
    call!(DescribeTransactions, 0, DescribeTransactionsRequest { transactional_ids: vec![id()] },
        r: DescribeTransactionsResponse => r.transaction_states[0].error_code);
    call!(ListTransactions, 1, ListTransactionsRequest::default(),
        r: ListTransactionsResponse => r.error_code);
    let request = ConsumerGroupHeartbeatRequest { group_id: group_id(), ..Default::default() };
    call!(ConsumerGroupHeartbeat, 1, request, r: ConsumerGroupHeartbeatResponse => r.error_code);
    let request = ConsumerGroupDescribeRequest { group_ids: vec![group_id()], ..Default::default() };
    call!(ConsumerGroupDescribe, 1, request, r: ConsumerGroupDescribeResponse => r.groups[0].error_code);
    call!(ListConfigResources, 1, ListConfigResourcesRequest::default(),
        r: ListConfigResourcesResponse => r.error_code);
    let topics =
        vec![chronik_protocol::messages::describe_topic_partitions_request::TopicRequest { name: orders() }];
    let request = DescribeTopicPartitionsRequest { topics, ..Default::default() };
    call!(DescribeTopicPartitions, 0, request,
        r: DescribeTopicPartitionsResponse => r.topics[0].error_code);
    call!(AddRaftVoter, 1, AddRaftVoterRequest::default(), r: AddRaftVoterResponse => r.error_code);
    call!(RemoveRaftVoter, 0, RemoveRaftVoterRequest::default(), r: RemoveRaftVoterResponse => r.error_code);
    call!(UnregisterController, 0, UnregisterControllerRequest::default(),
        r: UnregisterControllerResponse => r.error_code);
    errors.extend(super::shares::call_member_and_state_apis(fixture));
    let request = StreamsGroupHeartbeatRequestV1 { group_id: group_id(), ..Default::default() };
    call!(StreamsGroupHeartbeat, 1, request, r: StreamsGroupHeartbeatResponseV1 => r.error_code);
    let request = StreamsGroupDescribeRequestV1 { group_ids: vec![group_id()], ..Default::default() };
    call!(StreamsGroupDescribe, 1, request, r: StreamsGroupDescribeResponseV1 => r.groups[0].error_code);
    errors.extend(super::shares::call_offset_apis(fixture));
    let request = StreamsGroupTopologyDescriptionUpdateRequest { group_id: group_id(), ..Default::default() };
    call!(StreamsGroupTopologyDescriptionUpdate, 0, request,
        r: StreamsGroupTopologyDescriptionUpdateResponse => r.error_code);
    let request = m::DescribeDeletedTopicsRequest { name: orders() };
    call!(DescribeDeletedTopics, 0, request, r: m::DescribeDeletedTopicsResponse => r.error_code);
    let request =
        m::UndeleteTopicRequest { name: "back".to_owned(), timeout_ms: 1_000, ..Default::default() };
    call!(UndeleteTopic, 0, request, r: m::UndeleteTopicResponse => r.error_code);
    call!(DescribeBuilds, 0, m::DescribeBuildsRequest {}, r: m::DescribeBuildsResponse => r.error_code);
    call!(ListMirrors, 0, m::ListMirrorsRequest {}, r: m::ListMirrorsResponse => r.error_code);
    let request = m::AlterRemoteOperationRequest::default();
    call!(AlterRemoteOperation, 0, request, r: m::AlterRemoteOperationResponse => r.error_code);
    let request = m::DescribeRemoteOperationRequest::default();
    call!(DescribeRemoteOperation, 0, request, r: m::DescribeRemoteOperationResponse => r.error_code);
    let request = m::DescribeTablesRequest { topic: orders(), ..Default::default() };
    call!(DescribeTables, 0, request, r: m::DescribeTablesResponse => r.error_code);
    let request = m::AlterTableRequest { topic: orders(), ..Default::default() };
    call!(AlterTable, 0, request, r: m::AlterTableResponse => r.error_code);
    let request = m::ListSetAsideRequest { topic: orders() };
    call!(ListSetAside, 0, request, r: m::ListSetAsideResponse => r.error_code);
    let request = m::ReadSetAsideRequest { topic: orders(), ..Default::default() };
    call!(ReadSetAside, 0, request, r: m::ReadSetAsideResponse => r.error_code);
    let request = m::DiscardSetAsideRequest { topic: orders(), ..Default::default() };
    call!(DiscardSetAside, 0, request, r: m::DiscardSetAsideResponse => r.error_code);
    call!(DescribeStandings, 0, m::DescribeStandingsRequest::default(), r: m::DescribeStandingsResponse => r.error_code);
    call!(AlterStanding, 0, m::AlterStandingRequest::default(), r: m::AlterStandingResponse => r.error_code);
    let request = m::DescribeSessionsRequest { user: "leaver".to_owned() };
    call!(DescribeSessions, 0, request, r: m::DescribeSessionsResponse => r.error_code);
    let request = m::RevokeSessionsRequest { user: "leaver".to_owned() };
    call!(RevokeSessions, 0, request, r: m::RevokeSessionsResponse => r.error_code);
    errors.sort_by_key(|(api_key, _)| api_key.key());
    errors
}

/// The error codes of the APIs whose required ACL is on a resource other than the cluster.
const NON_CLUSTER_ERRORS: [(ErrorCode, &[ApiKey]); 4] = [
    // These APIs filter their results, so the client gets an empty list.
    (ErrorCode::None, &[ApiKey::ListGroups, ApiKey::ListTransactions, ApiKey::ListMirrors]),
    (
        ErrorCode::TopicAuthorizationFailed,
        &[
            ApiKey::Produce,
            ApiKey::Fetch,
            ApiKey::ListOffsets,
            ApiKey::Metadata,
            ApiKey::CreateTopics,
            ApiKey::DeleteTopics,
            ApiKey::DeleteRecords,
            ApiKey::OffsetForLeaderEpoch,
            ApiKey::DescribeConfigs,
            ApiKey::AlterConfigs,
            ApiKey::CreatePartitions,
            ApiKey::IncrementalAlterConfigs,
            ApiKey::DescribeProducers,
            ApiKey::DescribeTopicPartitions,
            ApiKey::DescribeDeletedTopics,
            ApiKey::UndeleteTopic,
            ApiKey::DescribeTables,
            ApiKey::AlterTable,
            ApiKey::ListSetAside,
            ApiKey::ReadSetAside,
            ApiKey::DiscardSetAside,
        ],
    ),
    (
        ErrorCode::GroupAuthorizationFailed,
        &[
            ApiKey::OffsetCommit,
            ApiKey::OffsetFetch,
            ApiKey::FindCoordinator,
            ApiKey::JoinGroup,
            ApiKey::Heartbeat,
            ApiKey::LeaveGroup,
            ApiKey::SyncGroup,
            ApiKey::DescribeGroups,
            ApiKey::DeleteGroups,
            ApiKey::OffsetDelete,
            ApiKey::ConsumerGroupHeartbeat,
            ApiKey::ConsumerGroupDescribe,
            ApiKey::ShareGroupHeartbeat,
            ApiKey::ShareGroupDescribe,
            ApiKey::ShareFetch,
            ApiKey::ShareAcknowledge,
            ApiKey::DescribeShareGroupOffsets,
            ApiKey::AlterShareGroupOffsets,
            ApiKey::DeleteShareGroupOffsets,
            ApiKey::StreamsGroupHeartbeat,
            ApiKey::StreamsGroupDescribe,
            ApiKey::StreamsGroupTopologyDescriptionUpdate,
        ],
    ),
    (
        ErrorCode::TransactionalIdAuthorizationFailed,
        &[
            ApiKey::AddPartitionsToTxn,
            ApiKey::AddOffsetsToTxn,
            ApiKey::EndTxn,
            ApiKey::TxnOffsetCommit,
            ApiKey::DescribeTransactions,
        ],
    ),
];

/// A newly added API fails this test until [`call_every_api`] covers it.
#[test]
fn every_api_denies_a_client_without_acls() {
    let mut fixture = secured(Authorization::Enforced);
    connect_as(&mut fixture, "eve");
    let errors = call_every_api(&fixture);
    // The APIs of links and of the registry respond from background tasks, which `call_every_api` does not run.
    let own = OWN_APIS.iter().map(|it| &it.spec).filter(|it| ApiKey::SchemaRegistryFetch < it.api_key);
    let protected: Vec<ApiKey> = API_SPECS
        .iter()
        .chain(own)
        .filter(|spec| spec.required_acl.is_some())
        .map(|spec| spec.api_key)
        .collect();
    assert_eq!(errors.iter().map(|(api_key, _)| *api_key).collect::<Vec<_>>(), protected);
    for (api_key, error) in errors {
        let found = NON_CLUSTER_ERRORS.iter().find(|(_, api_keys)| api_keys.contains(&api_key));
        let wanted = found.map_or(ErrorCode::ClusterAuthorizationFailed, |(error, _)| *error);
        assert_eq!(error, wanted, "{api_key}");
    }
    let denied = fixture.broker.denial_counts().denied;
    assert!(denied["WRITE"] >= 4 && denied["ALTER"] >= 8, "{denied:?}");
}

/// The APIs with which a client could make the temporary access of audit-only mode permanent.
const ALWAYS_ENFORCED: [ApiKey; 6] = [
    ApiKey::AlterLink,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::AlterClientQuotas,
    ApiKey::AlterUserScramCredentials,
    ApiKey::RevokeSessions,
];

#[test]
fn audit_only_mode_still_denies_security_changes() {
    let mut fixture = secured(Authorization::AuditOnly);
    connect_as(&mut fixture, "eve");
    for (api_key, error) in call_every_api(&fixture) {
        let is_enforced = ALWAYS_ENFORCED.contains(&api_key);
        assert_eq!(error == ErrorCode::ClusterAuthorizationFailed, is_enforced, "{api_key}");
        let others = [
            ErrorCode::TopicAuthorizationFailed,
            ErrorCode::GroupAuthorizationFailed,
            ErrorCode::TransactionalIdAuthorizationFailed,
        ];
        assert!(!others.contains(&error), "{api_key}: {error}");
    }
    let counts = fixture.broker.denial_counts();
    assert_eq!(counts.denied.keys().copied().collect::<Vec<_>>(), ["ALTER", "ALTER_CONFIGS"]);
    assert!(counts.would_deny["READ"] >= 5, "{counts:?}");
}

#[test]
fn altering_quotas_requires_alter_configs_on_the_cluster() {
    let mut fixture = secured(Authorization::Enforced);
    allow(&fixture, "alice", Operation::AlterConfigs, CLUSTER);
    allow(&fixture, "bob", Operation::Alter, CLUSTER);
    let mut alter = |user: &str| {
        connect_as(&mut fixture, user);
        let entry = chronik_protocol::messages::alter_client_quotas_request::EntryData::default();
        let request = AlterClientQuotasRequest { entries: vec![entry], ..Default::default() };
        let response: AlterClientQuotasResponse = fixture.call(1, &request);
        code(response.entries[0].error_code)
    };
    assert_eq!(alter("alice"), ErrorCode::InvalidRequest, "the request is authorized, but empty");
    assert_eq!(alter("bob"), ErrorCode::ClusterAuthorizationFailed);
}

/// A node forwards this request to the Raft leader. It must run with the client's permissions, not the node's.
#[test]
fn a_forwarded_request_is_authorized_as_the_original_client() {
    let mut fixture = secured(Authorization::Enforced);
    allow(&fixture, "alice", Operation::Describe, CLUSTER);
    let mut call = |client_id: &str| {
        fixture.connection = Arc::new(Connection::new(ConnectionId::FORWARDED, LOCAL, LOCAL));
        let request = DescribeQuorumRequest::default();
        let frame = encode_request(77, Some(client_id), &request, 1).unwrap();
        let pending = fixture.send_frame(&frame.slice(FRAME_LENGTH_BYTES..));
        let response: DescribeQuorumResponse = take_response(&pending, 1);
        code(response.error_code)
    };
    assert_eq!(call("10.0.0.7 User:alice"), ErrorCode::None);
    for other in ["10.0.0.7 User:eve", "User:alice", "alice", ""] {
        assert_eq!(call(other), ErrorCode::ClusterAuthorizationFailed, "{other}");
    }
}

/// The super user can create the first ACLs. A client is never denied if a replacement ACL is added before the old one
/// is deleted.
#[test]
fn acls_are_created_described_and_deleted() {
    let mut fixture = secured(Authorization::Enforced);
    let creation = |name: &str, pattern_type: PatternType, principal: &str| AclCreation {
        resource_type: ResourceType::Topic.code(),
        resource_name: name.to_owned(),
        resource_pattern_type: pattern_type.code(),
        principal: principal.to_owned(),
        host: "*".to_owned(),
        operation: Operation::Read.code(),
        permission_type: Permission::Allow.code(),
    };
    let create = |fixture: &Fixture, creations: Vec<AclCreation>| -> Vec<(ErrorCode, String)> {
        let response: CreateAclsResponse = fixture.call(3, &CreateAclsRequest { creations });
        let result = |result: chronik_protocol::messages::create_acls_response::AclCreationResult| {
            (code(result.error_code), result.error_message.unwrap_or_default())
        };
        response.results.into_iter().map(result).collect()
    };
    let none = || (ErrorCode::None, String::new());
    let by_name = creation("orders", PatternType::Literal, "User:alice");
    assert_eq!(create(&fixture, vec![by_name.clone(), by_name.clone()]), [none(), none()]);
    let invalid = |message: &str| (ErrorCode::InvalidRequest, message.to_owned());
    let wrong = vec![
        AclCreation { resource_type: 1, ..by_name.clone() },
        AclCreation { resource_type: 4, ..by_name.clone() },
        AclCreation { resource_pattern_type: 2, ..by_name.clone() },
        AclCreation { operation: 1, ..by_name.clone() },
        AclCreation { permission_type: 1, ..by_name.clone() },
        AclCreation { resource_name: String::new(), ..by_name.clone() },
        by_name.clone(),
    ];
    assert_eq!(
        create(&fixture, wrong),
        [
            invalid("Invalid resourceType ANY"),
            invalid("The only valid name for the CLUSTER resource is kafka-cluster"),
            invalid("Invalid patternType 2"),
            invalid("Invalid operation ANY"),
            invalid("Invalid permissionType ANY"),
            invalid("Invalid empty resource name"),
            none(),
        ]
    );
    let untyped = create(&fixture, vec![creation("orders", PatternType::Literal, "alice")]);
    assert_eq!(untyped[0].0, ErrorCode::InvalidRequest);

    connect_as(&mut fixture, "alice");
    let _: ProduceResponse = fixture.call(9, &produce(1));
    let is_served = |fixture: &Fixture| fetched(&fixture.call(12, &fetch(0, -1))).0 == ErrorCode::None;
    assert!(is_served(&fixture));
    // Add the new ACL first, then delete the old one.
    let alice = Arc::clone(&fixture.connection);
    connect_as(&mut fixture, "admin");
    assert_eq!(create(&fixture, vec![creation("ord", PatternType::Prefixed, "User:alice")]), [none()]);
    let admin = std::mem::replace(&mut fixture.connection, alice);
    assert!(is_served(&fixture));
    let alice = std::mem::replace(&mut fixture.connection, admin);

    let described = |fixture: &Fixture, pattern_type: i8| -> Vec<(String, i8, usize)> {
        let request = DescribeAclsRequest {
            resource_type_filter: 1,
            resource_name_filter: Some(orders()),
            pattern_type_filter: pattern_type,
            principal_filter: None,
            host_filter: None,
            operation: 1,
            permission_type: 1,
        };
        let response: DescribeAclsResponse = fixture.call(3, &request);
        assert_eq!((response.error_code, response.error_message.clone()), (0, None));
        let resources = response.resources.into_iter();
        resources.map(|found| (found.resource_name, found.pattern_type, found.acls.len())).collect()
    };
    assert_eq!(described(&fixture, 2), [(orders(), 3, 1), ("ord".to_owned(), 4, 1)]);
    assert_eq!(described(&fixture, 1), [(orders(), 3, 1)]);
    assert_eq!(described(&fixture, 4), []);
    let filter = DeleteAclsFilter {
        resource_type_filter: 2,
        resource_name_filter: Some(orders()),
        pattern_type_filter: 3,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
    };
    let wrong = DeleteAclsFilter { operation: 0, ..filter.clone() };
    let request = DeleteAclsRequest { filters: vec![filter.clone(), wrong] };
    let response: DeleteAclsResponse = fixture.call(3, &request);
    let results = response.filter_results.iter();
    let results: Vec<(ErrorCode, usize)> =
        results.map(|result| (code(result.error_code), result.matching_acls.len())).collect();
    assert_eq!(results, [(ErrorCode::None, 1), (ErrorCode::InvalidRequest, 0)]);
    fixture.connection = alice;
    assert!(is_served(&fixture), "the prefixed ACL is sufficient");
}

#[test]
fn acls_cannot_be_created_until_all_nodes_support_them() {
    let mut fixture = Fixture::with_config(BrokerConfig {
        security: SecurityConfig {
            authorization: Authorization::Enforced,
            super_users: vec![Principal::user("admin")],
            ..SecurityConfig::default()
        },
        ..BrokerConfig::default()
    });
    connect_as(&mut fixture, "admin");
    assert!(fixture.image().format_version() < 4);
    let creation = AclCreation {
        resource_type: 2,
        resource_name: orders(),
        principal: "User:a".to_owned(),
        host: "*".to_owned(),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    };
    let response: CreateAclsResponse = fixture.call(3, &CreateAclsRequest { creations: vec![creation] });
    assert_eq!(code(response.results[0].error_code), ErrorCode::UnsupportedVersion);
}

/// Write access to one topic is enough for an idempotent producer. Finding a transaction coordinator requires describe
/// access to the transactional id.
#[test]
fn an_idempotent_producer_needs_only_topic_write_and_find_coordinator_checks_the_transactional_id() {
    let mut fixture = secured(Authorization::Enforced);
    allow(&fixture, "alice", Operation::Write, Resource::topic("orders"));
    connect_as(&mut fixture, "alice");
    let request = InitProducerIdRequest { producer_id: -1, producer_epoch: -1, ..Default::default() };
    let request = InitProducerIdRequest { transactional_id: None, ..request };
    let given: InitProducerIdResponse = fixture.call(4, &request);
    assert_eq!(code(given.error_code), ErrorCode::None);
    let written: ProduceResponse = fixture.call(9, &produce(-1));
    assert_eq!(code(written.responses[0].partition_responses[0].error_code), ErrorCode::None);
    let find = |version: i16| -> ErrorCode {
        let coordinator_keys = vec!["payer".to_owned()];
        let request = if version < 4 {
            FindCoordinatorRequest { key: "payer".to_owned(), key_type: 1, ..Default::default() }
        } else {
            FindCoordinatorRequest { coordinator_keys, key_type: 1, ..Default::default() }
        };
        let found: FindCoordinatorResponse = fixture.call(version, &request);
        code(found.coordinators.first().map_or(found.error_code, |found| found.error_code))
    };
    assert_eq!([find(3), find(4)], [ErrorCode::TransactionalIdAuthorizationFailed; 2]);
    assert!(fixture.image().topic("__transaction_state").is_none(), "a denied request creates no topic");
    allow(&fixture, "alice", Operation::Describe, Resource::transactional_id("payer"));
    assert_eq!(find(4), ErrorCode::None);
}

/// Otherwise any client could advance the high watermark by sending a replica id (CVE-2018-1288).
#[test]
fn a_replica_fetch_requires_cluster_action_or_the_nodes_own_identity() {
    let mut fixture = secured(Authorization::Enforced);
    fixture.append("orders", 0, &[1], BatchOptions::default());
    allow(&fixture, "alice", Operation::Read, Resource::topic("orders"));
    allow(&fixture, "mirror", Operation::ClusterAction, CLUSTER);
    let as_replica = |fixture: &Fixture, node: i32| {
        let old = FetchRequest { replica_id: node, ..fetch(0, -1) };
        let replica_state = ReplicaState { replica_id: node, replica_epoch: -1 };
        let topic_id = fixture.image().topic("orders").unwrap().id;
        let mut new = FetchRequest { replica_id: -1, replica_state, ..fetch(0, -1) };
        new.topics[0].topic = String::new();
        new.topics[0].topic_id = topic_id;
        let codes = [fetched(&fixture.call(12, &old)).0, fetched(&fixture.call(15, &new)).0];
        assert_eq!(codes[0], codes[1]);
        codes[0]
    };
    connect_as(&mut fixture, "alice");
    assert_eq!(as_replica(&fixture, 1), ErrorCode::TopicAuthorizationFailed);
    assert_eq!(fetched(&fixture.call(12, &fetch(0, -1))), (ErrorCode::None, true));
    // The next fetch is authorized, but the partition rejects it because it has no such follower.
    connect_as(&mut fixture, "mirror");
    assert_eq!(as_replica(&fixture, 2), ErrorCode::NotLeaderOrFollower);
    assert_eq!(fetched(&fixture.call(12, &fetch(0, -1))).0, ErrorCode::TopicAuthorizationFailed);
    connect_with(&mut fixture, Access { node: Some(NodeId(2)), ..Access::default() });
    assert_eq!(as_replica(&fixture, 2), ErrorCode::NotLeaderOrFollower);
    assert_eq!(as_replica(&fixture, 3), ErrorCode::TopicAuthorizationFailed);
    let disks: DescribeLogDirsResponse = fixture.call(4, &DescribeLogDirsRequest { topics: None });
    assert_eq!(disks.results[0].error_code, 0, "the controller needs this for disk usage");
    let reply = fixture.send(3, &CreateAclsRequest::default()).lock().take();
    assert!(matches!(reply, Some(crate::Reply::Close(_))), "nodes use only their own APIs: {reply:?}");
}

/// Detects these bugs: a group config sends dead letters to a topic that does not allow them; secured nodes refuse each
/// other's share state writes or dead letters.
#[test]
fn a_node_may_produce_only_to_dead_letter_queues() {
    let mut fixture = secured(Authorization::Enforced);
    fixture.create_topic("dlq.orders", 1, &[("errors.deadletterqueue.group.enable", "true")]);
    connect_with(&mut fixture, Access { node: Some(NodeId(2)), ..Access::default() });
    for (topic, expected) in
        [("orders", ErrorCode::TopicAuthorizationFailed), ("dlq.orders", ErrorCode::None)]
    {
        let mut request = produce(1);
        (request.topic_data[0].name, request.topic_data[0].topic_id) =
            (String::new(), fixture.image().topic(topic).unwrap().id);
        let response: ProduceResponse = fixture.call(13, &request);
        assert_eq!(code(response.responses[0].partition_responses[0].error_code), expected);
    }
    let by_name: ProduceResponse = fixture.call(9, &produce(1));
    assert_eq!(
        code(by_name.responses[0].partition_responses[0].error_code),
        ErrorCode::TopicAuthorizationFailed
    );
}

#[test]
fn a_fetch_session_is_denied_after_an_acl_is_revoked_and_is_private_to_its_principal() {
    let mut fixture = secured(Authorization::Enforced);
    fixture.append("orders", 0, &[1], BatchOptions::default());
    let grant = acl("alice", Operation::Read, Resource::topic("orders"));
    change(&fixture, vec![AddAcl::new(&grant).into()]);
    allow(&fixture, "bob", Operation::Read, Resource::topic("orders"));
    connect_as(&mut fixture, "alice");
    let begun: FetchResponse = fixture.call(12, &fetch(0, 0));
    assert_eq!(fetched(&begun), (ErrorCode::None, true));
    let alice = Arc::clone(&fixture.connection);
    connect_as(&mut fixture, "bob");
    let stolen: FetchResponse = fixture.call(12, &fetch(begun.session_id, 1));
    assert_eq!(code(stolen.error_code), ErrorCode::FetchSessionIdNotFound);
    fixture.connection = alice;
    assert_eq!(fetched(&fixture.call(12, &fetch(begun.session_id, 1))), (ErrorCode::None, true));
    change(&fixture, vec![RemoveAcl::new(&grant).into()]);
    let denied = (ErrorCode::TopicAuthorizationFailed, false);
    assert_eq!(fetched(&fixture.call(12, &fetch(begun.session_id, 2))), denied);
    assert_eq!(
        fetched(&fixture.call(12, &fetch(begun.session_id, 3))),
        denied,
        "every later fetch is denied too"
    );
}

#[test]
fn a_parked_fetch_is_denied_if_its_acl_is_revoked() {
    let mut fixture = secured(Authorization::Enforced);
    let grant = acl("alice", Operation::Read, Resource::topic("orders"));
    change(&fixture, vec![AddAcl::new(&grant).into()]);
    connect_as(&mut fixture, "alice");
    let pending = fixture.send(12, &FetchRequest { max_wait_ms: 500, ..fetch(0, -1) });
    assert!(pending.lock().is_none());
    change(&fixture, vec![RemoveAcl::new(&grant).into()]);
    fixture.append("orders", 0, &[1], BatchOptions::default());
    assert_eq!(fetched(&take_response(&pending, 12)), (ErrorCode::TopicAuthorizationFailed, false));
}

/// Filtering a list is not a denial, and must not fill the audit log (KAFKA-14236).
#[test]
fn lists_omit_unauthorized_resources_without_counting_denials() {
    let mut fixture = secured(Authorization::Enforced);
    allow(&fixture, "alice", Operation::Describe, Resource::topic("orders"));
    fixture.create_topic("payments", 1, &[]);
    connect_as(&mut fixture, "alice");
    for _ in 0..1_000 {
        let listed: ListGroupsResponse = fixture.call(5, &ListGroupsRequest::default());
        assert_eq!(code(listed.error_code), ErrorCode::None);
    }
    let all = MetadataRequest {
        topics: None,
        include_topic_authorized_operations: true,
        include_cluster_authorized_operations: true,
        ..Default::default()
    };
    let listed: MetadataResponse = fixture.call(10, &all);
    let topics: Vec<_> = listed.topics.iter().map(|topic| topic.name.as_deref().unwrap()).collect();
    assert_eq!(topics, ["orders"]);
    let describe = 1 << Operation::Describe.code();
    assert_eq!(
        (listed.topics[0].topic_authorized_operations, listed.cluster_authorized_operations),
        (describe, 0)
    );
    let pages: DescribeTopicPartitionsResponse = fixture.call(0, &DescribeTopicPartitionsRequest::default());
    assert_eq!(pages.topics.len(), 1);
    assert!(fixture.broker.denial_counts().denied.is_empty());
}

#[test]
fn a_denial_does_not_reveal_whether_a_topic_exists() {
    let mut fixture = secured(Authorization::Enforced);
    connect_as(&mut fixture, "eve");
    let named = |name: &str| -> (ErrorCode, Option<String>, TopicId) {
        let topics = Some(vec![MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() }]);
        let mut response: MetadataResponse =
            fixture.call(12, &MetadataRequest { topics, ..Default::default() });
        let topic = response.topics.remove(0);
        (code(topic.error_code), topic.name, topic.topic_id)
    };
    let denied = |name: &str| (ErrorCode::TopicAuthorizationFailed, Some(name.to_owned()), TopicId::ZERO);
    assert_eq!([named("orders"), named("nothing")], [denied("orders"), denied("nothing")]);
    assert!(fixture.image().topic("nothing").is_none(), "a denied request creates no topic");
    let topic_id = fixture.image().topic("orders").unwrap().id;
    let topics = Some(vec![MetadataRequestTopic { topic_id, name: None }]);
    let by_id: MetadataResponse = fixture.call(12, &MetadataRequest { topics, ..Default::default() });
    let found = (code(by_id.topics[0].error_code), by_id.topics[0].name.clone());
    assert_eq!(found, (ErrorCode::TopicAuthorizationFailed, None));
}

/// Alice may write to the missing topic `new`, and create `creatable`. Returns the error code of her request, and
/// whether the topic exists afterwards.
fn request_new_topic(creatable: Resource<'_>, call: impl Fn(&Fixture) -> i16) -> (ErrorCode, bool) {
    let mut fixture = secured(Authorization::Enforced);
    allow(&fixture, "alice", Operation::Write, Resource::topic("new"));
    allow(&fixture, "alice", Operation::Create, creatable);
    connect_as(&mut fixture, "alice");
    (code(call(&fixture)), fixture.image().topic("new").is_some())
}

#[test]
fn metadata_auto_creates_a_topic_only_with_the_create_acl() {
    let call = |fixture: &Fixture| {
        let topics = Some(vec![MetadataRequestTopic { name: Some("new".to_owned()), ..Default::default() }]);
        let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
        fixture.call::<_, MetadataResponse>(12, &request).topics[0].error_code
    };
    assert_eq!(request_new_topic(Resource::topic("new"), call), (ErrorCode::None, true));
    assert_eq!(request_new_topic(CLUSTER, call), (ErrorCode::None, true));
    assert_eq!(
        request_new_topic(Resource::topic("other"), call),
        (ErrorCode::TopicAuthorizationFailed, false)
    );
}

/// The records are rejected either way, and the producer retries them.
#[test]
fn produce_auto_creates_a_topic_only_with_the_create_acl() {
    let call = |fixture: &Fixture| {
        let mut request = produce(1);
        request.topic_data[0].name = "new".to_owned();
        fixture.call::<_, ProduceResponse>(9, &request).responses[0].partition_responses[0].error_code
    };
    let unknown = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(request_new_topic(Resource::topic("new"), call), (unknown, true));
    assert_eq!(request_new_topic(CLUSTER, call), (unknown, true));
    assert_eq!(request_new_topic(Resource::topic("other"), call), (unknown, false));
}

/// A connection caches the topics that its client may write to. A recreated topic is a different entry, and any ACL
/// change clears the cache.
#[test]
fn an_acl_change_invalidates_a_connections_cached_authorizations() {
    let mut fixture = secured(Authorization::Enforced);
    let grant = acl("alice", Operation::Write, Resource::topic("orders"));
    connect_as(&mut fixture, "alice");
    let write = |fixture: &Fixture| {
        let written: ProduceResponse = fixture.call(9, &produce(1));
        code(written.responses[0].partition_responses[0].error_code)
    };
    for _ in 0..3 {
        assert_eq!(write(&fixture), ErrorCode::TopicAuthorizationFailed);
        change(&fixture, vec![AddAcl::new(&grant).into()]);
        assert_eq!([write(&fixture), write(&fixture)], [ErrorCode::None; 2]);
        change(&fixture, vec![RemoveAcl::new(&grant).into()]);
    }
}
