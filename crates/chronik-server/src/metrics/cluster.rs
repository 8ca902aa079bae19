//! Cluster metrics from this node's view: brokers, the metadata quorum and partition placement.

use std::collections::BTreeMap;
use std::fmt;

use chronik_metadata::{
    CONSOLE_STATE, META_TOPIC, MetadataImage, MetadataLog as _, PartitionImage, PartitionKey, ReplicaFault,
};
use chronik_raft::LATENCY_BUCKETS_MS;
use chronik_types::NodeId;

use super::NodeSources;
use super::exposition::Exposition;
use super::process::seconds;
use super::replicas::IsrState;
use super::standings::{self, PreferredLeaders};

/// Totals over all partitions.
#[derive(Default)]
struct Placement {
    by_node: BTreeMap<NodeId, NodeCounts>,
    partition_count: usize,
    replica_count: usize,
    in_sync_count: usize,
    leaderless_count: usize,
    /// The leaderless partitions whose last in-sync replica has lost its log.
    lost_count: usize,
    not_preferred_count: usize,
    /// Counts over the partitions that this node leads.
    led: LedPartitions,
}

/// The numbers of replicas, leaderships and in-sync replicas on one node.
#[derive(Default)]
struct NodeCounts {
    replicas: usize,
    leaders: usize,
    in_sync: usize,
}

/// Name, help and value of a family.
type NodeFamily = (&'static str, &'static str, fn(&NodeCounts) -> usize);

/// The numbers of partitions in each state, among those that this node leads.
#[derive(Default)]
struct LedPartitions {
    under_replicated: usize,
    under_min_isr: usize,
    at_min_isr: usize,
    moving: usize,
}

impl Placement {
    fn of(node: &NodeSources, image: &MetadataImage) -> Self {
        let own = node.broker.cluster.node_id();
        let mut found = Self::default();
        for broker in image.brokers() {
            found.by_node.entry(broker.id).or_default();
        }
        let preferences = node.broker.controller.preferences();
        let mut preferred = PreferredLeaders::new(image, &preferences);
        for topic in image.topics() {
            let min_isr = node.broker.cluster.min_insync_replicas_of(image, topic);
            for (index, partition) in topic.partitions() {
                found.partition_count += 1;
                found.replica_count += partition.replicas.len();
                found.in_sync_count += partition.isr.len();
                for replica in partition.replicas.iter() {
                    found.by_node.entry(*replica).or_default().replicas += 1;
                }
                for replica in partition.isr.iter() {
                    found.by_node.entry(*replica).or_default().in_sync += 1;
                }
                let Some(leader) = partition.leader else {
                    let fault = |node: &NodeId| {
                        image.broker(*node)?.fault(PartitionKey { topic_id: topic.id, index })
                    };
                    let is_lost = partition.isr.iter().any(|node| fault(node) == Some(ReplicaFault::Lost));
                    // That topic is hidden from `status`, so the alert would name no partition.
                    if &*topic.name != META_TOPIC {
                        found.lost_count += usize::from(is_lost || partition.last_in_sync.is_some());
                    }
                    found.leaderless_count += 1;
                    found.not_preferred_count += 1;
                    continue;
                };
                found.by_node.entry(leader).or_default().leaders += 1;
                found.not_preferred_count += usize::from(!preferred.leads(&topic.name, index, partition));
                if leader == own {
                    let isr = IsrState::of(partition, min_isr);
                    found.led.under_replicated += usize::from(isr.is_under_replicated);
                    found.led.moving += usize::from(partition.moving.is_some());
                    found.led.under_min_isr += usize::from(isr.is_under_min);
                    found.led.at_min_isr += usize::from(isr.is_at_min);
                }
            }
        }
        found
    }
}

