//! Plans for small clusters that can be checked by hand.

use chronik_controller::balance::{Cause, LeadershipCost, Node, NodeState, Partition, Plan, Summary, plan};
use chronik_types::{NodeId, PartitionIndex, TopicId};

/// Plans for nodes such as `1`, `2a` (in rack a), `3-` (leaving), `4!` (lost) and `5=` (frozen), and for replica lists
/// such as `1,2,3`, or `1,2 of 3` for a partition that should have three replicas. All partitions belong to one topic.
fn plan_of(nodes: &str, lists: &[&str]) -> Plan {
    let nodes: Vec<Node> = nodes
        .split(' ')
        .map(|node| {
            let id = node.trim_end_matches(|mark: char| !mark.is_ascii_digit());
            let (mut state, mut rack) = (NodeState::Active, None);
            match &node[id.len()..] {
                "" => {}
                "-" => state = NodeState::Leaving,
                "!" => state = NodeState::Gone,
                "=" => state = NodeState::Frozen,
                name => rack = Some(name.to_owned()),
            }
            Node { id: NodeId(id.parse().expect("an id is a number")), rack, disk: None, state }
        })
        .collect();
    let partition = |(index, list): (i32, &&str)| {
        let (list, wanted) = list.split_once(" of ").unwrap_or((list, ""));
        let replicas: Vec<NodeId> =
            list.split(',').map(|id| NodeId(id.parse().expect("an id is a number"))).collect();
        Partition {
            topic: TopicId(1),
            index: PartitionIndex(index),
            wanted: wanted.parse().unwrap_or(replicas.len()),
            replicas,
            bytes: Some(1_000_000),
            leadership_cost: LeadershipCost::Low,
        }
    };
    let partitions: Vec<Partition> = (0..).zip(lists).map(partition).collect();
    plan(&nodes, &partitions)
}

/// Compares the plan with ordered reassignments such as `0: 4,2,3`, and unplaced partitions such as `1 lacks 1: there
/// are too few nodes`.
fn check(nodes: &str, lists: &[&str], expected: &[&str]) {
    let plan = plan_of(nodes, lists);
    let moves = plan.moves.iter().map(|change| {
        let target: Vec<String> = change.target.iter().map(ToString::to_string).collect();
        format!("{}: {}", change.index, target.join(","))
    });
    let unplaced = plan.unplaced.iter();
    let unplaced = unplaced.map(|left| format!("{} lacks {}: {}", left.index, left.missing, left.reason));
    assert_eq!(moves.chain(unplaced).collect::<Vec<_>>(), expected, "nodes {nodes}, partitions {lists:?}");
}

#[test]
fn a_joining_node_receives_its_share() {
    check(
        "1 2 3 4",
        &["1,2,3", "2,3,1", "3,1,2", "1,2,3"],
        &["0: 1,2,4", "1: 4,3,1", "2: 3,4,2", "3: 2,1,3"],
    );
    check("1 2", &["1", "1", "1", "1"], &["0: 2", "1: 2"]);
}

#[test]
fn replicas_on_leaving_and_lost_nodes_are_replaced() {
    check("1 2 3 4-", &["1,2,4", "4,3,1", "2,3,4"], &["0: 1,2,3", "1: 3,1,2", "2: 2,3,1"]);
    // Partition 1 has a single replica left, and is copied first.
    check("1! 2! 3 4 5", &["1,3,4", "1,2,3", "3,4,5"], &["1: 5,3,4", "0: 3,4,5", "2: 4,3,5"]);
    check(
        "1 2 3!",
        &["1,2,3", "3"],
        &["0 lacks 1: there are too few nodes", "1 lacks 1: all its replicas are lost"],
    );
    // A lost node stays in the list if no node can replace it.
    check(
        "1 2 3!",
        &["3,1,2", "2,3,1"],
        &["0 lacks 1: there are too few nodes", "1 lacks 1: there are too few nodes"],
    );
    // A replica stays on the leaving node until there is another node, but is not the preferred leader.
    check("1 2 3-", &["3,2,1"], &["0: 2,1,3", "0 lacks 1: there are too few nodes"]);
}

#[test]
fn missing_replicas_are_added() {
    check("1 2 3", &["1 of 3", "2,1 of 3"], &["0: 1,3,2", "1: 2,1,3"]);
    check("1 2", &["1 of 3"], &["0: 1,2", "0 lacks 1: there are too few nodes"]);
}

#[test]
fn racks_win_over_counts() {
    // Node 4 is alone in rack b, and has one of each.
    check("1a 2a 3a 4b", &["1,2", "2,3", "3,1"], &["0: 1,4", "1: 2,4", "2: 3,4"]);
    check("1a 2a 3a 4b", &["1,4", "2,4", "3,4"], &[]);
}

#[test]
fn leaderships_are_balanced_without_copies() {
    check("1 2 3", &["1,2,3", "1,2,3", "1,2,3"], &["1: 3,2,1", "2: 2,1,3"]);
    check("1 2 3", &["1,2", "1,3", "2,3"], &["1: 3,1"]);
}

#[test]
fn a_frozen_node_is_left_unchanged() {
    check("1= 2 3", &["1,2", "1,3", "1,2", "1,3"], &[]);
}

#[test]
fn three_nodes_with_ten_thousand_partitions_get_a_fourth() {
    let lists: Vec<&str> = ["1,2,3", "2,3,1", "3,1,2"].into_iter().cycle().take(10_000).collect();
    let summary = Summary::new(&plan_of("1 2 3 4", &lists));
    assert_eq!(format!("{}: {summary}", Cause::Joined(NodeId(4))), "node 4 joined: 7,500 replicas, 7 GB");
}

#[test]
fn each_topic_stays_evenly_led_while_nodes_are_added_one_by_one() {
    for (topic_count, internal_count) in [(6, 0), (6, 50), (2, 50), (1, 50)] {
        check_joins(topic_count * 12, internal_count);
    }
}

/// Adds three nodes to topics of twelve partitions, and an internal topic.
fn check_joins(user_count: i32, internal_count: i32) {
    let partition = |number: i32| Partition {
        topic: TopicId((1 + number.min(user_count) / 12).unsigned_abs().into()),
        index: PartitionIndex(if number < user_count { number % 12 } else { number - user_count }),
        wanted: 3,
        replicas: (0..3).map(|at| NodeId((number + at) % 3 + 1)).collect(),
        bytes: Some(1_000_000),
        leadership_cost: if number < user_count { LeadershipCost::Low } else { LeadershipCost::Coordinator },
    };
    let mut partitions: Vec<_> = (0..user_count + internal_count).map(partition).collect();
    for count in 4..=6 {
        let node = |id| Node { id: NodeId(id), rack: None, disk: None, state: NodeState::Active };
        let nodes: Vec<_> = (1..=count).map(node).collect();
        for change in plan(&nodes, &partitions).moves {
            let moved = partitions.iter_mut().find(|it| (it.topic, it.index) == (change.topic, change.index));
            moved.expect("the partition exists").replicas = change.target;
        }
        for topic in partitions.chunk_by(|one, other| one.topic == other.topic) {
            let led: Vec<_> = nodes
                .iter()
                .map(|node| topic.iter().filter(|it| it.replicas[0] == node.id).count())
                .collect();
            assert!(
                led.iter().all(|one| led.iter().all(|other| *one <= other + 1)),
                "{count} nodes lead {led:?}"
            );
        }
    }
}
