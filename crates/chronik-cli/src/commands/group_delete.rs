//! `group delete`: deletes groups.

use chronik_admin::{GroupChange, GroupDetail, Removal, Topology, delete_group, shell_quote};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::group_describe::{self, describe_selected, lag};
use super::group_reset::MemberOption;
use super::name_patterns::NamePattern;
use crate::completion::groups;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{Table, dash, note};
use crate::session::Session;

/// Delete empty groups and their offsets.
#[derive(Debug, Args)]
#[command(
    after_help = "Deleting a share group also deletes its acknowledgements. The internal topics of a streams group are \
    kept.\n\nExamples:\n  chronik group delete billing --dry-run\n  chronik group delete --regex 'bill.*' --dry-run\n  \
    chronik group delete billing --remove-members --yes"
)]
pub(crate) struct Arguments {
    /// Delete these groups.
    #[arg(required_unless_present = "patterns", value_name = "GROUP", add = ArgValueCompleter::new(groups))]
    groups: Vec<String>,
    /// Delete the groups whose whole id matches this regular expression.
    #[arg(long = "regex", value_name = "REGEX", value_parser = NamePattern::parse)]
    patterns: Vec<NamePattern>,
    #[command(flatten)]
    members: MemberOption,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let groups = describe_selected(session, &arguments.groups, &arguments.patterns)?;
    let mut removals = Vec::new();
    for group in &groups {
        removals.push(session.execute(|client, deadline| {
            Removal::plan(client, group, GroupChange::Delete, arguments.members.remove_members, deadline)
        })?);
    }
    for text in removals.iter().filter_map(Removal::note) {
        note(&text);
    }
    let internal = groups.iter().flat_map(|group| &group.topology).flat_map(Topology::internal_topics);
    let internal: Vec<String> = internal.map(|name| shell_quote(name)).collect();
    if !internal.is_empty() {
        note(&format!(
            "the internal topics are kept; to delete them, run: chronik topic delete {}",
            internal.join(" ")
        ));
    }
    let table = match groups.as_slice() {
        [group] if arguments.patterns.is_empty() => group_describe::table(group, group.partitions.iter()),
        several => table(several),
    };
    let deletes = groups.iter().map(|group| group.group.clone()).collect();
    let plan = Plan { changes: groups, table, deletes };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        for (index, (name, removal)) in plan.deletes.iter().zip(&removals).enumerate() {
            let result = session.execute(|client, deadline| {
                removal.apply(client, deadline)?;
                delete_group(client, name, deadline)
            });
            if result.is_err() && index > 0 {
                note(&format!("deleted only {}", plan.deletes[..index].join(", ")));
            }
            result?;
        }
        Ok(())
    })
}

fn table(groups: &[GroupDetail]) -> Table {
    let mut table = Table::new(&["GROUP", "STATE", ">MEMBERS", ">LAG", "TOPICS", "TYPE"]);
    for group in groups {
        let mut topics: Vec<&str> = group.partitions.iter().map(|partition| &*partition.topic).collect();
        topics.dedup();
        table.row([
            group.group.clone(),
            group.state.clone(),
            group.members.len().to_string(),
            lag(group.lag, group.is_lag_bound),
            dash((!topics.is_empty()).then(|| topics.join(", "))),
            group.kind.clone(),
        ]);
    }
    table
}
