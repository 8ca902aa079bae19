//! Tests of starting, cancelling and completing reassignments.

use std::sync::Arc;

use chronik_metadata::{
    AssignPartition, CommandBatch, CreateTopic, Endpoint, FenceBroker, InMemoryMetadata, MetadataLog as _,
    RegisterBroker, UnfenceBroker,
};

use super::*;

const TOPIC: TopicId = TopicId(7);
const FIRST: PartitionIndex = PartitionIndex(0);

/// Five nodes, and a topic whose one partition is on nodes 1, 2 and 3, with its `min.insync.replicas`.
struct World(InMemoryMetadata, usize);

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

impl World {
    fn new() -> Self {
        let world = Self(InMemoryMetadata::new(NodeId(1)), 2);
        for id in 1..=5 {
            let endpoint = Endpoint {
                listener: "PLAINTEXT".to_owned(),
                host: "h".to_owned(),
                port: 1,
                security_protocol: 0,
            };
            let register = RegisterBroker::new(NodeId(id), 1, vec![endpoint]);
            world.apply(vec![register.into(), UnfenceBroker::new(NodeId(id), None).into()]);
        }
        let first = nodes(&[1, 2, 3]);
        world.apply(vec![
            CreateTopic::new("t".to_owned(), TOPIC, 1, 3).into(),
            AssignPartition::new(TOPIC, FIRST, &first).into(),
            SetPartitionLeader::new(TOPIC, FIRST, Some(NodeId(1))).into(),
        ]);
        world.in_sync(&[1, 2, 3]);
        world
    }

    fn apply(&self, commands: Vec<Command>) {
        if !commands.is_empty() {
            let applied = Box::new(|outcome: Result<_, _>| assert!(outcome.is_ok(), "{outcome:?}"));
            self.0.propose(CommandBatch::new(commands), applied);
        }
    }

    fn in_sync(&self, ids: &[i32]) {
        self.apply(vec![UpdateIsr::new(TOPIC, FIRST, &nodes(ids), None).into()]);
    }

    fn state(&self) -> Arc<PartitionImage> {
        Arc::clone(self.0.image().topic_by_id(TOPIC).unwrap().partition(FIRST).unwrap())
    }

    /// The replicas, the sorted ISR and the leader.
    fn summary(&self) -> (Vec<i32>, Vec<i32>, Option<i32>) {
        let state = self.state();
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect::<Vec<_>>();
        let mut isr = ids(&state.isr);
        isr.sort_unstable();
        (ids(&state.replicas), isr, state.leader.map(NodeId::get))
    }

    fn request(&self, target: Option<&[i32]>, allow_factor_change: bool) -> Result<(), ApiError> {
        let image = self.0.image();
        let min_insync = |_: &str| self.1;
        let mut requested = RequestedReassignments::new(&image, allow_factor_change, &min_insync);
        requested.reassign("t", FIRST, target)?;
        self.apply(requested.into_commands());
        Ok(())
    }

    fn reassign(&self, target: &[i32]) {
        self.request(Some(target), true).unwrap();
    }

    fn error_code(&self, target: Option<&[i32]>) -> ErrorCode {
        self.request(target, true).unwrap_err().code
    }

    fn completion(&self) -> Option<ReassignmentCompletion> {
        let image = self.0.image();
        let active = image.active_brokers().map(|broker| broker.id).collect();
        complete_reassignment(
            &Ranking::new(&self.0.image(), &Preferences::default()),
            (TOPIC, FIRST),
            &self.state(),
            self.1,
            &active,
        )
    }

    /// Runs the leader's completion check, and returns whether the reassignment completed.
    fn end(&self) -> bool {
        let end = self.completion();
        self.apply(end.clone().map_or_else(Vec::new, |end| end.commands));
        end.is_some()
    }
}

#[test]
fn a_partition_moves_once_the_new_replica_has_caught_up() {
    let world = World::new();
    world.reassign(&[4, 2, 3]);
    assert_eq!(world.summary(), (vec![4, 2, 3, 1], vec![1, 2, 3], Some(1)));
    let epoch = world.state().partition_epoch;
    world.reassign(&[4, 2, 3]);
    assert_eq!(world.state().partition_epoch, epoch, "a repeated request changes nothing");
    assert!(!world.end(), "node 4 has nothing yet");
    world.in_sync(&[1, 2, 3, 4]);
    assert!(world.end());
    assert_eq!(world.summary(), (vec![4, 2, 3], vec![2, 3, 4], Some(4)), "the old leader is removed");
    assert!(world.state().moving.is_none() && !world.end());
}

