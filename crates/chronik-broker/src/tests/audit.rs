//! The events of the audit log.

use std::sync::Arc;

use chronik_metadata::{ACCESS_FORMAT, AddAcl, SetFormatVersion};
use chronik_protocol::frame::{FRAME_LENGTH_BYTES, encode_request};
use chronik_protocol::messages as m;
use chronik_security::{Groups, Operation, Principal, Resource};
use chronik_types::{COUNTING_RACK, OUTLINE_RACK};
use serde_json::{Value, json};

use super::authentication::{self, authenticate, handshake};
use super::authorization::{acl, call_every_api, change, connect_as, connect_with, fetch, produce, secured};
use super::{Fixture, LOCAL, NODE};
use crate::api::audited::AUDITED;
use crate::api::{APIS, OWN_APIS};
use crate::audit::{Activity, AuditLog, Event, LoginOutcome, Resources, Status};
use crate::clock::Clock as _;
use crate::config::{Authorization, BrokerConfig};
use crate::connection::Access;

/// The APIs that change no metadata, besides those named `Describe…` and `List…`.
const READ_ONLY: &str = "Fetch OffsetFetch OffsetForLeaderEpoch ApiVersions SaslHandshake SaslAuthenticate \
    GetTelemetrySubscriptions PushTelemetry ReadShareGroupState ReadShareGroupStateSummary SchemaRegistryFetch ReadSetAside";
/// The ordinary work of producers and consumers, and the APIs that log their changes themselves.
const NOT_ADMINISTRATIVE: &str = "Produce Metadata FindCoordinator JoinGroup SyncGroup Heartbeat InitProducerId \
    AddPartitionsToTxn AddOffsetsToTxn EndTxn ConsumerGroupHeartbeat ShareFetch \
    ShareAcknowledge StreamsGroupTopologyDescriptionUpdate SchemaRegistry";

pub(super) fn audited(fixture: Fixture) -> Fixture {
    fixture.broker.cluster.set_audit_log(Arc::new(AuditLog::start(NODE, fixture.clock.now()).0));
    assert_eq!(take_one(&fixture)["type_uid"], 600_203);
    fixture
}

fn enforced() -> Fixture {
    audited(secured(Authorization::Enforced))
}

pub(super) fn take(fixture: &Fixture) -> Vec<Value> {
    let mut events = Vec::new();
    let mut write = |line: &str| {
        assert!(!line.contains("hunter2") && line.lines().count() == 1, "{line}");
        events.push(serde_json::from_str(line).unwrap());
        true
    };
    while !fixture.broker.cluster.audit.events.get().unwrap().drain(fixture.clock.now(), &mut write) {}
    events
}

#[track_caller]
fn take_one(fixture: &Fixture) -> Value {
    let [event] = <[Value; 1]>::try_from(take(fixture)).unwrap();
    event
}

/// Compares the new events' operations, statuses and first resources.
#[track_caller]
fn assert_events(fixture: &Fixture, wanted: &[(&str, u8, &str)]) {
    let summary = |it: &Value| json!([it["api"]["operation"], it["status_id"], it["resources"][0]["name"]]);
    assert_eq!(take(fixture).iter().map(summary).collect::<Value>(), json!(wanted));
}

fn delete(fixture: &Fixture, names: &[&str]) {
    let topic_names = names.iter().map(|it| (*it).to_owned()).collect();
    fixture.send(5, &m::DeleteTopicsRequest { topic_names, timeout_ms: 1_000, ..Default::default() });
}

fn create(fixture: &Fixture, name: &str, validate_only: bool) {
    let topic = m::create_topics_request::CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    fixture.send(7, &m::CreateTopicsRequest { topics: vec![topic], timeout_ms: 1_000, validate_only });
}

/// Sends a request with one default item in a list, because an empty request has no event.
macro_rules! send_one {
    ($fixture:ident, $version:literal, $Request:ident.$list:ident $(.$inner:ident)?) => {{
        let mut request = m::$Request::default();
        request.$list.resize_with(1, Default::default);
        $(request.$list[0].$inner.resize_with(1, Default::default);)?
        $fixture.send($version, &request);
    }};
}

