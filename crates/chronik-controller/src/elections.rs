//! Leader election when brokers are fenced, shut down or return.
//!
//! A leader comes from the ISR or the ELR (KIP-966), so no committed record is lost. An inactive broker is removed from
//! the ISR unless it is the last member. In that case the partition stays leaderless until it returns, because no other
//! replica is known to have all records. If it may have lost records meanwhile, the logs are compared.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{
    Command, MetadataImage, PartitionImage, PartitionKey, PartitionRef, SetPartitionLeader, UpdateIsr,
};
use chronik_types::{NodeId, PartitionEpoch, PartitionIndex, TopicId};

use crate::log_comparison::{Awaited, Comparison, compares_logs};
use crate::ranking::{Preferences, Ranking};
use crate::successors::Failover;

/// The maximum number of partitions that one proposal changes. The next proposal handles the rest.
pub(crate) const PARTITIONS_PER_PROPOSAL_MAX: usize = 20_000;

/// The topic configs that affect leader election.
#[derive(Clone, Copy, Debug)]
pub struct TopicRules {
    /// `unclean.leader.election.enable`.
    pub is_unclean_allowed: bool,
    /// `min.insync.replicas`.
    pub min_insync: usize,
}

/// Broker state that is not in the image.
#[derive(Debug, Default)]
pub struct BrokerChanges {
    /// The brokers that are being fenced.
    pub fenced: BTreeSet<NodeId>,
    /// The brokers in controlled shutdown. They keep only the leaderships that have no other candidate.
    pub stopping: BTreeSet<NodeId>,
    /// The inputs of the ranking.
    pub preferences: Preferences,
    /// The brokers that are active in the image, but have sent no heartbeat since this controller was elected. They may
    /// be dead, so no ISR shrinks to only them.
    pub awaiting_heartbeat: BTreeSet<NodeId>,
    /// The partitions whose elections no longer wait for brokers to report their logs.
    pub overdue: BTreeSet<PartitionKey>,
}

/// The brokers that can be elected, and those that can only keep their leaderships.
struct Candidates<'a> {
    image: &'a MetadataImage,
    active: BTreeSet<NodeId>,
    stopping: BTreeSet<NodeId>,
    ranking: Ranking<'a>,
    unheard: &'a BTreeSet<NodeId>,
    overdue: &'a BTreeSet<PartitionKey>,
}

impl<'a> Candidates<'a> {
    fn of(image: &'a MetadataImage, changes: &'a BrokerChanges) -> Self {
        let (mut active, mut stopping) = (BTreeSet::new(), BTreeSet::new());
        for broker in image.live_brokers().filter(|broker| !changes.fenced.contains(&broker.id)) {
            let is_active = broker.is_active() && !changes.stopping.contains(&broker.id);
            if is_active { &mut active } else { &mut stopping }.insert(broker.id);
        }
        Self {
            image,
            active,
            stopping,
            ranking: Ranking::new(image, &changes.preferences),
            unheard: &changes.awaiting_heartbeat,
            overdue: &changes.overdue,
        }
    }
}

/// Returns the commands that elect active leaders and remove inactive brokers from ISRs. A leader comes from the ISR,
/// or else from the ELR. If neither has an active member and the topic allows unclean elections, another replica is
/// elected. The new leaderships are spread over the eligible brokers.
pub fn elections(
    image: &MetadataImage,
    changes: &BrokerChanges,
    rules_of: &dyn Fn(&Arc<str>) -> TopicRules,
) -> Vec<Command> {
    let candidates = Candidates::of(image, changes);
    let is_inactive = |node: &NodeId| !candidates.active.contains(node);
    if !image
        .replica_holders()
        .any(|(node, counts)| 0 < counts.rebooted || 0 < counts.in_sync && is_inactive(&node))
    {
        return elect_all(&candidates, image.leaderless(), rules_of);
    }
    let all =
        image.topics().flat_map(|topic| topic.partitions().map(move |(index, state)| (topic, index, state)));
    let affected = all.filter(|(_, _, state)| {
        state.leader.is_none() || !state.rebooted.is_empty() || state.isr.iter().any(is_inactive)
    });
    elect_all(&candidates, affected, rules_of)
}

