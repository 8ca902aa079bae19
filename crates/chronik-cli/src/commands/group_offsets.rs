//! `group delete-offsets` and `group copy`: delete and copy a group's committed offsets, or a share group's start
//! offsets.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::{
    AdminError, CommittedOffset, GroupChange, Removal, committed_offsets, copy_offsets, delete_offsets,
    delete_share_offsets, describe_group, reset_share_offsets, share_start_offsets, with_separators,
};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use clap::{ArgGroup, Args};
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::group_describe::offset_header;
use super::group_reset::{MemberOption, find_target};
use crate::completion::{groups, topics};
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;

type Commits = BTreeMap<TopicPartition, CommittedOffset>;

/// Delete a group's offsets for topics that it no longer consumes.
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("name").required(true).args(["group", "group_flag"])),
    mut_arg("topics", |topics| topics.required(true)),
    after_help = "No member may consume these topics. A share group must have no members, and its offsets are deleted for \
    whole topics.\n\nExamples:\n  \
    chronik group delete-offsets billing --topic refunds --dry-run\n  \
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
    members: MemberOption,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Copy a group's offsets to another group.
#[derive(Debug, Args)]
#[command(
    after_help = "The target must have no members, unless you remove them. It is created if necessary, and keeps its offsets for \
    other partitions. Committed offsets become the start offsets of a share group, and vice versa. Acknowledgements \
    are not copied.\n\nExamples:\n  chronik group copy billing billing-v2 --dry-run\n  \
    chronik group copy billing billing-v2 --topic orders --yes"
)]
pub(crate) struct CopyArguments {
    /// Copy from this group.
    #[arg(value_name = "SOURCE", add = ArgValueCompleter::new(groups))]
    source: String,
    /// Copy to this group.
    #[arg(value_name = "TARGET", add = ArgValueCompleter::new(groups))]
    target: String,
    /// Create the target as a share group, which is the default if the source is one.
    #[arg(long)]
    share: bool,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    members: MemberOption,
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

/// Returns all offsets of a share group. A partition that has state but no start offset has the offset -1.
fn start_offsets(client: &Client, group: &str, deadline: Deadline) -> Result<Commits, AdminError> {
    let offsets = share_start_offsets(client, group, deadline)?.into_iter().map(|(id, offset)| {
        (
            id,
            CommittedOffset { offset: offset.unwrap_or(-1), leader_epoch: -1, metadata: Some(String::new()) },
        )
    });
    Ok(offsets.collect())
}

/// Returns all offsets of a group, and whether they are the start offsets of a share group.
fn offsets(session: &mut Session, group: &str) -> Result<(Commits, bool), CliError> {
    session.execute(|client, deadline| {
        let commits = committed_offsets(client, group, deadline)?;
        // A share group has no committed offsets.
        if commits.is_empty() {
            let offsets = start_offsets(client, group, deadline)?;
            let is_share = !offsets.is_empty();
            return Ok((offsets, is_share));
        }
        Ok((commits, false))
    })
}

impl Scope {
    /// Returns the selected offsets of a group. Fails if a named topic has none.
    fn select(&self, group: &str, mut commits: Commits) -> Result<Commits, CliError> {
        let is_selected = |id: &TopicPartition, (topic, partitions): &(String, Vec<i32>)| {
            let has_partition = |list: &[i32]| list.is_empty() || list.contains(&id.partition.0);
            *id.topic == **topic && has_partition(partitions) && has_partition(&self.partitions)
        };
        commits
            .retain(|id, _| self.topics.is_empty() || self.topics.iter().any(|topic| is_selected(id, topic)));
        let missing = self.topics.iter().find(|topic| !commits.keys().any(|id| is_selected(id, topic)));
        if commits.is_empty() || missing.is_some() {
            let scope = missing.map_or_default(|topic| format!(" in the selected partitions of {}", topic.0));
            return Err(CliError::Rejected(AdminError::Invalid(format!(
                "group {group} has no committed offsets{scope}; run 'chronik group list' to see all groups and topics"
            ))));
        }
        for (topic, listed) in &self.topics {
            let named =
                listed.iter().chain(&self.partitions).map(|index| TopicPartition::new(&**topic, *index));
            for id in named.filter(|id| !commits.contains_key(id)).collect::<BTreeSet<_>>() {
                note(&format!(
                    "{id} is skipped: {group} has no offset in it, or -p and --topic list different partitions"
                ));
            }
        }
        Ok(commits)
    }
}

pub(crate) fn delete(session: &mut Session, arguments: &DeleteArguments) -> Result<Exit, CliError> {
    let group = arguments.group.as_deref().or(arguments.group_flag.as_deref()).unwrap_or_default();
    let (all, is_share) = offsets(session, group)?;
    let commits = arguments.scope.select(group, all.clone())?;
    let ids: Vec<TopicPartition> = commits.keys().cloned().collect();
    let topics: BTreeSet<&str> = ids.iter().map(|id| &*id.topic).collect();
    if is_share && all.keys().any(|id| topics.contains(&*id.topic) && !commits.contains_key(id)) {
        return Err(CliError::Usage(format!(
            "cannot delete the offsets of single partitions: {group} is a share group; select whole topics"
        )));
    }
    let removal = session.execute(|client, deadline| {
        let (described, names) =
            (describe_group(client, group, deadline)?, topics.iter().copied().collect::<Vec<_>>());
        let change = GroupChange::DeleteOffsets(&names);
        Removal::plan(client, &described, change, arguments.members.remove_members, deadline)
    })?;
    if let Some(text) = removal.note() {
        note(&text);
    }
    let plan = Plan { deletes: vec![group.to_owned()], ..plan(&ids, &commits, &Commits::new(), is_share) };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| {
            removal.apply(client, deadline)?;
            if is_share {
                delete_share_offsets(client, group, &topics, deadline)
            } else {
                delete_offsets(client, group, &ids, deadline)
            }
        })
    })
}

