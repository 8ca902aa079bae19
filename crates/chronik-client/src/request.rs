//! Maps each request type to its response type and to the highest version that this client uses.

use chronik_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ApiVersionsRequest,
    ApiVersionsResponse, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteGroupsRequest, DeleteGroupsResponse, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeClusterRequest, DescribeClusterResponse,
    DescribeConfigsRequest, DescribeConfigsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeQuorumRequest, DescribeQuorumResponse,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, FetchRequest, FetchResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, InitProducerIdRequest,
    InitProducerIdResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse,
    ListConfigResourcesRequest, ListConfigResourcesResponse, ListGroupsRequest, ListGroupsResponse,
    ListOffsetsRequest, ListOffsetsResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse, Message, MetadataRequest, MetadataResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest, OffsetFetchResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, ProduceRequest, ProduceResponse,
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
    SyncGroupRequest, SyncGroupResponse,
};

/// A request that this client can send.
pub trait Ask: Message {
    /// The response type.
    type Answer: Message;
    /// The highest version to use. If later versions identify topics only by id, this is the last version with topic
    /// names, so that one request works with all brokers.
    const VERSION_MAX: i16;
    /// Whether the request changes the cluster and therefore must not be sent twice.
    const IS_CHANGE: bool = false;
    /// Whether the request transfers records, or waits for records or other nodes, and may be slow. For other requests,
    /// [`Client::each`](crate::Client::each) gives up on a node that lags far behind the others.
    const IS_LONG: bool = false;
    /// For one of Chronik's own APIs, which ApiVersions does not list: the finalized feature that announces it.
    const FEATURE: Option<&'static str> = None;

    /// Like [`Self::IS_CHANGE`], for an API of which only some requests must not be sent twice.
    fn is_change(&self) -> bool {
        Self::IS_CHANGE
    }

    /// Converts the request to the form that an older version requires.
    #[must_use]
    fn fit(self, _version: i16) -> Self {
        self
    }
}