fn elect_all<'a>(
    candidates: &Candidates<'_>,
    partitions: impl Iterator<Item = PartitionRef<'a>>,
    rules_of: &dyn Fn(&Arc<str>) -> TopicRules,
) -> Vec<Command> {
    let mut failover = Failover::new(candidates.image, &candidates.active);
    let (mut changed_count, mut last_rules) = (0, None);
    for (topic, index, state) in partitions {
        last_rules = last_rules.filter(|(topic_id, _)| *topic_id == topic.id);
        let (_, rules) = *last_rules.get_or_insert_with(|| (topic.id, rules_of(&topic.name)));
        let before = failover.command_count();
        elect(candidates, rules, (topic, index, state), &mut failover);
        changed_count += usize::from(before < failover.command_count());
        if changed_count == PARTITIONS_PER_PROPOSAL_MAX {
            break;
        }
    }
    failover.into_commands()
}

fn elect(
    candidates: &Candidates<'_>,
    rules: TopicRules,
    (topic, index, state): PartitionRef<'_>,
    failover: &mut Failover,
) {
    let (topic_id, state) = (topic.id, &**state);
    if state.is_new() {
        // The partition is assigned but not initialized yet, which is not an election's job.
        return;
    }
    let live = &*online_among(candidates.image, &candidates.active, (topic_id, index), state);
    let mut epoch = state.partition_epoch;
    let (image, key) = (candidates.image, PartitionKey { topic_id, index });
    let comparison = compares_logs(image, state).then_some(Comparison { image, key, state, online: live });
    // A recovery compares the base's log anyway.
    let is_rebooted =
        |node: &NodeId| comparison.is_some() && !state.is_recovering && state.rebooted.contains(node);
    let is_trusted = |node: &NodeId| live.contains(node) && !is_rebooted(node);
    let active_isr: Vec<NodeId> = state.isr.iter().copied().filter(is_trusted).collect();
    let leads = state.leader.is_some_and(|leader| live.contains(&leader));
    if !leads {
        let complete: &[NodeId] = if active_isr.is_empty() { &state.elr } else { &active_isr };
        let eligible =
            state.replicas.iter().copied().filter(|node| complete.contains(node) && is_trusted(node));
        let successors = candidates.ranking.shortlist(&topic.name, state, eligible);
        let clean = successors.first().copied();
        // A replica in its initial sync may have almost no data.
        let may_lead = |node: &NodeId| {
            rules.is_unclean_allowed
                && !state.is_copying(*node)
                && !awaits_records(candidates.image, state, *node)
        };
        let awaited = match (candidates.overdue.contains(&key), rules.is_unclean_allowed) {
            (true, _) => Awaited::None,
            (false, true) => Awaited::Active,
            (false, false) => Awaited::All,
        };
        let winner = |it: &Comparison<'_>, base| it.winner(base).filter(|_| it.is_complete(awaited));
        let member = match &comparison {
            Some(comparison) if state.is_recovering => clean.and_then(|base| winner(comparison, Some(base))),
            Some(comparison) if clean.is_none() => match awaited {
                Awaited::All => comparison.rebooted_winner(rules.min_insync.max(2)),
                Awaited::Active | Awaited::None => {
                    comparison.rebooted_winner(1).filter(|_| comparison.is_complete(awaited))
                }
            },
            Some(_) | None => clean,
        };
        let unclean = || {
            comparison
                .as_ref()
                .map_or_else(|| any_replica(image, state, live), |it| winner(it, None))
                .filter(may_lead)
        };
        // A broker in controlled shutdown keeps leading until it exits if no other replica is in sync.
        let staying = || state.leader.filter(|leader| candidates.stopping.contains(leader));
        let candidate = member.or_else(staying).or_else(unclean);
        if candidate != state.leader {
            let mut command = SetPartitionLeader::new(topic_id, index, candidate);
            // A leader from outside the ISR and the ELR becomes the only member.
            command.unclean =
                candidate.is_some_and(|it| !state.isr.contains(&it) && !state.elr.contains(&it));
            command.partition_epoch = Some(epoch.get());
            failover.push_election(command.into(), if candidate == clean { &successors } else { &[] });
            epoch = PartitionEpoch(epoch.get().saturating_add(1));
        }
    }
    let is_one_alive = active_isr.iter().any(|node| !candidates.unheard.contains(node));
    if is_one_alive && active_isr.len() < state.isr.len() {
        // The expected partition epoch prevents overwriting a concurrent ISR change, and the broker epochs reject
        // members that have since been fenced. A rejected proposal is planned again.
        let elr = state.elr_after(&active_isr, rules.min_insync);
        let command = UpdateIsr::new(topic_id, index, &active_isr, Some(epoch)).with_elr(&elr);
        failover.push(command.with_broker_epochs(active_isr.iter().map(|_| None)).into());
    }
}

