//! Assesses which nodes work now, and whether the cluster's metadata is current (ADR 111).
//!
//! Metadata says what the controller last decided. So every report first asks each node for fresh evidence, and then reads
//! the metadata from a node that the quorum has just confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_client::{Address, CONNECT_MAX, Client, ClientError, Deadline};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{DescribeHealthRequest, DescribeHealthResponse, MetadataRequest};
use chronik_types::TopicPartition;
use serde::Serialize;

use crate::error::{AdminError, node_failure_message};
use crate::layout::Layout;
use crate::probe::{ClusterDescription, Operations, describe_cluster, probe};
use crate::quorum::{Quorum, current_quorum, quorum_request};
use crate::text::format_span;

/// The health of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// Active, responding, and ready by its own check.
    Ready,
    /// Active, but its disk is full.
    Full,
    /// Active, but all of its log directories have failed.
    Faulty,
    /// Responding, but not ready for another reason.
    NotReady,
    /// Running, but it does not report its readiness, and the quorum does not vouch for it.
    Unknown,
    /// Not fenced, but unreachable from this client.
    #[serde(rename = "silent")]
    Unreachable,
    /// Offline or fenced.
    #[serde(rename = "away")]
    Offline,
}

impl NodeState {
    /// Returns the label for text output.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Full => "full",
            Self::Faulty => "faulty",
            Self::NotReady => "not ready",
            Self::Unknown => "unknown",
            Self::Unreachable => "unreachable",
            Self::Offline => "offline",
        }
    }
}

/// What an active broker has responded.
#[derive(Clone, Debug)]
pub(crate) enum Report {
    Health(DescribeHealthResponse),
    /// It responds, but runs Kafka or a release without `DescribeHealth`.
    Unsupported,
    /// The error message.
    Unreachable(String),
}

/// The evidence about a cluster's nodes and its quorum. Its cost does not depend on partitions or groups.
#[derive(Clone, Debug, Default)]
pub struct Assessment {
    /// The fenced nodes and their addresses.
    pub(crate) fenced: BTreeMap<i32, Address>,
    pub(crate) operations: Operations,
    /// The report of each active broker.
    pub(crate) reports: BTreeMap<i32, Report>,
    /// Empty if the cluster has none, or the user may not describe it.
    pub(crate) quorum: Quorum,
    pub(crate) is_quorum_lost: bool,
}

impl Assessment {
    /// Assesses the cluster. Also returns a client for the node with the newest metadata.
    pub(crate) fn take(client: &Client, deadline: Deadline) -> Result<(Self, Client), AdminError> {
        let mut found = Self::default();
        found.add_reports(client, deadline)?;
        let client = found.best_source(client, deadline).map_or_else(|| client.clone(), |id| client.via(id));
        // The bootstrap node may have had old metadata, and others may have been fenced during the wait.
        found.add_reports(&client, deadline)?;
        // A node that is cut off takes seconds to give up forwarding the request.
        let is_cut_off = found.health().next().is_some() && found.health().all(|(_, it)| !it.is_confirmed);
        let limit = if is_cut_off { deadline.straggler_max() } else { CONNECT_MAX };
        let is_confirmed = |node| found.health_of(node).is_some_and(|it| it.is_confirmed);
        // Skip requests that the ACLs would deny, because each denial is written to the audit log.
        let quorum =
            found.operations.may_describe().then(|| current_quorum(&client, is_confirmed, limit, deadline));
        found.set_quorum(quorum.flatten());
        Ok((found, client))
    }

    /// Lists the nodes, and asks the active ones that have not been asked yet.
    fn add_reports(&mut self, client: &Client, deadline: Deadline) -> Result<(), AdminError> {
        let nodes = Layout::fetch(client, [""; 0], deadline)?.nodes;
        let ClusterDescription { fenced, operations } = describe_cluster(client, deadline);
        let active: BTreeSet<i32> =
            nodes.iter().map(|it| it.id).filter(|id| !fenced.contains_key(id)).collect();
        (self.fenced, self.operations) = (fenced, operations.unwrap_or_default());
        self.reports.retain(|id, _| active.contains(id));
        // A node must respond before the client gives up on it.
        let wait = deadline.straggler_max().min(deadline.remaining().unwrap_or_default() / 2) * 3 / 4;
        let request = DescribeHealthRequest { timeout_ms: wait.as_millis().try_into().unwrap_or(i32::MAX) };
        let new = active.into_iter().filter(|id| !self.reports.contains_key(id));
        let mut unsupported = Vec::new();
        for (id, response) in client.each(new.map(|id| (id, request.clone())).collect(), deadline) {
            match response {
                Ok(health) => drop(self.reports.insert(id, Report::Health(health))),
                Err(ClientError::Unsupported { .. }) => unsupported.push(id),
                Err(error) => {
                    self.reports.insert(id, Report::Unreachable(node_failure_message(id, &error)));
                }
            }
        }
        let probed = probe(client, unsupported.into_iter(), deadline);
        self.reports.extend(
            probed.map(|(id, it)| (id, it.map_or_else(Report::Unreachable, |()| Report::Unsupported))),
        );
        Ok(())
    }

