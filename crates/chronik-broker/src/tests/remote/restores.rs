//! Restores onto a node whose settings differ from those of the lost one, or from those of its peers.

use std::sync::Arc;

use chronik_config::DEFAULTS;
use chronik_coordinator::GroupLimits;
use chronik_metadata::{
    CONSISTENT_RESTORE_FORMAT, ConfigResource, CreateTopic, MetadataLog as _, PARITY_FORMAT, QuorumChange,
    QuorumState, SetConfig, SetDelegationToken, SetFormatVersion,
};
use chronik_remote::restore::Request;
use chronik_remote::restore::retention::{CHECKPOINT_RETENTION, OFFSETS_RETENTION};
use chronik_security::{DelegationToken, Principal};
use chronik_types::{NodeId, TimestampMs, TopicId};

use super::{Setup, TOPIC, UPLOAD_INTERVAL_MS, apply};
use crate::clock::Clock as _;
use crate::config::BrokerValues;
use crate::node::Startup;
use crate::tests::{Fixture, NODE, StoppedNode, TestDisk};

const MONTH_MS: u64 = 30 * 24 * 3_600_000;
/// The incarnation of a broker that the fixture adds.
const PEER_INCARNATION: u128 = 5;

fn raise_format(setup: &Setup) {
    apply(&setup.fixture, vec![SetFormatVersion::new(CONSISTENT_RESTORE_FORMAT).into()]);
}

/// A node that keeps records without a limit and offsets for two months, with three records in a checkpoint.
fn old_node(records_settings: bool) -> Setup {
    let mut setup = Setup::in_format(CONSISTENT_RESTORE_FORMAT - 1, &[]);
    let mut stopped = setup.fixture.shut_down();
    stopped.config.topic_values.insert("log.retention.ms".into(), "-1".into());
    stopped.config.offsets_retention_minutes = i32::try_from(2 * MONTH_MS / 60_000).unwrap();
    setup.fixture = stopped.start();
    if records_settings {
        raise_format(&setup);
    }
    setup.append(3);
    setup.pass(3 * UPLOAD_INTERVAL_MS);
    setup
}

/// Replaces the node a month later with an empty one that keeps less. Its restore waits for the format.
pub(super) fn replace(mut setup: Setup, time_ms: Option<i64>) -> Setup {
    let id = setup.fixture.image().cluster_id().map(str::to_owned);
    let mut new = StoppedNode { disk: TestDisk::default(), ..setup.fixture.shut_down().in_new_cluster() };
    *new.clock.0.lock() += MONTH_MS;
    (new.config.topic_values, new.config.group_limits) = (BrokerValues::new(), GroupLimits::default());
    new.config.offsets_retention_minutes = DEFAULTS.offsets_retention_minutes;
    new.config.remote_checkpoint_retention_ms = 10_000;
    new.config.cluster_id.clone_from(&id);
    (new.config.restore, new.config.remote.restore_time_ms) = (id, time_ms);
    setup.fixture = new.start_unregistered(None);
    let (mut startup, mut admitted_count) = (Startup::default(), 0);
    for _ in 0..200 {
        assert!(!setup.fixture.node.advance_startup(&mut startup, setup.fixture.clock.now()).unwrap());
        setup.pass(500);
        admitted_count += u32::from(setup.fixture.broker.remote_control.admits_registration());
        if admitted_count == 4 {
            return setup;
        }
    }
    panic!("the node has not finished its check of the bucket");
}

#[test]
fn old_records_and_offsets_are_kept_until_the_operator_removes_the_carried_configs() {
    for records_settings in [true, false] {
        let mut setup = replace(old_node(records_settings), None);
        raise_format(&setup);
        setup.pass(10_000);
        setup.fixture = setup.fixture.restart();
        setup.pass(700_000);
        let offsets_retention_ms =
            || setup.fixture.broker.groups.config().offsets_retention_ms().cast_unsigned();
        assert_eq!(setup.consume(0), [0, 1, 2]);
        assert!(2 * MONTH_MS <= offsets_retention_ms());
        assert_eq!(offsets_retention_ms() == 2 * MONTH_MS, records_settings);
        let unset = |name| SetConfig::new(&ConfigResource::BrokerDefault, name, None).into();
        apply(&setup.fixture, vec![unset("log.retention.ms"), unset(OFFSETS_RETENTION)]);
        setup.pass(700_000);
        assert_eq!((setup.local_offsets(), offsets_retention_ms() < MONTH_MS), (3..3, true));
    }
}

#[test]
fn old_checkpoints_are_kept_until_the_operator_removes_the_carried_config() {
    let setup = replace(old_node(true), None);
    let has_old = || setup.keys("").iter().any(|key| key.starts_with("checkpoints/1/"));
    raise_format(&setup);
    setup.pass(60_000);
    assert!(has_old());
    apply(
        &setup.fixture,
        vec![SetConfig::new(&ConfigResource::BrokerDefault, CHECKPOINT_RETENTION, None).into()],
    );
    setup.pass(10_000);
    assert!(!has_old());
}

