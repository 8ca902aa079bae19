//! Round-robin assignment in a running cluster, which has offline brokers and other topics.
//!
//! Replica *r* of partition *p* is broker *(start + p + r) mod n*; [`Start`] selects the first broker.
//! [`assign_spread`] chooses the same leaders, and varies their followers.
//!
//! As in Kafka, an offline broker gets replicas only if the active brokers are too few or cover too few racks. With
//! node 2 of three offline, partitions with two replicas go to nodes 1 and 3. Partitions with three replicas get
//! `[1,2,3]`, `[2,3,1]` and `[3,1,2]`, as if node 2 were online.

use std::collections::BTreeMap;

use chronik_types::{ErrorCode, NodeId};
use thiserror::Error;

use crate::AssignmentError;
use crate::ring::{self, Slot};
use crate::round_robin::replica_count;
use crate::spread;
pub use crate::spread::FollowerCounts;

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Broker {
    /// The node id.
    pub node: NodeId,
    /// The rack, if one is configured.
    pub rack: Option<String>,
    /// Whether the broker is unfenced and not shutting down. An inactive broker can hold replicas but cannot lead yet.
    pub is_active: bool,
}

impl Broker {
    /// Returns an active broker that has no rack.
    pub fn without_rack(node: NodeId) -> Self {
        Self { node, rack: None, is_active: true }
    }
}

/// Selects the broker at which the first new partition starts. Each later partition starts at the next broker.
#[derive(Clone, Copy, Debug)]
pub enum Start<'a> {
    /// A new topic. The map counts the partitions that each broker is the preferred leader of; a missing entry is 0.
    ///
    /// If the partition count is a multiple of the broker count, the topic starts at the first broker. Otherwise it
    /// starts at the active broker with the lowest count, and the lowest id breaks ties.
    NewTopic(&'a BTreeMap<NodeId, usize>),
    /// Partitions added to a topic whose last partition starts at this broker.
    After(NodeId),
}

/// Why partitions cannot be assigned in this cluster. The text is returned to the client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The request is invalid in any cluster.
    #[error(transparent)]
    Invalid(#[from] AssignmentError),
    /// The partition count is negative.
    #[error("cannot add {count} partitions to a topic: the count must not be negative")]
    NegativePartitionCount {
        /// The requested number of partitions.
        count: i32,
    },
    /// There are fewer registered brokers than replicas.
    #[error(
        "the replication factor {requested} is larger than the number of registered brokers, {registered_count}"
    )]
    TooFewBrokers {
        /// The requested replication factor.
        requested: i32,
        /// The number of registered brokers, including offline ones.
        registered_count: usize,
    },
    /// No broker is active, so new partitions would have no leader.
    #[error("all brokers are fenced or shutting down; retry when a broker is active")]
    NoActiveBroker,
}

impl PlacementError {
    /// Returns the Kafka error code for the response.
    pub const fn error_code(&self) -> ErrorCode {
        match self {
            Self::Invalid(error) => error.error_code(),
            Self::NegativePartitionCount { .. } => ErrorCode::InvalidPartitions,
            Self::TooFewBrokers { .. } | Self::NoActiveBroker => ErrorCode::InvalidReplicationFactor,
        }
    }
}

/// Assigns `count` partitions with `replication_factor` replicas each to the registered brokers, of which at least one
/// must be active. The first replica of each list is the preferred leader.
pub fn assign(
    registered: &[Broker],
    count: i32,
    replication_factor: i32,
    start: Start<'_>,
) -> Result<Vec<Vec<NodeId>>, PlacementError> {
    assign_with(registered, count, replication_factor, start, ring::assign)
}

/// Like [`assign`], but gives each leader the followers with which it shares the fewest `existing` partitions, so that
/// many brokers can take over its leaderships.
///
/// The result is that of [`assign`] if at most three brokers are active, or if offline brokers must get replicas.
pub fn assign_spread(
    registered: &[Broker],
    count: i32,
    replication_factor: i32,
    start: Start<'_>,
    existing: &FollowerCounts,
) -> Result<Vec<Vec<NodeId>>, PlacementError> {
    assign_with(registered, count, replication_factor, start, |ring, position, count, replica_count| {
        spread::assign(ring, position, count, replica_count, existing)
    })
}

