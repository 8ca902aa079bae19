//! The `uniform` assignor: even shares first, then few moves.
//!
//! A member's load is its number of partitions. If all subscriptions are equal, the final loads follow from a
//! division. Otherwise `Balancer` finds them by moving one partition at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use chronik_types::TopicId;

use super::subscriptions::Subscriptions;
use super::{Assignment, Subscriber};

/// The work after which `Balancer` stops moving partitions. A step is one comparison of loads.
/// The assignment is then complete but may be uneven, and the next one continues from it.
const BALANCE_STEPS_MAX: usize = 50_000_000;

/// The approximate cost of an operation on a heap or a map.
const LOOKUP_STEPS: usize = 10;

pub(super) fn assign(
    members: &[Subscriber<'_>],
    partition_counts: &BTreeMap<TopicId, i32>,
) -> Vec<Assignment> {
    assign_within(members, partition_counts, BALANCE_STEPS_MAX)
}

fn assign_within(
    members: &[Subscriber<'_>],
    partition_counts: &BTreeMap<TopicId, i32>,
    steps_max: usize,
) -> Vec<Assignment> {
    let subscriptions = Subscriptions::new(members, (0..members.len()).collect(), partition_counts);
    let (mut owners, loads) = previous_owners(members, &subscriptions);
    if let Some(subscribers) = subscriptions.shared_subscribers() {
        divide_equally(&mut owners, loads, subscribers);
    } else {
        let mut balancer = Balancer::new(&subscriptions, &owners, loads);
        balancer.place_unowned(&owners);
        // Moving a newly placed partition revokes nothing, so try those first.
        balancer.balance(Movable::New, steps_max / 2);
        balancer.balance(Movable::All, steps_max);
        balancer.apply(&mut owners);
    }

    let mut targets = vec![Assignment::new(); members.len()];
    for (topic, owners) in subscriptions.topics.iter().zip(owners) {
        for (partition, owner) in (0..topic.partition_count).zip(owners) {
            if let Some(member) = owner {
                targets[member].entry(topic.id).or_default().insert(partition);
            }
        }
    }
    targets
}

/// The owner of each partition of one topic.
type Owners = Vec<Option<usize>>;

/// Returns the owners and loads under the parts of the previous targets that are still valid.
fn previous_owners(members: &[Subscriber<'_>], subscriptions: &Subscriptions) -> (Vec<Owners>, Vec<usize>) {
    let mut owners: Vec<Owners> =
        subscriptions.topics.iter().map(|topic| (0..topic.partition_count).map(|_| None).collect()).collect();
    let mut loads = vec![0; members.len()];
    let mut duplicates = Vec::new();
    for (member, subscriber) in members.iter().enumerate() {
        for (id, partitions) in subscriber.target {
            let (Some(topic), Ok(_)) = (subscriptions.index_of(*id), subscriber.topics.binary_search(id))
            else {
                continue;
            };
            for partition in partitions.iter().filter_map(|&partition| usize::try_from(partition).ok()) {
                match owners[topic].get_mut(partition) {
                    Some(Some(_)) => duplicates.push((topic, partition, member)),
                    Some(owner) => {
                        *owner = Some(member);
                        loads[member] += 1;
                    }
                    None => break,
                }
            }
        }
    }
    // A partition in several targets goes to the member that is more likely to keep it.
    for (topic, partition, member) in duplicates {
        if let Some(owner) = &mut owners[topic][partition]
            && loads[member] < loads[*owner]
        {
            loads[*owner] -= 1;
            loads[member] += 1;
            *owner = member;
        }
    }
    (owners, loads)
}

/// Gives all `subscribers` loads that differ by at most 1, with the fewest moves.
fn divide_equally(owners: &mut [Owners], mut loads: Vec<usize>, subscribers: &[usize]) {
    let total: usize = owners.iter().map(Vec::len).sum();
    let (share, extra) = (total / subscribers.len(), total % subscribers.len());
    // A larger quota saves a move only for a member that is above the share.
    let (above, others): (Vec<usize>, Vec<usize>) =
        subscribers.iter().partition(|&&member| loads[member] > share);
    let mut quotas = vec![0; loads.len()];
    for (rank, member) in above.into_iter().chain(others).enumerate() {
        quotas[member] = share + usize::from(rank < extra);
    }

    // Receivers take turns, which spreads each topic over them.
    let mut receivers: VecDeque<usize> =
        subscribers.iter().copied().filter(|&member| loads[member] < quotas[member]).collect();
    for owner in owners.iter_mut().flatten() {
        match *owner {
            Some(member) if loads[member] <= quotas[member] => continue,
            Some(member) => loads[member] -= 1,
            None => {}
        }
        *owner = receivers.pop_front();
        if let Some(member) = *owner {
            loads[member] += 1;
            if loads[member] < quotas[member] {
                receivers.push_back(member);
            }
        }
    }
}

/// How many partitions of one topic a member has.
#[derive(Clone, Copy, Default)]
struct Share {
    previous: usize,
    current: usize,
}

/// The partitions that a round may move.
#[derive(Clone, Copy)]
enum Movable {
    /// Those beyond the member's previous share of the topic.
    New,
    All,
}

impl Movable {
    fn includes(self, share: Share) -> bool {
        match self {
            Self::New => share.current > share.previous,
            Self::All => share.current > 0,
        }
    }
}

/// The subscribers of a topic that had the lowest load when they were last compared.
#[derive(Clone, Default)]
struct LeastLoaded {
    members: Vec<usize>,
    /// The lowest load among `members`. Those before `cursor` have risen above it.
    load: usize,
    cursor: usize,
    /// The lowest load of the other subscribers. They need no comparison until `members` reach it.
    others_load: usize,
}

/// Balances unequal subscriptions. It works on counts and chooses partitions only at the end, so a member that
/// gives and receives within a topic keeps the partitions that it had.
struct Balancer<'a> {
    subscriptions: &'a Subscriptions,
    loads: Vec<usize>,
    /// By member, then by topic.
    shares: Vec<BTreeMap<usize, Share>>,
    /// By topic.
    least_loaded: Vec<LeastLoaded>,
    steps: usize,
}

impl<'a> Balancer<'a> {
    fn new(subscriptions: &'a Subscriptions, owners: &[Owners], loads: Vec<usize>) -> Self {
        let mut shares = vec![BTreeMap::<usize, Share>::new(); loads.len()];
        for (topic, owners) in owners.iter().enumerate() {
            for &member in owners.iter().flatten() {
                let share = shares[member].entry(topic).or_default();
                share.previous += 1;
                share.current += 1;
            }
        }
        Self {
            subscriptions,
            loads,
            shares,
            least_loaded: vec![LeastLoaded::default(); owners.len()],
            steps: 0,
        }
    }

    /// Gives each unowned partition to the least loaded subscriber, starting with the topics that have the fewest.
    fn place_unowned(&mut self, owners: &[Owners]) {
        let mut topics: Vec<usize> = (0..owners.len()).collect();
        topics.sort_by_key(|&topic| self.subscriptions.subscribers(topic).len());
        for topic in topics {
            for _ in owners[topic].iter().filter(|owner| owner.is_none()) {
                let member = self.least_loaded_subscriber(topic);
                self.add(member, topic);
            }
        }
        // The limit applies only to moves.
        self.steps = 0;
    }

    /// Moves partitions until no single move makes the loads more even, or the steps are used up.
    /// Every move lowers the sum of the squared loads, so moves cannot cycle.
    fn balance(&mut self, movable: Movable, steps_max: usize) {
        while self.steps < steps_max && self.round(movable, steps_max) {}
    }

    /// Lets the most loaded member give away one partition, until none can. Returns whether any moved.
    fn round(&mut self, movable: Movable, steps_max: usize) -> bool {
        for least_loaded in &mut self.least_loaded {
            least_loaded.members.clear();
        }
        self.steps += self.least_loaded.len();
        // Each entry ends with the first topic that the member has not yet ruled out in this round.
        let mut givers: BinaryHeap<(usize, Reverse<usize>, usize)> =
            self.loads.iter().enumerate().map(|(member, &load)| (load, Reverse(member), 0)).collect();
        let mut moved = false;
        while self.steps < steps_max
            && let Some((_, Reverse(giver), first_topic)) = givers.pop()
        {
            self.steps += LOOKUP_STEPS;
            if let Some((topic, receiver)) = self.find_move(giver, first_topic, movable) {
                self.remove(giver, topic);
                self.add(receiver, topic);
                givers.push((self.loads[giver], Reverse(giver), topic));
                moved = true;
            }
        }
        moved
    }

    /// Returns a topic of `giver` and a subscriber of it whose load is lower by 2 or more.
    fn find_move(
        &mut self,
        giver: usize,
        mut first_topic: usize,
        movable: Movable,
    ) -> Option<(usize, usize)> {
        loop {
            let (&topic, &share) = self.shares[giver].range(first_topic..).next()?;
            self.steps += LOOKUP_STEPS;
            if movable.includes(share) {
                let receiver = self.least_loaded_subscriber(topic);
                if self.loads[receiver] + 1 < self.loads[giver] {
                    return Some((topic, receiver));
                }
            }
            first_topic = topic + 1;
        }
    }

    /// May miss a member whose load fell during this round. The next round finds it.
    fn least_loaded_subscriber(&mut self, topic: usize) -> usize {
        let least = &mut self.least_loaded[topic];
        loop {
            while let Some(&member) = least.members.get(least.cursor) {
                if self.loads[member] <= least.load {
                    return member;
                }
                least.cursor += 1;
            }
            least.cursor = 0;
            self.steps += least.members.len();
            least.load = least.members.iter().map(|&member| self.loads[member]).min().unwrap_or(usize::MAX);
            if least.load < least.others_load {
                continue;
            }

            let subscribers = self.subscriptions.subscribers(topic);
            self.steps += subscribers.len();
            (least.load, least.others_load) = (usize::MAX, usize::MAX);
            for &member in subscribers {
                let load = self.loads[member];
                if load < least.load {
                    (least.load, least.others_load) = (load, least.load);
                    least.members.clear();
                }
                if load == least.load {
                    least.members.push(member);
                } else {
                    least.others_load = least.others_load.min(load);
                }
            }
        }
    }

    fn add(&mut self, member: usize, topic: usize) {
        self.shares[member].entry(topic).or_default().current += 1;
        self.loads[member] += 1;
    }

    fn remove(&mut self, member: usize, topic: usize) {
        self.shares[member].entry(topic).or_default().current -= 1;
        self.loads[member] -= 1;
    }

    /// Changes as few `owners` as possible to reach the shares.
    fn apply(mut self, owners: &mut [Owners]) {
        let mut free: Vec<Vec<&mut Option<usize>>> = owners.iter().map(|_| Vec::new()).collect();
        for (topic, owners) in owners.iter_mut().enumerate() {
            for owner in owners {
                match owner.and_then(|member| self.shares[member].get_mut(&topic)) {
                    Some(share) if share.current > 0 => share.current -= 1,
                    _ => free[topic].push(owner),
                }
            }
        }
        for (member, shares) in self.shares.iter().enumerate().rev() {
            for (&topic, share) in shares {
                for owner in (0..share.current).map_while(|_| free[topic].pop()) {
                    *owner = Some(member);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::super::Assignor::Uniform;
    use super::super::testing::{Group, assignment, groups, partitions};
    use super::*;

    fn loads(targets: &[Assignment]) -> Vec<usize> {
        targets.iter().map(|target| partitions(target).count()).collect()
    }

    /// Counts the partitions that the members did not have before.
    fn moves(group: &Group, targets: &[Assignment]) -> usize {
        let gained = |previous: &Assignment, target| {
            partitions(target)
                .filter(|(id, partition)| !previous.get(id).is_some_and(|set| set.contains(partition)))
                .count()
        };
        group.members.iter().zip(targets).map(|(member, target)| gained(&member.target, target)).sum()
    }

    /// Assigns, and checks that the result is complete, even and stable. Returns the number of moves.
    fn rebalance(group: &mut Group) -> usize {
        let targets = group.assign(Uniform);
        group.assert_complete(&targets);
        let loads = loads(&targets);
        let mut highest = BTreeMap::new();
        for (target, &load) in targets.iter().zip(&loads) {
            for id in target.keys() {
                highest.entry(id).and_modify(|highest| *highest = load.max(*highest)).or_insert(load);
            }
        }
        for (member, load) in group.members.iter().zip(&loads) {
            let even =
                member.topics.iter().filter_map(|id| highest.get(id)).all(|&highest| highest <= load + 1);
            assert!(even, "{} could take a partition from a more loaded member", member.id);
        }
        let moves = moves(group, &targets);
        group.set_targets(&targets);
        assert_eq!(group.assign(Uniform), targets);
        moves
    }

    #[test]
    fn a_new_group_spreads_each_topic_over_its_members() {
        let group = Group::new(&[2, 2], vec![vec![0, 1]; 2]);
        assert_eq!(
            group.assign(Uniform),
            [0, 1].map(|partition| assignment(&[(0, &[partition]), (1, &[partition])]))
        );
    }

    #[test]
    fn a_partition_in_two_targets_stays_with_the_less_loaded_member() {
        let mut group = Group::new(&[2], vec![vec![0]; 2]);
        group.set_targets(&[assignment(&[(0, &[0, 1])]), assignment(&[(0, &[1])])]);
        assert_eq!(rebalance(&mut group), 0);
    }

    #[test]
    fn with_unequal_subscriptions_a_join_or_leave_moves_only_that_members_share() {
        let subscriptions =
            (0..10).map(|skipped| (0..10).filter(|&topic| topic != skipped).collect()).collect();
        let mut group = Group::new(&[11; 10], subscriptions);
        rebalance(&mut group);
        group.join((0..10).collect());
        assert_eq!(rebalance(&mut group), 10);
        group.members.remove(3);
        assert_eq!(rebalance(&mut group), 10);
    }

    #[test]
    fn new_partitions_move_before_previously_owned_ones() {
        // Member 0 first gets a partition of topic 1, and then both of topic 2, whose other subscribers are full.
        let mut group = Group::new(&[1, 1, 2, 9, 1], vec![vec![0, 1, 2], vec![0, 1, 4], vec![2, 3]]);
        group.set_targets(&[assignment(&[(0, &[0])]), assignment(&[(4, &[0])])]);
        rebalance(&mut group);
        assert_eq!(group.members[0].target, assignment(&[(0, &[0]), (2, &[0, 1])]));
    }

    #[test]
    fn a_long_chain_of_overlapping_subscriptions_is_balanced() {
        let mut counts = [100; 200];
        counts[..100].fill(1);
        rebalance(&mut Group::new(&counts, (0..200).map(|topic| vec![topic, topic + 1]).collect()));
    }

    #[test]
    fn a_large_group_is_balanced_when_its_members_double() {
        for topics in [vec![0, 1], vec![0]] {
            let mut group = Group::new(&[19_000, 1_000], vec![vec![0, 1]; 1_000]);
            rebalance(&mut group);
            for _ in 0..1_000 {
                group.join(topics.clone());
            }
            assert_eq!(rebalance(&mut group), 10_000);
        }
    }

    #[test]
    fn nested_subscriptions_need_work_in_proportion_to_their_size() {
        let mut group = Group::new(&[100; 200], vec![(0..200).collect()]);
        rebalance(&mut group);
        for first in 1..200 {
            group.join((first..200).collect());
        }
        let targets = assign_within(&group.subscribers(), &group.partition_counts, 1_000_000);
        assert_eq!(loads(&targets), [100; 200]);
    }

    #[test]
    fn at_the_step_limit_the_assignment_is_complete_and_the_next_one_continues() {
        let mut group = Group::new(&[100, 1], vec![vec![0, 1]]);
        rebalance(&mut group);
        group.join(vec![0]);
        let mut received = 0;
        for _ in 0..2 {
            let targets = assign_within(&group.subscribers(), &group.partition_counts, 20 * LOOKUP_STEPS);
            group.assert_complete(&targets);
            assert!((received + 1..50).contains(&loads(&targets)[1]));
            received = loads(&targets)[1];
            group.set_targets(&targets);
        }
    }

    proptest! {
        #[test]
        fn any_group_gets_a_complete_even_and_stable_assignment(mut group in groups()) {
            rebalance(&mut group);
        }

        #[test]
        fn equal_subscriptions_need_the_fewest_moves(mut group in groups()) {
            let mut seen = BTreeSet::new();
            for member in &mut group.members {
                member.topics = group.partition_counts.keys().copied().collect();
                member.target.retain(|id, set| {
                    let count = group.partition_counts.get(id).copied().unwrap_or(0);
                    set.retain(|&partition| (0..count).contains(&partition) && seen.insert((*id, partition)));
                    !set.is_empty()
                });
            }
            // The best case gives the largest shares to the members that had the most.
            let mut before: Vec<_> = group.members.iter().map(|member| partitions(&member.target).count()).collect();
            let mut after = loads(&group.assign(Uniform));
            before.sort_unstable();
            after.sort_unstable();
            let fewest: usize = after.iter().zip(before).map(|(after, before)| after.saturating_sub(before)).sum();
            prop_assert_eq!(rebalance(&mut group), fewest);
        }
    }
}
