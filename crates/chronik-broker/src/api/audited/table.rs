//! The audited APIs. Each row names the fields that its events show, so a new field stays out until it is added here.
//! Error messages are never shown, because they may quote a secret.

use std::collections::BTreeMap;

use chronik_protocol::messages::{self as m, Message};
use chronik_security::{Operation, PatternType, Permission, Resource, ResourceType, ScramMechanism};
use chronik_types::{ErrorCode, TopicId};
use serde_json::{Value, json};

use super::{Audited, Changes, HIDDEN};
use crate::audit::Activity;
use crate::config::resource_type::TOPIC;

/// Each row is `activity: Request, Response, unless <no change> => <adds the resources>;`.
macro_rules! table {
    (|$request:ident, $response:ident, $changes:ident|
     $($activity:ident: $Request:ident, $Response:ident $(, unless $skip:expr)? => $describe:expr;)*) => {
        &[$(Audited {
            key: m::$Request::API_KEY,
            activity: Activity::$activity,
            begin: |request| {
                let $request = request.downcast_ref::<m::$Request>()?;
                $(if $skip { return None; })?
                let $request = $request.clone();
                Some(Box::new(move |response, $changes| {
                    let empty = m::$Response::default();
                    let $response = response.downcast_ref::<m::$Response>().unwrap_or_else(|| {
                        debug_assert!(response.is::<()>(), "the row has the wrong response type");
                        $changes.fail(ErrorCode::RequestTimedOut.code());
                        &empty
                    });
                    $describe;
                }))
            },
        }),*]
    };
}

/// The error codes of a response, by a name and a number: a partition, a resource type or 0.
#[derive(Default)]
struct Codes(BTreeMap<String, BTreeMap<i32, i16>>);

impl Codes {
    /// If a request repeats a resource, a success takes precedence.
    fn insert(&mut self, name: &str, codes: &mut dyn Iterator<Item = (i32, i16)>) {
        let known = self.0.entry(name.to_owned()).or_default();
        for (number, code) in codes {
            if known.get(&number) != Some(&0) {
                known.insert(number, code);
            }
        }
    }

    fn get(&self, name: &str, number: i32) -> Option<i16> {
        self.0.get(name)?.get(&number).copied()
    }
}

/// Collects the [`Codes`] of a list of results, or of their partitions.
macro_rules! codes {
    ($it:ident in $results:expr => $name:expr, partitions) => {{
        let mut codes = Codes::default();
        for $it in $results {
            codes.insert(&$name, &mut $it.partitions.iter().map(|it| (it.partition_index, it.error_code)));
        }
        codes
    }};
    ($it:ident in $results:expr => $name:expr, $number:expr) => {{
        let mut codes = Codes::default();
        for $it in $results {
            codes.insert(&$name, &mut std::iter::once(($number, $it.error_code)));
        }
        codes
    }};
}

/// The name of a quota's entity, as in `client-id=a,user=<default>`.
macro_rules! entity {
    ($entry:expr) => {{
        let parts = $entry
            .entity
            .iter()
            .map(|it| (&it.entity_type, it.entity_name.as_deref().unwrap_or("<default>")));
        let mut parts: Vec<String> = parts.map(|(kind, name)| format!("{kind}={name}")).collect();
        parts.sort();
        parts.join(",")
    }};
}

/// Adds the offsets of a commit.
macro_rules! commit {
    ($request:ident, $response:ident, $changes:ident) => {{
        $changes.group = Some($request.group_id);
        let codes = codes!(it in &$response.topics => $changes.topic_name(&it.name, it.topic_id), partitions);
        for topic in &$request.topics {
            let name = $changes.topic_name(&topic.name, topic.topic_id);
            let mut all = topic.partitions.iter().map(|it| (it.partition_index, json!({ "offset": it.committed_offset })));
            partitions($changes, &name, &codes, &mut all);
        }
    }};
}

