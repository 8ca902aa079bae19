//! A snapshot of the whole cluster, which is the input of the checks.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Address, Client, Deadline};
use chronik_controller::LEADER_RACKS;
use chronik_protocol::messages::DescribeQuorumRequest;
use chronik_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use chronik_types::ErrorCode;

use crate::checks::Finding;
use crate::configs::{Config, Resource, describe_configs};
use crate::counts::{Boundaries, Count, RecordCounts};
use crate::disks::{NodeDisks, disks};
use crate::error::{AdminError, to_error};
use crate::groups::{Group, GroupList, fetch_groups};
use crate::layout::Layout;
use crate::links::mirror_links;
use crate::offsets::{OffsetSpec, Offsets, local_starts, offsets_at};
use crate::probe::{ClusterDescription, Operations, describe_cluster, probe};
use crate::remote_status::RemoteStatus;
use crate::set_aside::{SetAside, SetAsideFile, StrayDirectory};
use crate::standings::{Ranking, standings};
use crate::upgrade::Versions;

/// A voter counts as inactive if the leader has had no contact with it for this many milliseconds. Active voters
/// exchange several messages per second.
const VOTER_INACTIVE_MS: i64 = 5_000;

/// The topic config that turns tiering on.
pub(crate) const TIERING: &str = "remote.storage.enable";
/// The value of `local.retention.*` that means the total retention.
const INHERITED_RETENTION: &str = "-2";

/// The state of a cluster at one time. Data that cannot be fetched is omitted and does not fail the snapshot.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The nodes, topics and partitions.
    pub layout: Layout,
    /// The fenced nodes and their addresses.
    pub fenced: BTreeMap<i32, Address>,
    /// The voters of the metadata quorum, and whether each is active.
    pub voters: BTreeMap<i32, bool>,
    /// The voters that are not brokers, and their Raft addresses if the cluster reports them.
    pub dedicated_controllers: BTreeMap<i32, Option<String>>,
    /// The leader of the metadata quorum.
    pub quorum_leader: Option<i32>,
    /// Whether the cluster has a metadata quorum without a leader.
    pub is_leaderless: bool,
    /// The disk usage of each node.
    pub disks: BTreeMap<i32, Result<NodeDisks, String>>,
    /// The topic settings that the checks need.
    pub settings: BTreeMap<Arc<str>, TopicSettings>,
    /// The link of each read-only mirror, by topic.
    pub mirrors: BTreeMap<String, String>,
    /// The groups.
    pub groups: GroupList,
    /// The start offset of each partition.
    pub starts: Offsets,
    /// The local start offset of each partition of a tiered topic.
    pub local_starts: Offsets,
    /// The end offset of each partition.
    pub ends: Offsets,
    /// The records between those offsets and the groups' positions.
    pub counts: RecordCounts,
    /// The user's authorized operations on the cluster. Without `DESCRIBE`, the quorum is unknown and `disks` shows
    /// only which nodes respond.
    pub operations: Operations,
    /// The state of remote storage, if the caller has added it with [`Snapshot::set_remote`].
    pub remote: Option<RemoteStatus>,
    /// The records that nodes have lost permanently, if the caller has asked with [`Snapshot::find_losses`].
    pub losses: Vec<Finding>,
    /// The records that the responding nodes have set aside.
    pub set_aside: Vec<SetAsideFile>,
    /// The stray directories of those nodes.
    pub stray_directories: Vec<StrayDirectory>,
    /// The data format and the nodes' builds. Kafka has none.
    pub versions: Option<Versions>,
    /// The nodes' standings and the topics' preferred racks. Kafka has none.
    pub ranking: Ranking,
}

/// The settings of a topic that the checks need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// `min.insync.replicas`.
    pub min_in_sync: usize,
    /// Whether `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
    /// `retention.ms`, if time-based retention applies.
    pub retention_ms: Option<i64>,
    /// `retention.bytes`, if size-based retention applies.
    pub retention_bytes: Option<u64>,
    /// The effective `local.retention.ms` and `local.retention.bytes`, if the topic is tiered.
    pub local_retention: Option<Retention>,
}

/// The limits of a log. `None` means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The maximum age.
    pub ms: Option<i64>,
    /// The maximum size of a partition.
    pub bytes: Option<u64>,
}

