//! `group delete-offsets` and `group copy`: delete and copy a consumer group's committed offsets.

use std::collections::BTreeMap;

use chronik_admin::{
    AdminError, CommittedOffset, active_members_error, committed_offsets, copy_offsets, delete_offsets,
    describe_group, with_separators,
};
use chronik_types::TopicPartition;
use clap::{ArgGroup, Args};
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use crate::completion::{groups, topics};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash};
use crate::session::Session;

type Commits = BTreeMap<TopicPartition, CommittedOffset>;

/// Delete a consumer group's committed offsets for topics that it no longer consumes.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("name").required(true).args(["group", "group_flag"])),
    mut_arg("topics", |topics| topics.required(true)),
    after_help = "Examples:\n  chronik group delete-offsets billing --topic refunds --dry-run\n  \
    chronik group delete-offsets billing --topic orders:0,1 --yes"
)]
pub(crate) struct DeleteArguments {
    /// Delete offsets of this group.
    #[arg(value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    group: Option<String>,
    /// Name the group, as in kafka-consumer-groups.sh.
    #[arg(long = "group", hide = true, value_name = "GROUP")]
    group_flag: Option<String>,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Copy a consumer group's committed offsets to another group.
#[derive(Debug, Args)]
#[command(
    after_help = "The target must have no active members. It is created if necessary, and keeps its offsets for \
    other partitions.\n\nExamples:\n  chronik group copy billing billing-v2 --dry-run\n  \
    chronik group copy billing billing-v2 --topic orders --yes"
)]
pub(crate) struct CopyArguments {
    /// Copy from this group.
    #[arg(value_name = "SOURCE", add = ArgValueCompleter::new(groups))]
    source: String,
    /// Copy to this group.
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(groups))]
    target: String,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Debug, Args)]
struct Scope {
    /// Select this topic, or the partitions after the colon.
    #[arg(short, long = "topic", value_name = "TOPIC[:N,…]", value_parser = parse_topic, add = ArgValueCompleter::new(topics))]
    topics: Vec<(String, Vec<i32>)>,
    /// Select only these partitions of each topic.
    #[arg(short, long, alias = "partition", value_name = "N,…", value_delimiter = ',', requires = "topics")]
    partitions: Vec<i32>,
}

#[derive(Serialize)]
struct Change<'a> {
    topic: &'a str,
    partition: i32,
    committed: Option<i64>,
    becomes: Option<i64>,
}

fn parse_topic(text: &str) -> Result<(String, Vec<i32>), String> {
    let Some((topic, partitions)) = text.split_once(':') else { return Ok((text.to_owned(), Vec::new())) };
    let partitions: Result<_, _> = partitions.split(',').map(|index| index.trim().parse()).collect();
    Ok((topic.to_owned(), partitions.map_err(|_| "expected a topic, or partitions such as orders:0,1")?))
}

impl Scope {
    /// Returns the group's selected offsets. Fails if a named topic has none.
    fn commits(&self, session: &mut Session, group: &str) -> Result<Commits, CliError> {
        let mut commits = session.execute(|client, deadline| committed_offsets(client, group, deadline))?;
        let is_selected = |id: &TopicPartition, (topic, partitions): &(String, Vec<i32>)| {
            let has_partition = |list: &[i32]| list.is_empty() || list.contains(&id.partition.0);
            *id.topic == **topic && has_partition(partitions) && has_partition(&self.partitions)
        };
        commits
            .retain(|id, _| self.topics.is_empty() || self.topics.iter().any(|topic| is_selected(id, topic)));
        let missing = self.topics.iter().find(|topic| !commits.keys().any(|id| is_selected(id, topic)));
        if commits.is_empty() || missing.is_some() {
            let scope = missing
                .map(|topic| format!(" in the selected partitions of {}", topic.0))
                .unwrap_or_default();
            return Err(CliError::Rejected(AdminError::Invalid(format!(
                "group {group} has no committed offsets{scope}; run 'chronik group list' to see all groups and topics"
            ))));
        }
        Ok(commits)
    }
}

pub(crate) fn delete(session: &mut Session, arguments: &DeleteArguments) -> Result<Exit, CliError> {
    let group = arguments.group.as_deref().or(arguments.group_flag.as_deref()).unwrap_or_default();
    let commits = arguments.scope.commits(session, group)?;
    let ids: Vec<TopicPartition> = commits.keys().cloned().collect();
    let plan = Plan { deletes: vec![group.to_owned()], ..plan(&ids, &commits, &Commits::new()) };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| delete_offsets(client, group, &ids, deadline))
    })
}

pub(crate) fn copy(session: &mut Session, arguments: &CopyArguments) -> Result<Exit, CliError> {
    let target = &arguments.target;
    if arguments.source == *target {
        return Err(CliError::Usage("the source and the target are the same group".to_owned()));
    }
    let commits = arguments.scope.commits(session, &arguments.source)?;
    let current = session.execute(|client, deadline| match describe_group(client, target, deadline) {
        Ok(group) => {
            active_members_error(&group).map_or_else(|| committed_offsets(client, target, deadline), Err)
        }
        // The first commit creates the group.
        Err(AdminError::Invalid(_)) => Ok(Commits::new()),
        Err(error) => Err(error),
    })?;
    let ids: Vec<TopicPartition> = commits.keys().cloned().collect();
    arguments.confirmation.confirm_and_apply(session, &plan(&ids, &current, &commits), |session| {
        session.execute(|client, deadline| copy_offsets(client, target, &commits, deadline))
    })
}

fn plan<'a>(ids: &'a [TopicPartition], before: &Commits, after: &Commits) -> Plan<Change<'a>> {
    let mut table = Table::new(&["TOPIC", ">PARTITION", ">COMMITTED", ">NEW"]);
    let mut changes = Vec::new();
    for id in ids {
        let [committed, becomes] = [before, after].map(|commits| commits.get(id).map(|it| it.offset));
        let shown = |offset: Option<i64>| dash(offset.map(|offset| with_separators(offset.unsigned_abs())));
        table.row([id.topic.to_string(), id.partition.0.to_string(), shown(committed), shown(becomes)]);
        changes.push(Change { topic: &id.topic, partition: id.partition.0, committed, becomes });
    }
    Plan { changes, table, deletes: Vec::new() }
}
