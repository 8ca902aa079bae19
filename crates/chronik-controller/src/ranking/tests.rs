//! Tests of the ranking, through the elections that use it.

use chronik_metadata::{
    AssignPartition, Command, CommandBatch, CreateTopic, Endpoint, FenceBroker, Impairment, InMemoryMetadata,
    MetadataLog as _, NODES_DEMOTED_CONFIG, RegisterBroker, SetConfig, SetFormatVersion, SetImpairment,
    SetPartitionLeader, UnfenceBroker, UpdateIsr,
};
use chronik_types::{PartitionIndex, TopicId};

use super::*;
use crate::{
    BrokerChanges, ElectionError, ElectionType, RequestedElections, TopicRules, demotion_elections,
    elections, preferred_elections,
};

const TOPIC: TopicId = TopicId(7);
const INDEX: PartitionIndex = PartitionIndex(0);

/// Brokers in the racks `r1`, `r2` and so on, and one partition on all of them, which broker 1 leads.
pub(crate) struct World {
    pub(crate) log: InMemoryMetadata,
    preferences: Preferences,
}

impl World {
    pub(crate) fn new(count: i32) -> Self {
        let world = Self { log: InMemoryMetadata::new(NodeId(1)), preferences: Preferences::default() };
        world.apply(vec![SetFormatVersion::new(STANDING_FORMAT).into()]);
        let nodes: Vec<_> = (1..=count).map(NodeId).collect();
        for id in nodes.iter().copied() {
            let endpoint = Endpoint { host: "h".to_owned(), port: 1, ..Endpoint::default() };
            let mut register = RegisterBroker::new(id, 1, vec![endpoint]);
            register.rack = Some(format!("r{id}"));
            world.apply(vec![register.into(), UnfenceBroker::new(id, None).into()]);
        }
        world.apply(vec![
            CreateTopic::new("t", TOPIC, 1, 1).into(),
            AssignPartition::new(TOPIC, INDEX, &nodes).into(),
            SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(1))).into(),
            UpdateIsr::new(TOPIC, INDEX, &nodes, None).into(),
        ]);
        world
    }

    pub(crate) fn apply(&self, commands: Vec<Command>) {
        if !commands.is_empty() {
            self.log.propose(CommandBatch::new(commands), Box::new(|outcome| drop(outcome.unwrap())));
        }
    }

    pub(crate) fn set_isr(&self, isr: &[i32]) {
        self.apply(vec![
            UpdateIsr::new(TOPIC, INDEX, &isr.iter().copied().map(NodeId).collect::<Vec<_>>(), None).into(),
        ]);
    }

    fn set(&self, resource: &ConfigResource, name: &str, value: &str) {
        self.apply(vec![SetConfig::new(resource, name, Some(value.to_owned())).into()]);
    }

    fn stand(&mut self, node: i32, standing: Standing) {
        let impair = |waiting_nodes| {
            let impairment = Impairment { waiting_nodes, wait_ms: 400, is_enforced: true };
            self.apply(vec![SetImpairment::new(NodeId(node), Some(impairment)).into()]);
        };
        match standing {
            Standing::Normal => {}
            Standing::Settling => drop(self.preferences.settling.insert(NodeId(node), MonotonicMs(0))),
            Standing::Demoted => {
                self.set(&ConfigResource::BrokerDefault, NODES_DEMOTED_CONFIG, &node.to_string());
            }
            Standing::Unstable => impair(Vec::new()),
            Standing::Degraded => impair(vec![8, 9]),
        }
    }

    fn leader(&self) -> Option<i32> {
        self.log.image().topic("t")?.partition(INDEX)?.leader.map(NodeId::get)
    }

    /// Fences the leader, and returns its successor.
    fn fail_over(&self) -> Option<i32> {
        let leader = NodeId(self.leader()?);
        let changes = BrokerChanges {
            fenced: [leader].into(),
            preferences: self.preferences.clone(),
            ..BrokerChanges::default()
        };
        let rules = |_: &Arc<str>| TopicRules { is_unclean_allowed: false, min_insync: 1 };
        self.apply(elections(&self.log.image(), &changes, &rules));
        self.apply(vec![FenceBroker::new(leader, None).into()]);
        self.leader()
    }

    fn elect(&self, plan: impl Fn(&Ranking<'_>) -> Vec<SetPartitionLeader>) -> Option<i32> {
        self.apply(
            plan(&Ranking::new(&self.log.image(), &self.preferences))
                .into_iter()
                .map(Command::from)
                .collect(),
        );
        self.leader()
    }

    fn rebalance(&self) -> Option<i32> {
        self.elect(|ranking| {
            let topic = ranking.image().topic("t").unwrap();
            preferred_elections(ranking, topic.partitions().map(|(index, state)| (topic, index, state)), 10)
        })
    }

    fn request(&self) -> Result<(), ElectionError> {
        RequestedElections::new(&self.log.image(), &self.preferences, ElectionType::Preferred)
            .elect("t", INDEX)
    }
}

