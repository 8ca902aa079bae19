//! Round-robin assignment by partition number: replica *r* of partition *p* is broker *(p + r) mod n*.

use chronik_types::NodeId;

use crate::{AssignmentError, Candidate, ring};

/// Assigns `count` partitions, numbered from `first`, with `replication_factor` replicas each to the `live` brokers.
/// The first replica of each list is the preferred leader. The caller leaves out fenced brokers.
///
/// The result depends only on the partition numbers, so adding partitions to a topic gives the same assignment as
/// creating all of them at once.
pub fn assign(
    live: &[Candidate],
    first: i32,
    count: i32,
    replication_factor: i32,
) -> Result<Vec<Vec<NodeId>>, AssignmentError> {
    let (Ok(start), Ok(partition_count), Some(_)) =
        (usize::try_from(first), usize::try_from(count), first.checked_add(count))
    else {
        return Err(AssignmentError::InvalidPartitionCount { first, count });
    };
    let replica_count = replica_count(replication_factor)?;
    let ring = ring::build(live.iter().map(|broker| (broker.node, broker.rack.as_deref(), true)));
    if ring.len() < replica_count {
        return Err(AssignmentError::ReplicationFactorTooLarge {
            asked: replication_factor,
            live_count: ring.len(),
        });
    }
    Ok(ring::assign(&ring, start, partition_count, replica_count))
}

/// Returns the replication factor of an auto-created topic: the configured one, limited to the number of brokers, and
/// at least 1.
pub fn clamp_replication_factor(configured: i32, live_count: usize) -> i32 {
    configured.min(i32::try_from(live_count).unwrap_or(i32::MAX)).max(1)
}

/// Checks that a replication factor is positive.
pub(crate) fn replica_count(replication_factor: i32) -> Result<usize, AssignmentError> {
    let count = usize::try_from(replication_factor).ok().filter(|count| 0 < *count);
    count.ok_or(AssignmentError::ReplicationFactorTooSmall { asked: replication_factor })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidates(ids: &[i32]) -> Vec<Candidate> {
        ids.iter().map(|id| Candidate::without_rack(NodeId(*id))).collect()
    }

    fn ids(placed: &[Vec<NodeId>]) -> Vec<Vec<i32>> {
        placed.iter().map(|nodes| nodes.iter().map(|node| node.get()).collect()).collect()
    }

    #[test]
    fn nine_partitions_on_three_nodes_rotate_leaders_and_replicas() {
        let placed = assign(&candidates(&[1, 2, 3]), 0, 9, 3).unwrap();
        let round = [vec![1, 2, 3], vec![2, 3, 1], vec![3, 1, 2]];
        assert_eq!(ids(&placed), [round.clone(), round.clone(), round].concat());
        let placed = assign(&candidates(&[1, 2, 3]), 0, 3, 1).unwrap();
        assert_eq!(ids(&placed), [[1], [2], [3]]);
        // Ids may have gaps, be unsorted and repeat.
        let placed = assign(&candidates(&[2_000_000_000, 0, 7, 0]), 2, 2, 2).unwrap();
        assert_eq!(ids(&placed), [[2_000_000_000, 0], [0, 7]]);
    }

    #[test]
    fn invalid_requests_return_errors() {
        let three = candidates(&[1, 2, 3]);
        let error = assign(&three, 0, 1, 4).unwrap_err();
        assert_eq!(error, AssignmentError::ReplicationFactorTooLarge { asked: 4, live_count: 3 });
        assert!(error.to_string().contains("4 is larger than the number of live brokers, 3"));
        assert!(matches!(assign(&three, 0, 1, 0), Err(AssignmentError::ReplicationFactorTooSmall { .. })));
        assert!(matches!(assign(&[], 0, 1, 1), Err(AssignmentError::ReplicationFactorTooLarge { .. })));
        for (first, count) in [(-1, 1), (0, -1), (i32::MAX, 1)] {
            let error = assign(&three, first, count, 1).unwrap_err();
            assert_eq!(error, AssignmentError::InvalidPartitionCount { first, count });
        }
        assert_eq!(assign(&three, 5, 0, 1).unwrap(), Vec::<Vec<NodeId>>::new());
    }

    #[test]
    fn auto_creation_clamps_the_replication_factor() {
        for (configured, live_count, expected) in [(3, 1, 1), (3, 3, 3), (1, 3, 1), (3, 0, 1), (0, 2, 1)] {
            assert_eq!(clamp_replication_factor(configured, live_count), expected);
        }
    }

    #[test]
    fn racks_are_interleaved() {
        let in_rack = |(id, rack): (i32, &str)| Candidate { node: NodeId(id), rack: Some(rack.to_owned()) };
        let even: Vec<_> = [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")].map(in_rack).into();
        let placed = assign(&even, 0, 6, 3).unwrap();
        assert_eq!(ids(&placed)[..3], [[1, 3, 5], [3, 5, 2], [5, 2, 4]]);
        // The only broker of rack b holds every partition but leads only its share.
        let uneven: Vec<_> = [(1, "a"), (2, "a"), (3, "a"), (4, "b")].map(in_rack).into();
        let placed = assign(&uneven, 0, 4, 2).unwrap();
        assert_eq!(ids(&placed), [[1, 4], [4, 2], [2, 4], [3, 4]]);
        // Racks are ignored if any broker has none.
        let mut partly = even;
        partly[0].rack = None;
        assert_eq!(ids(&assign(&partly, 0, 1, 3).unwrap()), [[1, 2, 3]]);
    }
}