macro_rules! requests {
    ($($request:ident => $response:ident $(, at most $max:literal)? $(, change = $change:literal)? $(, long = $long:literal)? $(, feature = $feature:ident)?;)*) => {
        $(impl Ask for $request {
            type Answer = $response;
            const VERSION_MAX: i16 = requests!(@max $request $($max)?);
            $(const IS_CHANGE: bool = $change;)?
            $(const IS_LONG: bool = $long;)?
            $(const FEATURE: Option<&'static str> = Some($feature);)?
        })*
    };
    (@max $request:ident) => { $request::LATEST_STABLE_VERSION };
    (@max $request:ident $max:literal) => { $max };
}

requests! {
    AlterPartitionReassignmentsRequest => AlterPartitionReassignmentsResponse, at most 0, change = true;
    ApiVersionsRequest => ApiVersionsResponse, at most 3;
    ConsumerGroupDescribeRequest => ConsumerGroupDescribeResponse;
    CreatePartitionsRequest => CreatePartitionsResponse, change = true;
    CreateTopicsRequest => CreateTopicsResponse, change = true;
    DeleteGroupsRequest => DeleteGroupsResponse, change = true;
    DeleteRecordsRequest => DeleteRecordsResponse, long = true;
    DeleteTopicsRequest => DeleteTopicsResponse, at most 5, change = true;
    DescribeConfigsRequest => DescribeConfigsResponse;
    DescribeGroupsRequest => DescribeGroupsResponse;
    DescribeLogDirsRequest => DescribeLogDirsResponse;
    DescribeQuorumRequest => DescribeQuorumResponse;
    DescribeTopicPartitionsRequest => DescribeTopicPartitionsResponse;
    FetchRequest => FetchResponse, at most 12, long = true;
    FindCoordinatorRequest => FindCoordinatorResponse, at most 3;
    HeartbeatRequest => HeartbeatResponse;
    IncrementalAlterConfigsRequest => IncrementalAlterConfigsResponse, change = true;
    InitProducerIdRequest => InitProducerIdResponse;
    JoinGroupRequest => JoinGroupResponse, long = true;
    ListConfigResourcesRequest => ListConfigResourcesResponse;
    ListGroupsRequest => ListGroupsResponse;
    ListOffsetsRequest => ListOffsetsResponse;
    OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse;
    ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse;
    MetadataRequest => MetadataResponse, at most 12;
    OffsetCommitRequest => OffsetCommitResponse, at most 9, change = true;
    OffsetDeleteRequest => OffsetDeleteResponse, change = true;
    ProduceRequest => ProduceResponse, at most 12, long = true;
    SaslAuthenticateRequest => SaslAuthenticateResponse;
    SaslHandshakeRequest => SaslHandshakeResponse;
    SyncGroupRequest => SyncGroupResponse, long = true;
}

/// The requests that manage ACLs, users, quotas, transactions and leaders.
mod administration {
    use chronik_protocol::messages::{
        AlterClientQuotasRequest, AlterClientQuotasResponse, AlterUserScramCredentialsRequest,
        AlterUserScramCredentialsResponse, CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest,
        DeleteAclsResponse, DescribeAclsRequest, DescribeAclsResponse, DescribeClientQuotasRequest,
        DescribeClientQuotasResponse, DescribeDelegationTokenRequest, DescribeDelegationTokenResponse,
        DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
        DescribeTransactionsResponse, DescribeUserScramCredentialsRequest,
        DescribeUserScramCredentialsResponse, ElectLeadersRequest, ElectLeadersResponse,
        ExpireDelegationTokenRequest, ExpireDelegationTokenResponse, ListTransactionsRequest,
        ListTransactionsResponse, Message, UpdateFeaturesRequest, UpdateFeaturesResponse,
        WriteTxnMarkersRequest, WriteTxnMarkersResponse,
    };

    use super::Ask;

    requests! {
        AlterClientQuotasRequest => AlterClientQuotasResponse, change = true;
        AlterUserScramCredentialsRequest => AlterUserScramCredentialsResponse, change = true;
        CreateAclsRequest => CreateAclsResponse, change = true;
        DeleteAclsRequest => DeleteAclsResponse, change = true;
        DescribeAclsRequest => DescribeAclsResponse;
        DescribeClientQuotasRequest => DescribeClientQuotasResponse;
        DescribeDelegationTokenRequest => DescribeDelegationTokenResponse;
        DescribeProducersRequest => DescribeProducersResponse;
        DescribeTransactionsRequest => DescribeTransactionsResponse;
        DescribeUserScramCredentialsRequest => DescribeUserScramCredentialsResponse;
        ElectLeadersRequest => ElectLeadersResponse, change = true;
        ExpireDelegationTokenRequest => ExpireDelegationTokenResponse, change = true;
        ListTransactionsRequest => ListTransactionsResponse;
        UpdateFeaturesRequest => UpdateFeaturesResponse, change = true;
        WriteTxnMarkersRequest => WriteTxnMarkersResponse, at most 1, change = true;
    }
}

/// The requests that describe and manage share groups and streams groups.
mod groups {
    use chronik_protocol::messages::{
        AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
        DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
        Message, ShareGroupDescribeRequest, ShareGroupDescribeResponse, StreamsGroupDescribeRequestV1,
        StreamsGroupDescribeResponseV1, StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1,
    };

    use super::Ask;

    requests! {
        AlterShareGroupOffsetsRequest => AlterShareGroupOffsetsResponse, change = true;
        DeleteShareGroupOffsetsRequest => DeleteShareGroupOffsetsResponse, change = true;
        DescribeShareGroupOffsetsRequest => DescribeShareGroupOffsetsResponse, long = true;
        ShareGroupDescribeRequest => ShareGroupDescribeResponse;
        StreamsGroupDescribeRequestV1 => StreamsGroupDescribeResponseV1;
        StreamsGroupHeartbeatRequestV1 => StreamsGroupHeartbeatResponseV1;
    }
}

/// The requests that only the stand-ins for Kafka's scripts send.
mod scripts {
    use chronik_protocol::messages::{
        AddRaftVoterRequest, AddRaftVoterResponse, ApiVersionsRequestV5, ApiVersionsResponseV5, Message,
        RemoveRaftVoterRequest, RemoveRaftVoterResponse, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
        ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
        UnregisterBrokerRequest, UnregisterBrokerResponse, UnregisterControllerRequest,
        UnregisterControllerResponse,
    };

    use super::Ask;

    requests! {
        AddRaftVoterRequest => AddRaftVoterResponse, change = true;
        // Version 4 also lists the features that can be disabled.
        ApiVersionsRequestV5 => ApiVersionsResponseV5, at most 4;
        RemoveRaftVoterRequest => RemoveRaftVoterResponse, change = true;
        ShareAcknowledgeRequest => ShareAcknowledgeResponse, long = true;
        ShareFetchRequest => ShareFetchResponse, long = true;
        ShareGroupHeartbeatRequest => ShareGroupHeartbeatResponse;
        UnregisterBrokerRequest => UnregisterBrokerResponse, change = true;
        UnregisterControllerRequest => UnregisterControllerResponse, change = true;
    }
}

/// Chronik's own requests.
mod own {
    use chronik_protocol::messages::{
        AlterLinkRequest, AlterLinkRequestV1, AlterLinkResponse, AlterLinkResponseV1,
        AlterRemoteOperationRequest, AlterRemoteOperationResponse, AlterStandingRequest,
        AlterStandingResponse, AlterTableRequest, AlterTableResponse, DescribeBuildsRequest,
        DescribeBuildsResponse, DescribeDeletedTopicsRequest, DescribeDeletedTopicsResponse,
        DescribeHealthRequest, DescribeHealthResponse, DescribeLinksRequest, DescribeLinksResponse,
        DescribeRemoteOperationRequest, DescribeRemoteOperationResponse, DescribeSessionsRequest,
        DescribeSessionsResponse, DescribeStandingsRequest, DescribeStandingsResponse, DescribeTablesRequest,
        DescribeTablesRequestV1, DescribeTablesResponse, DescribeTablesResponseV1, DiscardSetAsideRequest,
        DiscardSetAsideResponse, ListMirrorsRequest, ListMirrorsResponse, ListSetAsideRequest,
        ListSetAsideResponse, Message, ReadSetAsideRequest, ReadSetAsideResponse, RevokeSessionsRequest,
        RevokeSessionsResponse, UndeleteTopicRequest, UndeleteTopicResponse,
    };

    use super::Ask;

    const ADMIN: &str = "chronik.admin.version";
    const HEALTH: &str = "chronik.health.version";
    const LINK: &str = "chronik.link.version";
    const SESSION: &str = "chronik.session.version";
    const SET_ASIDE: &str = "chronik.set.aside.version";
    const STANDING: &str = "chronik.standing.version";
    const TABLE: &str = "chronik.table.version";

    requests! {
        AlterLinkRequest => AlterLinkResponse, change = true, long = true, feature = LINK;
        AlterLinkRequestV1 => AlterLinkResponseV1, change = true, long = true, feature = LINK;
        DescribeLinksRequest => DescribeLinksResponse, long = true, feature = LINK;
        AlterRemoteOperationRequest => AlterRemoteOperationResponse, change = true, feature = ADMIN;
        DescribeBuildsRequest => DescribeBuildsResponse, feature = ADMIN;
        DescribeDeletedTopicsRequest => DescribeDeletedTopicsResponse, feature = ADMIN;
        DescribeRemoteOperationRequest => DescribeRemoteOperationResponse, feature = ADMIN;
        ListMirrorsRequest => ListMirrorsResponse, feature = ADMIN;
        UndeleteTopicRequest => UndeleteTopicResponse, change = true, feature = ADMIN;
        AlterTableRequest => AlterTableResponse, change = true, long = true, feature = TABLE;
        DescribeTablesRequest => DescribeTablesResponse, long = true, feature = TABLE;
        DescribeTablesRequestV1 => DescribeTablesResponseV1, long = true, feature = TABLE;
        DiscardSetAsideRequest => DiscardSetAsideResponse, change = true, long = true, feature = SET_ASIDE;
        ListSetAsideRequest => ListSetAsideResponse, feature = SET_ASIDE;
        ReadSetAsideRequest => ReadSetAsideResponse, long = true, feature = SET_ASIDE;
        AlterStandingRequest => AlterStandingResponse, change = true, feature = STANDING;
        DescribeStandingsRequest => DescribeStandingsResponse, feature = STANDING;
        DescribeHealthRequest => DescribeHealthResponse, feature = HEALTH;
        DescribeSessionsRequest => DescribeSessionsResponse, feature = SESSION;
        // Repeating it does no harm.
        RevokeSessionsRequest => RevokeSessionsResponse, feature = SESSION;
    }
}

/// A node announces the feature if it has a schema registry.
impl Ask for chronik_protocol::messages::SchemaRegistryRequest {
    type Answer = chronik_protocol::messages::SchemaRegistryResponse;
    const VERSION_MAX: i16 = 0;
    const IS_CHANGE: bool = true;
    const IS_LONG: bool = true;
    const FEATURE: Option<&'static str> = Some("chronik.schema.version");

    /// A repeated registration, config or mode has the same result. A repeated deletion fails, or deletes more.
    fn is_change(&self) -> bool {
        self.method == "DELETE"
    }
}

impl Ask for DescribeClusterRequest {
    type Answer = DescribeClusterResponse;
    const VERSION_MAX: i16 = Self::LATEST_STABLE_VERSION;

    /// `include_fenced_brokers` requires version 2.
    fn fit(self, version: i16) -> Self {
        Self { include_fenced_brokers: self.include_fenced_brokers && version >= 2, ..self }
    }
}

impl Ask for LeaveGroupRequest {
    type Answer = LeaveGroupResponse;
    const VERSION_MAX: i16 = Self::LATEST_STABLE_VERSION;

    /// Before version 3, a request covers a single member.
    fn fit(self, version: i16) -> Self {
        if version >= 3 {
            return self;
        }
        let member_id = self.members.into_iter().next().map_or_default(|member| member.member_id);
        Self { group_id: self.group_id, member_id, members: Vec::new() }
    }
}

impl Ask for OffsetFetchRequest {
    type Answer = OffsetFetchResponse;
    const VERSION_MAX: i16 = 9;

    /// Before version 8, a request covers a single group.
    fn fit(self, version: i16) -> Self {
        use chronik_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;

        if version >= 8 {
            return self;
        }
        let Some(group) = self.groups.into_iter().next() else { return Self::default() };
        let topics = group.topics.map(|topics| {
            let topics = topics.into_iter();
            topics
                .map(|topic| OffsetFetchRequestTopic {
                    name: topic.name,
                    partition_indexes: topic.partition_indexes,
                })
                .collect()
        });
        let require_stable = self.require_stable && version >= 7;
        Self { group_id: group.group_id, topics, require_stable, ..Self::default() }
    }
}

/// The request that moves replicas between log directories.
mod log_dirs {
    use chronik_protocol::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, Message};

    use super::Ask;

    requests! {
        AlterReplicaLogDirsRequest => AlterReplicaLogDirsResponse, change = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maximum_versions_exist() {
        fn check<A: Ask>() {
            assert!(A::has_version(A::VERSION_MAX), "{}", A::NAME);
            assert!(A::Answer::has_version(A::VERSION_MAX), "{}", A::NAME);
            assert_eq!(A::API_KEY, A::Answer::API_KEY, "{}", A::NAME);
        }
        check::<ApiVersionsRequest>();
        check::<DeleteTopicsRequest>();
        check::<FetchRequest>();
        check::<FindCoordinatorRequest>();
        check::<MetadataRequest>();
        check::<OffsetCommitRequest>();
        check::<OffsetFetchRequest>();
        check::<ProduceRequest>();
    }
}
