//! `node describe`: shows a node's replicas and whether it can be stopped safely.

use std::cmp::Reverse;
use std::sync::Arc;

use chronik_admin::{AdminError, Finding, LogDirUsage, NodeState, NodeSummary, Overview, Snapshot};
use chronik_types::TopicPartition;
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::completion::nodes;
use crate::error::{CliError, Exit};
use crate::output::{Table, bytes, dash};
use crate::session::Session;

/// Show a node's disk usage, its replicas by topic, and whether it is safe to stop.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  chronik node describe 1\n  chronik node describe 1 --format json")]
pub(crate) struct Arguments {
    /// Describe the node with this id.
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    node: i32,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

#[derive(Serialize)]
struct NodeOutput<'a> {
    #[serde(flatten)]
    node: &'a NodeSummary,
    rack: Option<&'a str>,
    may_stop: bool,
    /// The problems that stopping the node would cause.
    findings: &'a [Finding],
    topics: &'a [TopicUsage<'a>],
}

/// The node's replicas of one topic.
#[derive(Serialize)]
struct TopicUsage<'a> {
    topic: &'a str,
    leader_count: usize,
    replica_count: usize,
    in_sync_count: usize,
    size_bytes: Option<u64>,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    session.show(arguments.watch, |session| show(session, arguments.node))
}

fn show(session: &mut Session, id: i32) -> Result<Exit, CliError> {
    let snapshot = session.execute(Snapshot::take)?;
    let without = Overview::without_node(&snapshot, id);
    let Some(node) = without.nodes.iter().find(|node| node.node == id) else {
        let text = format!("node {id} does not exist; run 'chronik node list' to see all nodes");
        return Err(CliError::Rejected(AdminError::Invalid(text)));
    };
    let rack = snapshot.layout.nodes.iter().find(|node| node.id == id).and_then(|node| node.rack.as_deref());
    let topics = &topic_usage(&snapshot, id);
    if session.is_json() {
        session.output.json(&NodeOutput {
            node,
            rack,
            may_stop: without.is_well,
            findings: &without.findings,
            topics,
        })?;
        return Ok(Exit::Success);
    }
    let address = node.address.as_ref().map_or_default(|address| format!(" at {address}"));
    let rack = rack.map_or_default(|rack| format!(" in rack {rack}"));
    let disk = node.log_bytes.zip(node.disk_free_bytes);
    let disk = disk
        .map(|(logs, free)| format!(" Its logs use {}; {} of disk space is free.", bytes(logs), bytes(free)));
    session.output.line(&format!(
        "Node {id}{address}{rack} is {}.{}",
        node.state.label(),
        disk.unwrap_or_default()
    ))?;
    if node.state != NodeState::Offline {
        session.output.line(&without.verdict)?;
        session.output.findings(&without.findings, false)?;
    }
    if 1 < node.log_dirs.len() {
        let mut table = Table::new(&["LOG DIRECTORY", "STATE", ">REPLICAS", ">INCOMING", ">SIZE", ">FREE"]);
        for dir in &node.log_dirs {
            let states = [
                (dir.is_removed, "removed"),
                (dir.is_offline, "offline"),
                (dir.disk_free_bytes == Some(0), "full"),
                (dir.is_cordoned, "cordoned"),
            ];
            let state =
                states.iter().find(|(holds, _)| *holds).map_or("online", |(_, state)| state).to_owned();
            let known = |text: String| dash((!dir.is_offline).then_some(text));
            let [replicas, incoming] =
                [dir.replica_count, dir.incoming_count].map(|count| known(count.to_string()));
            table.row([
                dir.path.clone(),
                state,
                replicas,
                incoming,
                known(bytes(dir.log_bytes)),
                dash(dir.disk_free_bytes.map(bytes)),
            ]);
        }
        session.output.table(&table)?;
        for remedy in node.log_dirs.iter().filter_map(LogDirUsage::remedy) {
            session.output.line(&format!("To bring back the replicas of a removed directory, {remedy}."))?;
        }
    }
    let mut table = Table::new(&["TOPIC", ">LEADERS", ">REPLICAS", ">IN SYNC", ">SIZE"]);
    for usage in topics {
        let [leads, replicas, in_sync] =
            [usage.leader_count, usage.replica_count, usage.in_sync_count].map(|count| count.to_string());
        table.row([usage.topic.to_owned(), leads, replicas, in_sync, dash(usage.size_bytes.map(bytes))]);
    }
    if !table.is_empty() {
        session.output.table(&table)?;
    }
    Ok(Exit::Success)
}

fn topic_usage(snapshot: &Snapshot, node: i32) -> Vec<TopicUsage<'_>> {
    let disks = snapshot.disks.get(&node).and_then(|disks| disks.as_ref().ok());
    let topic_usage = snapshot.layout.topics.iter().map(|(name, topic)| {
        let hosted = || topic.partitions.iter().filter(|partition| partition.replicas.contains(&node));
        let ids = hosted().map(|partition| TopicPartition::new(Arc::clone(name), partition.index));
        TopicUsage {
            topic: name,
            leader_count: hosted().filter(|partition| partition.leader == Some(node)).count(),
            replica_count: hosted().count(),
            in_sync_count: hosted().filter(|partition| partition.in_sync.contains(&node)).count(),
            size_bytes: disks.map(|disks| {
                ids.filter_map(|id| disks.partitions.get(&id).copied()).fold(0, u64::saturating_add)
            }),
        }
    });
    let mut topic_usage: Vec<_> = topic_usage.filter(|usage| usage.replica_count > 0).collect();
    topic_usage.sort_by_key(|usage| Reverse(usage.size_bytes));
    topic_usage
}
