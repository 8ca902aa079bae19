//! `topic undelete`: lists deleted topics, and brings one back.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_admin::{
    AdminError, DeletedTopicSummary as Summary, Layout, OffsetSpec, counted, deleted_topics, iso_time,
    offsets_at, undelete_topic,
};
use chronik_client::{Client, Deadline};
use chronik_types::TimestampMs;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde::Serialize;

use crate::arguments::span;
use crate::error::{CliError, Exit};
use crate::output::{Table, clean, note};
use crate::session::Session;

/// The interval between polls for the partitions and groups.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Bring a deleted topic back from remote storage, with its records, configs and group offsets.
#[derive(Debug, Args)]
#[command(
    after_help = "A topic can be undeleted for remote.checkpoint.retention.ms. Exits with code 10, and lists the causes, if \
     it comes back incomplete or is not available in time.\n\nExamples:\n  chronik topic undelete --list\n  chronik topic \
     undelete refunds\n  chronik topic undelete refunds --as refunds-old"
)]
pub(crate) struct Arguments {
    /// Undelete the topic that had this name.
    #[arg(required_unless_present = "list", value_name = "TOPIC", value_parser = NonEmptyStringValueParser::new())]
    topic: Option<String>,
    /// List the topics that can be undeleted, the latest deletion first.
    #[arg(long, conflicts_with_all = ["new_name", "id", "dry_run"])]
    list: bool,
    /// Give the topic another name.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Choose among several deleted topics of the name. [default: the latest that had records]
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    id: Option<String>,
    /// Wait up to this long for the partitions and the groups' offsets.
    #[arg(long, value_parser = span, default_value = "10m", value_name = "TIME")]
    wait: Duration,
    /// Show what would come back without undeleting it.
    #[arg(long)]
    dry_run: bool,
    /// Accepted as for `topic delete`. An undeletion destroys nothing, and never prompts.
    #[arg(short = 'y', long = "yes", hide = true)]
    _yes: bool,
}

#[derive(Serialize)]
struct DeletedTopic<'a> {
    topic: &'a str,
    id: String,
    deleted_at_ms: i64,
    expires_at_ms: i64,
    partition_count: u32,
    record_count: i64,
    group_count: u32,
    is_complete: bool,
    missing: &'a [String],
    warnings: &'a [String],
}

impl<'a> DeletedTopic<'a> {
    fn of(summary: &'a Summary) -> Self {
        Self {
            topic: &summary.name,
            id: summary.topic_id.to_string(),
            deleted_at_ms: summary.deleted_at_ms,
            expires_at_ms: summary.expires_at_ms,
            partition_count: summary.partition_count,
            record_count: summary.record_count,
            group_count: summary.group_count,
            is_complete: summary.missing.is_empty(),
            missing: &summary.missing,
            warnings: &summary.warnings,
        }
    }
}

#[derive(Serialize)]
struct ListOutput<'a> {
    topics: Vec<DeletedTopic<'a>>,
}

#[derive(Serialize)]
struct UndeleteOutput<'a> {
    #[serde(flatten)]
    deleted: DeletedTopic<'a>,
    undeleted_as: &'a str,
    is_applied: bool,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let old_name = arguments.topic.as_deref().unwrap_or_default();
    let found = session.execute(|client, deadline| deleted_topics(client, None, old_name, deadline))?;
    if arguments.list {
        return print_list(session, &found);
    }
    let chosen = choose(&found, arguments.id.as_deref());
    let rejected = |reason| AdminError::Rejected { operation: format!("cannot undelete {old_name}"), reason };
    let mut summary = chosen.map_err(|reason| CliError::Rejected(rejected(reason)))?.clone();
    if arguments.id.is_none() && 1 < found.len() {
        note(&format!(
            "{old_name} was deleted {} times; --list shows them, and --id chooses another",
            found.len()
        ));
    }
    let name = arguments.new_name.as_deref().unwrap_or(old_name);
    session.announce_change()?;
    session
        .execute(|client, deadline| undelete_topic(client, &summary, name, arguments.dry_run, deadline))?;
    for warning in &summary.warnings {
        note(&format!("warning: {warning}"));
    }
    if !arguments.dry_run {
        wait(session, &mut summary, name, Deadline::after(arguments.wait));
    }
    if session.is_json() {
        let deleted = DeletedTopic::of(&summary);
        session.output.json(&UndeleteOutput {
            deleted,
            undeleted_as: name,
            is_applied: !arguments.dry_run,
        })?;
    } else {
        session.output.line(&format!(
            "{name} {} undeleted as of {}, with {}, {} and the offsets of {}{}",
            if arguments.dry_run { "would be" } else { "was" },
            time(summary.deleted_at_ms),
            counted(summary.partition_count, "partition"),
            counted(summary.record_count, "record"),
            counted(summary.group_count, "group"),
            if summary.missing.is_empty() { "." } else { ", but is not complete:" },
        ))?;
        summary.missing.iter().try_for_each(|cause| session.output.line(&format!("x {}", clean(cause))))?;
    }
    Ok(Exit::from_health(summary.missing.is_empty()))
}