/// A new API fails this test until it is audited or listed as exempt.
#[test]
fn every_api_has_an_event_or_is_exempt() {
    let fixture = enforced();
    for entry in APIS.iter().chain(OWN_APIS) {
        let (name, before) = (entry.spec.api_key.name(), fixture.image().applied_index());
        let is_in = |list: &str| list.split(' ').any(|it| it == name);
        let is_read_only = name.contains("Describe") || name.starts_with("List") || is_in(READ_ONLY);
        let is_audited = AUDITED.iter().any(|it| it.key == entry.spec.api_key.key());
        assert_ne!(is_audited, is_read_only || is_in(NOT_ADMINISTRATIVE), "{name}");
        (entry.post_sample)(&fixture);
        assert!(!is_read_only || fixture.image().applied_index() == before, "{name} changes the metadata");
    }
    let mut events = take(&fixture);
    let fixture = enforced();
    call_every_api(&fixture);
    send_probes(&fixture, true);
    send_one!(fixture, 4, LeaveGroupRequest.members);
    send_one!(fixture, 0, OffsetDeleteRequest.topics.partitions);
    send_one!(fixture, 0, AlterPartitionReassignmentsRequest.topics.partitions);
    send_one!(fixture, 1, UpdateFeaturesRequest.feature_updates);
    send_one!(fixture, 3, DeleteAclsRequest.filters);
    send_one!(fixture, 0, AlterShareGroupOffsetsRequest.topics.partitions);
    send_one!(fixture, 0, DeleteShareGroupOffsetsRequest.topics);
    let (member_epoch, rack_id) = (-1, Some("an operator removed the member".to_owned()));
    fixture.send(
        1,
        &m::ShareGroupHeartbeatRequest { member_epoch, rack_id: rack_id.clone(), ..Default::default() },
    );
    fixture.send(0, &m::StreamsGroupHeartbeatRequestV1 { member_epoch, rack_id, ..Default::default() });
    events.extend(take(&fixture));
    for entry in APIS
        .iter()
        .chain(OWN_APIS)
        .filter(|entry| AUDITED.iter().any(|it| it.key == entry.spec.api_key.key()))
    {
        let name = entry.spec.api_key.name();
        assert!(events.iter().any(|it| it["api"]["operation"] == name), "{name} has no event");
    }
}

#[test]
fn every_denial_has_an_event_and_filtered_lists_have_none() {
    let mut fixture = enforced();
    connect_as(&mut fixture, "eve");
    let (errors, events) = (call_every_api(&fixture), take(&fixture));
    for (api_key, error) in errors {
        let found = events.iter().find(|it| it["api"]["operation"] == api_key.name());
        assert_eq!(found.map(|it| it["status_id"] == 2), (!error.is_none()).then_some(true), "{api_key}");
    }
}

#[test]
fn event_has_the_named_groups_and_one_outcome() {
    let mut fixture = enforced();
    let mut acl = acl("", Operation::All, Resource::topic("*"));
    acl.entry.principal = "Group:payments".into();
    change(&fixture, vec![SetFormatVersion::new(ACCESS_FORMAT).into()]);
    change(&fixture, vec![AddAcl::new(&acl).into()]);
    let alice = Principal::user("alice").with_groups(Groups::new("payments,chess".split(',')));
    let console_user_address = Some([10, 0, 0, 7].into());
    connect_with(
        &mut fixture,
        Access { certificate_principal: Some(alice), console_user_address, ..Access::default() },
    );
    delete(&fixture, &["orders", "a\nb"]);
    let [deleted, unknown] = <[Value; 2]>::try_from(take(&fixture)).unwrap();
    let wanted = json!({
        "class_uid": 6003, "category_uid": 6, "activity_id": 4, "type_uid": 600_304, "time": fixture.clock.now().wall.get(),
        "severity_id": 1, "status_id": 1, "src_endpoint": { "ip": "10.0.0.7" }, "api": { "operation": "DeleteTopics" },
        "actor": { "user": { "name": "alice", "groups": [{ "name": "payments" }] } },
        "resources": [{ "type": "topic", "name": "orders" }],
        "metadata": {
            "version": "1.8.0", "sequence": 2, "log_provider": "node 1",
            "product": { "name": "Chronik", "vendor_name": "Chronik" },
        },
    });
    assert_eq!(deleted, wanted);
    assert_eq!(unknown["status_code"], "UNKNOWN_TOPIC_OR_PARTITION");
}