impl Snapshot {
    /// Fetches a snapshot. Unreachable nodes cause an error only if no node returns the topic metadata.
    pub fn take(client: &Client, deadline: Deadline) -> Result<Self, AdminError> {
        let mut snapshot = Self::take_uncounted(client, deadline)?;
        snapshot.count_records(client, &RecordCounts::default(), |_| false, deadline);
        Ok(snapshot)
    }

    /// Like [`Self::take`], for a caller that needs no lag or calls [`Self::count_records`].
    pub fn take_uncounted(client: &Client, deadline: Deadline) -> Result<Self, AdminError> {
        // Skip requests that the ACLs would deny, because each denial is written to the audit log.
        let ClusterDescription { fenced, operations } = describe_cluster(client, deadline);
        let operations = operations.unwrap_or_default();
        let (layout, readable) = if operations.may_describe_configs() {
            let layout = Layout::fetch_all(client, deadline)?;
            let names = layout.topics.keys().cloned().collect();
            (layout, names)
        } else {
            Layout::with_readable_configs(client, deadline)?
        };
        let layout = layout.without(&fenced);
        let disks: BTreeMap<i32, Result<NodeDisks, String>> = if operations.may_describe() {
            disks(client, &layout, None, deadline)
        } else {
            let responses = probe(client, layout.nodes.iter().map(|node| node.id), deadline);
            responses.map(|(node, response)| (node, response.map(|()| NodeDisks::default()))).collect()
        };
        // `DescribeQuorum` is forwarded to the controller, so shorten the wait if the controller is unreachable.
        let is_unreachable = layout.controller.and_then(|node| disks.get(&node)).is_some_and(Result::is_err);
        let quorum_deadline =
            if is_unreachable { deadline.at_most(deadline.straggler_max()) } else { deadline };
        let quorum = operations.may_describe().then(|| quorum(client, quorum_deadline)).flatten();
        let responding = disks.iter().filter(|(_, disks)| disks.is_ok()).map(|(node, _)| *node);
        let versions = if operations.may_describe() {
            Versions::fetch(client, responding, deadline).ok().flatten()
        } else {
            None
        };
        let standings = versions.as_ref().and_then(|_| standings(client, deadline).ok()).unwrap_or_default();
        let configs = topic_configs(client, &readable, deadline);
        // `Group::out_of_range` needs this order.
        let starts = offsets_at(client, &layout, layout.ids(), OffsetSpec::Start, deadline)?;
        let groups = fetch_groups(client, deadline);
        let dedicated_controllers =
            quorum.as_ref().map(|quorum| quorum.dedicated_controllers(&layout, &fenced)).unwrap_or_default();
        let responding = disks.iter().filter(|(_, disks)| disks.is_ok()).map(|(node, _)| *node);
        let set_aside = SetAside::fetch(client, responding.clone(), "", deadline);
        let mut snapshot = Self {
            set_aside: set_aside.files,
            stray_directories: set_aside.stray_directories,
            mirrors: mirror_links(client, responding, deadline),
            fenced,
            dedicated_controllers,
            settings: topic_settings(&readable, &configs),
            ranking: Ranking::new(standings, readable.iter().zip(&configs)),
            starts,
            ends: offsets_at(client, &layout, layout.ids(), OffsetSpec::End, deadline)?,
            layout,
            is_leaderless: quorum.as_ref().is_some_and(|quorum| quorum.leader.is_none()),
            quorum_leader: quorum.as_ref().and_then(|quorum| quorum.leader),
            voters: quorum.map(|quorum| quorum.voters).unwrap_or_default(),
            disks,
            groups,
            operations,
            versions,
            ..Self::default()
        };
        snapshot.local_starts = snapshot.fetch_local_starts(client, snapshot.layout.topics.keys(), deadline);
        Ok(snapshot)
    }

    /// Counts the records in the groups' lag and in the selected topics, continuing from `known`.
    pub fn count_records(
        &mut self,
        client: &Client,
        known: &RecordCounts,
        is_selected: impl Fn(&str) -> bool,
        deadline: Deadline,
    ) {
        let boundaries = self.boundaries(&self.groups.groups, &self.starts, &self.ends, is_selected);
        self.counts = known.update(client, &self.layout, boundaries, deadline);
    }