fn assign_with(
    registered: &[Broker],
    count: i32,
    replication_factor: i32,
    start: Start<'_>,
    place: impl FnOnce(&[Slot], usize, usize, usize) -> Vec<Vec<NodeId>>,
) -> Result<Vec<Vec<NodeId>>, PlacementError> {
    let count = usize::try_from(count).map_err(|_| PlacementError::NegativePartitionCount { count })?;
    let replica_count = replica_count(replication_factor)?;
    let all =
        ring::build(registered.iter().map(|broker| (broker.node, broker.rack.as_deref(), broker.is_active)));
    if all.len() < replica_count {
        return Err(PlacementError::TooFewBrokers {
            requested: replication_factor,
            registered_count: all.len(),
        });
    }
    if !all.iter().any(|slot| slot.is_active) {
        return Err(PlacementError::NoActiveBroker);
    }
    let eligible = eligible_brokers(&all, replica_count);
    let position = match start {
        Start::NewTopic(preferred_counts) => start_of_new_topic(&eligible, count, preferred_counts),
        Start::After(last) => start_after(&eligible, &all, last),
    };
    Ok(place(&eligible, position, count, replica_count))
}

/// Removes the inactive brokers from the ring if the active ones are enough and cover enough racks. If they stayed,
/// they would be skipped, and the brokers after them would lead more partitions than the others.
fn eligible_brokers(all: &[Slot], replica_count: usize) -> Vec<Slot> {
    let active: Vec<Slot> = all.iter().copied().filter(|slot| slot.is_active).collect();
    let is_enough = replica_count <= active.len()
        && ring::rack_count(all).min(replica_count) <= ring::rack_count(&active);
    if is_enough { active } else { all.to_vec() }
}

/// Returns the position in `eligible` at which a new topic starts.
fn start_of_new_topic(eligible: &[Slot], count: usize, preferred_counts: &BTreeMap<NodeId, usize>) -> usize {
    if count.is_multiple_of(eligible.len()) {
        return 0;
    }
    let active = eligible.iter().enumerate().filter(|(_, slot)| slot.is_active);
    let least =
        active.min_by_key(|(_, slot)| (preferred_counts.get(&slot.node).copied().unwrap_or(0), slot.node));
    least.map_or(0, |(position, _)| position)
}