#[test]
fn lead_1_failovers_go_through_all_replicas_from_the_best_standing_to_the_worst() {
    let mut world = World::new(6);
    (2..=6).rev().zip(Standing::ALL).for_each(|(node, standing)| world.stand(node, standing));
    assert_eq!(std::iter::from_fn(|| world.fail_over()).collect::<Vec<_>>(), [6, 5, 4, 3, 2]);
}

#[test]
fn lead_1_better_replica_outside_the_isr_is_not_elected() {
    let mut world = World::new(3);
    world.set_isr(&[1, 2]);
    world.stand(1, Standing::Demoted);
    world.stand(2, Standing::Degraded);
    assert_eq!(world.rebalance(), Some(1));
    assert_eq!(world.elect(|ranking| demotion_elections(ranking, NodeId(1), 10, |_, _| true)), Some(1));
    assert_eq!(world.request(), Err(ElectionError::PreferredLeaderNotAvailable));
    assert_eq!(world.fail_over(), Some(2));
}

#[test]
fn topic_racks_override_the_default_and_yield_to_a_standing() {
    let mut world = World::new(4);
    world.preferences.static_racks = "r2".to_owned();
    assert_eq!(world.rebalance(), Some(2));
    world.set(&ConfigResource::Topic("t".into()), LEADER_RACKS, "absent, r4,r3");
    assert_eq!((world.rebalance(), world.request()), (Some(4), Err(ElectionError::NotNeeded)));
    world.stand(4, Standing::Demoted);
    assert_eq!((world.request(), world.rebalance()), (Ok(()), Some(3)));
    assert_eq!(world.fail_over(), Some(1), "the first replica leads if no preferred rack can");
}

#[test]
fn failover_to_a_worse_replica_does_not_fulfil_a_preferred_election() {
    let mut world = World::new(3);
    world.set(&ConfigResource::BrokerDefault, LEADER_RACKS, "r2");
    let election = SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(2)));
    let is_fulfilled =
        |world: &World| Ranking::new(&world.log.image(), &world.preferences).is_fulfilled(&election);
    assert!(!is_fulfilled(&world));
    world.stand(2, Standing::Settling);
    assert_eq!((world.fail_over(), is_fulfilled(&world)), (Some(3), false));
    assert_eq!((world.fail_over(), is_fulfilled(&world)), (Some(2), true));
}

#[test]
fn settling_node_keeps_its_leaderships_and_gains_none() {
    let mut world = World::new(3);
    world.stand(1, Standing::Settling);
    assert_eq!(world.rebalance(), Some(1));
    world.apply(vec![SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(2))).into()]);
    assert_eq!(world.rebalance(), Some(2));
    world.preferences.settling.clear();
    assert_eq!(world.rebalance(), Some(1));
}

#[test]
fn demoted_list_of_an_earlier_format_has_no_effect() {
    let log = InMemoryMetadata::new(NodeId(1));
    let list = SetConfig::new(&ConfigResource::BrokerDefault, NODES_DEMOTED_CONFIG, Some("1".to_owned()));
    log.propose(CommandBatch::new(vec![list.into()]), Box::new(|outcome| drop(outcome.unwrap())));
    assert_eq!(log.image().standing(NodeId(1)), Standing::Normal);
}

#[test]
fn degraded_leader_that_is_alone_waits_for_a_returned_elr_member_only_if_that_can_reach_it() {
    let mut world = World::new(2);
    world.apply(vec![UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None).with_elr(&[NodeId(2)]).into()]);
    world.stand(1, Standing::Degraded);
    world.stand(2, Standing::Settling);
    assert_eq!(world.elect(|ranking| demotion_elections(ranking, NodeId(1), 10, |_, _| true)), Some(1));
    let unreachable = Impairment {
        waiting_nodes: vec![8, 9],
        wait_ms: chronik_metadata::UNREACHABLE_MS,
        is_enforced: true,
    };
    world.apply(vec![SetImpairment::new(NodeId(1), Some(unreachable)).into()]);
    assert_eq!(world.elect(|ranking| demotion_elections(ranking, NodeId(1), 10, |_, _| true)), Some(2));
}

#[test]
fn node_with_a_low_standing_gets_new_replicas_only_if_the_others_are_too_few() {
    for standing in [Standing::Demoted, Standing::Unstable, Standing::Degraded] {
        let mut world = World::new(3);
        world.stand(2, standing);
        let held_count = |factor| {
            let lists = crate::Placer::new(&world.log.image()).place_topic(6, factor).unwrap();
            lists.iter().filter(|list| list.contains(&NodeId(2))).count()
        };
        assert_eq!([1, 2, 3].map(held_count), [0, 0, 6], "{standing}");
    }
}
