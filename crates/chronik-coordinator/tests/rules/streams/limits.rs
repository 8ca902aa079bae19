//! The limits on what a member can make the coordinator store.

use chronik_coordinator::Record;
use chronik_protocol::messages::streams_group_heartbeat_request_v1::TaskOffset;

use super::*;

const REJECTED: Outcome = Err(ErrorCode::PolicyViolation);

fn reporting(subtopology_id: &str, count: i32) -> Request {
    let offset = |partition| TaskOffset { subtopology_id: subtopology_id.to_owned(), partition, offset: 1 };
    Request { task_offsets: Some((0..count).map(offset).collect()), ..beat("a", 3) }
}

#[test]
fn oversized_lists_are_rejected() {
    let mut group = Group::of_two();
    let tagged = |count, value: &str| Request {
        client_tags: Some((0..count).map(|number| tag(&format!("{number}"), value)).collect()),
        ..beat("a", 3)
    };
    let many_tasks = vec![TaskIds { subtopology_id: "0".to_owned(), partitions: vec![0; 50_001] }];
    for request in [
        tagged(101, ""),
        tagged(100, &"x".repeat(10_000)),
        reporting("0", 50_001),
        reporting(&"0".repeat(65), 1),
        Request { standby_tasks: Some(many_tasks), ..owning("a", 3, "") },
    ] {
        assert_eq!(group.call(&request), REJECTED);
    }
    assert_eq!(group.call(&tagged(100, "")), Ok((4, None)));
}

#[test]
fn largest_group_fits_in_batches_and_a_larger_one_gets_a_status() {
    let mut group = Group::new();
    group.set_topic("t0", 50_000);
    group.auto_commit = false;
    let joined = group.send(&join_with("a", vec![reading(&["t0"])]));
    let bytes = |record: &Record| record.key.len() + record.value.as_ref().map_or(0, bytes::Bytes::len);
    assert!(group.appended.iter().all(|write| write.records().iter().map(bytes).sum::<usize>() < 1 << 20));
    group.commit_all();
    assert_eq!(group.outcome(joined).unwrap().1.unwrap().split(' ').count(), 50_000);
    group.auto_commit = true;
    group.set_topic("t0", 50_001);
    assert_eq!(group.call(&beat("a", 2)), assigned(2, ""));
    group.assert_status(Status::IncorrectlyPartitionedTopics, "50001 tasks");
}

#[test]
fn task_offsets_count_toward_the_nodes_limit_until_they_are_replaced() {
    let mut group = Group::of_two();
    let limit = Arc::clone(&group.config.limits.members);
    let before = limit.used();
    limit.set_max(100_000);
    assert_eq!(group.call(&reporting("0", 10_000)), REJECTED);
    group.call(&reporting("0", 1_000)).unwrap();
    assert!(before + 100_000 < limit.used());
    group.call(&reporting("0", 0)).unwrap();
    assert_eq!(limit.used(), before);
}

#[test]
fn group_is_not_created_without_memory_for_its_tasks_or_at_the_group_limit() {
    let mut group = Group::new();
    let limits = group.config.limits.clone();
    limits.members.set_max(100_000);
    group.set_topic("large", 10_000);
    assert_eq!(group.call(&join_with("a", vec![reading(&["large"])])), REJECTED);
    assert_eq!([limits.groups.used(), limits.members.used()], [0, 0]);
    limits.groups.set_max(1);
    group.configure(|overrides| overrides.initial_rebalance_delay_ms = None);
    group.set_topic("large", 500);
    assert_eq!(group.call(&join_with("a", vec![reading(&["large"])])), assigned(1, ""));
    assert!(100_000 < limits.members.used(), "tasks count before they are assigned");
    assert_eq!(group.call(&Request { group_id: "other".to_owned(), ..join("a") }), REJECTED);
}