#[test]
fn change_has_one_event_after_a_timeout_or_a_disconnect_and_a_dry_run_has_none() {
    let fixture = enforced();
    create(&fixture, "dry", true);
    fixture.metadata.hold();
    create(&fixture, "late", false);
    fixture.advance(1_001);
    create(&fixture, "left", false);
    fixture.broker.connection_closed(&fixture.connection);
    fixture.metadata.release();
    assert_events(&fixture, &[("CreateTopics", 0, "late"), ("CreateTopics", 1, "left")]);
}

#[test]
fn repeated_denial_of_an_invisible_topic_is_counted_for_a_minute() {
    let mut fixture = enforced();
    connect_as(&mut fixture, "eve");
    (0..4).for_each(|_| delete(&fixture, &["orders"]));
    assert_events(&fixture, &[("DeleteTopics", 2, "orders")]);
    fixture.advance(60_000);
    assert_eq!(take_one(&fixture)["count"], 3);
    fixture.advance(60_000);
    assert_events(&fixture, &[]);
}

#[test]
fn data_access_is_logged_once_an_hour_across_connections() {
    let mut fixture = enforced();
    let access = |fixture: &Fixture| (fixture.send(9, &produce(1)), fixture.send(12, &fetch(0, -1)));
    for _ in 0..2 {
        access(&fixture);
        assert_events(&fixture, &[("Produce", 1, "orders"), ("Fetch", 1, "orders")]);
        fixture.advance(1_800_000);
        connect_as(&mut fixture, "admin");
        access(&fixture);
        assert_events(&fixture, &[]);
        fixture.advance(1_800_000);
    }
}

#[test]
fn only_the_console_or_a_fetch_of_outlines_counts_records_without_an_event() {
    let (mut fixture, admin) = (enforced(), Some(Principal::user("admin")));
    let counting = m::FetchRequest { rack_id: COUNTING_RACK.to_owned(), ..fetch(0, -1) };
    fixture.send(12, &m::FetchRequest { rack_id: OUTLINE_RACK.to_owned(), ..fetch(0, -1) });
    assert_events(&fixture, &[]);
    fixture.send(12, &counting);
    fixture.send(12, &fetch(0, -1));
    assert_events(&fixture, &[("FetchSample", 1, "orders"), ("Fetch", 1, "orders")]);
    let console_user_address = Some([10, 0, 0, 7].into());
    connect_with(
        &mut fixture,
        Access { certificate_principal: admin, console_user_address, ..Access::default() },
    );
    fixture.send(12, &counting);
    assert_events(&fixture, &[]);
    fixture.send(12, &fetch(0, -1));
    assert_events(&fixture, &[("Fetch", 1, "orders")]);
}

#[test]
fn without_authorization_only_the_automatic_creation_is_logged() {
    let mut fixture = audited(Fixture::new());
    (0..2).for_each(|_| drop(fixture.send(9, &produce(1))));
    connect_with(&mut fixture, Access { node: Some(NODE), ..Access::default() });
    send_one!(fixture, 0, DeleteShareGroupStateRequest.topics.partitions);
    assert_events(&fixture, &[("Produce", 1, "orders")]);
}

#[test]
fn without_authorization_an_authenticated_user_has_its_data_accesses_logged() {
    let mut fixture = audited(Fixture::new());
    fixture.send(9, &produce(1));
    take(&fixture);
    connect_as(&mut fixture, "al");
    fixture.send(12, &fetch(0, -1));
    assert_events(&fixture, &[("Fetch", 1, "orders")]);
}

