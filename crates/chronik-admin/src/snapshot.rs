//! A snapshot of the whole cluster, which is the input of the checks.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_client::{Address, Client, Deadline};
use chronik_controller::LEADER_RACKS;

use crate::assessment::{Assessment, Report};
use crate::checks::Finding;
use crate::configs::{Config, Resource, describe_configs};
use crate::counts::{Boundaries, Count, RecordCounts};
use crate::disks::{NodeDisks, disks};
use crate::error::AdminError;
use crate::groups::{Group, GroupList, fetch_groups};
use crate::layout::Layout;
use crate::links::mirror_links;
use crate::offsets::{OffsetSpec, Offsets, local_starts, offsets_at};
use crate::probe::{Operations, describe_cluster};
use crate::remote_status::RemoteStatus;
use crate::set_aside::{SetAside, SetAsideFile, StrayDirectory};
use crate::standings::{Ranking, standings};
use crate::upgrade::Versions;

/// The topic config that turns tiering on.
pub(crate) const TIERING: &str = "remote.storage.enable";
/// The value of `local.retention.*` that means the total retention.
const INHERITED_RETENTION: &str = "-2";

/// The state of a cluster at one time. Data that cannot be fetched is omitted and does not fail the snapshot.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The nodes, topics and partitions.
    pub layout: Layout,
    /// Which nodes work, and whether the layout is current.
    pub assessment: Assessment,
    /// The voters that are not brokers, and their Raft addresses if the cluster reports them.
    pub dedicated_controllers: BTreeMap<i32, Option<String>>,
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
    /// The losses of earlier releases' nodes, if the caller has added them with [`Snapshot::scrape_losses`].
    pub scraped_losses: Vec<Finding>,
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
        let (assessment, client) = Assessment::take(client, deadline)?;
        // Skip requests that the ACLs would deny, because each denial is written to the audit log.
        let (client, operations) = (&client, assessment.operations);
        let (layout, readable) = if operations.may_describe_configs() {
            let layout = Layout::fetch_all(client, deadline)?;
            let names = layout.topics.keys().cloned().collect();
            (layout, names)
        } else {
            Layout::with_readable_configs(client, deadline)?
        };
        let layout = assessment.correct(client, layout, deadline);
        let disks: BTreeMap<i32, Result<NodeDisks, String>> = if operations.may_describe() {
            disks(client, &layout, None, deadline)
        } else {
            let responses = assessment.reports.iter().map(|(node, report)| match report {
                Report::Unreachable(error) => (*node, Err(error.clone())),
                Report::Health(_) | Report::Unsupported => (*node, Ok(NodeDisks::default())),
            });
            responses.collect()
        };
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
        let dedicated_controllers = assessment.quorum.dedicated_controllers(&layout, &assessment.fenced);
        let responding = disks.iter().filter(|(_, disks)| disks.is_ok()).map(|(node, _)| *node);
        let set_aside = SetAside::fetch(client, responding.clone(), "", deadline);
        let mut snapshot = Self {
            set_aside: set_aside.files,
            stray_directories: set_aside.stray_directories,
            mirrors: mirror_links(client, responding, deadline),
            assessment,
            dedicated_controllers,
            settings: topic_settings(&readable, &configs),
            ranking: Ranking::new(standings, readable.iter().zip(&configs)),
            starts,
            ends: offsets_at(client, &layout, layout.ids(), OffsetSpec::End, deadline)?,
            layout,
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

    /// Returns the number of in-sync replicas that `acks=all` requires. Kafka caps it at the replication factor.
    pub fn required_in_sync(&self, topic: &Arc<str>, replica_count: usize) -> Option<usize> {
        self.settings.get(topic).map(|settings| settings.min_in_sync.min(replica_count))
    }
}

/// Returns the fenced nodes. Kafka reports them from version 4.0.
pub(crate) fn fenced(client: &Client, deadline: Deadline) -> BTreeMap<i32, Address> {
    describe_cluster(client, deadline).fenced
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