pub(crate) fn copy(session: &mut Session, arguments: &CopyArguments) -> Result<Exit, CliError> {
    let target = &arguments.target;
    if arguments.source == *target {
        return Err(CliError::Usage("the source and the target are the same group".to_owned()));
    }
    let (mut all, is_share_source) = offsets(session, &arguments.source)?;
    all.retain(|_, it| it.offset >= 0);
    let commits = arguments.scope.select(&arguments.source, all)?;
    let found = find_target(session, target, arguments.share, &arguments.members)?;
    let topics: BTreeSet<&str> = commits.keys().map(|id| &*id.topic).collect();
    session.execute(|client, deadline| found.check_topics(client, topics, deadline))?;
    if let Some(text) = found.removal.note() {
        note(&text);
    }
    let is_share = found.is_share || (is_share_source && found.group.is_none());
    let current = if found.group.is_some() { offsets(session, target)?.0 } else { Commits::new() };
    let ids: Vec<TopicPartition> = commits.keys().cloned().collect();
    arguments.confirmation.confirm_and_apply(session, &plan(&ids, &current, &commits, is_share), |session| {
        session.execute(|client, deadline| {
            found.removal.apply(client, deadline)?;
            if is_share {
                let offsets = commits.iter().map(|(id, it)| (id.clone(), it.offset)).collect();
                reset_share_offsets(client, target, &offsets, deadline)
            } else {
                copy_offsets(client, target, &commits, deadline)
            }
        })
    })
}

fn plan<'a>(
    ids: &'a [TopicPartition],
    before: &Commits,
    after: &Commits,
    is_share: bool,
) -> Plan<Change<'a>> {
    let mut table = Table::new(&["TOPIC", ">PARTITION", offset_header(is_share), ">NEW"]);
    let mut changes = Vec::new();
    for id in ids {
        let [committed, becomes] =
            [before, after].map(|commits| commits.get(id).map(|it| it.offset).filter(|offset| *offset >= 0));
        let shown = |offset: Option<i64>| dash(offset.map(|offset| with_separators(offset.unsigned_abs())));
        table.row([id.topic.to_string(), id.partition.0.to_string(), shown(committed), shown(becomes)]);
        changes.push(Change { topic: &id.topic, partition: id.partition.0, committed, becomes });
    }
    Plan { changes, table, deletes: Vec::new() }
}