#[test]
fn secrets_in_configs_and_links_are_hidden() {
    use m::alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let fixture = enforced();
    let configs = [
        ("retention.ms", "5"),
        ("sasl.jaas.config", "hunter2"),
        ("listener.name.a.ssl.key.password", "hunter2"),
        ("cleanup.policy", "s3://a:hunter2@b"),
    ]
    .map(|(name, value)| AlterableConfig { name: name.to_owned(), value: Some(value.to_owned()) });
    for resource_type in [2, 4, 8, 16, 32] {
        let resources = vec![AlterConfigsResource {
            resource_type,
            resource_name: "1".to_owned(),
            configs: configs.to_vec(),
        }];
        fixture.send(2, &m::AlterConfigsRequest { resources, validate_only: false });
        let shown = &take_one(&fixture)["resources"][0]["data"]["configs"];
        assert!(
            shown["sasl.jaas.config"] == "[hidden]" && (resource_type != 2 || shown["retention.ms"] == "5"),
            "{shown}"
        );
    }
    let mut link =
        m::AlterLinkRequestV1 { sources: Some(vec!["a:hunter2@b".to_owned()]), ..Default::default() };
    let settings = link.settings.insert(Vec::new());
    settings.resize_with(1, Default::default);
    (settings[0].name, settings[0].value) = ("password".to_owned(), "hunter2".into());
    fixture.send(1, &link);
    assert_eq!(take_one(&fixture)["resources"][0]["data"]["settings"], json!(["password"]));
}

#[test]
fn logins_are_logged_with_their_outcome() {
    let mut fixture = audited(authentication::secured(0));
    for (password, status) in [("hunter2", 2), ("pencil", 1)] {
        authentication::connect(&mut fixture);
        handshake(&fixture, 1, "PLAIN");
        authenticate(&fixture, format!("\0admin\0{password}").as_bytes());
        let it = take_one(&fixture);
        assert_eq!(
            json!([it["type_uid"], it["status_id"], it["user"]["name"], it["auth_protocol"]]),
            json!([300_201, status, "admin", "PLAIN"])
        );
    }
}

#[test]
fn flood_of_failed_logins_leaves_room_for_changes() {
    let fixture = enforced();
    for number in 0..4_000 {
        let outcome = LoginOutcome::Failed { user: Some(&format!("{number:01000}")), cause: "" };
        fixture.broker.cluster.record_login(&fixture.connection, "PLAIN", outcome);
    }
    create(&fixture, "kept", false);
    let events = take(&fixture);
    let [dropped, logins @ .., created] = &events[..] else { panic!("{events:?}") };
    assert_eq!(
        json!([dropped["activity_name"], dropped["count"]]),
        json!(["Events dropped", 4_000 - logins.len()])
    );
    assert_eq!(created["resources"][0]["name"], "kept");
}