fn time(at_ms: i64) -> String {
    iso_time(TimestampMs(at_ms)).unwrap_or_default()
}

/// Chooses a deleted topic. An empty one has typically been created automatically after the deletion that matters.
fn choose<'a>(found: &'a [Summary], id: Option<&str>) -> Result<&'a Summary, String> {
    let chosen = match id {
        Some(id) => found.iter().find(|it| it.topic_id.to_string() == id),
        None => found.iter().find(|it| 0 < it.record_count || !it.missing.is_empty()).or(found.first()),
    };
    let chosen = chosen.ok_or_else(|| {
        format!(
            "no topic with this name{} and a backup was deleted within remote.checkpoint.retention.ms; see 'chronik topic \
             undelete --list'",
            if id.is_some() { ", this id" } else { "" }
        )
    })?;
    chosen.undeleted_as.as_ref().map_or(Ok(chosen), |name| {
        Err(format!(
            "it is undeleted already, and exists as {name}; for another deletion, see --list and --id"
        ))
    })
}

/// Waits until the topic is usable, and otherwise adds the cause to the summary. It continues after errors.
fn wait(session: &mut Session, summary: &mut Summary, name: &str, until: Deadline) {
    loop {
        let cause = match session.execute(|client, deadline| unfinished_work(client, summary, name, deadline))
        {
            Ok(None) => return,
            Ok(Some(cause)) => cause,
            Err(error) => error.to_string(),
        };
        if !until.pause(POLL_INTERVAL) {
            return summary
                .missing
                .push(format!("{cause}; the cluster continues, and 'chronik status' shows its errors"));
        }
    }
}

/// Returns what the cluster has yet to do, and updates what is missing.
fn unfinished_work(
    client: &Client,
    summary: &mut Summary,
    name: &str,
    deadline: Deadline,
) -> Result<Option<String>, AdminError> {
    let all = deleted_topics(client, None, &summary.name, deadline)?;
    if let Some(current) = all.into_iter().find(|it| it.topic_id == summary.topic_id) {
        summary.missing = current.missing;
        if 0 < current.group_count {
            return Ok(Some(format!(
                "the offsets of {} are not stored yet",
                counted(current.group_count, "group")
            )));
        }
    }
    let layout = Layout::fetch(client, [name], deadline)?;
    // A new leader returns no end offset until the ISR has its records.
    let available = offsets_at(client, &layout, layout.ids(), OffsetSpec::End, deadline)?;
    // The leader of a tiered partition has not read the bucket yet, and must for this lookup.
    let first = OffsetSpec::Time(TimestampMs(0));
    let readable = offsets_at(client, &layout, available.into_keys(), first, deadline)?;
    let count = (summary.partition_count as usize).saturating_sub(readable.len());
    let known_count = summary.missing.len();
    let is_checked = add_losses(client, &layout, summary, deadline)?;
    // A partition with a loss waits for the operator.
    if summary.missing.len() - known_count < count {
        return Ok(Some(format!("the records of {} are not available yet", counted(count, "partition"))));
    }
    Ok((!is_checked).then(|| "the leaders have not checked all objects in the bucket yet".to_owned()))
}

/// Adds the records that the bucket has lost to what is missing. Returns whether the leaders have finished their checks.
fn add_losses(
    client: &Client,
    layout: &Layout,
    summary: &mut Summary,
    deadline: Deadline,
) -> Result<bool, AdminError> {
    let leaders: BTreeSet<i32> = layout.partitions().filter_map(|(_, partition)| partition.leader).collect();
    let mut checked_count = 0_u32;
    for leader in leaders {
        let all = deleted_topics(client, Some(leader), &summary.name, deadline)?;
        // Once the deleted topic has expired, only `chronik status` shows the losses.
        let Some(own) = all.into_iter().find(|it| it.topic_id == summary.topic_id) else { return Ok(true) };
        checked_count = checked_count.saturating_add(own.checked_count);
        summary.missing.extend(own.losses);
    }
    Ok(summary.partition_count <= checked_count)
}

fn print_list(session: &mut Session, found: &[Summary]) -> Result<Exit, CliError> {
    let topics: Vec<_> = found.iter().filter(|it| it.undeleted_as.is_none()).map(DeletedTopic::of).collect();
    if session.is_json() {
        session.output.json(&ListOutput { topics })?;
    } else if topics.is_empty() {
        session.output.remark("no topic can be undeleted")?;
    } else {
        let mut table = Table::new(&[
            "TOPIC",
            "ID",
            "DELETED",
            "EXPIRES",
            ">PARTITIONS",
            ">RECORDS",
            ">GROUPS",
            "COMPLETE",
        ]);
        for it in topics {
            table.row([
                it.topic.to_owned(),
                it.id,
                time(it.deleted_at_ms),
                time(it.expires_at_ms),
                it.partition_count.to_string(),
                it.record_count.to_string(),
                it.group_count.to_string(),
                if it.is_complete { "yes" } else { "no" }.to_owned(),
            ]);
        }
        session.output.table(&table)?;
    }
    Ok(Exit::Success)
}
