//! `group.disconnected.member.timeout.ms` in classic groups.

use chronik_config::Settings;
use chronik_coordinator::{GroupConfig, RequestContext};
use chronik_protocol::messages::HeartbeatRequest;
use chronik_types::ErrorCode;

use crate::common::{Harness, Join};

fn removing() -> Harness {
    Harness::with(GroupConfig {
        settings: Settings { group_disconnected_member_timeout_ms: 1_000, ..Settings::default() }.into(),
        ..GroupConfig::default()
    })
}

fn close(harness: &mut Harness, connection: u64) {
    harness.coordinator.connection_closed(harness.now, connection);
}

/// Sends a heartbeat on another connection than the harness's own, which is 0.
fn heartbeat_on(harness: &mut Harness, connection: u64, member: &str) {
    let context = RequestContext { connection, ..harness.context_v(4) };
    let request = HeartbeatRequest {
        group_id: "g".to_owned(),
        generation_id: 1,
        member_id: member.to_owned(),
        group_instance_id: None,
    };
    let effects = harness.coordinator.heartbeat(harness.now, &context, &request);
    harness.execute(effects);
}

#[test]
fn member_is_removed_after_its_last_connection_has_closed() {
    let mut harness = removing();
    let members = harness.stable_group("g", 1);
    heartbeat_on(&mut harness, 7, &members[0]);
    close(&mut harness, 0);
    harness.advance(2_000);
    close(&mut harness, 7);
    harness.advance(999);
    assert_eq!(harness.state("g"), "Stable");
    harness.advance(1);
    assert_eq!(harness.state("g"), "Empty");
}

#[test]
fn member_that_reconnects_in_time_stays() {
    let mut harness = removing();
    let members = harness.stable_group("g", 1);
    close(&mut harness, 0);
    harness.advance(999);
    heartbeat_on(&mut harness, 7, &members[0]);
    harness.advance(5_000);
    assert_eq!(harness.state("g"), "Stable");
}

#[test]
fn successor_does_not_wait_for_the_session_of_a_disconnected_member() {
    let mut harness = removing();
    harness.stable_group("g", 1);
    close(&mut harness, 0);
    let (join, id) = harness.send_new(&Join::default());
    harness.advance(1_000);
    let joined = harness.joined(join);
    assert_eq!((joined.leader, joined.members.len()), (id, 1));
}

#[test]
fn static_member_stays() {
    let mut harness = removing();
    let join = harness.send_join(&Join { instance: Some("one"), ..Join::default() });
    harness.advance(6_000);
    let id = harness.joined(join).member_id;
    assert_eq!(harness.heartbeat_as("g", 1, &id, Some("one")), ErrorCode::None);
    close(&mut harness, 0);
    harness.advance(2_000);
    assert_eq!(harness.heartbeat_as("g", 1, &id, Some("one")), ErrorCode::None);
}

#[test]
fn member_stays_by_default() {
    let mut harness = Harness::new();
    let members = harness.stable_group("g", 1);
    close(&mut harness, 0);
    harness.advance(5_000);
    assert_eq!(harness.heartbeat("g", 1, &members[0]), ErrorCode::None);
}
