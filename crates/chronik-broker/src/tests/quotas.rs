//! Client quotas: how they are managed, and how clients that exceed them are throttled.

use std::net::IpAddr;
use std::sync::Arc;

use chronik_metadata::{CommandBatch, SetClientQuota, SetFormatVersion};
use chronik_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::describe_client_quotas_request::ComponentData;
use chronik_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, ApiVersionsRequest, ApiVersionsResponse,
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeClientQuotasRequest, DescribeClientQuotasResponse,
    FetchResponse, HeartbeatRequest, HeartbeatResponse, ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_security::{CONNECTION_RATE, Mechanism, Principal, QuotaEntity, QuotaName};
use chronik_types::{ErrorCode, MonotonicMs, NodeId};
use parking_lot::Mutex;

use super::authorization::{connect_as, connect_with, fetch, fetched, produce};
use super::{Fixture, code};
use crate::connection::{Access, ConnectionId, Connections};

fn fixture() -> Fixture {
    let fixture = Fixture::new();
    fixture.create_topic("orders", 1, &[]);
    let batch = CommandBatch::new(vec![SetFormatVersion::new(4).into()]);
    fixture.broker.cluster.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok())));
    fixture
}

fn user(name: Option<&str>) -> QuotaEntity {
    QuotaEntity { user: Some(QuotaName::from(name)), ..QuotaEntity::default() }
}

fn set(fixture: &Fixture, entity: &QuotaEntity, key: &str, value: f64) {
    let batch = CommandBatch::new(vec![SetClientQuota::new(entity, key, Some(value)).into()]);
    fixture.broker.cluster.metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok())));
}

/// Changes one quota of one entity.
fn alter(
    fixture: &Fixture,
    entity: &[(&str, Option<&str>)],
    key: &str,
    value: Option<f64>,
) -> (ErrorCode, String) {
    let part = |(kind, name): &(&str, Option<&str>)| EntityData {
        entity_type: (*kind).to_owned(),
        entity_name: name.map(str::to_owned),
    };
    let op = OpData { key: key.to_owned(), value: value.unwrap_or_default(), remove: value.is_none() };
    let entry = EntryData { entity: entity.iter().map(part).collect(), ops: vec![op] };
    let request = AlterClientQuotasRequest { entries: vec![entry], validate_only: false };
    let mut response: AlterClientQuotasResponse = fixture.call(1, &request);
    let entry = response.entries.remove(0);
    (code(entry.error_code), entry.error_message.unwrap_or_default())
}

#[test]
fn quotas_are_set_described_and_removed() {
    let fixture = fixture();
    let done = (ErrorCode::None, String::new());
    let al = ("user", Some("al"));
    assert_eq!(alter(&fixture, &[al], "producer_byte_rate", Some(1_000.0)), done);
    assert_eq!(alter(&fixture, &[al, ("client-id", None)], "request_percentage", Some(12.5)), done);
    assert_eq!(alter(&fixture, &[("ip", Some("127.0.0.1"))], CONNECTION_RATE, Some(3.0)), done);
    let find = |strict: bool, components: &[(&str, i8, Option<&str>)]| -> usize {
        let component = |(kind, match_type, name): &(&str, i8, Option<&str>)| ComponentData {
            entity_type: (*kind).to_owned(),
            match_type: *match_type,
            r#match: name.map(str::to_owned),
        };
        let components = components.iter().map(component).collect();
        let response: DescribeClientQuotasResponse =
            fixture.call(1, &DescribeClientQuotasRequest { components, strict });
        response.entries.unwrap().len()
    };
    assert_eq!((find(false, &[]), find(true, &[])), (3, 0));
    assert_eq!((find(false, &[("user", 0, Some("al"))]), find(true, &[("user", 0, Some("al"))])), (2, 1));
    assert_eq!(find(true, &[("user", 2, None), ("client-id", 1, None)]), 1);
    assert_eq!((find(false, &[("ip", 2, None)]), find(false, &[("user", 1, None)])), (1, 0));
    for (entity, key, value, reason) in [
        (&[][..], "producer_byte_rate", 1.0, "Invalid empty client quota entity"),
        (&[("planet", None)], "producer_byte_rate", 1.0, "Unhandled client quota entity type: planet"),
        (&[("user", Some(""))], "producer_byte_rate", 1.0, "Empty user not supported"),
        (&[al], "bytes", 1.0, "Invalid configuration key bytes"),
        (&[al], CONNECTION_RATE, 1.0, "Invalid configuration key connection_creation_rate"),
        (&[al], "producer_byte_rate", 0.0, "Quota producer_byte_rate must be greater than 0"),
        (&[al], "producer_byte_rate", 1.5, "producer_byte_rate cannot be a fractional value."),
        (&[("ip", Some("nowhere"))], CONNECTION_RATE, 1.0, "nowhere is not a valid IP."),
    ] {
        assert_eq!(alter(&fixture, entity, key, Some(value)), (ErrorCode::InvalidRequest, reason.to_owned()));
    }
    assert_eq!(alter(&fixture, &[al], "producer_byte_rate", None), done);
    assert_eq!(alter(&fixture, &[al], "producer_byte_rate", None), done, "removing a missing quota succeeds");
    assert_eq!(find(false, &[]), 2);
}