#[test]
fn restore_completes_while_every_fourth_request_fails() {
    let old = old_node(true);
    *old.bucket.flaky_count.lock() = Some(0);
    let setup = replace(old, None);
    raise_format(&setup);
    setup.pass(60_000);
    assert!(
        setup.fixture.image().topic(TOPIC).is_some() && !setup.fixture.broker.remote_control.is_restoring()
    );
    *setup.bucket.flaky_count.lock() = None;
    setup.pass(20_000);
    assert_eq!(setup.consume(0), [0, 1, 2]);
}

#[test]
fn broker_without_the_url_gets_no_replica() {
    let old = old_node(true);
    old.fixture.create_topic("wide", 6, &[]);
    old.pass(5_000);
    let setup = replace(old, None);
    setup.fixture.add_broker(2, false);
    raise_format(&setup);
    setup.pass(5_000);
    assert!(setup.fixture.image().topic("wide").unwrap().partitions().all(|(_, it)| *it.replicas == [NODE]));
}

#[test]
fn restore_waits_until_the_nodes_agree_on_its_time() {
    let old = old_node(true);
    let time_ms = Some(old.now_ms());
    old.append(2);
    old.pass(3 * UPLOAD_INTERVAL_MS);
    let setup = replace(old, time_ms);
    let (remote, fixture) = (&setup.fixture.broker.remote, &setup.fixture);
    let location = remote.store().unwrap().location();
    fixture.add_broker(2, false);
    apply(fixture, vec![Request { location, time_ms: None }.publish(NodeId(2), PEER_INCARNATION)]);
    raise_format(&setup);
    setup.pass(60_000);
    let message = remote.stats().unwrap().last_failure.unwrap().message;
    assert!(
        message.contains("node 2 for the newest state") && fixture.image().topic(TOPIC).is_none(),
        "{message}"
    );
    apply(fixture, vec![Request { location, time_ms }.publish(NodeId(2), PEER_INCARNATION)]);
    setup.pass(10_000);
    assert_eq!(setup.consume(0), [0, 1, 2]);
}

#[test]
fn node_refuses_to_serve_an_empty_cluster_if_a_topic_has_prevented_its_restore() {
    let Setup { fixture, .. } = replace(old_node(true), None);
    apply(&fixture, vec![CreateTopic::new("early", TopicId(7), 1, 1).into()]);
    assert!(fixture.node.remote_refusal().unwrap().contains("topics were created"));
    assert!(!fixture.broker.remote_control.admits_clients());
}

#[test]
fn controller_without_the_settings_creates_no_topic_and_yields_to_a_voter_that_has_them() {
    let setup = Setup { fixture: Fixture::new(), bucket: Arc::default() };
    let Fixture { broker, metadata, .. } = &setup.fixture;
    setup.fixture.add_broker(2, false);
    apply(
        &setup.fixture,
        vec![Request { location: "s3://b", time_ms: None }.publish(NodeId(2), PEER_INCARNATION)],
    );
    broker.controller.create_with_configs(TOPIC.to_owned(), &[], |error| assert!(error.is_some()));
    setup.pass(3_000);
    assert!(!broker.remote_control.admits_clients() && setup.fixture.image().topic(TOPIC).is_none());
    assert!(broker.remote.stats().unwrap().last_failure.unwrap().message.contains("dedicated controllers"));
    let quorum = QuorumState { voters: vec![NODE, NodeId(2)], ..metadata.quorum() };
    *metadata.quorum.lock() = Some(quorum);
    setup.pass(3_000);
    assert!(metadata.quorum_changes.lock().contains(&QuorumChange::TransferLeadership(NodeId(2))));
}

#[test]
fn delegation_tokens_and_client_metrics_subscriptions_are_restored() {
    let setup = Setup::in_format(PARITY_FORMAT, &[]);
    let token = DelegationToken {
        id: "id".to_owned(),
        owner: Principal::user("al"),
        requester: Principal::built_in_admin(),
        renewers: vec![Principal::user("bo")],
        issued_at: TimestampMs(1),
        expires_at: TimestampMs(i64::MAX),
        renewable_until: TimestampMs(i64::MAX),
        hmac_digest: [7; 32],
    };
    let subscription = ConfigResource::ClientMetrics("all".into());
    let subscribe = SetConfig::new(&subscription, "metrics", Some("*".to_owned()));
    apply(&setup.fixture, vec![SetDelegationToken::new(&token).into(), subscribe.into()]);
    setup.append(3);
    setup.pass(3 * UPLOAD_INTERVAL_MS);
    let setup = replace(setup, None);
    apply(&setup.fixture, vec![SetFormatVersion::new(PARITY_FORMAT).into()]);
    setup.pass(10_000);
    let image = setup.fixture.image();
    assert_eq!(image.delegation_token_by_hmac(&[7; 32]).map(AsRef::as_ref), Some(&token));
    assert_eq!(image.configs(&subscription).unwrap()["metrics"], "*");
}
