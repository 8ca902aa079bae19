//! The state of the metadata quorum, as its leader describes it.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Address, CONNECT_MAX, Client, ClientError, Deadline};
use chronik_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use chronik_protocol::messages::describe_quorum_response::ReplicaState;
use chronik_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use chronik_types::ErrorCode;

use crate::error::to_error;
use crate::layout::Layout;

/// A member is inactive after this many milliseconds without contact with the leader. Active ones have contact at least
/// twice a second.
const SILENCE_MS_MAX: i64 = 2_000;
/// How often the leader is polled for its next contact with a member.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The state of the metadata quorum.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quorum {
    pub(crate) leader: Option<i32>,
    /// The voters, and whether each is active.
    pub(crate) voters: BTreeMap<i32, bool>,
    /// The non-voting members, and whether each is active.
    pub(crate) learners: BTreeMap<i32, bool>,
    /// The voters that are known to have started.
    pub(crate) started: Vec<i32>,
    /// The time of the leader's last contact with each member, by the leader's clock. Its own entry is its current time.
    pub(crate) last_contacts: BTreeMap<i32, i64>,
    /// The Raft addresses of the members.
    pub(crate) addresses: BTreeMap<i32, String>,
}

impl Quorum {
    /// Returns the voters that are not brokers, with their Raft addresses. A voter that has never started may still
    /// register as a broker.
    pub(crate) fn dedicated_controllers(
        &self,
        layout: &Layout,
        fenced: &BTreeMap<i32, Address>,
    ) -> BTreeMap<i32, Option<String>> {
        let is_broker = |node: i32| {
            layout.has_node(node)
                || fenced.contains_key(&node)
                || layout.partitions().any(|(_, partition)| partition.replicas.contains(&node))
        };
        let dedicated = self.started.iter().filter(|node| !is_broker(**node));
        dedicated.map(|node| (*node, self.addresses.get(node).cloned())).collect()
    }

    /// Returns whether a member is active, or `None` if the leader does not list it.
    pub(crate) fn is_active(&self, node: i32) -> Option<bool> {
        self.voters.get(&node).or_else(|| self.learners.get(&node)).copied()
    }

    /// Returns whether a leader has a majority of active voters.
    pub(crate) fn has_majority(&self) -> bool {
        self.leader.is_some() && self.voters.len() < 2 * self.voters.values().filter(|it| **it).count()
    }

    /// Returns the leader and its current time, unless it is too old to report times.
    fn clock(&self) -> Option<(i32, i64)> {
        let leader = self.leader?;
        self.last_contacts.get(&leader).filter(|now| 0 < **now).map(|now| (leader, *now))
    }

    /// Counts only those members as active that are proven to be, or had contact after `since`. Returns whether one of
    /// the others may still be active.
    pub(crate) fn require_contact(&mut self, since: i64, is_proven: impl Fn(i32) -> bool) -> bool {
        let mut is_pending = false;
        for (id, is_active) in self.voters.iter_mut().chain(&mut self.learners) {
            let has_contact = self.leader == Some(*id)
                || is_proven(*id)
                || self.last_contacts.get(id).is_some_and(|at| since < *at);
            is_pending |= *is_active && !has_contact;
            *is_active = has_contact;
        }
        is_pending
    }

    pub(crate) fn read(response: DescribeQuorumResponse) -> Self {
        let addresses = response.nodes.iter().filter_map(|node| {
            let listener = node.listeners.first()?;
            Some((node.node_id, Address { host: listener.host.clone(), port: listener.port }.to_string()))
        });
        let addresses = addresses.collect();
        let partition = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        let Some(partition) = partition.filter(|it| to_error(it.error_code).is_none() && 0 <= it.leader_id)
        else {
            return Self::default();
        };
        let (leader, voters, learners) = (partition.leader_id, partition.current_voters, partition.observers);
        let mut last_contacts = BTreeMap::new();
        // Kafka lists a node once for each directory that it has had.
        for member in voters.iter().chain(&learners) {
            // The leader reports its current time as its own last caught-up time.
            let is_leader = member.replica_id == leader;
            let at = if is_leader { member.last_caught_up_timestamp } else { member.last_fetch_timestamp };
            let latest = last_contacts.entry(member.replica_id).or_insert(at);
            *latest = at.max(*latest);
        }
        let activity = |member: &ReplicaState| {
            let times = last_contacts.get(&leader).zip(last_contacts.get(&member.replica_id));
            (member.replica_id, times.is_none_or(|(now, at)| now.saturating_sub(*at) < SILENCE_MS_MAX))
        };
        let started = voters.iter().filter(|voter| {
            voter.replica_id == leader || voter.last_fetch_timestamp > 0 || voter.replica_directory_id.0 != 0
        });
        Self {
            leader: Some(leader),
            started: started.map(|voter| voter.replica_id).collect(),
            voters: voters.iter().map(activity).collect(),
            learners: learners.iter().map(activity).collect(),
            last_contacts,
            addresses,
        }
    }
}

pub(crate) fn quorum_request() -> DescribeQuorumRequest {
    let partitions = vec![PartitionData { partition_index: 0 }];
    DescribeQuorumRequest {
        topics: vec![TopicData { topic_name: "__cluster_metadata".to_owned(), partitions }],
    }
}

/// Fetches the quorum state, which has no leader if none responds. Returns `None` if the user may not describe it, or if
/// the cluster has no quorum, as with `ZooKeeper`.
pub(crate) fn quorum(client: &Client, deadline: Deadline) -> Option<Quorum> {
    match client.any(&quorum_request(), deadline) {
        Ok(response) if to_error(response.error_code) == Some(ErrorCode::ClusterAuthorizationFailed) => None,
        Ok(response) => Some(Quorum::read(response)),
        Err(ClientError::Timeout { .. }) => Some(Quorum::default()),
        Err(_) => None,
    }
}

/// Like [`quorum`], but a member is active only if it is proven to be, or has had contact since this call began. Waits
/// for that until the member is inactive anyway. `limit` applies to each request.
pub(crate) fn current_quorum(
    client: &Client,
    is_proven: impl Fn(i32) -> bool,
    limit: Duration,
    deadline: Deadline,
) -> Option<Quorum> {
    let (end, mut first) = (deadline.at_most(CONNECT_MAX), None);
    loop {
        let mut found = quorum(client, deadline.at_most(limit))?;
        let Some((leader, now)) = found.clock() else { return Some(found) };
        // Another leader has another clock.
        first = first.filter(|(earlier, _)| *earlier == leader);
        let (_, since) = *first.get_or_insert((leader, now));
        if !found.require_contact(since, &is_proven) || !end.pause(POLL_INTERVAL) {
            return Some(found);
        }
    }
}