/// The APIs that make administrative changes. A test fails for an API that is neither here nor exempt.
///
/// If an API cannot validate, a dry run checks the permission with items that are always invalid. A request with only
/// such items is no change.
pub(crate) const AUDITED: &[Audited] = table! { |request, response, changes|
    Create: CreateTopicsRequest, CreateTopicsResponse, unless request.validate_only => {
        let codes = codes!(it in &response.topics => it.name, 0);
        let created = response.topics.iter().filter(|it| 0 < it.num_partitions);
        let created: BTreeMap<_, _> = created.map(|it| (&it.name, (it.num_partitions, it.replication_factor))).collect();
        for it in &request.topics {
            let (count, factor) = created.get(&it.name).copied().unwrap_or((it.num_partitions, it.replication_factor));
            let configs: Value = it.configs.iter().map(|it| changes.config(TOPIC, &it.name, it.value.as_deref())).collect();
            let (count, factor) = match &it.assignments[..] {
                [] => (json!(count), json!(factor)),
                all @ [first, ..] => (json!(all.len()), json!(first.broker_ids.len())),
            };
            let data = json!({ "partition_count": count, "replication_factor": factor, "configs": configs });
            changes.add("topic", &it.name, codes.get(&it.name, 0), data);
        }
    };
    Delete: DeleteTopicsRequest, DeleteTopicsResponse => {
        let mut topics: Vec<_> = response.responses.iter().map(|it| (it.name.as_ref(), it.topic_id, it.error_code)).collect();
        if topics.is_empty() {
            topics.extend(request.topics.iter().map(|it| (it.name.as_ref(), it.topic_id, 0)));
            topics.extend(request.topic_names.iter().map(|name| (Some(name), TopicId::ZERO, 0)));
        }
        for (name, id, code) in topics {
            changes.add("topic", &changes.topic_name(name.map_or("", String::as_str), id), Some(code), Value::Null);
        }
    };
    Create: UndeleteTopicRequest, UndeleteTopicResponse, unless request.validate_only => {
        let name = changes.images[0].deleted_topic(request.deleted_topic_id).map(|it| &it.name);
        let data = json!({ "deleted_topic_id": request.deleted_topic_id.to_string(), "deleted_name": name });
        changes.add("topic", &request.name, Some(response.error_code), data);
    };
    Update: CreatePartitionsRequest, CreatePartitionsResponse, unless request.validate_only => {
        let codes = codes!(it in &response.results => it.name, 0);
        for it in &request.topics {
            changes.add("topic", &it.name, codes.get(&it.name, 0), json!({ "partition_count": it.count }));
        }
    };
    Delete: DeleteRecordsRequest, DeleteRecordsResponse,
    unless request.topics.iter().flat_map(|it| &it.partitions).all(|it| it.offset == -2) => {
        let codes = codes!(it in &response.topics => it.name, partitions);
        for topic in &request.topics {
            let mut all = topic.partitions.iter().map(|it| (it.partition_index, json!({ "offset": it.offset })));
            partitions(changes, &topic.name, &codes, &mut all);
        }
    };
    Update: WriteTxnMarkersRequest, WriteTxnMarkersResponse,
    unless request.markers.iter().flat_map(|it| &it.topics).all(|it| it.partition_indexes == [-1]) => {
        for (at, marker) in request.markers.iter().enumerate() {
            let codes = codes!(it in response.markers.get(at).into_iter().flat_map(|it| &it.topics) => it.name, partitions);
            let data = json!({ "producer_id": marker.producer_id, "is_commit": marker.transaction_result });
            for topic in &marker.topics {
                partitions(changes, &topic.name, &codes, &mut topic.partition_indexes.iter().map(|it| (*it, data.clone())));
            }
        }
    };

    Update: AlterConfigsRequest, AlterConfigsResponse, unless request.validate_only => {
        let codes = codes!(it in &response.responses => it.resource_name, it.resource_type.into());
        for it in &request.resources {
            let (kind, name) = (it.resource_type, &it.resource_name);
            let configs = it.configs.iter().map(|it| changes.config(kind, &it.name, it.value.as_deref())).collect();
            changes.add_configs(kind, name, codes.get(name, kind.into()), &configs);
        }
    };
    Update: IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, unless request.validate_only || removes_result(request) => {
        let codes = codes!(it in &response.responses => it.resource_name, it.resource_type.into());
        for it in &request.resources {
            let (kind, name) = (it.resource_type, &it.resource_name);
            let configs = it.configs.iter().map(|it| {
                let (name, value) = changes.config(kind, &it.name, it.value.as_deref());
                match word(&["set", "delete", "append", "subtract"], it.config_operation) {
                    "set" => (name, value),
                    "delete" => (name, Value::Null),
                    operation => (name, json!({ operation: value })),
                }
            });
            let configs = configs.collect();
            changes.add_configs(kind, name, codes.get(name, kind.into()), &configs);
        }
    };

    Update: OffsetCommitRequest, OffsetCommitResponse, unless 0 <= request.generation_id_or_member_epoch =>
        commit!(request, response, changes);
    Update: TxnOffsetCommitRequestV6, TxnOffsetCommitResponseV6, unless 0 <= request.generation_id_or_member_epoch =>
        commit!(request, response, changes);
    Delete: OffsetDeleteRequest, OffsetDeleteResponse => {
        changes.group = Some(request.group_id);
        changes.fail(response.error_code);
        let codes = codes!(it in &response.topics => it.name, partitions);
        for topic in &request.topics {
            partitions(changes, &topic.name, &codes, &mut topic.partitions.iter().map(|it| (it.partition_index, Value::Null)));
        }
    };
    Delete: DeleteGroupsRequestV3, DeleteGroupsResponseV3 => {
        let codes = codes!(it in &response.results => it.group_id, 0);
        for name in &request.groups_names {
            changes.add("group", name, codes.get(name, 0), Value::Null);
        }
    };
    Delete: LeaveGroupRequest, LeaveGroupResponse, unless !is_removal(request) => {
        changes.group = Some(request.group_id);
        changes.fail(response.error_code);
        for (at, it) in request.members.iter().enumerate() {
            let name = it.group_instance_id.as_ref().unwrap_or(&it.member_id);
            changes.add("member", name, response.members.get(at).map(|it| it.error_code), Value::Null);
        }
    };
    Delete: ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
    unless !is_removal_by_heartbeat(request.member_epoch, request.rack_id.as_deref()) => {
        changes.group = Some(request.group_id);
        changes.add("member", &request.member_id, Some(response.error_code), Value::Null);
    };
    Delete: StreamsGroupHeartbeatRequestV1, StreamsGroupHeartbeatResponseV1,
    unless !is_removal_by_heartbeat(request.member_epoch, request.rack_id.as_deref()) => {
        changes.group = Some(request.group_id);
        changes.add("member", &request.member_id, Some(response.error_code), Value::Null);
    };
    Update: AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse => {
        changes.group = Some(request.group_id);
        changes.fail(response.error_code);
        let codes = codes!(it in &response.responses => it.topic_name, partitions);
        for topic in &request.topics {
            let mut all = topic.partitions.iter().map(|it| (it.partition_index, json!({ "offset": it.start_offset })));
            partitions(changes, &topic.topic_name, &codes, &mut all);
        }
    };
    Delete: DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse => {
        changes.group = Some(request.group_id);
        changes.fail(response.error_code);
        let codes = codes!(it in &response.responses => it.topic_name, 0);
        for it in &request.topics {
            changes.add("topic", &it.topic_name, codes.get(&it.topic_name, 0), Value::Null);
        }
    };
    Create: InitializeShareGroupStateRequest, InitializeShareGroupStateResponse => share_state(changes, &request.group_id, response);
    Update: WriteShareGroupStateRequest, WriteShareGroupStateResponse => share_state(changes, &request.group_id, response);
    Delete: DeleteShareGroupStateRequest, DeleteShareGroupStateResponse => share_state(changes, &request.group_id, response);

    Create: CreateAclsRequest, CreateAclsResponse,
    unless request.creations.iter().all(|it| it.resource_name.is_empty() && it.principal.is_empty()) => {
        for (at, it) in request.creations.iter().enumerate() {
            let codes = [it.resource_type, it.resource_pattern_type, it.operation, it.permission_type];
            acl(changes, codes, [&it.resource_name, &it.principal, &it.host], response.results.get(at).map(|it| it.error_code));
        }
    };
    Delete: DeleteAclsRequest, DeleteAclsResponse => {
        for it in response.filter_results.iter().flat_map(|it| &it.matching_acls) {
            let codes = [it.resource_type, it.pattern_type, it.operation, it.permission_type];
            acl(changes, codes, [&it.resource_name, &it.principal, &it.host], Some(it.error_code));
        }
        for (at, it) in request.filters.iter().enumerate() {
            let code = response.filter_results.get(at).map(|it| it.error_code);
            if code != Some(0) {
                let names = [&it.resource_name_filter, &it.principal_filter, &it.host_filter].map(|it| it.as_deref().unwrap_or(ANY));
                acl(changes, [it.resource_type_filter, it.pattern_type_filter, it.operation, it.permission_type], names, code);
            }
        }
    };
    Update: AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    unless request.upsertions.is_empty() && request.deletions.iter().all(|it| it.mechanism == 0) => {
        let codes = codes!(it in &response.results => it.user, 0);
        let deleted = request.deletions.iter().map(|it| (&it.name, it.mechanism, "delete"));
        for (name, mechanism, action) in deleted.chain(request.upsertions.iter().map(|it| (&it.name, it.mechanism, "set"))) {
            let mechanism = word(&["unknown", ScramMechanism::Sha256.name(), ScramMechanism::Sha512.name()], mechanism);
            changes.add("user", name, codes.get(name, 0), json!({ "action": action, "mechanism": mechanism }));
        }
    };
    Update: AlterClientQuotasRequest, AlterClientQuotasResponse, unless request.validate_only => {
        let codes = codes!(it in &response.entries => entity!(it), 0);
        for it in &request.entries {
            let quotas: Value = it.ops.iter().map(|it| (it.key.clone(), json!((!it.remove).then_some(it.value)))).collect();
            let name = entity!(it);
            changes.add("quota", &name, codes.get(&name, 0), json!({ "quotas": quotas }));
        }
    };
    Create: CreateDelegationTokenRequest, CreateDelegationTokenResponse => {
        let renewers: Value = request.renewers.iter().map(|it| format!("{}:{}", it.principal_type, it.principal_name)).collect();
        let owner = format!("{}:{}", response.principal_type, response.principal_name);
        let data = json!({ "owner": owner, "renewers": renewers, "expiry_time": response.expiry_timestamp_ms });
        changes.add("delegation_token", &response.token_id, Some(response.error_code), data);
    };
    Update: RenewDelegationTokenRequest, RenewDelegationTokenResponse =>
        changes.add_token(&request.hmac, response.error_code, response.expiry_timestamp_ms);
    Delete: ExpireDelegationTokenRequest, ExpireDelegationTokenResponse =>
        changes.add_token(&request.hmac, response.error_code, response.expiry_timestamp_ms);

    Update: AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    unless request.topics.iter().flat_map(|it| &it.partitions).all(|it| matches!(it.replicas.as_deref(), Some([.., -1]))) => {
        changes.fail(response.error_code);
        let codes = codes!(it in &response.responses => it.name, partitions);
        for topic in &request.topics {
            let mut all = topic.partitions.iter().map(|it| (it.partition_index, json!({ "replicas": it.replicas })));
            partitions(changes, &topic.name, &codes, &mut all);
        }
    };
    Update: AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse => {
        let codes = codes!(it in &response.results => it.topic_name, partitions);
        for dir in &request.dirs {
            let data = json!({ "log_dir": crate::audit::sanitize(&dir.path, PATH_CHARS_MAX) });
            for topic in &dir.topics {
                partitions(changes, &topic.name, &codes, &mut topic.partitions.iter().map(|it| (*it, data.clone())));
            }
        }
    };
    Update: ElectLeadersRequest, ElectLeadersResponse,
    unless matches!(request.topic_partitions.as_deref(), Some([it]) if it.partitions == [-1]) => {
        changes.fail(response.error_code);
        let data = json!({ "election": word(&["preferred", "unclean"], request.election_type) });
        for topic in &response.replica_election_results {
            let mut all = topic.partition_result.iter().map(|it| (it.partition_id, Some(it.error_code), data.clone()));
            changes.add_partitions(&topic.topic, &mut all);
        }
        if response.replica_election_results.iter().all(|it| it.partition_result.is_empty()) {
            changes.add("cluster", Resource::CLUSTER.name, None, data);
        }
    };
    Update: UpdateFeaturesRequest, UpdateFeaturesResponse, unless request.validate_only => {
        changes.fail(response.error_code);
        let codes = codes!(it in &response.results => it.feature, 0);
        for it in &request.feature_updates {
            changes.add("feature", &it.feature, codes.get(&it.feature, 0), json!({ "level": it.max_version_level }));
        }
    };
    Create: AddRaftVoterRequest, AddRaftVoterResponse => node(changes, request.voter_id, response.error_code);
    Delete: RemoveRaftVoterRequest, RemoveRaftVoterResponse => node(changes, request.voter_id, response.error_code);
    Delete: UnregisterBrokerRequest, UnregisterBrokerResponse => node(changes, request.broker_id, response.error_code);
    Delete: UnregisterControllerRequest, UnregisterControllerResponse => node(changes, request.controller_id, response.error_code);

    Update: AlterLinkRequestV1, AlterLinkResponseV1, unless request.validate_only => link(changes, &request, response);
    Update: AlterStandingRequest, AlterStandingResponse, unless request.validate_only => {
        changes.add("node", &request.node_id.to_string(), Some(response.error_code), json!({ "demoted": request.is_demoted }));
    };
    Delete: RevokeSessionsRequest, RevokeSessionsResponse => {
        let data = json!({
            "connections": response.connection_count,
            "console_sessions": response.console_session_count,
            "delegation_tokens": response.token_ids.len(),
        });
        changes.add("user", &request.user, Some(response.error_code), data);
        for id in &response.token_ids {
            changes.add("delegation_token", id, Some(response.error_code), Value::Null);
        }
    };
    Delete: DiscardSetAsideRequest, DiscardSetAsideResponse, unless request.validate_only => {
        changes.add("topic", &request.topic, Some(response.error_code), json!({ "set_aside_file": request.path }));
    };
    // Action 2 only removes the result that a client has read.
    Update: AlterTableRequest, AlterTableResponse, unless request.validate_only => {
        let operation = if request.is_drop { "drop" } else { "rebuild" };
        if request.is_drop {
            changes.activity = Activity::Delete;
        }
        let data = json!({ "operation": operation, "table_id": format!("{:032x}", request.table_id.0) });
        changes.add("table", &request.topic, Some(response.error_code), data);
    };
    Update: AlterRemoteOperationRequest, AlterRemoteOperationResponse, unless request.validate_only || request.action == 2 => {
        let operation = if request.is_reclaim { "reclaim" } else { "flush" };
        let data = json!({ "operation": operation, "action": word(&["start", "withdraw"], request.action) });
        changes.add("bucket", "remote storage", Some(response.error_code), data);
    };
};