/// Whether the ISR was lost with a disk, and this replica is the last one that got an empty disk. Only a requested
/// election chooses it then, because the other replicas would truncate their logs when their brokers return.
fn awaits_records(image: &MetadataImage, state: &PartitionImage, node: NodeId) -> bool {
    let emptied_at = |node: NodeId| image.broker(node).and_then(|broker| broker.emptied_at);
    let others = || state.replicas.iter().copied().filter(|other| *other != node);
    state.last_in_sync.is_some()
        && others().all(|other| emptied_at(other) < emptied_at(node))
        && others().any(|other| !state.is_copying(other))
}

/// Returns `active` without the brokers whose replica of this partition is offline.
pub(crate) fn online_among<'a>(
    image: &MetadataImage,
    active: &'a BTreeSet<NodeId>,
    (topic_id, index): (TopicId, PartitionIndex),
    state: &PartitionImage,
) -> Cow<'a, BTreeSet<NodeId>> {
    let mut online = Cow::Borrowed(active);
    for node in state.replicas.iter().filter(|node| image.is_replica_offline(**node, topic_id, index)) {
        online.to_mut().remove(node);
    }
    online
}

/// Picks the leader for an unclean election: the first active replica. Brokers whose disks were emptied rank lower, the
/// most recently emptied lowest, because the other replicas would truncate their logs to match. Replicas in their
/// initial sync rank last.
pub(crate) fn any_replica(
    image: &MetadataImage,
    state: &PartitionImage,
    live: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let lack = |node: &NodeId| {
        let emptied_at = image.broker(*node).and_then(|broker| broker.emptied_at);
        (state.is_copying(*node), emptied_at)
    };
    state.replicas.iter().copied().filter(|node| live.contains(node)).min_by_key(lack)
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{
        AssignPartition, BeginControlledShutdown, CommandBatch, CreateTopic, Endpoint, FenceBroker,
        RegisterBroker, UnfenceBroker,
    };
    use chronik_metadata::{InMemoryMetadata, MetadataLog as _};

    use chronik_types::MonotonicMs;

    use super::*;
    use crate::preferred_elections;

    const TOPIC: TopicId = TopicId(7);
    const CLEAN: TopicRules = TopicRules { is_unclean_allowed: false, min_insync: 1 };
    const UNCLEAN: TopicRules = TopicRules { is_unclean_allowed: true, min_insync: 1 };
    const TWO: TopicRules = TopicRules { is_unclean_allowed: false, min_insync: 2 };

    struct World(InMemoryMetadata);

    impl World {
        /// Three brokers, and a topic with three partitions assigned round-robin.
        fn new() -> Self {
            let world = Self(InMemoryMetadata::new(NodeId(1)));
            for id in 1..=3 {
                let endpoint = Endpoint {
                    listener: "PLAINTEXT".to_owned(),
                    host: "h".to_owned(),
                    port: 1,
                    security_protocol: 0,
                };
                world.apply(vec![
                    RegisterBroker::new(NodeId(id), 1, vec![endpoint]).into(),
                    UnfenceBroker::new(NodeId(id), None).into(),
                ]);
            }
            let mut commands: Vec<Command> = vec![CreateTopic::new("t".to_owned(), TOPIC, 3, 3).into()];
            for (index, nodes) in [[1, 2, 3], [2, 3, 1], [3, 1, 2]].into_iter().enumerate() {
                let index = PartitionIndex(i32::try_from(index).unwrap());
                let nodes = nodes.map(NodeId);
                commands.push(AssignPartition::new(TOPIC, index, &nodes).into());
                commands.push(SetPartitionLeader::new(TOPIC, index, Some(nodes[0])).into());
                commands.push(UpdateIsr::new(TOPIC, index, &nodes, None).into());
            }
            world.apply(commands);
            world
        }

        fn apply(&self, commands: Vec<Command>) {
            if !commands.is_empty() {
                self.0.propose(
                    CommandBatch::new(commands),
                    Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")),
                );
            }
        }

        fn image(&self) -> Arc<MetadataImage> {
            self.0.image()
        }

        fn fence(&self, id: i32) {
            let mut commands = vec![FenceBroker::new(NodeId(id), None).into()];
            commands.extend(elections(
                &self.image(),
                &BrokerChanges { fenced: BTreeSet::from([NodeId(id)]), ..BrokerChanges::default() },
                &|_| CLEAN,
            ));
            self.apply(commands);
        }

        fn unfence(&self, id: i32) {
            self.apply(vec![UnfenceBroker::new(NodeId(id), None).into()]);
            self.apply(elections(&self.image(), &BrokerChanges::default(), &|_| CLEAN));
        }

        /// The preferred leader elections that are possible now.
        fn preferred(&self) -> Vec<Command> {
            let image = self.image();
            let elections =
                preferred_elections(&Ranking::new(&image, &Preferences::default()), image.displaced(), 9);
            elections.into_iter().map(Command::from).collect()
        }

        /// Leader and ISR of each partition.
        fn state(&self) -> Vec<(Option<i32>, Vec<i32>)> {
            let image = self.image();
            let topic = image.topic_by_id(TOPIC).unwrap();
            topic
                .partitions()
                .map(|(_, state)| {
                    (state.leader.map(NodeId::get), state.isr.iter().map(|node| node.get()).collect())
                })
                .collect()
        }
    }

    #[test]
    fn restarted_brokers_stay_in_the_isr_until_another_member_sends_a_heartbeat() {
        let world = World::new();
        world.apply([2, 3].map(|id| FenceBroker::new(NodeId(id), None).into()).into());
        let changes =
            BrokerChanges { awaiting_heartbeat: BTreeSet::from([NodeId(1)]), ..BrokerChanges::default() };
        world.apply(elections(&world.image(), &changes, &|_| CLEAN));
        world.fence(1);
        world.unfence(2);
        assert_eq!(world.state(), vec![(Some(2), vec![2]); 3]);
    }

    #[test]
    fn a_dead_leader_is_replaced_from_the_isr_and_leaves_it() {
        let world = World::new();
        world.fence(1);
        assert_eq!(world.state(), [(Some(2), vec![2, 3]), (Some(2), vec![2, 3]), (Some(3), vec![3, 2])]);
        assert!(
            elections(&world.image(), &BrokerChanges::default(), &|_| CLEAN).is_empty(),
            "there is nothing left to do"
        );
    }

    #[test]
    fn a_broker_that_just_returned_is_elected_last() {
        let leaders_without = |fenced: &[i32], returned: &[i32]| {
            let returned = returned.iter().zip(0..).map(|(id, at_ms)| (NodeId(*id), MonotonicMs(at_ms)));
            let preferences = Preferences { settling: returned.collect(), ..Preferences::default() };
            let fenced = fenced.iter().copied().map(NodeId).collect();
            let changes = BrokerChanges { fenced, preferences, ..BrokerChanges::default() };
            let world = World::new();
            world.apply(elections(&world.image(), &changes, &|_| CLEAN));
            world.state().into_iter().filter_map(|(leader, _)| leader).collect::<Vec<_>>()
        };
        assert_eq!(leaders_without(&[1], &[]), [2, 2, 3]);
        assert_eq!(leaders_without(&[1], &[2]), [3, 2, 3]);
        assert_eq!(leaders_without(&[1], &[2, 3]), [2, 2, 3]);
        assert_eq!(leaders_without(&[1], &[3, 2]), [3, 2, 3], "broker 3 came first");
        assert_eq!(leaders_without(&[1, 3], &[2]), [2, 2, 2]);
        assert_eq!(leaders_without(&[], &[2]), [1, 2, 3], "it keeps its leaderships");
    }

    #[test]
    fn kip_966_replicas_that_leave_an_isr_below_the_minimum_stay_eligible() {
        let world = World::new();
        let fence = |id: i32| {
            let changes = BrokerChanges { fenced: BTreeSet::from([NodeId(id)]), ..BrokerChanges::default() };
            let mut commands = vec![FenceBroker::new(NodeId(id), None).into()];
            commands.extend(elections(&world.image(), &changes, &|_| TWO));
            world.apply(commands);
        };
        let elr = || -> Vec<i32> {
            let image = world.image();
            let state = image.topic_by_id(TOPIC).unwrap().partition(PartitionIndex(0)).unwrap();
            state.elr.iter().map(|node| node.get()).collect()
        };
        fence(1);
        assert_eq!((world.state()[0].clone(), elr()), ((Some(2), vec![2, 3]), vec![]), "two are enough");
        fence(2);
        assert_eq!((world.state()[0].clone(), elr()), ((Some(3), vec![3]), vec![2]));
        fence(3);
        assert_eq!((world.state()[0].clone(), elr()), ((None, vec![3]), vec![2]));
        world.apply(vec![UnfenceBroker::new(NodeId(1), None).into()]);
        assert!(
            elections(&world.image(), &BrokerChanges::default(), &|_| TWO).is_empty(),
            "broker 1 lacks records"
        );
        world.apply(vec![UnfenceBroker::new(NodeId(2), None).into()]);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| TWO));
        assert_eq!((world.state()[0].clone(), elr()), ((Some(2), vec![2]), vec![3]));
    }

    #[test]
    fn a_partition_stays_leaderless_until_its_last_isr_member_returns() {
        let world = World::new();
        world.fence(1);
        world.fence(2);
        world.fence(3);
        // Only the last ISR member is known to have all records.
        assert_eq!(world.state(), [(None, vec![3]), (None, vec![3]), (None, vec![3])]);
        world.unfence(1);
        assert_eq!(world.state(), [(None, vec![3]), (None, vec![3]), (None, vec![3])]);
        world.unfence(3);
        assert_eq!(world.state(), [(Some(3), vec![3]), (Some(3), vec![3]), (Some(3), vec![3])]);
    }

    #[test]
    fn an_unclean_election_picks_any_active_replica() {
        let world = World::new();
        world.fence(1);
        world.fence(2);
        world.fence(3);
        world.apply(vec![UnfenceBroker::new(NodeId(1), None).into()]);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN));
        assert_eq!(world.state(), [(Some(1), vec![1]), (Some(1), vec![1]), (Some(1), vec![1])]);
    }

    /// Broker 1 was the last ISR member, and returns with an empty disk.
    #[test]
    fn an_unclean_election_prefers_a_replica_with_data_to_an_empty_one() {
        let world = World::new();
        for id in [2, 3, 1] {
            world.fence(id);
        }
        let endpoint = world.image().broker(NodeId(1)).unwrap().endpoints[0].clone();
        let mut register = RegisterBroker::new(NodeId(1), 2, vec![endpoint]);
        register.previous_broker_epoch = Some(-1);
        register.has_nothing = true;
        world.apply(vec![register.into(), UnfenceBroker::new(NodeId(1), None).into()]);
        let leaderless = [(None, vec![]), (None, vec![]), (None, vec![])];
        assert_eq!(world.state(), leaderless);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| CLEAN));
        assert_eq!(world.state(), leaderless, "only an unclean election can choose a leader");
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN));
        assert_eq!(world.state(), leaderless, "the other replicas would truncate when they return");
        world.apply(vec![UnfenceBroker::new(NodeId(3), None).into()]);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN));
        assert_eq!(world.state(), [(Some(3), vec![3]), (Some(3), vec![3]), (Some(3), vec![3])]);
    }

    /// Registers a broker again. `previous` is the broker epoch recorded on its disk.
    fn register_again(world: &World, id: i32, incarnation: u128, previous: i64, has_nothing: bool) {
        let endpoint = world.image().broker(NodeId(id)).unwrap().endpoints[0].clone();
        let mut register = RegisterBroker::new(NodeId(id), incarnation, vec![endpoint]);
        register.previous_broker_epoch = Some(previous);
        register.has_nothing = has_nothing;
        world.apply(vec![register.into(), UnfenceBroker::new(NodeId(id), None).into()]);
    }

    /// Broker 1 was the last ISR member, gets an empty disk, and restarts again before any election.
    #[test]
    fn an_emptied_broker_still_ranks_last_after_a_restart() {
        let world = World::new();
        for id in [2, 3, 1] {
            world.fence(id);
        }
        register_again(&world, 1, 2, -1, true);
        let epoch = world.image().broker(NodeId(1)).unwrap().epoch.get();
        register_again(&world, 1, 3, epoch, false);
        world.apply(vec![UnfenceBroker::new(NodeId(3), None).into()]);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN));
        assert_eq!(world.state(), [(Some(3), vec![3]), (Some(3), vec![3]), (Some(3), vec![3])]);
    }

    /// Broker 3 got an empty disk long ago and has caught up since. Now broker 1, the last ISR member, gets one.
    #[test]
    fn a_broker_emptied_long_ago_is_preferred_to_one_emptied_recently() {
        let world = World::new();
        world.fence(3);
        register_again(&world, 3, 2, -1, true);
        for index in 0..3 {
            let nodes = [1, 2, 3].map(NodeId);
            world.apply(vec![UpdateIsr::new(TOPIC, PartitionIndex(index), &nodes, None).into()]);
        }
        for id in [2, 3, 1] {
            world.fence(id);
        }
        register_again(&world, 1, 2, -1, true);
        world.apply(vec![UnfenceBroker::new(NodeId(3), None).into()]);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN));
        assert_eq!(world.state(), [(Some(3), vec![3]), (Some(3), vec![3]), (Some(3), vec![3])]);
    }

    /// Broker 1, the last ISR member, is permanently offline. Broker 2 has an empty disk, and broker 3 has most
    /// records.
    #[test]
    fn a_replica_with_data_is_preferred_while_the_last_isr_member_is_offline() {
        let world = World::new();
        for id in [2, 3, 1] {
            world.fence(id);
        }
        register_again(&world, 2, 2, -1, true);
        world.apply(vec![UnfenceBroker::new(NodeId(3), None).into()]);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN));
        assert_eq!(world.state(), [(Some(3), vec![3]), (Some(3), vec![3]), (Some(3), vec![3])]);
    }

    /// The manual tells operators to restart the node with its old disk if that is still usable.
    #[test]
    fn the_last_isr_member_leads_again_with_its_old_disk() {
        let world = World::new();
        let epoch = world.image().broker(NodeId(1)).unwrap().epoch.get();
        for id in [2, 3, 1] {
            world.fence(id);
        }
        register_again(&world, 1, 2, -1, true);
        register_again(&world, 1, 3, epoch, false);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| CLEAN));
        assert_eq!(world.state(), [(Some(1), vec![1]), (Some(1), vec![1]), (Some(1), vec![1])]);
    }

    /// Broker 1, the last ISR member, loses power. It restarts without its disk mounted, and then again with it. It may
    /// have lost records, but no replica has more.
    #[test]
    fn the_last_isr_member_leads_again_with_its_old_disk_after_a_power_loss() {
        for rules in [CLEAN, UNCLEAN] {
            let world = World::new();
            let epoch = world.image().broker(NodeId(1)).unwrap().epoch.get();
            for id in [2, 3, 1] {
                world.fence(id);
            }
            register_again(&world, 1, 2, -1, true);
            let endpoint = world.image().broker(NodeId(1)).unwrap().endpoints[0].clone();
            let mut register = RegisterBroker::new(NodeId(1), 3, vec![endpoint]);
            (register.previous_broker_epoch, register.disk_epoch) = (Some(-1), Some(epoch));
            let unfence = [1, 3].map(|id| UnfenceBroker::new(NodeId(id), None).into());
            world.apply([register.into()].into_iter().chain(unfence).collect());
            world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| rules));
            assert_eq!(world.state(), [(Some(1), vec![1]), (Some(1), vec![1]), (Some(1), vec![1])]);
        }
    }

    /// Broker 1 gets an empty disk, catches up and becomes the last ISR member. It then restarts with its original
    /// disk, which has fewer records than the other replicas.
    #[test]
    fn an_older_disk_of_the_last_isr_member_does_not_rejoin_the_isr() {
        let world = World::new();
        let old_epoch = world.image().broker(NodeId(1)).unwrap().epoch.get();
        world.fence(1);
        register_again(&world, 1, 2, -1, true);
        for index in 0..3 {
            let nodes = [1, 2, 3].map(NodeId);
            world.apply(vec![UpdateIsr::new(TOPIC, PartitionIndex(index), &nodes, None).into()]);
        }
        for id in [2, 3, 1] {
            world.fence(id);
        }
        register_again(&world, 1, 3, old_epoch, false);
        world.apply(vec![UnfenceBroker::new(NodeId(3), None).into()]);
        world.apply(elections(&world.image(), &BrokerChanges::default(), &|_| CLEAN));
        assert_eq!(world.state(), [(None, vec![]), (None, vec![]), (None, vec![])]);
    }

    #[test]
    fn kip_841_controlled_shutdown_moves_leaderships_to_in_sync_replicas() {
        let world = World::new();
        let stopping = BrokerChanges { stopping: BTreeSet::from([NodeId(1)]), ..BrokerChanges::default() };
        let epoch = world.image().broker(NodeId(1)).unwrap().epoch;
        let mut commands = vec![BeginControlledShutdown::new(NodeId(1), epoch).into()];
        commands.extend(elections(&world.image(), &stopping, &|_| UNCLEAN));
        world.apply(commands);
        assert_eq!(world.state(), [(Some(2), vec![2, 3]), (Some(2), vec![2, 3]), (Some(3), vec![3, 2])]);
        assert!(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN).is_empty());
        assert!(world.preferred().is_empty(), "it gets no leadership back");
    }

    #[test]
    fn controlled_shutdown_keeps_leaderships_that_have_no_other_in_sync_replica() {
        let world = World::new();
        world.fence(2);
        world.fence(3);
        let epoch = world.image().broker(NodeId(1)).unwrap().epoch;
        world.apply(vec![BeginControlledShutdown::new(NodeId(1), epoch).into()]);
        assert!(elections(&world.image(), &BrokerChanges::default(), &|_| UNCLEAN).is_empty());
        world.fence(1);
        assert_eq!(world.state(), [(None, vec![1]), (None, vec![1]), (None, vec![1])]);
    }

    #[test]
    fn preferred_leaders_come_back_once_they_are_in_sync() {
        let world = World::new();
        world.fence(1);
        world.unfence(1);
        assert!(world.preferred().is_empty(), "broker 1 is not in sync yet");
        world.apply(vec![UpdateIsr::new(TOPIC, PartitionIndex(0), &[1, 2, 3].map(NodeId), None).into()]);
        let commands = world.preferred();
        assert_eq!(commands.len(), 1);
        world.apply(commands);
        assert_eq!(world.state()[0].0, Some(1));
        assert!(world.preferred().is_empty());
    }
}
