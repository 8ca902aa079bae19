//! Validation of topologies, partition counts and internal topics.

use chronik_coordinator::InternalTopic;
use chronik_protocol::messages::streams_group_heartbeat_request_v1::CopartitionGroup;

use super::*;

fn writing(sink: &str, subtopology: Subtopology) -> Subtopology {
    Subtopology { repartition_sink_topics: names(&[sink]), ..subtopology }
}

fn repartitioned(sources: &[&str], topics: &[(&str, i32)]) -> Subtopology {
    let repartition_source_topics = topics.iter().map(|(name, count)| internal(name, *count)).collect();
    Subtopology { repartition_source_topics, ..reading(sources) }
}

fn copartitioned(sources: &[i16], topics: &[i16], subtopology: Subtopology) -> Subtopology {
    let group = CopartitionGroup {
        source_topics: sources.to_vec(),
        repartition_source_topics: topics.to_vec(),
        ..Default::default()
    };
    Subtopology { copartition_groups: vec![group], ..subtopology }
}

/// The missing topics with their partition counts, in a cluster where `t0` has two partitions and `t1` has three.
fn missing(subtopologies: Vec<Subtopology>) -> String {
    let mut group = Group::new();
    group.set_topic("t1", 3);
    group.set_topic("changelog", 0);
    group.call(&join_with("a", subtopologies)).unwrap();
    let topics = group.coordinator.missing_internal_topics("g");
    topics.iter().map(|it| format!("{}:{}", it.name, it.partition_count)).collect::<Vec<_>>().join(" ")
}

#[test]
fn partition_counts_follow_a_chain_of_repartition_topics_in_any_order() {
    let mut chain = vec![
        writing("x", reading(&["t0"])),
        writing("y", repartitioned(&[], &[("x", 0)])),
        writing("fixed", repartitioned(&[], &[("y", 0)])),
        writing("z", repartitioned(&["t1"], &[("fixed", 5)])),
        stateful(repartitioned(&[], &[("z", 0)])),
    ];
    for _ in 0..2 {
        assert_eq!(missing(chain.clone()), "changelog:5 fixed:5 x:2 y:2 z:5");
        chain.reverse();
    }
}

#[test]
fn copartitioned_topics_get_the_count_of_a_source_or_a_fixed_count_or_the_largest() {
    let with_source = copartitioned(&[0], &[0], repartitioned(&["t0"], &[("x", 0)]));
    assert_eq!(missing(vec![writing("x", reading(&["t1"])), stateful(with_source)]), "changelog:2 x:2");
    for (count_of_x, expected) in [(0, "x:3 y:3"), (1, "x:1 y:1")] {
        let joining = copartitioned(&[], &[0, 1], repartitioned(&[], &[("x", count_of_x), ("y", 0)]));
        assert_eq!(
            missing(vec![writing("x", reading(&["t0"])), writing("y", reading(&["t1"])), joining]),
            expected
        );
    }
}

#[test]
fn source_topic_that_is_also_a_changelog_is_not_created() {
    assert_eq!(missing(vec![stateful(reading(&["changelog"]))]), "");
}

#[test]
fn group_has_no_tasks_while_a_source_is_missing_or_wrongly_partitioned() {
    let mut group = Group::new();
    let request = join_with("a", vec![copartitioned(&[0, 1], &[], reading(&["t0", "late"]))]);
    assert_eq!(group.call(&request), assigned(2, ""));
    group.assert_status(Status::MissingSourceTopics, "late");
    assert_eq!((group.last.heartbeat_interval_ms, group.listed().as_str()), (5_000, "streams NotReady"));
    group.assert_survives_failover();
    group.set_topic("late", 1);
    assert_eq!(group.call(&owning("a", 2, "")), Ok((3, None)));
    group.assert_status(Status::IncorrectlyPartitionedTopics, "late (1), t0 (2)");
    group.set_topic("late", 2);
    assert_eq!(group.call(&beat("a", 3)), assigned(4, "0_0 0_1"));
    group.set_topic("late", 0);
    assert_eq!(group.call(&beat("a", 4)), assigned(4, ""));
}

#[test]
fn added_partitions_stop_a_stateful_group_until_its_changelog_grows() {
    let mut group = Group::new();
    group.call(&join("a")).unwrap();
    group.set_topic("t0", 3);
    assert_eq!(group.call(&beat("a", 2)), assigned(2, ""));
    group.assert_status(Status::IncorrectlyPartitionedTopics, "changelog has 2 partitions, but needs 3");
    group.set_topic("changelog", 3);
    assert_eq!(group.call(&owning("a", 2, "")), assigned(4, "0_0 0_1 0_2"));
}

#[test]
fn member_may_list_a_task_that_has_vanished_with_its_topic() {
    let mut group = Group::new();
    group.call(&join_with("a", vec![reading(&["t0"])])).unwrap();
    group.set_topic("t0", 0);
    group.set_topic("t0", 1);
    assert_eq!(group.call(&owning("a", 2, "0_0 0_1")), assigned(2, "0_0"));
}