pub(super) fn collect(into: &mut Exposition<'_>, node: &NodeSources) -> fmt::Result {
    let image = node.metadata.image();
    let placement = Placement::of(node, &image);
    into.gauge(
        "chronik_data_format",
        "The data format that the cluster uses.",
        u64::from(image.format_version()),
    )?;
    into.gauge(
        "chronik_data_format_max",
        "The newest data format that this node supports.",
        u64::from(chronik_metadata::FORMAT_VERSION_MAX),
    )?;
    collect_brokers(into, node, &image)?;
    standings::collect(into, node, &image)?;
    collect_quorum(into, node, &image)?;
    collect_controller(into, node, &image, &placement)?;
    collect_replicas(into, node, &placement)
}

fn collect_brokers(into: &mut Exposition<'_>, node: &NodeSources, image: &MetadataImage) -> fmt::Result {
    let is_controller = node.metadata.is_leader();
    let fenced_count = image.brokers().filter(|broker| broker.fenced).count();
    into.gauge(
        "chronik_brokers_registered",
        "Brokers that have registered, fenced ones included.",
        image.brokers().count(),
    )?;
    into.gauge("chronik_brokers_fenced", "Registered brokers that are fenced.", fenced_count)?;
    into.gauges("kafka_brokers", "Active brokers; reported by the controller.", |sample| {
        if is_controller { sample(&[], image.live_brokers().count()) } else { Ok(()) }
    })?;
    into.gauges("kafka_broker_info", "1 for each active broker; reported by the controller.", |sample| {
        for broker in image.live_brokers().filter(|_| is_controller) {
            let Some(endpoint) = broker.endpoints.first() else { continue };
            let address = format!("{}:{}", endpoint.host, endpoint.port);
            sample(&[("id", &broker.id.to_string()), ("address", &address)], 1_u64)?;
        }
        Ok(())
    })?;
    into.gauges("kafka_topic_partitions", "Partitions of a topic; reported by the controller.", |sample| {
        for topic in image.topics().filter(|_| is_controller).take(super::SeriesLimits::default().topics_max)
        {
            sample(&[("topic", &topic.name)], topic.partition_count())?;
        }
        Ok(())
    })
}