    /// Returns the ranges of the groups' lag and of the selected topics. The count of a compacted topic stays a bound.
    pub(crate) fn boundaries<'a>(
        &self,
        groups: impl IntoIterator<Item = &'a Group>,
        starts: &Offsets,
        ends: &Offsets,
        is_selected: impl Fn(&str) -> bool,
    ) -> Boundaries {
        let mut boundaries = Boundaries::of_lag(groups, &self.layout, starts, ends);
        let is_counted = |topic: &str| {
            self.layout.topics.get(topic).is_some_and(|it| !it.is_internal)
                && !self.is_compacted(topic)
                && is_selected(topic)
        };
        for (id, end) in ends.iter().filter(|(id, _)| is_counted(&id.topic)) {
            if let Some(start) = starts.get(id) {
                boundaries.add(id, start.offset, end.offset, end.offset);
            }
        }
        boundaries
    }

    /// Returns a group's total lag, if it is known.
    pub fn lag_of(&self, group: &Group) -> Option<Count> {
        group.lag(&self.layout, &self.starts, &self.ends, &self.counts)
    }

    /// Returns whether a topic's `cleanup.policy` includes `compact`.
    pub fn is_compacted(&self, topic: &str) -> bool {
        self.settings.get(topic).is_some_and(|settings| settings.is_compacted)
    }

    /// Returns whether a topic has `remote.storage.enable`.
    pub fn is_tiered(&self, topic: &str) -> bool {
        self.settings.get(topic).is_some_and(|settings| settings.local_retention.is_some())
    }

    /// Fetches the local start offsets of the tiered topics among `topics`.
    pub(crate) fn fetch_local_starts<'a>(
        &self,
        client: &Client,
        topics: impl Iterator<Item = &'a Arc<str>>,
        deadline: Deadline,
    ) -> Offsets {
        local_starts(
            client,
            &self.layout,
            topics.map(|name| &**name).filter(|name| self.is_tiered(name)),
            deadline,
        )
    }

    /// Checks whether the same nodes are fenced and the same nodes respond. The cost does not depend on the number of
    /// partitions or groups.
    pub fn has_same_nodes(&self, client: &Client, deadline: Deadline) -> bool {
        fenced(client, deadline) == self.fenced
            && probe(client, self.disks.keys().copied(), deadline)
                .all(|(node, response)| self.disks.get(&node).map(Result::is_ok) == Some(response.is_ok()))
    }

    /// Simulates stopping a node. Its leaderships pass to another in-sync replica, if there is one.
    #[must_use]
    pub fn without_node(mut self, node: i32) -> Self {
        self.layout.nodes.retain(|other| other.id != node);
        if let Some(is_active) = self.voters.get_mut(&node) {
            *is_active = false;
        }
        for topic in self.layout.topics.values_mut() {
            for partition in &mut topic.partitions {
                partition.in_sync.retain(|other| *other != node);
                if partition.leader == Some(node) {
                    let in_sync = |other: &&i32| partition.in_sync.contains(other);
                    partition.leader = partition.replicas.iter().find(in_sync).copied();
                }
            }
        }
        self
    }

    /// Returns the number of in-sync replicas that `acks=all` requires. Kafka caps it at the replication factor.
    pub fn required_in_sync(&self, topic: &Arc<str>, replica_count: usize) -> Option<usize> {
        self.settings.get(topic).map(|settings| settings.min_in_sync.min(replica_count))
    }
}

/// Returns the fenced nodes. Kafka reports them from version 4.0.
pub(crate) fn fenced(client: &Client, deadline: Deadline) -> BTreeMap<i32, Address> {
    describe_cluster(client, deadline).fenced
}

/// The state of the metadata quorum.
#[derive(Default)]
pub(crate) struct Quorum {
    pub(crate) leader: Option<i32>,
    /// The voters, and whether each is active.
    pub(crate) voters: BTreeMap<i32, bool>,
    /// The non-voting members.
    pub(crate) learners: Vec<i32>,
    /// The voters that are known to have started.
    started: Vec<i32>,
    /// The Raft addresses of the members.
    addresses: BTreeMap<i32, String>,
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
}