fn throttled(response: &ProduceResponse) -> i32 {
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    response.throttle_time_ms
}

/// The broker stops reading from the connection, so the quota holds even if the client ignores `throttle_time_ms`.
#[test]
fn a_client_over_its_quota_gets_a_throttle_time_and_is_muted() {
    let mut fixture = fixture();
    set(&fixture, &user(None), "producer_byte_rate", 10.0);
    connect_as(&mut fixture, "al");
    let first: ProduceResponse = fixture.call(9, &produce(1));
    assert_eq!(throttled(&first), 0, "a burst of ten seconds is allowed");
    let second: ProduceResponse = fixture.call(9, &produce(1));
    let wait_ms = throttled(&second);
    assert!(0 < wait_ms, "{wait_ms}");
    assert_eq!(fixture.connection.muted_until(), MonotonicMs(u64::try_from(wait_ms).unwrap()));
    let beat: HeartbeatResponse = fixture.call(4, &HeartbeatRequest::default());
    assert_eq!(beat.throttle_time_ms, wait_ms, "other responses carry the throttle time too");

    // Connections of the same user share a budget. Another user has a separate one.
    connect_as(&mut fixture, "al");
    assert!(wait_ms < throttled(&fixture.call(9, &produce(1))));
    connect_as(&mut fixture, "bo");
    assert_eq!(throttled(&fixture.call(9, &produce(1))), 0);
    set(&fixture, &user(Some("al")), "producer_byte_rate", 1e9);
    connect_as(&mut fixture, "al");
    fixture.advance(100_000);
    assert_eq!(throttled(&fixture.call(9, &produce(1))), 0, "a user's own quota overrides the default");
}

/// Client quotas do not apply to replicas, which must stay in sync when clients exhaust them.
#[test]
fn a_throttled_consumer_gets_an_empty_response_and_a_replica_is_not_throttled() {
    let mut fixture = fixture();
    for _ in 0..20 {
        fixture.append("orders", 0, &[1], BatchOptions::default());
    }
    set(&fixture, &user(None), "consumer_byte_rate", 10.0);
    connect_as(&mut fixture, "al");
    let first: FetchResponse = fixture.call(12, &fetch(0, 0));
    assert_eq!((fetched(&first), first.throttle_time_ms), ((ErrorCode::None, true), 0));
    let second: FetchResponse = fixture.call(12, &fetch(first.session_id, 1));
    assert!(fetched(&second).1 && 0 < second.throttle_time_ms, "{second:?}");
    let third: FetchResponse = fixture.call(12, &fetch(first.session_id, 2));
    assert!(third.responses.is_empty() && third.throttle_time_ms == second.throttle_time_ms, "{third:?}");
    assert_eq!(third.session_id, first.session_id, "the session is kept");
    fixture.advance(u64::try_from(third.throttle_time_ms).unwrap());
    assert_eq!(fetched(&fixture.call(12, &fetch(first.session_id, 3))), (ErrorCode::None, true));
    connect_with(&mut fixture, Access { node: Some(NodeId(2)), ..Access::default() });
    for _ in 0..5 {
        let served: FetchResponse = fixture.call(12, &fetch(0, -1));
        assert_eq!((fetched(&served), served.throttle_time_ms), ((ErrorCode::None, true), 0));
    }
}

