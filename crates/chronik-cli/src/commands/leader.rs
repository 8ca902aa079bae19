//! `leader elect`: runs preferred and unclean leader elections.

use std::collections::BTreeSet;

use chronik_admin::{
    AdminError, ElectionType, Layout, Ranking, elect_leaders, name_nodes, offline_nodes, validate_elections,
};
use chronik_types::TopicPartition;
use clap::{ArgGroup, Args, Subcommand};
use clap_complete::engine::ArgValueCompleter;
use serde::{Deserialize, Serialize};

use super::position::Selection;
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan, finish_dry_run};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, ids, warn};
use crate::session::Session;
use crate::text_file;

/// Elect partition leaders.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(alias = "election")]
    Elect(Arguments),
}

/// Move leadership to the preferred replicas, or give offline partitions an out-of-sync leader.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("scope").required(true).args(["topics", "topic", "all", "file"])),
    after_help = "The preferred replica is the first one, unless another has a better standing or is preferred by \
    leader.racks. An unclean election applies only to partitions without a leader. It loses the records that the new \
    leader does not have.\n\nExamples:\n  chronik leader elect --all --yes\n  \
    chronik leader elect orders -p 0 --unclean --dry-run"
)]
pub(crate) struct Arguments {
    /// Elect the leaders of these topics.
    #[arg(value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Name a topic, as in kafka-leader-election.sh.
    #[arg(long, hide = true)]
    topic: Vec<String>,
    /// Elect only the leaders of these partitions.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',', conflicts_with_all = ["all", "file"])]
    partitions: Vec<i32>,
    /// Elect the leaders of all partitions.
    #[arg(long, alias = "all-topic-partitions")]
    all: bool,
    /// Read the partitions from a JSON file in the format of kafka-leader-election.sh.
    #[arg(long, alias = "path-to-json-file", value_name = "FILE")]
    file: Option<String>,
    /// Run an unclean election instead of a preferred one.
    #[arg(long)]
    unclean: bool,
    /// Run a preferred election, which is the default.
    #[arg(long, hide = true, conflicts_with = "unclean")]
    preferred: bool,
    /// Choose the election, as in kafka-leader-election.sh.
    #[arg(long, alias = "type", hide = true, value_parser = ["preferred", "unclean"], ignore_case = true, conflicts_with_all = ["unclean", "preferred"])]
    election_type: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Deserialize)]
struct PartitionFile {
    partitions: Vec<FileEntry>,
}

#[derive(Deserialize)]
struct FileEntry {
    topic: String,
    partition: i32,
}

#[derive(Serialize)]
struct Change<'a> {
    topic: &'a str,
    partition: i32,
    leader: Option<i32>,
    replicas: &'a [i32],
    in_sync: &'a [i32],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let is_unclean = arguments.unclean
        || arguments.election_type.as_ref().is_some_and(|it| it.eq_ignore_ascii_case("unclean"));
    let (layout, selected) = select(session, arguments)?;
    // An unclean election needs no ranking, and must not fail for lack of one.
    let ranking = if is_unclean {
        Ranking::default()
    } else {
        session.execute(|client, deadline| Ranking::fetch(client, &layout, deadline))?
    };
    let offline = if is_unclean {
        session.execute(|client, deadline| Ok(offline_nodes(client, &layout, deadline)))?
    } else {
        BTreeSet::new()
    };
    let mut bypassed = BTreeSet::new();
    let mut table = Table::new(&["TOPIC", ">PARTITION", ">LEADER", "REPLICAS", "IN SYNC", ""]);
    let (mut changes, mut elections, mut topics) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (id, partition) in selected.iter().filter_map(|id| Some((id, layout.partition(id)?))) {
        let (leader, replicas, in_sync) = (partition.leader, &*partition.replicas, &*partition.in_sync);
        let effect = match ranking.preferred_successor(&id.topic, partition) {
            Some(_) if is_unclean && leader.is_none() => {
                bypassed.extend(
                    replicas.iter().filter(|it| offline.contains(it) || partition.offline.contains(it)),
                );
                "records may be lost".to_owned()
            }
            Some(_) if is_unclean => continue,
            Some(preferred) if in_sync.contains(&preferred) => format!("moves to node {preferred}"),
            Some(preferred) => format!("node {preferred} is not in sync"),
            None => continue,
        };
        table.row([
            id.topic.to_string(),
            partition.index.to_string(),
            dash(leader),
            ids(replicas),
            ids(in_sync),
            effect,
        ]);
        changes.push(Change { topic: &id.topic, partition: partition.index, leader, replicas, in_sync });
        elections.push(id.clone());
        topics.insert(id.topic.to_string());
    }
    if elections.is_empty() {
        let leader = if is_unclean { "a leader" } else { "its preferred leader" };
        session.output.remark(&format!("no election is needed: each partition has {leader}"))?;
        return Confirmation::nothing_to_do(session);
    }
    warn((!bypassed.is_empty()).then(|| {
        format!(
            "this loses the records that only the offline replicas on {} have; their number is unknown. If those disks \
             are intact, bring the replicas back instead. If they return later, the records are set aside",
            name_nodes(bypassed)
        )
    }));
    let (election, deletes) = if is_unclean {
        (ElectionType::Unclean, topics.into_iter().collect())
    } else {
        (ElectionType::Preferred, Vec::new())
    };
    arguments.confirmation.confirm_and_apply(session, &Plan { changes, table, deletes }, |session| {
        session.execute(|client, deadline| elect_leaders(client, election, &elections, deadline))
    })?;
    finish_dry_run(session, arguments.confirmation.dry_run, |client, deadline| {
        validate_elections(client, election, &layout, &ranking, &elections, deadline)
    })
}

fn select(session: &mut Session, arguments: &Arguments) -> Result<(Layout, Vec<TopicPartition>), CliError> {
    let listed = arguments.file.as_deref().map(read_partitions).transpose()?;
    let topics = [&*arguments.topics, &arguments.topic].concat();
    session.execute(|client, deadline| {
        let Some(listed) = listed else {
            let layout = if arguments.all {
                Layout::fetch_all(client, deadline)
            } else {
                Layout::fetch(client, &topics, deadline)
            }?;
            let ids =
                Selection { topics: &topics, partitions: &arguments.partitions, group: None }.ids(&layout)?;
            return Ok((layout, ids));
        };
        let names: BTreeSet<&str> = listed.iter().map(|id| &*id.topic).collect();
        let layout = Layout::fetch(client, names, deadline)?;
        match listed.iter().find(|id| layout.partition(id).is_none()) {
            Some(id) => Err(AdminError::Invalid(format!("partition {id} does not exist"))),
            None => Ok((layout, listed.into_iter().collect())),
        }
    })
}

fn read_partitions(path: &str) -> Result<BTreeSet<TopicPartition>, CliError> {
    let text =
        text_file::read(path.as_ref()).map_err(|source| CliError::File { path: path.to_owned(), source })?;
    let file: PartitionFile = serde_json::from_str(&text).map_err(|error| {
        let example = r#"{"partitions": [{"topic": "orders", "partition": 0}]}"#;
        CliError::Usage(format!("cannot read {path}: {error}; expected {example}"))
    })?;
    Ok(file.partitions.into_iter().map(|it| TopicPartition::new(it.topic.as_str(), it.partition)).collect())
}