/// Fetches the quorum state. Returns `None` if the request fails, as it does on `ZooKeeper`-based clusters.
pub(crate) fn quorum(client: &Client, deadline: Deadline) -> Option<Quorum> {
    let request = DescribeQuorumRequest {
        topics: vec![TopicData {
            topic_name: "__cluster_metadata".to_owned(),
            partitions: vec![PartitionData { partition_index: 0 }],
        }],
    };
    let response = client.any(&request, deadline).ok()?;
    if to_error(response.error_code) == Some(ErrorCode::ClusterAuthorizationFailed) {
        return None;
    }
    let addresses = response.nodes.iter().filter_map(|node| {
        let listener = node.listeners.first()?;
        Some((node.node_id, Address { host: listener.host.clone(), port: listener.port }.to_string()))
    });
    let addresses = addresses.collect();
    let partition = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
    let partition = partition.filter(|partition| to_error(partition.error_code).is_none());
    let Some(partition) = partition.filter(|partition| partition.leader_id >= 0) else {
        return Some(Quorum::default());
    };
    let leader = partition.leader_id;
    // The leader reports its current time as its own last caught-up time.
    let learners = partition.observers.iter().map(|observer| observer.replica_id).collect();
    let voters = partition.current_voters;
    let now =
        voters.iter().find(|voter| voter.replica_id == leader).map(|voter| voter.last_caught_up_timestamp);
    let is_active = |id: i32, last_fetch: i64| {
        id == leader || now.is_none_or(|now| now.saturating_sub(last_fetch) < VOTER_INACTIVE_MS)
    };
    let started = voters.iter().filter(|voter| {
        voter.replica_id == leader || voter.last_fetch_timestamp > 0 || voter.replica_directory_id.0 != 0
    });
    let started = started.map(|voter| voter.replica_id).collect();
    let voters = voters
        .iter()
        .map(|voter| (voter.replica_id, is_active(voter.replica_id, voter.last_fetch_timestamp)));
    Some(Quorum { leader: Some(leader), voters: voters.collect(), learners, started, addresses })
}

/// Fetches the configs that the checks need, in the order of the topics.
fn topic_configs(
    client: &Client,
    readable: &[Arc<str>],
    deadline: Deadline,
) -> Vec<Result<Vec<Config>, String>> {
    let names = [
        "min.insync.replicas",
        "cleanup.policy",
        "retention.ms",
        "retention.bytes",
        TIERING,
        "local.retention.ms",
        "local.retention.bytes",
        LEADER_RACKS,
    ];
    let topics: Vec<Resource> = readable.iter().map(|name| Resource::Topic(name.to_string())).collect();
    describe_configs(client, &topics, Some(&names), deadline).unwrap_or_default()
}

/// Reads the settings of the given topics, omitting those that could not be described.
fn topic_settings(
    readable: &[Arc<str>],
    described: &[Result<Vec<Config>, String>],
) -> BTreeMap<Arc<str>, TopicSettings> {
    let settings = readable.iter().zip(described).filter_map(|(name, configs)| {
        let configs = configs.as_ref().ok()?;
        let value = |name: &str| configs.iter().find(|config| config.name == name)?.value.as_deref();
        let min_in_sync = value("min.insync.replicas")?.parse().ok()?;
        let policy = value("cleanup.policy").unwrap_or("delete");
        let deletes = policy.contains("delete");
        let limit = |name: &str| {
            value(name).and_then(|value| value.parse::<i64>().ok()).filter(|limit| deletes && *limit >= 0)
        };
        let local_limit = |local: &str, total: &str| match value(local) {
            None | Some(INHERITED_RETENTION) => limit(total),
            Some(_) => limit(local),
        };
        let local_retention = (value(TIERING) == Some("true")).then(|| Retention {
            ms: local_limit("local.retention.ms", "retention.ms"),
            bytes: local_limit("local.retention.bytes", "retention.bytes")
                .and_then(|bytes| u64::try_from(bytes).ok()),
        });
        let settings = TopicSettings {
            local_retention,
            min_in_sync,
            is_compacted: policy.contains("compact"),
            retention_ms: limit("retention.ms"),
            retention_bytes: limit("retention.bytes").and_then(|bytes| u64::try_from(bytes).ok()),
        };
        Some((Arc::clone(name), settings))
    });
    settings.collect()
}