/// Detects this bug: a failure to create an internal topic ends the Streams application.
#[test]
fn failed_creation_is_a_status_and_is_retried_by_one_caller_at_a_time() {
    fn begin(group: &mut Group) -> bool {
        let now = group.now;
        group.coordinator.begin_topic_creation(now, "g")
    }

    let mut group = Group::new();
    let topic = TopicInfo { topic_configs: vec![tag("cleanup.policy", "compact")], ..internal("state", 0) };
    let subtopology = Subtopology { state_changelog_topics: vec![topic], ..reading(&["t0"]) };
    assert_eq!(group.call(&join_with("a", vec![subtopology])), assigned(2, ""));
    let configs = vec![("cleanup.policy".to_owned(), "compact".to_owned())];
    let expected =
        InternalTopic { name: "state".to_owned(), partition_count: 2, replication_factor: -1, configs };
    assert_eq!(*group.coordinator.missing_internal_topics("g"), [expected]);
    assert_eq!([begin(&mut group), begin(&mut group)], [true, false]);
    let now = group.now;
    group.coordinator.end_topic_creation(now, "g", Err("No brokers.".to_owned()));
    assert_eq!(group.call(&beat("a", 2)), Ok((2, None)));
    group.assert_status(Status::MissingInternalTopics, "state. No brokers.");
    assert!(!begin(&mut group));
    // The second attempt never reports a result.
    for delay_ms in [1_000, 30_000] {
        group.advance(delay_ms);
        assert_eq!([begin(&mut group), begin(&mut group)], [true, false]);
    }
    group.set_topic("state", 2);
    assert_eq!(group.call(&beat("a", 2)), assigned(3, "0_0 0_1"));
    assert!(group.has_no_status());
}

#[test]
fn invalid_topology_creates_no_group() {
    let changed = |change: fn(&mut Topology)| {
        let mut request = join_with("a", vec![reading(&["t0"]), reading(&["t1"])]);
        change(request.topology.as_mut().unwrap());
        request
    };
    let invalid = [
        vec![reading(&[])],
        vec![reading(&["t0", "t0"])],
        vec![reading(&["t0"]), reading(&["t0"])],
        vec![Subtopology { state_changelog_topics: vec![internal("changelog", 2)], ..reading(&["t0"]) }],
        vec![repartitioned(&["t0"], &[("x", 0)])],
        vec![repartitioned(&[], &[("x", -1)])],
        vec![repartitioned(&[], &[("x", i32::MAX)])],
        vec![writing("y", repartitioned(&[], &[("x", 0)])), writing("x", repartitioned(&[], &[("y", 0)]))],
        vec![copartitioned(&[1], &[], reading(&["t0"]))],
        vec![copartitioned(&[-1], &[], reading(&["t0"]))],
        vec![copartitioned(&[], &[0], reading(&["t0"]))],
        vec![copartitioned(&vec![0; 50_000], &[], reading(&["t0"]))],
        (0..1_001).map(|number| reading(&[&format!("t{number}")])).collect(),
        (0..40).map(|number| reading(&[&format!("{number:030000}")])).collect(),
    ];
    let mut group = Group::new();
    let others = [
        changed(|topology| topology.epoch = -1),
        changed(|topology| topology.subtopologies[1].subtopology_id = "0".to_owned()),
        changed(|topology| topology.subtopologies[1].subtopology_id = "1".repeat(65)),
    ];
    for (at, request) in invalid.map(|it| join_with("a", it)).into_iter().chain(others).enumerate() {
        assert_eq!(group.call(&request), Err(ErrorCode::StreamsInvalidTopology), "topology {at}");
    }
    let with_regex = changed(|topology| topology.subtopologies[0].source_topic_regex = names(&[".*"]));
    assert_eq!(group.call(&with_regex), Err(ErrorCode::InvalidRequest));
    assert_eq!((group.listed().as_str(), group.log.len()), ("", 0));
}

#[test]
fn topology_cannot_be_updated_and_an_older_one_is_stale() {
    let at_epoch = |member, epoch, source| {
        let mut request = join_with(member, vec![reading(&[source]), reading(&["changelog"])]);
        request.topology.as_mut().unwrap().epoch = epoch;
        request
    };
    let mut group = Group::new();
    group.call(&at_epoch("a", 1, "t0")).unwrap();
    for update in [at_epoch("b", 1, "t1"), at_epoch("b", 2, "t0")] {
        assert_eq!(group.call(&update), Err(ErrorCode::InvalidRequest));
    }
    let mut reordered = at_epoch("b", 1, "t0");
    reordered.topology.as_mut().unwrap().subtopologies.reverse();
    group.call(&reordered).unwrap();
    group.call(&at_epoch("c", 0, "t1")).unwrap();
    group.assert_status(Status::StaleTopology, "epoch 0");
}