    /// Returns a node that is in contact with the quorum, or else the one that was most recently.
    fn best_source(&self, client: &Client, deadline: Deadline) -> Option<i32> {
        let confirmed = self.health().find(|(_, it)| it.is_confirmed).map(|(id, _)| id);
        let knowing_leader = || {
            let others = self.reports.iter().filter(|(_, it)| matches!(it, Report::Unsupported));
            let requests =
                others.filter(|_| self.operations.may_describe()).map(|(id, _)| (*id, quorum_request()));
            let responses = client.each(requests.collect(), deadline.at_most(deadline.straggler_max()));
            responses.into_iter().find_map(|(id, response)| Quorum::read(response.ok()?).leader.and(Some(id)))
        };
        confirmed.or_else(knowing_leader).or_else(|| self.newest_metadata().map(|(_, id)| id))
    }

    /// Returns the age of the newest metadata that a node reports, and that node.
    fn newest_metadata(&self) -> Option<(u64, i32)> {
        self.health().filter_map(|(id, it)| Some((it.metadata_age_ms.try_into().ok()?, id))).min()
    }

    pub(crate) fn set_quorum(&mut self, quorum: Option<Quorum>) {
        self.is_quorum_lost = match &quorum {
            Some(quorum) => !quorum.has_majority(),
            None => self.health().next().is_some() && self.health().all(|(_, it)| !it.has_quorum_lease),
        };
        let mut quorum = quorum.unwrap_or_default();
        // Without a leader, only the nodes know the voters.
        if quorum.leader.is_none() {
            for (_, health) in self.health() {
                quorum.voters.extend(health.voters.iter().map(|id| (*id, false)));
                quorum.started.extend(&health.dedicated_controllers);
            }
        }
        self.quorum = quorum;
    }

    /// Returns the voters that have never started. Only Chronik's leader knows that: Kafka's forgets it in an election.
    pub(crate) fn unstarted_voters(&self) -> impl Iterator<Item = i32> {
        let Quorum { leader, voters, started, .. } = &self.quorum;
        let is_known = leader.is_some() && self.health().next().is_some();
        let inactive = voters.iter().filter(move |(_, is_active)| is_known && !**is_active);
        inactive.map(|(node, _)| *node).filter(|node| !started.contains(node))
    }

    pub(crate) fn health(&self) -> impl Iterator<Item = (i32, &DescribeHealthResponse)> {
        self.reports.keys().filter_map(|id| Some((*id, self.health_of(*id)?)))
    }

    pub(crate) fn health_of(&self, node: i32) -> Option<&DescribeHealthResponse> {
        match self.reports.get(&node)? {
            Report::Health(health) => Some(health),
            Report::Unsupported | Report::Unreachable(_) => None,
        }
    }

    /// Returns whether the metadata quorum is lost, as far as the responding nodes know. The metadata is then old.
    pub const fn is_quorum_lost(&self) -> bool {
        self.is_quorum_lost
    }

    /// Returns whether a node is a voter.
    pub fn is_voter(&self, node: i32) -> bool {
        self.quorum.voters.contains_key(&node)
    }

    /// Returns the age of the metadata, if the quorum is lost and the nodes report it.
    pub(crate) fn stale_ms(&self) -> Option<u64> {
        self.newest_metadata().filter(|_| self.is_quorum_lost).map(|(age_ms, _)| age_ms)
    }

    /// Says that the metadata is old, if the quorum is lost.
    pub fn stale_warning(&self) -> Option<String> {
        self.is_quorum_lost.then(|| {
            let age = self.stale_ms().map_or_else(|| "of unknown age".to_owned(), |it| format_span(it) + " old");
            format!(
                "the metadata is {age}, because the quorum is lost; leaders and in-sync replicas are shown only if \
                 they still work"
            )
        })
    }

    /// Returns whether a broker has responded to this client.
    pub(crate) fn responds(&self, node: i32) -> bool {
        matches!(self.reports.get(&node), Some(Report::Health(_) | Report::Unsupported))
    }

    /// Returns whether this client, the quorum's leader or another node has contact with a node.
    pub(crate) fn is_running(&self, node: i32) -> bool {
        let reaches =
            |it: &DescribeHealthResponse| it.voters.contains(&node) && !it.unreached_nodes.contains(&node);
        self.responds(node)
            || self.quorum.is_active(node) == Some(true)
            || self.quorum.leader.is_none() && self.health().any(|(_, it)| reaches(it))
    }

    /// Returns whether the quorum gives reason to think that a node which this client cannot reach is down.
    pub(crate) fn may_be_down(&self, node: i32) -> bool {
        !self.is_running(node) && (self.is_quorum_lost || self.quorum.is_active(node).is_some())
    }