#[test]
fn a_leader_in_the_target_keeps_its_leadership() {
    let world = World::new();
    world.reassign(&[4, 1, 5]);
    let leader_epoch = world.state().leader_epoch;
    world.in_sync(&[1, 2, 3, 4]);
    assert!(!world.end(), "node 5 is missing");
    world.in_sync(&[1, 3, 4, 5]);
    assert!(world.end());
    assert_eq!(world.summary(), (vec![4, 1, 5], vec![1, 4, 5], Some(1)));
    assert_eq!(world.state().leader_epoch, leader_epoch, "producers and groups notice nothing");
}

#[test]
fn a_reassignment_without_new_replicas_completes_immediately() {
    let world = World::new();
    world.reassign(&[3, 1, 2]);
    assert_eq!(world.summary(), (vec![3, 1, 2], vec![1, 2, 3], Some(1)));
    world.reassign(&[1, 2]);
    assert_eq!(world.summary(), (vec![1, 2], vec![1, 2], Some(1)));
    // The leader is removed, so it must first ensure that the other replica has all records.
    world.reassign(&[2]);
    assert_eq!(world.summary(), (vec![2, 1], vec![1, 2], Some(1)));
    assert!(world.completion().unwrap().changes_leader);
    assert!(world.end());
    assert_eq!(world.summary(), (vec![2], vec![2], Some(2)));
}

#[test]
fn a_partition_that_never_had_a_leader_is_reassigned_immediately() {
    let world = World::new();
    world.apply(vec![AssignPartition::new(TOPIC, PartitionIndex(1), &nodes(&[1, 2])).into()]);
    let image = world.0.image();
    let min_insync = |_: &str| 2;
    let mut requested = RequestedReassignments::new(&image, true, &min_insync);
    requested.reassign("t", PartitionIndex(1), Some(&[4, 5])).unwrap();
    world.apply(requested.into_commands());
    let state = Arc::clone(world.0.image().topic_by_id(TOPIC).unwrap().partition(PartitionIndex(1)).unwrap());
    assert_eq!((&*state.replicas, &state.moving), (&*nodes(&[4, 5]), &None));
}

#[test]
fn cancelling_restores_the_original_replicas_in_order() {
    let world = World::new();
    assert_eq!(world.error_code(None), ErrorCode::NoReassignmentInProgress);
    world.reassign(&[4, 2, 3]);
    world.request(None, true).unwrap();
    assert_eq!(world.summary(), (vec![1, 2, 3], vec![1, 2, 3], Some(1)));
    // Changing the target preserves the original replicas.
    world.reassign(&[4, 2, 3]);
    world.reassign(&[5, 2, 3]);
    assert_eq!(world.summary().0, [5, 2, 3, 1], "node 4 is in neither list");
    world.in_sync(&[1, 2, 3, 5]);
    world.request(None, true).unwrap();
    assert_eq!(world.summary(), (vec![1, 2, 3], vec![1, 2, 3], Some(1)));
    // The equivalent of `--execute` with the rollback file.
    world.reassign(&[4, 2, 3]);
    world.reassign(&[1, 2, 3]);
    assert_eq!((world.summary().0, world.state().moving.is_none()), (vec![1, 2, 3], true));
}

#[test]
fn cancelling_waits_for_a_leader_change_and_fails_if_only_new_replicas_are_in_sync() {
    let world = World::new();
    world.reassign(&[4, 5]);
    world.in_sync(&[1, 2, 3, 4]);
    world.apply(vec![SetPartitionLeader::new(TOPIC, FIRST, Some(NodeId(4))).into()]);
    world.request(None, true).unwrap();
    assert_eq!(world.summary(), (vec![1, 2, 3, 4], vec![1, 2, 3, 4], Some(4)), "it leads until another can");
    assert!(world.end());
    assert_eq!(world.summary(), (vec![1, 2, 3], vec![1, 2, 3], Some(1)));

    world.reassign(&[4, 5]);
    world.in_sync(&[1, 4]);
    world.apply(vec![SetPartitionLeader::new(TOPIC, FIRST, Some(NodeId(4))).into()]);
    world.in_sync(&[4]);
    assert_eq!(world.error_code(None), ErrorCode::InvalidReplicaAssignment);
}

