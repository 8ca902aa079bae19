//! The consumer group protocol on a broker: its feature level, regexes and ACLs.

use std::sync::Arc;

use chronik_config::{RebalanceProtocols, Settings};
use chronik_metadata::SetFormatVersion;
use chronik_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest as Request,
    ConsumerGroupHeartbeatResponse,
};
use chronik_security::{Operation, Resource};
use chronik_types::ErrorCode;

use super::authorization::{allow, change, connect_as, secured};
use super::groups::{coordinating, find_coordinator};
use super::{Fixture, code, take_response};
use crate::BrokerConfig;
use crate::config::Authorization;

fn enabled() -> Fixture {
    let fixture = coordinating();
    change(&fixture, vec![SetFormatVersion::new(5).into()]);
    fixture
}

fn heartbeat(member_epoch: i32) -> Request {
    Request { group_id: "g".to_owned(), member_id: "a".to_owned(), member_epoch, ..Default::default() }
}

fn join(regex: &str, names: &[&str]) -> Request {
    Request {
        rebalance_timeout_ms: 10_000,
        subscribed_topic_names: Some(names.iter().map(|name| (*name).to_owned()).collect()),
        subscribed_topic_regex: Some(regex.to_owned()),
        topic_partitions: Some(Vec::new()),
        ..heartbeat(0)
    }
}

/// The names of the assigned topics, sorted.
fn topics_in(
    fixture: &Fixture,
    response: ConsumerGroupHeartbeatResponse,
) -> Result<Vec<Arc<str>>, ErrorCode> {
    if response.error_code != 0 {
        return Err(code(response.error_code));
    }
    let (image, topics) =
        (fixture.image(), response.assignment.into_iter().flat_map(|it| it.topic_partitions));
    let mut names: Vec<_> =
        topics.map(|topic| Arc::clone(&image.topic_by_id(topic.topic_id).unwrap().name)).collect();
    names.sort();
    Ok(names)
}

fn call(fixture: &Fixture, request: &Request) -> Result<Vec<Arc<str>>, ErrorCode> {
    topics_in(fixture, fixture.call(1, request))
}

fn describe(fixture: &Fixture) -> ErrorCode {
    let request = ConsumerGroupDescribeRequest { group_ids: vec!["g".to_owned()], ..Default::default() };
    let response: ConsumerGroupDescribeResponse = fixture.call(1, &request);
    code(response.groups[0].error_code)
}

/// Detects this bug: a group is created while a node that cannot load it may become its coordinator.
#[test]
fn protocol_is_unsupported_until_all_nodes_have_format_5_and_if_it_is_disabled() {
    let disabled = Fixture::with_config(BrokerConfig {
        settings: Settings {
            group_coordinator_rebalance_protocols: RebalanceProtocols { consumer: false, streams: true },
            ..Settings::default()
        }
        .into(),
        ..BrokerConfig::default()
    });
    for (fixture, format) in [(coordinating(), 4), (disabled, 5)] {
        change(&fixture, vec![SetFormatVersion::new(format).into()]);
        assert_eq!(call(&fixture, &join("", &["t"])), Err(ErrorCode::UnsupportedVersion));
        assert_eq!(describe(&fixture), ErrorCode::UnsupportedVersion);
    }
    assert_eq!(call(&enabled(), &join("", &["t"])), Ok(vec!["t".into()]));
}

#[test]
fn regex_matches_whole_names_and_later_topics() {
    let fixture = enabled();
    fixture.create_topic("t-1", 1, &[]);
    assert_eq!(call(&fixture, &join("(", &[])), Err(ErrorCode::InvalidRegularExpression));
    assert_eq!(describe(&fixture), ErrorCode::GroupIdNotFound);
    assert_eq!(call(&fixture, &join("^t|u.*", &[])), Ok(vec!["t".into()]));
    fixture.create_topic("u-1", 1, &[]);
    fixture.advance(10_000);
    assert_eq!(call(&fixture, &heartbeat(2)), Ok(vec!["t".into(), "u-1".into()]));
}

/// Detects this bug: matching one costly regex delays the requests of other members.
#[test]
fn slow_regex_does_not_delay_another_member() {
    let fixture = enabled();
    for number in 0..20 {
        fixture.create_topic(&format!("u-{number}"), 1, &[]);
    }
    fixture.clock.advance_with_each_read(1);
    let slow = fixture.send(1, &join("u-1.", &[]));
    fixture.clock.advance_with_each_read(0);
    assert_eq!(
        call(&fixture, &Request { member_id: "b".to_owned(), ..join("", &["t"]) }),
        Ok(vec!["t".into()])
    );
    assert!(slow.lock().is_none());
    fixture.advance(10);
    assert_eq!(topics_in(&fixture, take_response(&slow, 1)).unwrap().len(), 10);
}

/// Detects this bug: a regex selects a topic for a member without the DESCRIBE permission.
#[test]
fn members_and_tools_see_only_topics_that_they_may_describe() {
    let mut fixture = secured(Authorization::Enforced);
    fixture.create_topic("secret", 1, &[]);
    find_coordinator(&fixture);
    allow(&fixture, "alice", Operation::Read, Resource::group("g"));
    allow(&fixture, "alice", Operation::Describe, Resource::topic("orders"));
    allow(&fixture, "bob", Operation::Describe, Resource::group("g"));
    connect_as(&mut fixture, "alice");
    assert_eq!(call(&fixture, &join("", &["orders", "secret"])), Err(ErrorCode::TopicAuthorizationFailed));
    assert_eq!(call(&fixture, &join(".*", &[])), Ok(vec!["orders".into()]));
    assert_eq!(describe(&fixture), ErrorCode::None);
    connect_as(&mut fixture, "bob");
    assert_eq!(describe(&fixture), ErrorCode::TopicAuthorizationFailed);
}