    /// Returns each pair of running nodes of which the first cannot reach the second.
    pub(crate) fn broken_paths(&self) -> impl Iterator<Item = (i32, i32)> {
        let pairs = self.health().flat_map(|(from, it)| it.unreached_nodes.iter().map(move |to| (from, *to)));
        pairs.filter(|(_, to)| !self.fenced.contains_key(to) && self.is_running(*to))
    }

    /// Returns the controller, unless the quorum is lost.
    pub(crate) fn controller(&self, layout: &Layout) -> Option<i32> {
        self.quorum.leader.or(layout.controller).filter(|_| !self.is_quorum_lost)
    }

    /// Returns the health of a broker, or of a dedicated controller.
    pub(crate) fn state(&self, node: i32, is_controller_only: bool) -> NodeState {
        match self.reports.get(&node) {
            Some(Report::Health(health)) => match health.unready_reason.as_deref() {
                None => NodeState::Ready,
                Some("disk_full") => NodeState::Full,
                Some("log_dir_offline") => NodeState::Faulty,
                Some(_) => NodeState::NotReady,
            },
            Some(Report::Unsupported)
                if self.is_quorum_lost || self.quorum.is_active(node) == Some(false) =>
            {
                NodeState::Unknown
            }
            Some(Report::Unsupported) => NodeState::Ready,
            Some(Report::Unreachable(_)) => NodeState::Unreachable,
            None => match (is_controller_only, self.is_quorum_lost, self.is_running(node)) {
                (true, false, true) => NodeState::Ready,
                (true, true, true) => NodeState::Unknown,
                (true, true, false) => NodeState::Unreachable,
                (true, false, false) | (false, _, _) => NodeState::Offline,
            },
        }
    }

    /// Returns whether a broker is ready, and has just had contact with the quorum.
    pub(crate) fn is_proven(&self, node: i32) -> bool {
        self.state(node, false) == NodeState::Ready && self.health_of(node).is_none_or(|it| it.is_confirmed)
    }

    /// Assesses the cluster again, and returns whether every verdict on its nodes and its quorum still holds.
    pub fn is_unchanged(&self, client: &Client, deadline: Deadline) -> bool {
        let verdicts = |it: &Self| {
            let nodes = it.reports.keys().map(|id| (*id, it.state(*id, false), it.is_proven(*id)));
            let quorum = (it.is_quorum_lost, it.quorum.leader, it.quorum.voters.clone());
            (nodes.collect::<Vec<_>>(), it.broken_paths().collect::<Vec<_>>(), it.fenced.clone(), quorum)
        };
        Self::take(client, deadline).is_ok_and(|(now, _)| verdicts(&now) == verdicts(self))
    }

    /// Removes from a layout what no longer holds: the nodes that are not active and, if the quorum is lost and cannot do
    /// that, the leaders and in-sync replicas that do not work.
    pub(crate) fn correct(&self, client: &Client, mut layout: Layout, deadline: Deadline) -> Layout {
        layout.nodes.retain(|node| self.reports.contains_key(&node.id));
        if self.is_quorum_lost {
            let topic =
                |name: &str| MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() };
            let request = MetadataRequest {
                topics: Some(layout.topics.keys().map(|name| topic(name)).collect()),
                allow_auto_topic_creation: false,
                ..MetadataRequest::default()
            };
            let requests =
                self.reports.keys().filter(|id| self.responds(**id)).map(|id| (*id, request.clone()));
            let responses = client.each(requests.collect(), deadline).into_iter();
            let own = responses.filter_map(|(id, response)| Some((id, Layout::read(response.ok()?, client))));
            self.keep_served(&mut layout, &own.collect());
        }
        layout
    }

    /// Keeps a leader only if it names itself in its `own` layout, and its whole ISR works. No ISR can shrink without a
    /// quorum, so one failed member stops a partition.
    pub(crate) fn keep_served(&self, layout: &mut Layout, own: &BTreeMap<i32, Layout>) {
        let broken: BTreeSet<(i32, i32)> = self.broken_paths().collect();
        for (name, topic) in &mut layout.topics {
            for partition in &mut topic.partitions {
                let id = TopicPartition::new(Arc::clone(name), partition.index);
                let names_itself = |leader: &i32| {
                    own.get(leader)
                        .and_then(|it| it.partition(&id))
                        .is_some_and(|it| it.leader == Some(*leader))
                };
                let (members, leader) = (partition.in_sync.clone(), partition.leader.filter(names_itself));
                // Followers connect to the leader. Without one, any member may be elected.
                let reaches = |node: i32| match leader {
                    Some(leader) => !broken.contains(&(node, leader)),
                    None => members.iter().all(|other| !broken.contains(&(node, *other))),
                };
                partition.in_sync.retain(|node| self.responds(*node) && reaches(*node));
                partition.leader = leader.filter(|_| partition.in_sync.len() == members.len());
            }
        }
    }
}
