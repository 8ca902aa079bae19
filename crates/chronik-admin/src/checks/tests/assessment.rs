//! Tests of the verdicts that depend on fresh evidence.

use super::*;
use crate::NodeState;

const ORDERS: &str = "orders 2 1,2,3/1,2,3 2,3,1/2,3,1 3,1,2/3,1,2";

fn report(snapshot: &mut Snapshot, node: i32, health: DescribeHealthResponse) {
    snapshot.assessment.reports.insert(node, Report::Health(health));
}

/// The report of a node that has had no quorum for 12 s.
fn cut_off(unreached: &[i32]) -> DescribeHealthResponse {
    DescribeHealthResponse {
        unready_reason: Some("no_controller".to_owned()),
        is_confirmed: false,
        has_quorum_lease: false,
        metadata_age_ms: 12_000,
        unreached_nodes: unreached.to_vec(),
        ..healthy()
    }
}

/// Ends the quorum. The nodes in `serving` still name themselves as leaders.
fn lose_quorum(snapshot: &mut Snapshot, serving: &[i32]) {
    snapshot.assessment.set_quorum(Some(Quorum::default()));
    let own = serving.iter().map(|id| (*id, snapshot.layout.clone())).collect();
    snapshot.assessment.keep_served(&mut snapshot.layout, &own);
}

fn states(snapshot: &Snapshot) -> Vec<NodeState> {
    Overview::new(snapshot).nodes.iter().map(|node| node.state).collect()
}

#[test]
fn member_is_active_only_after_a_new_contact_or_with_a_proof() {
    let mut quorum = Quorum {
        leader: Some(1),
        voters: (1..=5).map(|id| (id, true)).collect(),
        last_contacts: [(1, 1_000), (2, 1_001), (3, 990), (4, 990), (5, 1_000)].into(),
        ..Quorum::default()
    };
    assert!(quorum.require_contact(1_000, |id| id == 3), "nodes 4 and 5 may still be active");
    assert_eq!(quorum.voters.values().copied().collect::<Vec<_>>(), [true, true, true, false, false]);
    assert!(!quorum.require_contact(1_000, |id| id == 3));
}

#[test]
fn fenced_voter_does_not_make_another_node_safe_to_stop() {
    let mut snapshot = cluster(&[1, 2], &["orders 1 1,2,3/1,2"]);
    snapshot.assessment.fenced.insert(3, Address { host: "node-3".to_owned(), port: 9092 });
    snapshot.assessment.quorum.voters.insert(3, true);
    assert!(messages(check_without(&snapshot, 1))[0].starts_with("1 of 3 voters are active"));
    assert!(Overview::without_node(&snapshot, 3).is_well);
    assert!(check(&snapshot)[0].advice.as_ref().unwrap().ends_with("docs/replace-node.md"));
}

#[test]
fn in_sync_replica_counts_only_with_fresh_proof() {
    let stopping = DescribeHealthResponse { unready_reason: Some("stopping".to_owned()), ..healthy() };
    for (doubt, wanted) in [
        (Report::Unreachable(String::new()), "is unreachable"),
        (Report::Health(stopping), "is not ready"),
        (
            Report::Health(DescribeHealthResponse { is_confirmed: false, ..healthy() }),
            "has no proven contact with the metadata quorum",
        ),
    ] {
        let mut snapshot = cluster(&[1, 2, 3, 4], &["orders 2 1,2,4/1,2,4"]);
        snapshot.assessment.reports.insert(4, doubt);
        assert_eq!(
            messages(check_without(&snapshot, 1)),
            [format!("partitions depend on node 4, which {wanted}")]
        );
        assert!(Overview::without_node(&snapshot, 4).is_well);
    }
}

#[test]
fn node_that_bridges_the_others_is_not_safe_to_stop() {
    let mut snapshot = cluster(&[1, 2, 3], &[ORDERS]);
    report(&mut snapshot, 2, DescribeHealthResponse { unreached_nodes: vec![3], ..healthy() });
    let stall = "orders-2: acks=all may stall, because an in-sync replica cannot reach the leader";
    assert_eq!(sentences(&snapshot), [stall, "node 2 cannot reach node 3"]);
    assert_eq!([1, 2, 3].map(|node| Overview::without_node(&snapshot, node).is_well), [false, true, true]);
}