#[test]
fn registry_changes_have_their_route_and_a_known_schema_is_a_read() {
    let settings = chronik_config::Settings { schema_registry_port: Some(0), ..Default::default() };
    let config = BrokerConfig { settings: settings.into(), ..BrokerConfig::default() };
    let fixture = audited(Fixture::with_config(config));
    change(&fixture, vec![SetFormatVersion::new(ACCESS_FORMAT).into()]);
    let schema = r#"{"schema":"\"int\""}"#;
    for (line, body, wanted) in [
        ("POST /subjects/s/versions", schema, Some(("POST /subjects/{subject}/versions", 1, "s"))),
        (
            "POST /subjects/s/versions",
            schema,
            Some(("POST /subjects/{subject}/versions", 1, "/subjects/s/versions")),
        ),
        ("POST /subjects/s/versions", schema, None),
        ("POST /subjects/s", schema, Some(("POST /subjects/{subject}", 1, "/subjects/s"))),
        ("PUT /config", r#"{"compatibility":"NONE"}"#, Some(("PUT /config", 1, "."))),
        ("DELETE /subjects/t", "", Some(("DELETE /subjects/{subject}", 2, "t"))),
        ("POST /chronik/release", "", Some(("POST /chronik/release", 1, "_schemas"))),
    ] {
        let ((method, target), (done, response)) =
            (line.split_once(' ').unwrap(), std::sync::mpsc::channel());
        let request =
            chronik_registry::Request { method: method.into(), target: target.into(), body: body.into() };
        let caller = crate::RegistryCaller { principal: Principal::user("al"), address: LOCAL.ip() };
        fixture.broker.registry.handle(request, caller, Box::new(move |it| done.send(it).unwrap()));
        let has_responded = (0..1_000).any(|_| {
            fixture.advance(10);
            fixture.run(crate::node::Task::Sync);
            response.try_recv().is_ok()
        });
        assert!(has_responded, "{line}");
        assert_events(&fixture, wanted.as_slice());
    }
}

#[test]
fn flood_of_unknown_outcomes_leaves_room_for_successes() {
    let (fixture, eve) = (enforced(), Principal::user("eve"));
    let resources = &Resources::one("topic", &"t".repeat(1_000), Value::Null);
    let report = |status| {
        fixture.broker.cluster.report(&Event::Change {
            actor: (&eve, LOCAL.ip()),
            api: "DeleteTopics",
            activity: Activity::Delete,
            status,
            resources,
            is_counted: false,
        });
    };
    (0..8_000).for_each(|_| report(Status::Unknown("REQUEST_TIMED_OUT")));
    (0..9).for_each(|_| report(Status::Success));
    let events = take(&fixture);
    assert_eq!(events[0]["activity_name"], "Events dropped");
    assert_eq!(events.iter().filter(|it| it["status_id"] == 1).count(), 9);
}

#[test]
fn timeout_before_any_change_is_a_failure() {
    let fixture = enforced();
    let topic_names = vec!["orders".to_owned()];
    fixture.send(5, &m::DeleteTopicsRequest { topic_names, timeout_ms: 0, ..Default::default() });
    assert_events(&fixture, &[("DeleteTopics", 2, "orders")]);
}

/// Fails to write the queued events, and returns the number that the log then reports as dropped.
fn lose_events(fixture: &Fixture) -> Value {
    fixture.broker.cluster.audit.events.get().unwrap().drain(fixture.clock.now(), &mut |_| false);
    take_one(fixture)["count"].take()
}

#[test]
fn dropped_data_access_is_logged_again_within_a_minute() {
    let fixture = enforced();
    fixture.send(9, &produce(1));
    assert_eq!(lose_events(&fixture), 1);
    fixture.advance(60_000);
    fixture.send(9, &produce(1));
    assert_events(&fixture, &[("Produce", 1, "orders")]);
}

#[test]
fn dropped_summary_counts_all_its_repeats() {
    let mut fixture = enforced();
    connect_as(&mut fixture, "eve");
    (0..5).for_each(|_| delete(&fixture, &["orders"]));
    fixture.advance(60_000);
    assert_eq!(lose_events(&fixture), 5);
}

#[test]
fn registry_fetch_is_a_data_access_unless_a_node_sends_it() {
    let mut fixture = enforced();
    let topic_id = fixture.image().topic("orders").unwrap().id;
    let request = m::SchemaRegistryFetchRequest { topic_id, ..Default::default() };
    fixture.send(0, &request);
    connect_with(&mut fixture, Access { node: Some(NODE), ..Access::default() });
    fixture.send(0, &request);
    assert_events(&fixture, &[("SchemaRegistryFetch", 1, "orders")]);
}

#[test]
fn transactional_commit_has_an_event_only_from_outside_the_group() {
    let (fixture, mut request) = (enforced(), m::TxnOffsetCommitRequestV6::default());
    request.topics.resize_with(1, Default::default);
    request.topics[0].partitions.resize_with(1, Default::default);
    for (generation, wanted) in [(1, None), (-1, Some(("TxnOffsetCommit", 2, ""))), (-1, None)] {
        request.generation_id_or_member_epoch = generation;
        fixture.send(3, &request);
        assert_events(&fixture, wanted.as_slice());
    }
}

#[test]
fn client_id_of_a_node_hides_nothing_outside_a_cluster() {
    let mut fixture = audited(secured(Authorization::AuditOnly));
    connect_with(&mut fixture, Access::default());
    let topic_id = fixture.image().topic("orders").unwrap().id;
    let request = m::SchemaRegistryFetchRequest { topic_id, ..Default::default() };
    let frame = encode_request(77, Some(crate::peer::CLIENT_ID), &request, 0).unwrap();
    fixture.send_frame(&frame.slice(FRAME_LENGTH_BYTES..));
    assert_events(&fixture, &[("SchemaRegistryFetch", 1, "orders")]);
}

/// Sends the requests with which dry runs check permissions. With `is_mixed`, each also has another item.
fn send_probes(fixture: &Fixture, is_mixed: bool) {
    fn items<T: Default>(is_mixed: bool, set: impl Fn(&mut T, i8)) -> Vec<T> {
        let item = |index| {
            let mut item = T::default();
            set(&mut item, index);
            item
        };
        (0..=i8::from(is_mixed)).map(item).collect()
    }
    let creations = items::<m::create_acls_request::AclCreation>(is_mixed, |it, at| {
        it.resource_name.extend((at == 1).then_some('a'));
    });
    fixture.send(3, &m::CreateAclsRequest { creations });
    let deletions =
        items::<m::alter_user_scram_credentials_request::ScramCredentialDeletion>(is_mixed, |it, at| {
            it.mechanism = at;
        });
    fixture.send(0, &m::AlterUserScramCredentialsRequest { deletions, ..Default::default() });
    let topics = items::<m::delete_records_request::DeleteRecordsTopic>(is_mixed, |it, at| {
        it.partitions.resize_with(1, Default::default);
        it.partitions[0].offset = (at - 2).into();
    });
    fixture.send(2, &m::DeleteRecordsRequest { topics, timeout_ms: 1_000 });
    let topics = items::<m::alter_partition_reassignments_request::ReassignableTopic>(is_mixed, |it, at| {
        it.partitions.resize_with(1, Default::default);
        it.partitions[0].replicas = Some(vec![1, (at - 1).into()]);
    });
    fixture.send(0, &m::AlterPartitionReassignmentsRequest { topics, ..Default::default() });
    let topics = items::<m::elect_leaders_request::TopicPartitions>(is_mixed, |it, at| {
        it.partitions.push((at - 1).into());
    });
    fixture.send(2, &m::ElectLeadersRequest { topic_partitions: Some(topics), ..Default::default() });
    let markers = items::<m::write_txn_markers_request::WritableTxnMarker>(is_mixed, |it, at| {
        it.topics.resize_with(1, Default::default);
        it.topics[0].partition_indexes.push((at - 1).into());
    });
    fixture.send(1, &m::WriteTxnMarkersRequest { markers });
}

#[test]
fn request_with_only_probes_has_no_event() {
    let fixture = enforced();
    send_probes(&fixture, false);
    assert_events(&fixture, &[]);
    send_probes(&fixture, true);
    let mut events = take(&fixture);
    events.dedup_by_key(|it| it["api"].clone());
    assert_eq!(events.len(), 6, "{events:?}");
}

#[test]
fn commits_of_different_partitions_or_offsets_are_not_repeats() {
    let (fixture, mut request) = (enforced(), m::OffsetCommitRequest::default());
    request.topics.resize_with(1, Default::default);
    request.topics[0].partitions.resize_with(1, Default::default);
    for (index, offset, event_count) in [(0, 5, 1), (1, 5, 1), (2, 5, 1), (1, 5, 0), (1, 6, 1)] {
        let partition = &mut request.topics[0].partitions[0];
        (partition.partition_index, partition.committed_offset) = (index, offset);
        fixture.send(8, &request);
        assert_eq!(take(&fixture).len(), event_count, "partition {index}");
    }
}