#[test]
fn a_batch_above_the_burst_is_delivered_and_a_new_connection_does_not_escape_its_debt() {
    let mut fixture = fixture();
    fixture.append("orders", 0, &[1], BatchOptions::default());
    set(&fixture, &user(None), "consumer_byte_rate", 1.0);
    for _ in 0..3 {
        connect_as(&mut fixture, "al");
        let served: FetchResponse = fixture.call(12, &fetch(0, -1));
        assert!(fetched(&served).1 && 10_000 < served.throttle_time_ms, "{served:?}");
        fixture.advance(u64::try_from(served.throttle_time_ms - 1).unwrap());
        connect_as(&mut fixture, "al");
        let early: FetchResponse = fixture.call(12, &fetch(0, -1));
        assert_eq!((early.responses.len(), early.throttle_time_ms), (0, 1));
        fixture.advance(1);
    }
}

#[test]
fn the_mutation_quota_rejects_create_topics_only_in_versions_that_support_it() {
    let mut fixture = fixture();
    set(&fixture, &user(None), "controller_mutation_rate", 1.0);
    connect_as(&mut fixture, "al");
    let create = |fixture: &Fixture, version: i16, name: &str| {
        let topic = CreatableTopic {
            name: name.to_owned(),
            num_partitions: 20,
            replication_factor: 1,
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        let response: CreateTopicsResponse = fixture.call(version, &request);
        (code(response.topics[0].error_code), response.throttle_time_ms)
    };
    assert_eq!(create(&fixture, 7, "a"), (ErrorCode::None, 0));
    assert_eq!(create(&fixture, 7, "b"), (ErrorCode::ThrottlingQuotaExceeded, 9_000));
    assert!(fixture.image().topic("b").is_none());
    assert_eq!(create(&fixture, 5, "c"), (ErrorCode::None, 29_000));
}

/// Grows `orders` to `count` partitions, and returns the error code and the throttle time.
fn grow(fixture: &Fixture, version: i16, count: i32, validate_only: bool) -> (ErrorCode, i32) {
    let topics = vec![CreatePartitionsTopic { name: "orders".to_owned(), count, assignments: None }];
    let request = CreatePartitionsRequest { topics, timeout_ms: 1_000, validate_only };
    let response: CreatePartitionsResponse = fixture.call(version, &request);
    (code(response.results[0].error_code), response.throttle_time_ms)
}

#[test]
fn added_partitions_count_against_the_mutation_quota() {
    let mut fixture = fixture();
    set(&fixture, &user(None), "controller_mutation_rate", 1.0);
    connect_as(&mut fixture, "al");
    let count = || fixture.image().topic("orders").unwrap().partitions().count();
    assert_eq!(grow(&fixture, 3, 100, true), (ErrorCode::None, 0), "validation is not charged");
    assert_eq!((grow(&fixture, 3, 21, false), count()), ((ErrorCode::None, 0), 21));
    assert_eq!((grow(&fixture, 3, 22, false), count()), ((ErrorCode::ThrottlingQuotaExceeded, 9_000), 21));
    assert_eq!((grow(&fixture, 2, 23, false), count()), ((ErrorCode::None, 11_000), 23));
    fixture.advance(11_000);
    assert_eq!((grow(&fixture, 3, 24, false), count()), ((ErrorCode::None, 0), 24));
}

#[test]
fn deleted_partitions_count_against_the_mutation_quota() {
    let mut fixture = fixture();
    for (name, partition_count) in [("a", 20), ("b", 2)] {
        fixture.create_topic(name, partition_count, &[]);
    }
    set(&fixture, &user(None), "controller_mutation_rate", 1.0);
    connect_as(&mut fixture, "al");
    let delete = |version: i16, name: &str| {
        let topic_names = vec![name.to_owned()];
        let request = DeleteTopicsRequest { topic_names, timeout_ms: 1_000, ..Default::default() };
        let response: DeleteTopicsResponse = fixture.call(version, &request);
        let is_there = fixture.image().topic(name).is_some();
        (code(response.responses[0].error_code), response.throttle_time_ms, is_there)
    };
    assert_eq!(delete(5, "a"), (ErrorCode::None, 0, false));
    assert_eq!(delete(5, "b"), (ErrorCode::ThrottlingQuotaExceeded, 9_000, true));
    assert_eq!(delete(4, "b"), (ErrorCode::None, 11_000, false));
}

/// Each quota takes precedence over all that were set before it. Each has a different rate, so the throttle time shows
/// which one applies.
#[test]
fn the_eight_quota_levels_have_the_same_precedence_as_in_kafka() {
    let mut fixture = fixture();
    connect_as(&mut fixture, "al");
    let (al, any_user) = (("user", Some("al")), ("user", None));
    let (own_id, any_id) = (("client-id", Some("tests")), ("client-id", None));
    let key = "controller_mutation_rate";
    for of_others in [[("user", Some("bo")), own_id], [al, ("client-id", Some("another"))]] {
        assert_eq!(alter(&fixture, &of_others, key, Some(1e9)).0, ErrorCode::None);
    }
    let last_to_first: [&[_]; 8] = [
        &[any_id],
        &[own_id],
        &[any_user],
        &[any_user, any_id],
        &[any_user, own_id],
        &[al],
        &[al, any_id],
        &[al, own_id],
    ];
    for (level, entity) in (1..).zip(last_to_first) {
        // The time that one partition costs, in seconds.
        let cost_s = 11 + level;
        assert_eq!(alter(&fixture, entity, key, Some(1.0 / f64::from(cost_s))).0, ErrorCode::None);
        assert_eq!(grow(&fixture, 2, 1 + level, false), (ErrorCode::None, 1_000 * level), "{entity:?}");
        fixture.advance(20_000);
    }
}

#[test]
fn request_time_and_connection_rate_quotas_are_enforced() {
    let mut fixture = fixture();
    assert!(!fixture.broker.has_quotas());
    set(&fixture, &user(None), "request_percentage", 50.0);
    connect_as(&mut fixture, "al");
    let now = MonotonicMs(0);
    let next_wait_after = |seconds| {
        fixture.broker.spend_time(now, &fixture.connection, seconds);
        let response: HeartbeatResponse = fixture.call(4, &HeartbeatRequest::default());
        (response.throttle_time_ms, fixture.connection.muted_until())
    };
    assert_eq!(next_wait_after(0.0), (0, now));
    assert_eq!(next_wait_after(5.0), (0, now), "half of a thread, for ten seconds");
    fixture.broker.spend_time(now, &fixture.connection, 0.25);
    assert_eq!(fixture.connection.muted_until(), now, "a client is muted only after it gets a throttle time");
    assert_eq!(next_wait_after(0.0), (500, MonotonicMs(500)));
    assert_eq!(next_wait_after(60.0), (1_000, MonotonicMs(1_000)), "the throttle time is capped at a second");

    let [here, there] = ["127.0.0.1", "10.0.0.1"].map(|address| address.parse::<IpAddr>().unwrap());
    let of_address = QuotaEntity { ip: Some(QuotaName::from(Some("127.0.0.1"))), ..QuotaEntity::default() };
    set(&fixture, &of_address, CONNECTION_RATE, 2.0);
    let delays: Vec<_> = (0..21).map(|_| fixture.broker.connection_delay_ms(now, here)).collect();
    assert_eq!((delays[19], delays[20]), (None, Some(500)));
    assert_eq!(fixture.broker.connection_delay_ms(now, there), None);
}

#[test]
fn an_unsupported_version_does_not_bypass_the_request_quota() {
    let mut fixture = fixture();
    set(&fixture, &user(None), "request_percentage", 1.0);
    connect_as(&mut fixture, "al");
    let _: ApiVersionsResponse = fixture.call(0, &ApiVersionsRequest::default());
    fixture.broker.spend_time(MonotonicMs(0), &fixture.connection, 60.0);
    // ApiVersions v999, with a correlation id and without a client id.
    fixture.send_frame(&[0, 18, 3, 231, 0, 0, 0, 77, 255, 255].as_slice().into());
    assert_eq!(fixture.connection.muted_until(), MonotonicMs(1_000));
}

#[test]
fn requests_before_authentication_are_not_throttled() {
    let mut fixture = fixture();
    set(&fixture, &user(None), "request_percentage", 1.0);
    connect_with(&mut fixture, Access { mechanisms: Mechanism::ALL.into(), ..Access::default() });
    let _: ApiVersionsResponse = fixture.call(0, &ApiVersionsRequest::default());
    fixture.broker.spend_time(MonotonicMs(0), &fixture.connection, 60.0);
    let _: ApiVersionsResponse = fixture.call(0, &ApiVersionsRequest::default());
    assert_eq!(fixture.connection.muted_until(), MonotonicMs(0));
}

/// A produce request without records still counts against the byte rate, but only for the user who has the quota.
#[test]
fn an_empty_produce_request_is_charged_for_its_size() {
    let mut fixture = fixture();
    set(&fixture, &user(Some("al")), "producer_byte_rate", 1.0);
    connect_as(&mut fixture, "bo");
    assert_eq!(*fixture.connection.principal(), Principal::user("bo"));
    let empty = ProduceRequest { acks: 1, ..Default::default() };
    for _ in 0..100 {
        let response: ProduceResponse = fixture.call(9, &empty);
        assert_eq!(response.throttle_time_ms, 0, "the quota belongs to another user");
    }
    let bo = Arc::clone(&fixture.connection);
    connect_as(&mut fixture, "al");
    let waits = (0..100).map(|_| fixture.call::<_, ProduceResponse>(9, &empty).throttle_time_ms);
    assert!(waits.max() > Some(0));
    assert_eq!(bo.muted_until(), MonotonicMs(0));
}

/// Records the connections that the broker wakes.
#[derive(Default)]
struct Resumed(Mutex<Vec<ConnectionId>>);

impl Connections for Resumed {
    fn end(&self, _connection: ConnectionId) {}

    fn resume(&self, connection: ConnectionId) {
        self.0.lock().push(connection);
    }
}

/// The connection of user `al` is muted for more than a minute by the default user quota.
fn throttled_producer() -> Fixture {
    let mut fixture = fixture();
    set(&fixture, &user(None), "producer_byte_rate", 1.0);
    connect_as(&mut fixture, "al");
    assert!(60_000 < throttled(&fixture.call(9, &produce(1))));
    fixture
}

fn muted_ms(fixture: &Fixture) -> u64 {
    fixture.connection.muted_until().since_ms(fixture.broker.cluster.clock.now().monotonic)
}

#[test]
fn raising_removing_or_overriding_a_quota_unmutes_the_connection_and_clears_the_debt() {
    let (default, al) = (("user", None), ("user", Some("al")));
    for (entity, rate) in [
        (&[default][..], Some(1e8)),
        (&[default], None),
        (&[al], Some(1e8)),
        (&[al, ("client-id", None)], Some(1e8)),
    ] {
        let mut fixture = throttled_producer();
        let resumed = Arc::new(Resumed::default());
        fixture.broker.cluster.set_connections(Arc::clone(&resumed) as Arc<dyn Connections>);
        let producer = Arc::clone(&fixture.connection);
        connect_as(&mut fixture, "admin");
        assert_eq!(alter(&fixture, entity, "producer_byte_rate", rate).0, ErrorCode::None);
        fixture.connection = producer;
        assert_eq!(muted_ms(&fixture), 0, "{entity:?} {rate:?}");
        assert_eq!(*resumed.0.lock(), [fixture.connection.id]);
        assert_eq!(throttled(&fixture.call(9, &produce(1))), 0, "{entity:?} {rate:?}");
    }
}

#[test]
fn lowering_a_quota_or_changing_another_keeps_the_throttle_and_doubling_halves_the_debt() {
    let fixture = throttled_producer();
    let before_ms = muted_ms(&fixture);
    set(&fixture, &user(Some("bo")), "producer_byte_rate", 1e8);
    set(&fixture, &user(None), "consumer_byte_rate", 1e8);
    assert_eq!(muted_ms(&fixture), before_ms);
    set(&fixture, &user(None), "producer_byte_rate", 2.0);
    let halved_ms = u64::midpoint(before_ms, 10_000) - 10_000;
    assert_eq!(muted_ms(&fixture), halved_ms);
    set(&fixture, &user(None), "producer_byte_rate", 1.0);
    assert_eq!(muted_ms(&fixture), halved_ms);
}

#[test]
fn a_quota_that_is_removed_and_set_again_starts_without_debt() {
    let mut fixture = throttled_producer();
    let first_ms = muted_ms(&fixture);
    connect_as(&mut fixture, "al");
    alter(&fixture, &[("user", None)], "producer_byte_rate", None);
    set(&fixture, &user(None), "producer_byte_rate", 1.0);
    let _: ProduceResponse = fixture.call(9, &produce(1));
    assert_eq!(muted_ms(&fixture), first_ms);
}

#[test]
fn raising_the_fetch_mutation_request_or_connection_quota_releases_the_client() {
    let mut fixture = fixture();
    fixture.append("orders", 0, &[1], BatchOptions::default());
    connect_as(&mut fixture, "al");
    let now = fixture.broker.cluster.clock.now().monotonic;
    let check = |key: &str, exceed: &dyn Fn()| {
        set(&fixture, &user(None), key, 1.0);
        exceed();
        assert!(0 < muted_ms(&fixture), "{key}");
        set(&fixture, &user(None), key, 1e8);
        assert_eq!(muted_ms(&fixture), 0, "{key}");
        exceed();
        assert_eq!(muted_ms(&fixture), 0, "{key}");
    };
    check("consumer_byte_rate", &|| drop::<FetchResponse>(fixture.call(12, &fetch(0, -1))));
    check("controller_mutation_rate", &|| {
        let count = fixture.image().topic("orders").unwrap().partitions().count();
        grow(&fixture, 2, i32::try_from(count).unwrap() + 20, false);
    });
    check("request_percentage", &|| {
        let _: HeartbeatResponse = fixture.call(4, &HeartbeatRequest::default());
        fixture.broker.spend_time(now, &fixture.connection, 5.0);
        let _: HeartbeatResponse = fixture.call(4, &HeartbeatRequest::default());
    });

    let addresses = QuotaEntity { ip: Some(QuotaName::Default), ..QuotaEntity::default() };
    let accepted = || {
        let is_accepted =
            |_: &u32| fixture.broker.connection_delay_ms(now, IpAddr::from([127, 0, 0, 1])).is_none();
        (0..100).filter(is_accepted).count()
    };
    set(&fixture, &addresses, CONNECTION_RATE, 1.0);
    assert_eq!(accepted(), 10);
    set(&fixture, &addresses, CONNECTION_RATE, 1_000.0);
    assert_eq!(accepted(), 100);
}
