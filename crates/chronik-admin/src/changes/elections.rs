//! Runs preferred and unclean leader elections.

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::ElectLeadersRequest;
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_types::{ErrorCode, TopicPartition};

use super::{send_to_controller, timeout_ms};
use crate::access::check_cluster_response;
use crate::error::{AdminError, reason, to_error};
use crate::layout::Layout;
use crate::standings::Ranking;
use crate::text::{abbreviated_list, counted};

/// The maximum number of elections per request.
const ELECTIONS_PER_REQUEST_MAX: usize = 1_000;

/// The kind of leader election, with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionType {
    /// Makes the replica that ranks highest the leader, if it is in sync. Usually that is the first one.
    Preferred = 0,
    /// Gives a leaderless partition any active replica as its leader, which can lose records.
    Unclean = 1,
}

/// Elects leaders. If some elections fail, the others still take place. The time limit of `deadline` applies to each
/// request.
pub fn elect_leaders(
    client: &Client,
    election: ElectionType,
    ids: &[TopicPartition],
    deadline: Deadline,
) -> Result<(), AdminError> {
    let mut failures = Vec::new();
    for batch in ids.chunks(ELECTIONS_PER_REQUEST_MAX) {
        let deadline = Deadline::after(deadline.limit());
        let topics = batch.chunk_by(|left, right| left.topic == right.topic).filter_map(|ids| {
            let partitions = ids.iter().map(|id| id.partition.0).collect();
            Some(TopicPartitions { topic: ids.first()?.topic.to_string(), partitions })
        });
        let request = ElectLeadersRequest {
            election_type: election as i8,
            topic_partitions: Some(topics.collect()),
            timeout_ms: timeout_ms(deadline),
        };
        let response = send_to_controller(client, &request, deadline)?;
        check_cluster_response("cannot elect leaders", "ALTER", response.error_code, None)?;
        for topic in response.replica_election_results {
            for result in topic.partition_result {
                if to_error(result.error_code).is_some_and(|error| error != ErrorCode::ElectionNotNeeded) {
                    let reason = reason(result.error_code, result.error_message.as_deref());
                    failures.push(format!("{}-{}: {reason}", topic.topic, result.partition_id));
                }
            }
        }
    }
    check_failures(&failures, ids.len(), "failed")
}

/// Fails if the user may not elect leaders, or if `layout` shows that an election would fail. It elects no leader.
pub fn validate_elections(
    client: &Client,
    election: ElectionType,
    layout: &Layout,
    ranking: &Ranking,
    ids: &[TopicPartition],
    deadline: Deadline,
) -> Result<(), AdminError> {
    let Some(first) = ids.first() else { return Ok(()) };
    // The API cannot validate, so this names a partition that does not exist.
    let probe = TopicPartition::new(&*first.topic, -1);
    match elect_leaders(client, election, &[probe], deadline) {
        Ok(()) | Err(AdminError::Rejected { .. }) => {}
        Err(error) => return Err(error),
    }
    let failures = ids.iter().filter_map(|id| {
        let partition = layout.partition(id)?;
        if partition.leader.is_none() {
            let is_hopeless = !partition.replicas.iter().any(|node| layout.has_node(*node));
            return is_hopeless.then(|| format!("{id}: no node with a replica is online"));
        }
        let preferred = ranking
            .preferred_successor(&id.topic, partition)
            .filter(|node| !partition.in_sync.contains(node))?;
        (election == ElectionType::Preferred).then(|| format!("{id}: node {preferred} is not in sync"))
    });
    check_failures(&failures.collect::<Vec<_>>(), ids.len(), "would fail")
}

fn check_failures(failures: &[String], count: usize, verb: &str) -> Result<(), AdminError> {
    if failures.is_empty() {
        return Ok(());
    }
    Err(AdminError::Rejected {
        operation: format!("{} of {} {verb}", failures.len(), counted(count, "election")),
        reason: abbreviated_list(failures),
    })
}