fn collect_quorum(into: &mut Exposition<'_>, node: &NodeSources, image: &MetadataImage) -> fmt::Result {
    let quorum = node.metadata.quorum();
    let leader = quorum.leader.map_or(-1, |leader| i64::from(leader.get()));
    into.gauge("chronik_controller_id", "The id of the Raft leader, or -1 if unknown.", leader)?;
    into.gauge("chronik_raft_is_leader", "1 if this node is the Raft leader.", u64::from(quorum.is_leader))?;
    into.gauge("chronik_raft_term", "The term of the metadata log.", quorum.term.get())?;
    // The same values, under the names that Kafka dashboards use.
    into.gauge("kafka_server_raftmetrics_current_leader", "As chronik_controller_id.", leader)?;
    into.gauge("kafka_server_raftmetrics_current_epoch", "As chronik_raft_term.", quorum.term.get())?;
    let commit_index = quorum.commit_index.get();
    into.gauge("kafka_server_raftmetrics_high_watermark", "As chronik_raft_commit_index.", commit_index)?;
    let own = quorum.replicas.iter().find(|replica| replica.node == node.broker.cluster.node_id());
    into.gauge(
        "kafka_server_raftmetrics_log_end_offset",
        "The last entry of the metadata log on its leader; the last committed one on other nodes.",
        own.map_or(commit_index, |replica| replica.log_end_index.get()),
    )?;
    into.gauges(
        "kafka_server_raftmetrics_current_state",
        "1 for this node's role in the quorum.",
        |sample| {
            let own = node.broker.cluster.node_id();
            let state = match () {
                () if quorum.is_leader => "leader",
                () if quorum.leader.is_none() => "unattached",
                () if quorum.voters.contains(&own) => "follower",
                () => "observer",
            };
            sample(&[("current_state", state)], 1_u64)
        },
    )?;
    into.gauge(
        "chronik_raft_commit_index",
        "The last metadata entry known to be committed.",
        quorum.commit_index.get(),
    )?;
    into.gauge(
        "chronik_raft_applied_index",
        "The last metadata entry applied on this node.",
        quorum.applied_index.get(),
    )?;
    into.gauge("chronik_raft_voters", "Voters in the metadata quorum.", quorum.voters.len())?;
    into.gauge(
        "chronik_raft_learners",
        "Learners (non-voting nodes) in the metadata quorum.",
        quorum.learners.len(),
    )?;
    let metrics = node.metadata.metrics();
    into.counter(
        "chronik_raft_elections_started",
        "Elections of a metadata leader that this node has started.",
        metrics.elections_started_count,
    )?;
    into.counter(
        "chronik_raft_elections_won",
        "Elections that this node has won.",
        metrics.elections_won_count,
    )?;
    into.counter(
        "chronik_raft_snapshots_written",
        "Snapshots of the metadata written.",
        metrics.snapshots_written_count,
    )?;
    into.counter(
        "chronik_raft_snapshots_installed",
        "Metadata snapshots installed from a leader.",
        metrics.snapshots_installed_count,
    )?;
    into.gauge("chronik_raft_log_bytes", "The size of the metadata log on disk.", metrics.log_bytes)?;
    into.gauge(
        "chronik_raft_proposals_in_flight",
        "Metadata proposals of this node that are in flight.",
        metrics.proposals_in_flight_count,
    )?;
    into.histograms(
        "chronik_raft_proposal_duration_seconds",
        "Time from proposing a metadata change to applying it on this node, including rejected proposals.",
        |sample| {
            let bounds = LATENCY_BUCKETS_MS.iter().map(|ms| seconds(*ms)).chain([f64::INFINITY]);
            let classes: Vec<(f64, u64)> = bounds.zip(metrics.proposal_latency_ms.counts).collect();
            sample(&[], seconds(metrics.proposal_latency_ms.sum_ms), &classes)
        },
    )?;
    into.gauges(
        "chronik_raft_replica_lag",
        "Metadata entries by which a node lags behind the leader; reported by the leader.",
        |sample| {
            let end = quorum.replicas.iter().map(|replica| replica.log_end_index.get()).max().unwrap_or(0);
            quorum.replicas.iter().try_for_each(|replica| {
                sample(&[("node", &replica.node.to_string())], end - replica.log_end_index.get().min(end))
            })
        },
    )?;
    into.gauge(
        "chronik_metadata_config_resources",
        "Resources with config overrides.",
        image.config_resources().filter(|(resource, _)| **resource != CONSOLE_STATE).count(),
    )
}

fn collect_controller(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    image: &MetadataImage,
    placement: &Placement,
) -> fmt::Result {
    let fenced_count = image.brokers().filter(|broker| broker.fenced).count();
    let gauges: [(&str, &str, usize); 7] = [
        (
            "activecontrollercount",
            "1 on the node that is the controller.",
            usize::from(node.metadata.is_leader()),
        ),
        ("activebrokercount", "Active brokers.", image.live_brokers().count()),
        ("fencedbrokercount", "Registered brokers that are fenced.", fenced_count),
        ("globaltopiccount", "Topics of the cluster.", image.topic_count()),
        ("globalpartitioncount", "Partitions of the cluster.", placement.partition_count),
        ("offlinepartitionscount", "Partitions without a leader.", placement.leaderless_count),
        (
            "preferredreplicaimbalancecount",
            "Partitions that their preferred replica does not lead.",
            placement.not_preferred_count,
        ),
    ];
    for (name, help, value) in gauges {
        into.gauge(&format!("kafka_controller_kafkacontroller_{name}"), help, value)?;
    }
    let changes = node.broker.partition_changes();
    into.counter(
        "chronik_partition_elections",
        "Partition leader changes in the cluster since this process started.",
        changes.elections,
    )?;
    into.counter(
        "kafka_controller_controllerstats_uncleanleaderelections",
        "Unclean leader elections in the cluster since this process started.",
        changes.unclean_elections,
    )?;
    into.counter(
        "kafka_server_replicamanager_isrshrinks",
        "ISR shrinks of partitions led by this node.",
        changes.isr_shrinks,
    )?;
    into.counter(
        "kafka_server_replicamanager_isrexpands",
        "ISR expansions of partitions led by this node.",
        changes.isr_expands,
    )
}