/// KAFKA-15665: with ISR `[3]` and target `[1,2,4]`, completing would leave one replica in sync.
#[test]
fn a_reassignment_does_not_complete_below_min_insync_replicas() {
    let world = World::new();
    world.apply(vec![SetPartitionLeader::new(TOPIC, FIRST, Some(NodeId(3))).into()]);
    world.in_sync(&[3]);
    world.reassign(&[1, 2, 4]);
    world.in_sync(&[3, 4]);
    assert!(!world.end());
    world.in_sync(&[3, 4, 2]);
    assert!(world.end());
    assert_eq!(world.summary(), (vec![1, 2, 4], vec![2, 4], Some(2)));
}

/// KAFKA-19975.
#[test]
fn a_dead_node_in_both_lists_does_not_block_completion() {
    let world = World::new();
    world.in_sync(&[1, 3]);
    world.apply(vec![FenceBroker::new(NodeId(2), None).into()]);
    world.reassign(&[1, 2, 4]);
    world.in_sync(&[1, 3, 4]);
    assert!(world.end());
    assert_eq!(world.summary(), (vec![1, 2, 4], vec![1, 4], Some(1)));
}

/// Node 3 is the only other replica with the newest committed records. If one of them is corrupt on the leader, node 2
/// can only catch up after the leader has repaired it from node 3.
fn cancelled_while_only_the_added_replica_is_in_sync(min_insync: usize) -> World {
    let world = World(World::new().0, min_insync);
    world.reassign(&[1, 2]);
    world.in_sync(&[1]);
    world.reassign(&[2, 3]);
    world.in_sync(&[1, 3]);
    world.request(None, true).unwrap();
    assert_eq!(world.summary(), (vec![1, 2, 3], vec![1, 3], Some(1)));
    world
}

#[test]
fn an_eligible_leader_replica_is_not_dropped_below_the_minimum() {
    let world = cancelled_while_only_the_added_replica_is_in_sync(2);
    world.apply(vec![UpdateIsr::new(TOPIC, FIRST, &nodes(&[1]), None).with_elr(&nodes(&[3])).into()]);
    assert!(!world.end());
    world.apply(vec![FenceBroker::new(NodeId(2), None).into(), FenceBroker::new(NodeId(3), None).into()]);
    assert!(!world.end(), "it has the records while it is offline too");
    world.apply(vec![UnfenceBroker::new(NodeId(2), None).into()]);
    world.in_sync(&[1, 2]);
    assert!(world.end());
    assert_eq!(world.summary(), (vec![1, 2], vec![1, 2], Some(1)));
}

#[test]
fn the_second_replica_is_not_dropped_while_a_target_replica_catches_up() {
    let world = cancelled_while_only_the_added_replica_is_in_sync(1);
    assert!(!world.end());
    world.in_sync(&[1]);
    assert!(!world.end(), "with a minimum of 1 there is no ELR, but node 3 still has the records");
    world.apply(vec![FenceBroker::new(NodeId(2), None).into()]);
    assert!(world.end(), "an offline target replica is not waited for");
}

#[test]
fn the_next_leader_is_an_active_broker() {
    let world = World::new();
    world.reassign(&[2, 4, 3]);
    world.in_sync(&[1, 2, 3, 4]);
    world.apply(vec![FenceBroker::new(NodeId(2), None).into()]);
    assert!(world.end());
    assert_eq!(world.summary().2, Some(4));
}

#[test]
fn invalid_reassignments_are_rejected_with_specific_error_codes() {
    let world = World::new();
    for target in [&[][..], &[1, 1], &[-1], &[1, 9]] {
        assert_eq!(world.error_code(Some(target)), ErrorCode::InvalidReplicaAssignment);
    }
    let rejection = world.request(Some(&[1, 2]), false).unwrap_err();
    assert_eq!(rejection.code, ErrorCode::InvalidReplicationFactor);
    assert!(rejection.message.contains("from 3 to 2"), "{rejection:?}");
    world.request(Some(&[4, 2, 3]), false).unwrap();
    world.request(Some(&[4, 5, 3]), false).unwrap();
    let image = world.0.image();
    let min_insync = |_: &str| 2;
    let mut requested = RequestedReassignments::new(&image, true, &min_insync);
    let code = |outcome: Result<(), ApiError>| outcome.unwrap_err().code;
    assert_eq!(code(requested.reassign("u", FIRST, None)), ErrorCode::UnknownTopicOrPartition);
    assert_eq!(code(requested.reassign("t", PartitionIndex(1), None)), ErrorCode::UnknownTopicOrPartition);
    requested.reassign("t", FIRST, None).unwrap();
    assert_eq!(code(requested.reassign("t", FIRST, None)), ErrorCode::InvalidRequest);
}
