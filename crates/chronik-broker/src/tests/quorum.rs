//! The voters and learners of the metadata quorum follow the cluster membership.

use chronik_metadata::QuorumChange::{self, AddLearner, AddVoter, TransferLeadership};
use chronik_metadata::{
    AdmitNode, AssignPartition, ConfigResource, CreateTopic, DeleteTopic, MemberImage, NODES_LEAVING_CONFIG,
    RegisterBroker, ReplicaState, Roles, SetConfig, SetFormatVersion, SetPartitionLeader, UnfenceBroker,
    UpdateIsr,
};
use chronik_protocol::messages::describe_quorum_response::ReplicaState as ReplicaData;
use chronik_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse, describe_quorum_request};
use chronik_types::{DiskId, PartitionIndex, TopicId};

use super::leadership::apply;
use super::*;
use crate::config::ClusterNode;

/// A cluster with a mock quorum, to which the controller's proposed changes are applied.
struct Quorum {
    fixture: Fixture,
    /// The nodes that have stopped fetching from the Raft leader.
    silent: Vec<i32>,
}

impl Quorum {
    /// Nodes 1 to `count` are unfenced members, and the quorum has the given voters and learners.
    fn new(count: i32, voters: &[i32], learners: &[i32]) -> Self {
        let node = |id| ClusterNode { id: NodeId(id), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
        let fixture = Fixture::with_config(BrokerConfig {
            cluster_nodes: (1..=count).map(node).collect(),
            ..BrokerConfig::default()
        });
        let mut commands = vec![SetFormatVersion::new(3).into()];
        commands.extend((1..=count).map(|id| {
            let (host, disk_id) = ("h".to_owned(), DiskId::UNKNOWN);
            AdmitNode::new(&MemberImage { id: NodeId(id), disk_id, host, kafka_port: 2, raft_port: 1 }).into()
        }));
        fixture.metadata.propose(CommandBatch::new(commands), Box::new(|outcome| drop(outcome.unwrap())));
        (2..=count).for_each(|id| fixture.add_broker(id, false));
        let nodes = |ids: &[i32]| ids.iter().copied().map(NodeId).collect();
        *fixture.metadata.quorum.lock() = Some(QuorumState {
            voters: nodes(voters),
            learners: nodes(learners),
            ..fixture.metadata.quorum()
        });
        Self { fixture, silent: Vec::new() }
    }

    /// Advances time while all nodes that are not silent keep fetching. Returns the changes that the controller
    /// proposed.
    fn advance(&self, seconds: u64) -> Vec<QuorumChange> {
        for _ in 0..seconds {
            self.fixture.advance(1_000);
            let now = self.fixture.clock.now();
            if let Some(quorum) = &mut *self.fixture.metadata.quorum.lock() {
                let before = std::mem::take(&mut quorum.replicas);
                let seen = |node: &NodeId| {
                    let known = before.iter().find(|replica| replica.node == *node);
                    let is_fetching = !self.silent.contains(&node.get());
                    let at = if is_fetching {
                        Some(now.monotonic)
                    } else {
                        known.and_then(|known| known.last_fetch)
                    };
                    ReplicaState {
                        node: *node,
                        log_end_index: LogIndex(1),
                        last_fetch: at,
                        last_caught_up: at,
                    }
                };
                quorum.replicas = quorum.voters.iter().chain(&quorum.learners).map(seen).collect();
            }
            let again =
                self.fixture.broker.controller.run(now).expect("the controller schedules its next run");
            assert!(now.monotonic < again, "the controller would spin");
        }
        std::mem::take(&mut *self.fixture.metadata.quorum_changes.lock())
    }

    /// Makes `node` the only node to be decommissioned.
    fn decommission(&self, node: i32) {
        let all = ConfigResource::BrokerDefault;
        let command = SetConfig::new(&all, NODES_LEAVING_CONFIG, Some(node.to_string()));
        let batch = CommandBatch::new(vec![command.into()]);
        self.fixture.metadata.propose(batch, Box::new(|outcome| drop(outcome.unwrap())));
    }

    /// Deletes all topics. No node has a replica afterwards, and later partitions are placed on the remaining nodes.
    fn delete_topics(&self) {
        let image = self.fixture.image();
        apply(&self.fixture, image.topics().map(|topic| DeleteTopic::new(topic.id).into()).collect());
    }
}

#[test]
fn a_learner_replaces_a_voter_that_is_silent_for_a_minute() {
    let mut quorum = Quorum::new(4, &[1, 2, 3], &[4]);
    assert_eq!(quorum.advance(30), []);
    quorum.silent.push(3);
    assert_eq!(quorum.advance(58), [], "the voter may be restarting");
    assert_eq!(quorum.advance(4), [AddVoter(NodeId(4)), AddLearner(NodeId(3))]);
}

#[test]
fn a_new_controller_adds_learners_immediately_and_changes_voters_later() {
    assert_eq!(Quorum::new(4, &[1, 2, 3], &[]).advance(1), [AddLearner(NodeId(4))]);
    let one_too_many = Quorum::new(4, &[1, 2, 3, 4], &[]);
    assert_eq!(one_too_many.advance(1), []);
    assert_eq!(one_too_many.advance(30), [AddLearner(NodeId(4))]);
}

/// A newly elected Raft leader has no fetch times for any node.
#[test]
fn silence_is_measured_from_the_start_of_the_controllers_term() {
    let mut quorum = Quorum::new(4, &[1, 2, 3], &[4]);
    quorum.advance(100);
    quorum.silent.push(3);
    quorum.advance(50);
    for replica in &mut quorum.fixture.metadata.quorum.lock().as_mut().unwrap().replicas {
        (replica.last_fetch, replica.last_caught_up) = (None, None);
    }
    quorum.fixture.metadata.quorum.lock().as_mut().unwrap().term = Term(2);
    assert_eq!(quorum.advance(59), []);
    assert_eq!(quorum.advance(5), [AddVoter(NodeId(4)), AddLearner(NodeId(3))]);
}

#[test]
fn new_nodes_become_voters_after_ten_seconds_and_decommissioned_nodes_are_demoted() {
    let quorum = Quorum::new(3, &[1], &[]);
    assert_eq!(quorum.advance(9), [AddLearner(NodeId(2)), AddLearner(NodeId(3))]);
    assert_eq!(quorum.advance(5), [AddVoter(NodeId(2)), AddVoter(NodeId(3))]);
    quorum.decommission(1);
    quorum.delete_topics();
    assert_eq!(quorum.advance(1), [TransferLeadership(NodeId(2))], "the next leader demotes node 1");
    quorum.decommission(3);
    quorum.delete_topics();
    assert_eq!(quorum.advance(5).first(), Some(&AddLearner(NodeId(3))));
}

/// Moving the partitions of node 3 can take hours. With only voters 1 and 2, losing either would stop the cluster in
/// that time.
#[test]
fn an_online_decommissioned_node_stays_a_voter_until_it_has_no_replicas() {
    let mut quorum = Quorum::new(3, &[1, 2, 3], &[]);
    let (topic, index, holders) = (TopicId(5), PartitionIndex(0), [2, 3].map(NodeId));
    let held = vec![
        CreateTopic::new("held", topic, 1, 2).into(),
        AssignPartition::new(topic, index, &holders).into(),
        SetPartitionLeader::new(topic, index, Some(NodeId(2))).into(),
        UpdateIsr::new(topic, index, &holders, None).into(),
    ];
    apply(&quorum.fixture, held);
    quorum.decommission(3);
    assert_eq!(quorum.advance(100), []);
    quorum.silent.push(3);
    assert_eq!(quorum.advance(58), [], "the voter may be restarting");
    quorum.silent.clear();
    assert_eq!(quorum.advance(5), []);
    quorum.delete_topics();
    assert_eq!(quorum.advance(5).first(), Some(&AddLearner(NodeId(3))));
}

#[test]
fn without_recorded_members_the_voters_do_not_change() {
    let fixture = Fixture::with_config(BrokerConfig {
        cluster_nodes: vec![ClusterNode { id: NODE, host: "h".to_owned(), kafka_port: 2, raft_port: 1 }],
        ..BrokerConfig::default()
    });
    let quorum = QuorumState { voters: [1, 2, 3, 4].map(NodeId).to_vec(), ..fixture.metadata.quorum() };
    *fixture.metadata.quorum.lock() = Some(quorum);
    for _ in 0..100 {
        fixture.advance(1_000);
        fixture.broker.controller.run(fixture.clock.now());
    }
    assert_eq!(*fixture.metadata.quorum_changes.lock(), []);
}

/// KIP-853: voters and observers are listed separately, each with its disk id and address from the metadata.
#[test]
fn the_quorum_is_described_with_learners_disks_and_addresses() {
    let quorum = Quorum::new(4, &[1, 2, 3], &[4]);
    let disk = MemberImage {
        id: NodeId(4),
        disk_id: DiskId(44),
        host: "elsewhere".to_owned(),
        kafka_port: 2,
        raft_port: 7,
    };
    let batch = CommandBatch::new(vec![AdmitNode::new(&disk).into()]);
    quorum.fixture.metadata.propose(batch, Box::new(|outcome| drop(outcome.unwrap())));
    quorum.advance(1);
    let partition = describe_quorum_request::PartitionData { partition_index: 0 };
    let topic = describe_quorum_request::TopicData {
        topic_name: "__cluster_metadata".to_owned(),
        partitions: vec![partition],
    };
    let request = DescribeQuorumRequest { topics: vec![topic] };
    for version in [0, 1] {
        let response: DescribeQuorumResponse = quorum.fixture.call(version, &request);
        assert_eq!(response.topics[0].partitions[0].observers[0].replica_id, 4);
    }
    let response: DescribeQuorumResponse = quorum.fixture.call(2, &request);
    let described = &response.topics[0].partitions[0];
    let ids = |replicas: &[ReplicaData]| {
        replicas
            .iter()
            .map(|replica| (replica.replica_id, replica.replica_directory_id.0))
            .collect::<Vec<_>>()
    };
    assert_eq!(ids(&described.current_voters), [(1, 0), (2, 0), (3, 0)]);
    assert_eq!(ids(&described.observers), [(4, 44)]);
    assert!(0 < described.observers[0].last_caught_up_timestamp && 0 < described.observers[0].log_end_offset);
    let last = response.nodes.last().unwrap();
    assert_eq!((last.node_id, &*last.listeners[0].host, last.listeners[0].port), (4, "elsewhere", 7));
}

impl Quorum {
    /// Registers a node again with these roles, and unfences it.
    fn set_roles(&self, node: i32, roles: Roles) {
        let mut endpoints = self.fixture.metadata.image().broker(NodeId(node)).unwrap().endpoints.clone();
        roles.mark(&mut endpoints, "h", 1);
        let registration = RegisterBroker::new(NodeId(node), 77, endpoints);
        let commands = vec![registration.into(), UnfenceBroker::new(NodeId(node), None).into()];
        self.fixture
            .metadata
            .propose(CommandBatch::new(commands), Box::new(|outcome| drop(outcome.unwrap())));
    }
}

#[test]
fn controller_only_nodes_are_promoted_and_broker_only_nodes_are_not() {
    let quorum = Quorum::new(5, &[1], &[2, 3, 4, 5]);
    for (node, roles) in
        [(2, Roles::Broker), (3, Roles::Controller), (4, Roles::Broker), (5, Roles::Controller)]
    {
        quorum.set_roles(node, roles);
    }
    assert_eq!(quorum.advance(120), [AddVoter(NodeId(3)), AddVoter(NodeId(5))]);
}

#[test]
fn controller_only_node_is_not_a_broker_even_after_a_snapshot() {
    let quorum = Quorum::new(3, &[1, 2, 3], &[]);
    quorum.set_roles(2, Roles::Controller);
    quorum.set_roles(3, Roles::Broker);
    let image = quorum.fixture.metadata.image();
    let restored = MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap();
    for image in [&*image, &restored] {
        assert_eq!(image.brokers().map(|broker| broker.id.get()).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(image.registrations().count(), 3);
        assert_eq!(image.roles(NodeId(3)), Some(Roles::Broker));
        assert_eq!(chronik_controller::Placer::new(image).clamp_factor(3), 2);
    }
    let blockers = |leaving: &[i32]| {
        chronik_controller::removal_blockers(&image, &leaving.iter().copied().map(NodeId).collect())
    };
    assert_eq!(blockers(&[1, 3]), ["no broker would remain"]);
    assert!(blockers(&[1, 2]).contains(&"no controller would remain".to_owned()));
    assert_eq!(blockers(&[2]), [""; 0]);
}
