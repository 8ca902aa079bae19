//! A streams group's epochs at their limit.

use chronik_protocol::messages::streams_group_heartbeat_request_v1::Endpoint;

use super::*;
use crate::common::Commit;

const LAST: i32 = i32::MAX;

fn commit(member_id: &str, generation: i32, partition: i32) -> Commit<'_> {
    Commit { api_version: 9, member_id, generation, partition, ..Commit::default() }
}

#[test]
fn the_epoch_wraps_while_commits_and_retries_are_in_flight() {
    let mut group = Group::new();
    group.call(&join("first")).unwrap();
    group.call(&beat("first", -1)).unwrap();
    group.age(&[17, 20], 2, LAST - 1);
    assert_eq!(group.call(&join("a")), assigned(LAST, "0_0 0_1"));
    group.auto_commit = false;
    let (committed, joined) = (group.send_commit(&commit("a", LAST, 1)), group.send(&join("b")));
    group.commit_all();
    group.auto_commit = true;
    assert_eq!(
        (group.commit_error(committed), group.outcome(joined)),
        (Some(ErrorCode::None), assigned(2, ""))
    );
    group.assert_survives_failover();
    assert_eq!(group.call(&owning("a", LAST, "0_0 0_1")), assigned(LAST, "0_0"));
    assert_eq!(group.call(&owning("a", LAST, "0_0")), Ok((2, None)));
    assert_eq!(group.call(&owning("a", LAST, "0_0")), assigned(2, "0_0"), "the response was lost");
    assert_eq!(group.call(&owning("b", 2, "")), assigned(2, "0_1"));
    let (ok, stale) = (ErrorCode::None, ErrorCode::StaleMemberEpoch);
    let late = [commit("a", LAST, 0), commit("a", LAST, 1), commit("b", LAST, 1)];
    assert_eq!(late.map(|it| group.commit(&it)), [ok, stale, stale]);

    group.call(&beat("b", -1)).unwrap();
    assert_eq!(group.call(&beat("a", 2)), assigned(3, "0_0 0_1"));
    assert_eq!([0, 1].map(|partition| group.commit(&commit("a", 2, partition))), [ok, stale]);
}

#[test]
fn members_receive_each_change_of_endpoints_while_their_epoch_wraps() {
    let mut group = Group::of_two();
    // A new coordinator takes the epoch from its clock.
    group.now.wall.0 = 1_000 * i64::from(LAST) - 1;
    group.fail_over();
    let (mut a, mut b) = (group.call(&beat("a", 3)).unwrap().0, 3);
    let mut known = group.last.endpoint_information_epoch;
    assert_eq!(known, LAST - 1);
    for port in 1..=3 {
        let user_endpoint = Some(Endpoint { host: "b".to_owned(), port });
        b = group.call(&Request { user_endpoint, ..beat("b", b) }).unwrap().0;
        a = group.call(&Request { endpoint_information_epoch: known, ..beat("a", a) }).unwrap().0;
        known = group.last.endpoint_information_epoch;
        assert_eq!(group.last.partitions_by_user_endpoint.as_ref().unwrap()[0].user_endpoint.port, port);
    }
    assert!((1..10).contains(&known), "{known}");
}