/// The part of an ACL filter that matches more than one value.
const ANY: &str = "ANY";
/// The maximum length of a log directory, which an event repeats for each partition.
const PATH_CHARS_MAX: usize = 128;

fn word(by_code: &[&'static str], code: i8) -> &'static str {
    usize::try_from(code).ok().and_then(|code| by_code.get(code).copied()).unwrap_or("unknown")
}

/// Whether this is the released form of `AlterRemoteOperation`'s action 2.
fn removes_result(request: &m::IncrementalAlterConfigsRequest) -> bool {
    let [resource] = &request.resources[..] else { return false };
    matches!(&resource.configs[..], [it] if it.name == chronik_remote::flush::RESULT_CONFIG && it.config_operation == 1)
}

/// Whether an administrator removes members. The protocol has no flag for it, but a member leaves alone and with its id.
fn is_removal(request: &m::LeaveGroupRequest) -> bool {
    let is_by_admin = |reason: &String| reason.contains("removed");
    1 < request.members.len()
        || request
            .members
            .iter()
            .any(|it| it.member_id.is_empty() || it.reason.as_ref().is_some_and(is_by_admin))
}

/// A heartbeat has no reason, so Chronik's tools send it as the rack id of the leaving member.
fn is_removal_by_heartbeat(member_epoch: i32, rack_id: Option<&str>) -> bool {
    member_epoch < 0 && rack_id == Some("an operator removed the member")
}

fn partitions(
    changes: &mut Changes<'_>,
    topic: &str,
    codes: &Codes,
    all: &mut dyn Iterator<Item = (i32, Value)>,
) {
    let codes = codes.0.get(topic);
    changes.add_partitions(
        topic,
        &mut all.map(|(index, details)| (index, codes.and_then(|it| it.get(&index).copied()), details)),
    );
}

fn node(changes: &mut Changes<'_>, id: i32, code: i16) {
    changes.add("node", &id.to_string(), Some(code), Value::Null);
}

/// Normally only nodes change a share group's state, but a client with `CLUSTER_ACTION` can.
fn share_state(changes: &mut Changes<'_>, group: &str, response: &impl Message) {
    let mut codes = std::collections::BTreeSet::new();
    response.visit_error_codes(0, &mut |code| _ = codes.insert(code));
    for code in codes.into_iter().chain(Some(changes.error).filter(|code| *code != 0)) {
        changes.add("group", group, Some(code), Value::Null);
    }
}

fn acl(changes: &mut Changes<'_>, codes: [i8; 4], [name, principal, host]: [&str; 3], code: Option<i16>) {
    let [kind, pattern_type, operation, permission] = codes;
    let acl = json!({
        "principal": principal,
        "host": host,
        "operation": Operation::from_code(operation).map_or(ANY, Operation::name),
        "permission": Permission::from_code(permission).map_or(ANY, Permission::name),
        "pattern_type": PatternType::from_code(pattern_type).map_or(ANY, PatternType::name),
    });
    changes.add(
        ResourceType::from_code(kind).map_or(ANY, ResourceType::name),
        name,
        code,
        json!({ "acl": acl }),
    );
}

fn link(changes: &mut Changes<'_>, request: &m::AlterLinkRequestV1, response: &m::AlterLinkResponseV1) {
    let action = word(&["create", "alter", "promote", "resume", "delete"], request.action);
    changes.activity = match action {
        "create" => Activity::Create,
        "delete" => Activity::Delete,
        _ => Activity::Update,
    };
    let sources =
        request.sources.iter().flatten().map(|it| if it.contains(['@', '?']) { HIDDEN } else { it });
    let configs = request.topic_configs.iter().map(|it| changes.config(TOPIC, &it.name, it.value.as_deref()));
    let data = json!({
        "action": action,
        "sources": sources.collect::<Value>(),
        "settings": request.settings.iter().flatten().map(|it| it.name.as_str()).collect::<Value>(),
        "topics": if response.topics.is_empty() { &request.topics } else { &response.topics },
        "topics_regex": request.topics_regex,
        "excluded_topics_regex": request.excluded_topics_regex,
        "groups_regex": request.groups_regex,
        "configs": configs.collect::<Value>(),
        "bytes_per_second": request.bytes_per_second,
        "copies_acls": request.copies_acls,
        "copies_quotas": request.copies_quotas,
        "denies_writes": request.denies_writes,
        "is_failover": request.is_failover,
        "truncates": request.truncates,
    });
    changes.add("link", &request.name, Some(response.error_code), data);
}
