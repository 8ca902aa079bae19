//! `kafka-metadata-quorum describe`: prints the state of the controller quorum.

use chronik_protocol::messages::describe_quorum_response::{Node, PartitionData, ReplicaState};
use chronik_protocol::messages::{DescribeQuorumRequest, describe_quorum_request};

use super::connect::{self, Cluster};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::print::{join, row};
use super::{Call, cluster};
use crate::clock::now;

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, "status replication human-readable"])?;
    match flags.words().as_slice() {
        ["describe"] => {}
        [other, ..] => return Err(ToolError::Unsupported(format!("the command {other}"))),
        [] => return fail("expected a command: describe --status or describe --replication"),
    }
    let action = flags.action(&["status", "replication"])?;
    let cluster = Cluster::connect(call, &flags)?;
    let topic = describe_quorum_request::TopicData {
        topic_name: "__cluster_metadata".to_owned(),
        partitions: vec![describe_quorum_request::PartitionData { partition_index: 0 }],
    };
    let mut response =
        cluster.client.any(&DescribeQuorumRequest { topics: vec![topic] }, cluster.deadline())?;
    check(response.error_code, response.error_message.as_deref())?;
    let Some(quorum) = response.topics.pop().and_then(|mut topic| topic.partitions.pop()) else {
        return fail("the broker's response describes no quorum");
    };
    check(quorum.error_code, quorum.error_message.as_deref())?;
    let Some(leader) = quorum.current_voters.iter().find(|voter| voter.replica_id == quorum.leader_id) else {
        return fail("the quorum has no leader; run 'chronik status' for details");
    };
    if action == "status" {
        let cluster_id = cluster::describe(&cluster, false)?.cluster_id;
        print_status(call, &cluster_id, &quorum, leader, &response.nodes);
    } else {
        print_replication(call, &quorum, leader, flags.has("human-readable"));
    }
    Ok(())
}

fn print_status(
    call: &mut Call,
    cluster_id: &str,
    quorum: &PartitionData,
    leader: &ReplicaState,
    nodes: &[Node],
) {
    let slowest = quorum.current_voters.iter().min_by_key(|voter| voter.log_end_offset).unwrap_or(leader);
    let lag_ms = if slowest.replica_id == leader.replica_id {
        0
    } else if leader.last_caught_up_timestamp < 0 || slowest.last_caught_up_timestamp < 0 {
        -1
    } else {
        leader.last_caught_up_timestamp - slowest.last_caught_up_timestamp
    };
    let list =
        |replicas: &[ReplicaState]| format!("[{}]", join(replicas.iter().map(|it| replica(it, nodes)), ", "));
    for (name, value) in [
        ("ClusterId:", cluster_id.to_owned()),
        ("LeaderId:", quorum.leader_id.to_string()),
        ("LeaderEpoch:", quorum.leader_epoch.to_string()),
        ("HighWatermark:", quorum.high_watermark.to_string()),
        ("MaxFollowerLag:", leader.log_end_offset.saturating_sub(slowest.log_end_offset).to_string()),
        ("MaxFollowerLagTimeMs:", lag_ms.to_string()),
        ("CurrentVoters:", list(&quorum.current_voters)),
        ("CurrentObservers:", list(&quorum.observers)),
    ] {
        call.out.line(&format!("{name:<24}{value}"));
    }
}

fn replica(state: &ReplicaState, nodes: &[Node]) -> String {
    let mut fields = vec![format!("\"id\": {}", state.replica_id)];
    if state.replica_directory_id.0 != 0 {
        fields.push(format!("\"directoryId\": \"{}\"", state.replica_directory_id));
    }
    let listeners =
        nodes.iter().filter(|node| node.node_id == state.replica_id).flat_map(|node| &node.listeners);
    let endpoints = join(listeners.map(|it| format!("\"{}://{}:{}\"", it.name, it.host, it.port)), ", ");
    if !endpoints.is_empty() {
        fields.push(format!("\"endpoints\": [{endpoints}]"));
    }
    format!("{{{}}}", fields.join(", "))
}

fn print_replication(
    call: &mut Call,
    quorum: &PartitionData,
    leader: &ReplicaState,
    is_human_readable: bool,
) {
    let time = |ms: i64| {
        if is_human_readable && ms >= 0 {
            format!("{} ms ago", now().0.saturating_sub(ms))
        } else {
            ms.to_string()
        }
    };
    let followers = quorum.current_voters.iter().filter(|voter| voter.replica_id != leader.replica_id);
    let replicas = [(leader, "Leader")]
        .into_iter()
        .chain(followers.map(|it| (it, "Follower")))
        .chain(quorum.observers.iter().map(|it| (it, "Observer")));
    let header = "NodeId DirectoryId LogEndOffset Lag LastFetchTimestamp LastCaughtUpTimestamp Status ";
    let mut rows = vec![header.split(' ').map(str::to_owned).collect()];
    rows.extend(replicas.map(|(it, status)| {
        let lag = leader.log_end_offset.saturating_sub(it.log_end_offset);
        let (fetched, caught_up) = (time(it.last_fetch_timestamp), time(it.last_caught_up_timestamp));
        row(&[
            &it.replica_id,
            &it.replica_directory_id,
            &it.log_end_offset,
            &lag,
            &fetched,
            &caught_up,
            &status,
            &"",
        ])
    }));
    call.out.table(&[0; 7], "\t", &rows);
}