/// Returns the position in `eligible` of the first eligible broker that follows `last` in `all`.
fn start_after(eligible: &[Slot], all: &[Slot], last: NodeId) -> usize {
    let after = all.iter().position(|slot| slot.node == last).map_or(0, |position| position + 1);
    let mut next = all.iter().cycle().skip(after).take(all.len());
    next.find_map(|slot| eligible.iter().position(|found| found.node == slot.node)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(ids: &[i32]) -> Vec<Broker> {
        ids.iter().map(|id| Broker::without_rack(NodeId(*id))).collect()
    }

    /// Nodes 1 to `count`, of which those in `offline` are inactive.
    fn without(count: i32, offline: &[i32]) -> Vec<Broker> {
        let candidate = |id| Broker { is_active: !offline.contains(&id), ..Broker::without_rack(NodeId(id)) };
        (1..=count).map(candidate).collect()
    }

    fn place(registered: &[Broker], count: i32, factor: i32) -> Vec<Vec<i32>> {
        ids(&assign(registered, count, factor, Start::NewTopic(&BTreeMap::new())).unwrap())
    }

    fn ids(placed: &[Vec<NodeId>]) -> Vec<Vec<i32>> {
        placed.iter().map(|nodes| nodes.iter().map(|node| node.get()).collect()).collect()
    }

    #[test]
    fn nine_partitions_on_three_nodes_rotate_leaders_and_replicas() {
        let round = [vec![1, 2, 3], vec![2, 3, 1], vec![3, 1, 2]];
        let table = [round.clone(), round.clone(), round.clone()].concat();
        // The leaders of other topics do not matter.
        let counts = BTreeMap::from([(NodeId(1), 7)]);
        let placed = assign(&candidates(&[1, 2, 3]), 9, 3, Start::NewTopic(&counts)).unwrap();
        assert_eq!(ids(&placed), table);
        assert_eq!(place(&candidates(&[1, 2, 3]), 3, 1), [[1], [2], [3]]);
        // An offline broker does not change the table either.
        assert_eq!(place(&without(3, &[2]), 9, 3), table);
        // Ids may have gaps, be unsorted and repeat.
        assert_eq!(place(&candidates(&[2_000_000_000, 0, 7, 0]), 2, 2), [[0, 7], [7, 2_000_000_000]]);
    }

    #[test]
    fn small_topics_start_at_the_broker_with_fewest_leaderships() {
        let three = candidates(&[1, 2, 3]);
        let check = |counts: [usize; 3], count, expected: &[[i32; 2]]| {
            let counts = (1..).map(NodeId).zip(counts).collect();
            let placed = assign(&three, count, 2, Start::NewTopic(&counts)).unwrap();
            assert_eq!(ids(&placed), expected, "{counts:?}");
        };
        check([1, 0, 0], 1, &[[2, 3]]);
        check([1, 1, 0], 1, &[[3, 1]]);
        check([1, 1, 1], 1, &[[1, 2]]);
        check([5, 6, 2], 4, &[[3, 1], [1, 2], [2, 3], [3, 1]]);
        // A topic never starts at an offline broker, although that leads nothing.
        let counts = BTreeMap::from([(NodeId(1), 3), (NodeId(3), 4)]);
        let placed = assign(&without(3, &[2]), 1, 3, Start::NewTopic(&counts)).unwrap();
        assert_eq!(ids(&placed), [[1, 2, 3]]);
    }

    #[test]
    fn added_partitions_continue_the_rotation() {
        let after = |registered: &[Broker], last, factor| {
            ids(&assign(registered, 3, factor, Start::After(NodeId(last))).unwrap())
        };
        assert_eq!(after(&candidates(&[1, 2, 3]), 3, 3), [[1, 2, 3], [2, 3, 1], [3, 1, 2]]);
        assert_eq!(after(&candidates(&[1, 2, 3]), 1, 1), [[2], [3], [1]]);
        // A broker that joined later comes next.
        assert_eq!(after(&candidates(&[1, 2, 3, 4]), 3, 1), [[4], [1], [2]]);
        // The last broker is offline or unknown.
        assert_eq!(after(&without(3, &[2]), 2, 1), [[3], [1], [3]]);
        assert_eq!(after(&without(3, &[2]), 1, 1), [[3], [1], [3]]);
        assert_eq!(after(&candidates(&[1, 2, 3]), 9, 1), [[1], [2], [3]]);
    }

    /// As in Kafka's `StripedReplicaPlacer`, offline brokers are chosen last.
    #[test]
    fn offline_brokers_get_replicas_only_if_active_ones_are_too_few() {
        assert_eq!(place(&without(3, &[2]), 4, 1), [[1], [3], [1], [3]]);
        assert_eq!(place(&without(3, &[2]), 2, 2), [[1, 3], [3, 1]]);
        assert_eq!(place(&without(3, &[2, 3]), 3, 2), [[1, 2], [2, 1], [3, 1]]);
        let five = [[1, 2, 3, 4], [2, 3, 4, 1], [3, 4, 1, 2], [4, 1, 2, 3], [5, 1, 2, 3]];
        assert_eq!(place(&without(5, &[4, 5]), 5, 4), five);
    }

    #[test]
    fn invalid_requests_return_errors() {
        let place = |registered: &[Broker], count, factor| {
            assign(registered, count, factor, Start::NewTopic(&BTreeMap::new()))
        };
        let three = candidates(&[1, 2, 3]);
        let error = place(&three, 1, 4).unwrap_err();
        assert_eq!(error, PlacementError::TooFewBrokers { requested: 4, registered_count: 3 });
        assert!(error.to_string().contains("4 is larger than the number of registered brokers, 3"));
        assert!(matches!(
            place(&three, 1, 0),
            Err(PlacementError::Invalid(AssignmentError::ReplicationFactorTooSmall { .. }))
        ));
        assert!(matches!(place(&[], 1, 1), Err(PlacementError::TooFewBrokers { .. })));
        assert_eq!(place(&without(3, &[1, 2, 3]), 1, 1), Err(PlacementError::NoActiveBroker));
        assert_eq!(place(&three, -1, 1), Err(PlacementError::NegativePartitionCount { count: -1 }));
        assert_eq!(place(&three, 0, 1).unwrap(), Vec::<Vec<NodeId>>::new());
    }

    #[test]
    fn racks_are_interleaved() {
        let in_rack = |(id, rack): (i32, &str)| Broker {
            rack: Some(rack.to_owned()),
            ..Broker::without_rack(NodeId(id))
        };
        let even: Vec<_> = [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")].map(in_rack).into();
        assert_eq!(place(&even, 6, 3)[..3], [[1, 3, 5], [3, 5, 2], [5, 2, 4]]);
        // The only broker of rack b holds every partition but leads only its share.
        let uneven: Vec<_> = [(1, "a"), (2, "a"), (3, "a"), (4, "b")].map(in_rack).into();
        assert_eq!(place(&uneven, 4, 2), [[1, 4], [4, 2], [2, 4], [3, 4]]);
        // Racks are ignored if any broker has none.
        let mut partly = even.clone();
        partly[0].rack = None;
        assert_eq!(place(&partly, 1, 3), [[1, 2, 3]]);
        // A broker of the same rack replaces an offline one. A rack that is entirely offline still gets replicas.
        let mut offline = even;
        offline[0].is_active = false;
        assert_eq!(place(&offline, 5, 3)[..3], [[3, 5, 2], [5, 2, 4], [2, 4, 6]]);
        let mut offline = uneven;
        offline[3].is_active = false;
        assert_eq!(place(&offline, 4, 2), [[1, 4], [4, 2], [2, 4], [3, 4]]);
    }
}