#[test]
fn unknown_minimum_isr_is_not_safe() {
    let mut snapshot = cluster(&[1, 2, 3], &[ORDERS]);
    snapshot.settings.clear();
    assert!(
        messages(check_without(&snapshot, 1))[0]
            .starts_with("it is unknown whether enough replicas of orders")
    );
}

#[test]
fn lost_quorum_comes_first_and_names_the_nodes_to_start() {
    let mut snapshot = cluster(&[1, 2, 3], &[ORDERS, "notes 1 1/1"]);
    report(&mut snapshot, 1, cut_off(&[2, 3]));
    snapshot
        .assessment
        .reports
        .extend([2, 3].map(|id| (id, Report::Unreachable(format!("node {id} is gone")))));
    // The survivor's lease may still be valid, so that it names itself.
    lose_quorum(&mut snapshot, &[1]);
    let overview = Overview::new(&snapshot);
    assert!(
        overview.verdict.starts_with("The metadata quorum is lost: start or reconnect nodes 2, 3. 0 of 3")
    );
    assert_eq!(states(&snapshot), [NodeState::NotReady, NodeState::Unreachable, NodeState::Unreachable]);
    assert!(overview.nodes.iter().all(|node| !node.is_controller));
    assert_eq!(overview.metadata_age_ms, Some(12_000));
    let wanted = "3 partitions are offline, and stay so without a quorum: orders-0, orders-1, orders-2";
    assert!(sentences(&snapshot).contains(&wanted.to_owned()));
    let advised = overview.findings.iter().enumerate().filter(|(_, it)| it.advice.is_some());
    assert_eq!(advised.map(|(index, it)| (index, it.check)).collect::<Vec<_>>(), [(0, "quorum")]);
    assert!(snapshot.assessment.may_be_down(2) && !Overview::without_node(&snapshot, 1).is_well);
}

#[test]
fn nodes_that_cannot_reach_each_other_are_not_to_be_started() {
    let mut snapshot = cluster(&[1, 2, 3], &[ORDERS]);
    for (node, others) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
        report(&mut snapshot, node, cut_off(&others));
    }
    lose_quorum(&mut snapshot, &[]);
    assert!(Overview::new(&snapshot).verdict.contains("repair the network between the voters"));
    assert!(snapshot.layout.partitions().all(|(_, it)| it.leader.is_none() && it.in_sync.is_empty()));
}

#[test]
fn partitions_that_are_served_without_a_quorum_stay_online() {
    let mut snapshot = cluster(&[1, 2, 3], &[ORDERS]);
    for node in 1..=3 {
        let (voters, dedicated_controllers) = (vec![7], vec![7]);
        let health =
            DescribeHealthResponse { unready_reason: None, voters, dedicated_controllers, ..cut_off(&[7]) };
        report(&mut snapshot, node, health);
    }
    lose_quorum(&mut snapshot, &[1, 2]);
    assert_eq!(states(&snapshot), [NodeState::Ready; 3]);
    assert_eq!(quorum_remedy(&snapshot), "start or reconnect node 7");
    assert_eq!(
        messages(partitions::check_online(&snapshot)),
        ["orders-2 is offline, and stays so without a quorum"]
    );
}

#[test]
fn node_without_a_health_report_is_unknown_unless_the_quorum_vouches_for_it() {
    let mut snapshot = cluster(&[1, 2, 3], &[]);
    snapshot.assessment.reports.values_mut().for_each(|report| *report = Report::Unsupported);
    snapshot.assessment.quorum.voters.insert(3, false);
    assert_eq!(states(&snapshot), [NodeState::Ready, NodeState::Ready, NodeState::Unknown]);
    assert!(!Overview::new(&snapshot).is_well);
    lose_quorum(&mut snapshot, &[]);
    assert_eq!(states(&snapshot), [NodeState::Unknown; 3]);
}

#[test]
fn higher_minimum_isr_is_advised_only_if_it_leaves_a_replica_to_spare() {
    let advice = |topic| loss::check(&cluster(&[1, 2, 3], &[topic])).remove(0).advice.unwrap();
    assert_eq!(advice("orders 1 1,2,3/1,2,3"), "chronik topic alter orders min.insync.replicas=2");
    for topic in ["orders 1 1,2,3/1", "orders 1 1,2/1,2"] {
        assert!(advice(topic).contains("once each partition has 3 replicas in sync"), "{topic}");
    }
}
