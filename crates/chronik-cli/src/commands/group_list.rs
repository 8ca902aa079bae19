//! `group list`: lists groups with their lag.

use std::cmp::Reverse;

use chronik_admin::{
    Boundaries, GROUP_TYPES, Group, GroupSummary, Layout, OffsetSpec, OutOfRange, RecordCounts, counted,
    fetch_selected_groups, offsets_at,
};
use clap::builder::PossibleValuesParser;
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::group_describe::lag;
use crate::error::{CliError, Exit};
use crate::output::{Table, dash};
use crate::session::Session;

/// List consumer, share and streams groups with their state and lag.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chronik group list --sort lag\n  chronik group list --type share,streams\n  chronik group list --format json"
)]
pub(crate) struct Arguments {
    /// Show only groups whose id contains this text.
    #[arg(value_name = "TEXT")]
    find: Option<String>,
    /// Show only groups of these types: classic, consumer, share, streams.
    #[arg(long = "type", value_name = "TYPE,…", value_delimiter = ',', value_parser = PossibleValuesParser::new(GROUP_TYPES),
          hide_possible_values = true)]
    types: Vec<String>,
    /// Sort by name, or by lag in descending order.
    #[arg(long, value_enum, default_value = "name", value_name = "name|lag", hide_possible_values = true)]
    sort: Sort,
    /// Refresh every 2 s.
    #[arg(short, long)]
    watch: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sort {
    Name,
    Lag,
}

#[derive(Serialize)]
struct GroupListOutput<'a> {
    groups: &'a [GroupSummary],
    missing: &'a [String],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let is_selected = |group: &Group| {
        arguments.find.as_ref().is_none_or(|text| group.id.contains(text.as_str()))
            && (arguments.types.is_empty() || arguments.types.contains(&group.kind))
    };
    session.show(arguments.watch, |session| {
        let (mut groups, missing) = session.execute(|client, deadline| {
            let layout = Layout::fetch_all(client, deadline)?;
            // `Group::out_of_range` needs this order.
            let starts = offsets_at(client, &layout, layout.ids(), OffsetSpec::Start, deadline)?;
            let listed = fetch_selected_groups(client, is_selected, deadline);
            let ends = offsets_at(client, &layout, layout.ids(), OffsetSpec::End, deadline)?;
            let boundaries = Boundaries::of_lag(&listed.groups, &layout, &starts, &ends);
            let counts = RecordCounts::default().update(client, &layout, boundaries, deadline);
            let groups = listed.groups.iter().map(|group| group.summary(&layout, &starts, &ends, &counts));
            Ok((groups.collect::<Vec<_>>(), listed.missing))
        })?;
        if arguments.sort == Sort::Lag {
            groups.sort_by_key(|group| Reverse(group.lag));
        }
        print(session, &groups, &missing)?;
        let operation = if groups.is_empty() { "cannot list the groups" } else { "cannot list all groups" };
        super::listing::finish(session, operation, &missing, arguments.watch)
    })
}

fn print(session: &mut Session, groups: &[GroupSummary], missing: &[String]) -> Result<(), CliError> {
    if session.is_json() {
        session.output.json(&GroupListOutput { groups, missing })?;
        return Ok(());
    }
    let mut headers = vec!["GROUP", "STATE", ">MEMBERS", ">LAG", "TOPICS", "TYPE"];
    let has_notes = groups.iter().any(|group| group.out_of_range.is_some());
    headers.extend(has_notes.then_some("NOTE"));
    let mut table = Table::new(&headers);
    for group in groups {
        let cells = [
            group.group.clone(),
            group.state.clone(),
            dash(group.members_error.is_none().then_some(group.member_count)),
            lag(group.lag, group.is_lag_bound),
            if group.topics.is_empty() { "-".to_owned() } else { group.topics.join(", ") },
            group.kind.clone(),
        ];
        let note = dash(group.out_of_range.as_ref().map(OutOfRange::label));
        table.row(cells.into_iter().chain(has_notes.then_some(note)));
    }
    if !table.is_empty() {
        session.output.table(&table)?;
    } else if missing.is_empty() {
        session
            .output
            .remark("no groups found; a group is created when a consumer joins it or commits an offset")?;
    }
    let mut unknown = groups.iter().filter_map(|group| group.offsets_error.as_ref());
    if let Some(why) = unknown.next() {
        let groups = counted(unknown.count() + 1, "share group");
        session.output.remark(&format!("cannot describe the start offsets of {groups}: {why}"))?;
    }
    Ok(())
}
