//! Elections that replace a working leader with a replica that ranks higher.

use std::collections::BTreeSet;

use chronik_metadata::{PartitionImage, PartitionRef, SetPartitionLeader, Standing, UNREACHABLE_MS};
use chronik_types::{NodeId, PartitionIndex, TopicId};

use crate::elections::online_among;
use crate::ranking::Ranking;
use crate::successors::Failover;

/// Returns at most `count_max` elections that give `partitions` their preferred leaders. A partition waits for a
/// settling one, and for the end of its reassignment.
pub fn preferred_elections<'a>(
    ranking: &Ranking<'_>,
    partitions: impl Iterator<Item = PartitionRef<'a>>,
    count_max: usize,
) -> Vec<SetPartitionLeader> {
    let settled = partitions.filter(|(_, _, state)| state.moving.is_none());
    plan(ranking, settled, count_max, |(topic, _, state), online| {
        let mut successors = ranking.above_leader(&topic.name, state, trusted(state, &state.isr, online));
        successors.retain(|node| ranking.standing(*node) != Standing::Settling);
        successors
    })
}

/// Returns at most `count_max` elections that move the leaderships of `node` to replicas with a better standing.
///
/// A degraded leader may have shrunk its ISR to itself, because its followers cannot reach it. The ELR then has all
/// committed records.
pub fn demotion_elections(
    ranking: &Ranking<'_>,
    node: NodeId,
    count_max: usize,
    may_hand_over: impl Fn((TopicId, PartitionIndex), NodeId) -> bool,
) -> Vec<SetPartitionLeader> {
    let (own, image) = (ranking.standing(node), ranking.image());
    let topics: Vec<_> = if own == Standing::Degraded {
        image.topics().collect()
    } else {
        image.topics_sharing_isr(node).collect()
    };
    let topics = topics.into_iter();
    let is_unreachable = image
        .broker(node)
        .and_then(|it| it.impairment.as_ref())
        .is_some_and(|it| it.wait_ms == UNREACHABLE_MS);
    let all = topics.flat_map(|topic| topic.partitions().map(move |(index, state)| (topic, index, state)));
    let led = all.filter(|(_, _, state)| state.leader == Some(node) && !state.is_recovering);
    plan(ranking, led, count_max, |(topic, index, state), online| {
        let is_alone = own == Standing::Degraded && state.isr.len() == 1;
        // An ELR member that has just returned will fetch what it lacks, if it can reach the leader.
        let is_awaited = |other: Standing| is_alone && other == Standing::Settling && !is_unreachable;
        let is_better = |other: Standing| other < own && !is_awaited(other);
        let complete = trusted(state, if is_alone { &state.elr } else { &state.isr }, online);
        let better = complete.filter(|other| is_better(ranking.standing(*other)));
        ranking.shortlist(&topic.name, state, better.filter(|other| may_hand_over((topic.id, index), *other)))
    })
}

/// The replicas among `complete` that can lead now, in replica order.
fn trusted<'a>(
    state: &'a PartitionImage,
    complete: &'a [NodeId],
    online: &'a BTreeSet<NodeId>,
) -> impl Iterator<Item = NodeId> {
    let is_trusted =
        |node: &NodeId| complete.contains(node) && online.contains(node) && !state.rebooted.contains(node);
    state.replicas.iter().copied().filter(is_trusted)
}

fn plan<'a>(
    ranking: &Ranking<'_>,
    partitions: impl Iterator<Item = PartitionRef<'a>>,
    count_max: usize,
    successors_of: impl Fn(PartitionRef<'a>, &BTreeSet<NodeId>) -> Vec<NodeId>,
) -> Vec<SetPartitionLeader> {
    let image = ranking.image();
    let active: BTreeSet<NodeId> = image.active_brokers().map(|broker| broker.id).collect();
    let mut failover = Failover::new(image, &active);
    for (topic, index, state) in partitions {
        let successors =
            successors_of((topic, index, state), &online_among(image, &active, (topic.id, index), state));
        let Some(successor) = successors.first() else { continue };
        let mut election = SetPartitionLeader::new(topic.id, index, Some(*successor));
        election.partition_epoch = Some(state.partition_epoch.get());
        failover.push_election(election.into(), &successors);
        if failover.command_count() == count_max {
            break;
        }
    }
    failover.into_elections()
}