fn collect_reassignments(into: &mut Exposition<'_>, node: &NodeSources) -> fmt::Result {
    let image = node.metadata.image();
    let is_automatic =
        |state: &PartitionImage| state.moving.as_ref().is_some_and(|moving| moving.is_automatic);
    let automatic_count = image.moving().filter(|(_, _, state)| is_automatic(state)).count();
    into.gauges(
        "chronik_moves",
        "Partitions of the cluster that are being reassigned, by initiator.",
        |sample| {
            sample(&[("begun_by", "cluster")], automatic_count)?;
            sample(&[("begun_by", "operator")], image.moving_count() - automatic_count)
        },
    )?;
    into.gauge(
        "chronik_move_bytes_left",
        "Bytes still to be copied for reassignments of partitions led by this node.",
        node.broker.bytes_to_copy().into_values().fold(0, u64::saturating_add),
    )
}

fn collect_replicas(into: &mut Exposition<'_>, node: &NodeSources, placement: &Placement) -> fmt::Result {
    collect_reassignments(into, node)?;
    let own = placement.by_node.get(&node.broker.cluster.node_id());
    let gauges: [(&str, &str, usize); 7] = [
        ("partitioncount", "Replicas on this node.", own.map_or(0, |share| share.replicas)),
        ("leadercount", "Partitions that this node leads.", own.map_or(0, |share| share.leaders)),
        (
            "underreplicatedpartitions",
            "Under-replicated partitions led by this node.",
            placement.led.under_replicated,
        ),
        (
            "underminisrpartitioncount",
            "Partitions led by this node with fewer in-sync replicas than min.insync.replicas.",
            placement.led.under_min_isr,
        ),
        (
            "atminisrpartitioncount",
            "Partitions led by this node with exactly min.insync.replicas in-sync replicas.",
            placement.led.at_min_isr,
        ),
        (
            "reassigningpartitions",
            "Partitions led by this node that are being reassigned.",
            placement.led.moving,
        ),
        (
            "offlinereplicacount",
            "Replicas on this node whose log could not be recovered, or is on a failed or missing disk.",
            node.logs.offline_count(),
        ),
    ];
    for (name, help, value) in gauges {
        into.gauge(&format!("kafka_server_replicamanager_{name}"), help, value)?;
    }
    into.gauge(
        "chronik_lost_partitions",
        "Partitions of the cluster that are offline because their last in-sync replica has lost its log.",
        placement.lost_count,
    )?;
    into.gauge(
        "chronik_recreated_logs",
        "Logs that were missing when this node started, and started empty because they had no other replica.",
        node.broker.controller.recreated_log_count(),
    )?;
    into.gauge(
        "chronik_unissued_id_seen",
        "1 if a client has used an id that this cluster has never issued, since this node started.",
        u64::from(node.broker.cluster.has_seen_unissued_id()),
    )?;
    into.gauge(
        "chronik_unreached_leaders",
        "Leaders that this node has been unable to fetch from for several seconds.",
        node.broker.fetchers.unreachable_leader_count(),
    )?;
    into.gauge("chronik_replicas", "Replicas of all partitions of the cluster.", placement.replica_count)?;
    into.gauge(
        "chronik_in_sync_replicas",
        "In-sync replicas of all partitions of the cluster.",
        placement.in_sync_count,
    )?;
    let shares: [NodeFamily; 3] = [
        ("chronik_node_replicas", "Replicas assigned to a node.", |share| share.replicas),
        ("chronik_node_leaders", "Partitions that a node leads.", |share| share.leaders),
        ("chronik_node_in_sync_replicas", "Replicas on a node that are in sync.", |share| share.in_sync),
    ];
    for (name, help, value) in shares {
        into.gauges(name, help, |sample| {
            placement
                .by_node
                .iter()
                .try_for_each(|(id, share)| sample(&[("node", &id.to_string())], value(share)))
        })?;
    }
    Ok(())
}
