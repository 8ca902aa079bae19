//! Tests for removal blockers and the steps of decommissioning.

use chronik_metadata::{
    AdmitNode, AssignPartition, CommandBatch, ConfigResource, CreateTopic, Endpoint, FenceBroker,
    InMemoryMetadata, MemberImage, MetadataLog, RegisterBroker, SetConfig, SetFormatVersion,
    SetPartitionLeader, UnfenceBroker, UpdateIsr,
};
use chronik_types::{DiskId, TopicId};

use super::*;
use crate::META_TOPIC;

fn apply(log: &InMemoryMetadata, commands: Vec<Command>) {
    log.propose(CommandBatch::new(commands), Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
}

/// A cluster of active nodes 1 to `count`.
fn cluster(count: i32) -> InMemoryMetadata {
    let log = InMemoryMetadata::new(NodeId(1));
    apply(&log, vec![SetFormatVersion::new(3).into()]);
    for id in (1..=count).map(NodeId) {
        let host = format!("n{id}");
        let disk_id = DiskId(id.get().unsigned_abs().into());
        let member = MemberImage { id, disk_id, host: host.clone(), kafka_port: 1, raft_port: 2 };
        let endpoint = Endpoint { listener: "PLAINTEXT".to_owned(), host, port: 1, security_protocol: 0 };
        apply(&log, vec![AdmitNode::new(&member).into()]);
        apply(&log, vec![RegisterBroker::new(id, 1, vec![endpoint]).into()]);
        apply(&log, vec![UnfenceBroker::new(id, None).into()]);
    }
    log
}

/// A topic of one partition.
fn topic(log: &InMemoryMetadata, name: &str, replicas: &[i32], isr: &[i32]) {
    let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let id = TopicId(log.image().topics().count() as u128 + 1);
    let (replicas, isr, first) = (nodes(replicas), nodes(isr), PartitionIndex(0));
    apply(
        log,
        vec![
            CreateTopic::new(name.to_owned(), id, 1, 1).into(),
            AssignPartition::new(id, first, &replicas).into(),
            SetPartitionLeader::new(id, first, isr.first().copied()).into(),
            UpdateIsr::new(id, first, &isr, None).into(),
        ],
    );
}

fn leave(log: &InMemoryMetadata, nodes: &str) {
    check_leaving(&log.image(), nodes, true).unwrap();
    let config = SetConfig::new(&ConfigResource::BrokerDefault, NODES_LEAVING_CONFIG, Some(nodes.to_owned()));
    apply(log, vec![config.into()]);
}

#[test]
fn a_rejected_removal_lists_all_blockers() {
    let log = cluster(4);
    topic(&log, "wide", &[1, 2, 3, 4], &[1, 2, 3, 4]);
    topic(&log, "alone", &[4], &[4]);
    topic(&log, META_TOPIC, &[1, 2, 3], &[1, 2, 3]);
    apply(&log, vec![FenceBroker::new(NodeId(3), None).into(), FenceBroker::new(NodeId(4), None).into()]);
    let rejection = check_leaving(&log.image(), "4,9", true).unwrap_err();
    assert_eq!(rejection.code, ErrorCode::InvalidConfig);
    for part in [
        "node 9 does not belong to the cluster",
        "3 nodes would remain, fewer than the replication factor of wide-0",
        "the only complete replica of alone-0",
    ] {
        assert!(rejection.message.contains(part), "{rejection:?} lacks {part}");
    }
    let reasons =
        |nodes: &[i32]| removal_blockers(&log.image(), &nodes.iter().copied().map(NodeId).collect());
    assert!(reasons(&[1, 2]).iter().any(|reason| reason.contains("not a majority")));
    assert_eq!(reasons(&[1, 2, 3, 4]), ["no node would remain"]);
    assert!(check_leaving(&log.image(), "", true).is_ok());
    let alone = check_leaving(&InMemoryMetadata::new(NodeId(1)).image(), "1", true).unwrap_err();
    assert!(alone.message.contains("this is a single node"), "{alone:?}");
}

#[test]
fn fewer_replicas_are_advised_only_for_an_active_node() {
    let log = cluster(3);
    topic(&log, "t", &[1, 2, 3], &[1, 2, 3]);
    let advice = || check_leaving(&log.image(), "3", true).unwrap_err().message;
    assert!(advice().contains("add a node first") && advice().contains("replicas=2"), "{}", advice());
    apply(&log, vec![FenceBroker::new(NodeId(3), None).into()]);
    assert!(advice().contains(RUNBOOK) && !advice().contains("replicas="), "{}", advice());
}

#[test]
fn static_setting_that_disables_balancing_blocks_the_removal_of_replicas() {
    let log = cluster(4);
    topic(&log, "t", &[1, 3], &[1, 3]);
    let rejection = check_leaving(&log.image(), "3", false).unwrap_err();
    assert!(rejection.message.ends_with(&balancing_is_disabled()), "{rejection:?}");
    assert!(check_leaving(&log.image(), "4", false).is_ok());
}

#[test]
fn a_node_that_never_started_neither_takes_replicas_nor_blocks_a_removal() {
    let log = cluster(3);
    topic(&log, META_TOPIC, &[1, 2, 3], &[1, 2, 3]);
    for id in [4, 5] {
        let disk_id = DiskId(u128::from(id) + 10);
        let member = MemberImage {
            id: NodeId(id.into()),
            disk_id,
            host: "new".to_owned(),
            kafka_port: id,
            raft_port: 9,
        };
        apply(&log, vec![AdmitNode::new(&member).into()]);
    }
    leave(&log, "3");
    apply(&log, next_removal(&log.image(), &[NodeId(1), NodeId(2)], &|_| 1));
    let image = log.image();
    let meta = image.topic(META_TOPIC).and_then(|topic| topic.partition(PartitionIndex(0))).unwrap();
    assert_eq!(*meta.replicas, [1, 2].map(NodeId));
    topic(&log, "pair", &[1, 2], &[1, 2]);
    let reasons = removal_blockers(&log.image(), &[2, 3].map(NodeId).into());
    assert!(reasons.iter().any(|reason| reason.contains("1 nodes would remain")), "{reasons:?}");
}

#[test]
fn a_node_is_unregistered_once_it_has_no_replicas_and_no_vote() {
    let log = cluster(3);
    topic(&log, "t", &[1, 3], &[1, 3]);
    topic(&log, META_TOPIC, &[1, 2, 3], &[1, 2, 3]);
    leave(&log, "3");
    let next = |voters: &[i32]| {
        let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
        next_removal(&log.image(), &voters, &|_| 1)
    };
    // `__meta` cannot keep three replicas on two nodes. The balancer is responsible for the user's topic.
    apply(&log, next(&[1, 2, 3]));
    let image = log.image();
    let meta = image.topic(META_TOPIC).and_then(|topic| topic.partition(PartitionIndex(0))).unwrap();
    assert_eq!(*meta.replicas, [1, 2].map(NodeId));
    assert_eq!(next(&[1, 2]), [], "it still holds a partition");
    let mut requested = RequestedReassignments::new(&image, false, &|_| 1);
    requested.reassign("t", PartitionIndex(0), Some(&[1, 2])).unwrap();
    apply(&log, requested.into_commands());
    let t = log.image().topic("t").unwrap().clone();
    let moved = t.partition(PartitionIndex(0)).unwrap();
    apply(
        &log,
        vec![
            UpdateIsr::new(t.id, PartitionIndex(0), &[1, 2, 3].map(NodeId), Some(moved.partition_epoch))
                .into(),
        ],
    );
    let t = log.image().topic("t").unwrap().clone();
    let state = t.partition(PartitionIndex(0)).unwrap();
    let end = crate::complete_reassignment(
        &crate::Ranking::new(&image, &crate::Preferences::default()),
        (t.id, PartitionIndex(0)),
        state,
        1,
        &BTreeSet::new(),
    )
    .unwrap();
    apply(&log, end.commands);
    assert_eq!(next(&[1, 2, 3]), [], "it votes");
    apply(&log, next(&[1, 2]));
    let image = log.image();
    assert!(image.member(NodeId(3)).is_none() && image.broker(NodeId(3)).is_none());
    assert!(image.leaving().is_empty() && image.is_removed(DiskId(3)));
    assert_eq!(next(&[1, 2]), []);
}

#[test]
fn a_reassignment_blocked_by_a_dead_leaving_node_is_handed_to_the_balancer() {
    let log = cluster(4);
    topic(&log, "to-it", &[1, 2, 3], &[1, 2, 3]);
    topic(&log, "too-few", &[1, 2, 4], &[1, 2]);
    topic(&log, "goes-on", &[1, 2, 4], &[1, 2]);
    let (image, first) = (log.image(), PartitionIndex(0));
    let mut requested = RequestedReassignments::new(&image, true, &|_| 2);
    for (name, target) in [("to-it", &[1, 2, 4][..]), ("too-few", &[1, 4]), ("goes-on", &[1, 3, 4])] {
        requested.reassign(name, first, Some(target)).unwrap();
    }
    apply(&log, requested.into_commands());
    leave(&log, "4");
    let next = || next_removal(&log.image(), &[1, 2, 3].map(NodeId), &|_| 2);
    assert_eq!(next(), [], "a live node can still catch up");
    apply(&log, vec![FenceBroker::new(NodeId(4), None).into()]);
    apply(&log, next());
    let image = log.image();
    let moving = |name: &str| {
        let state = image.topic(name).and_then(|topic| topic.partition(first)).unwrap();
        (state.moving.as_ref().unwrap().is_automatic, state.replicas.len())
    };
    assert_eq!(["to-it", "too-few", "goes-on"].map(moving), [(true, 4), (true, 3), (false, 4)]);
    assert_eq!(next(), []);
}
