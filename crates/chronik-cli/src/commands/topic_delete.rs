//! `topic delete`: deletes topics.

use std::collections::BTreeSet;

use chronik_admin::{
    Layout, Snapshot, check_topic_deletion, delete_topics, managed_topics, name_nodes, offline_nodes,
};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;

use super::name_patterns::NamePattern;
use super::topic_list;
use crate::completion::topics;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::{note, warn};
use crate::session::Session;

/// Delete topics and their records, after showing their size and consumer groups.
#[derive(Debug, Args)]
#[command(
    after_help = "A regular expression never selects internal topics or the schema registry's topic, and selects a \
    name that starts with _ only if it starts with _ itself.\n\nExamples:\n  chronik topic delete refunds --dry-run\n  \
    chronik topic delete --regex 'ref.*' --dry-run\n  chronik topic delete refunds --yes"
)]
pub(crate) struct Arguments {
    /// Delete these topics.
    #[arg(required_unless_present = "patterns", value_name = "TOPIC", add = ArgValueCompleter::new(topics))]
    topics: Vec<String>,
    /// Delete the topics whose whole name matches this regular expression.
    #[arg(long = "regex", value_name = "REGEX", value_parser = NamePattern::parse)]
    patterns: Vec<NamePattern>,
    /// Skip topics that do not exist, and expressions without a match, instead of failing.
    #[arg(long)]
    if_exists: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let mut snapshot = session.execute(Snapshot::take_uncounted)?;
    let unlisted: Vec<_> =
        arguments.topics.iter().filter(|name| !snapshot.layout.topics.contains_key(name.as_str())).collect();
    if !unlisted.is_empty() {
        // A list omits the topics that the user may not describe. Only a request by name logs the denial.
        session.execute(|client, deadline| Layout::fetch(client, unlisted.iter().copied(), deadline)).ok();
    }
    let mut names = existing(&snapshot.layout, &arguments.topics, arguments.if_exists)?;
    let mut selected: BTreeSet<String> = names.iter().cloned().collect();
    for pattern in &arguments.patterns {
        let mut matches = matching(&snapshot.layout, pattern);
        for name in
            session.execute(|client, deadline| managed_topics(client, &snapshot, &matches, deadline))?
        {
            note(&format!("{name} is kept, because the schema registry manages it"));
            matches.retain(|other| *other != name);
        }
        if matches.is_empty() {
            if !arguments.if_exists {
                return Err(pattern.no_match("topic"));
            }
            note(&format!("no topic matches '{}'; skipping it", pattern.text));
        }
        names.extend(matches.into_iter().filter(|name| selected.insert(name.clone())));
    }
    if names.is_empty() {
        return Confirmation::nothing_to_do(session);
    }
    session.execute(|client, deadline| check_topic_deletion(client, &snapshot, &names, deadline))?;
    let topics = topic_list::summarize(session, &mut snapshot, |name| selected.contains(name))?;
    super::table::note_kept_rows(session, &names, "drop")?;
    let set_aside = snapshot.set_aside.iter().filter(|file| selected.contains(&file.topic));
    super::set_aside::warn_about(set_aside, "are deleted with their topic");
    let uncounted = topics.iter().filter(|topic| topic.record_count.is_none());
    warn(uncounted.map(|it| format!("cannot count the records of {}; all of them are deleted", it.topic)));
    warn(snapshot.groups.missing.first().map(|reason| format!("more groups may be affected: {reason}")));
    let offline =
        session.execute(|client, deadline| Ok(offline_nodes(client, &snapshot.layout, deadline)))?;
    warn((!offline.is_empty()).then(|| {
        format!(
            "the plan cannot show the replicas and set-aside records of these topics on the offline {}; they are deleted \
             too, and may have records that no other node has",
            name_nodes(offline)
        )
    }));
    let plan = Plan { table: topic_list::table(&topics), changes: topics, deletes: names };
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| delete_topics(client, &plan.deletes, deadline))
    })
}

/// Returns the topics that a pattern selects. By convention, a name such as `_schemas` belongs to a service.
fn matching(layout: &Layout, pattern: &NamePattern) -> Vec<String> {
    let wants_hidden = pattern.text.trim_start_matches('^').starts_with('_');
    let (mut names, mut kept) = (Vec::new(), Vec::new());
    for (name, topic) in layout.topics.iter().filter(|(name, _)| pattern.matches(name)) {
        if topic.is_internal || (name.starts_with('_') && !wants_hidden) {
            kept.push(&**name);
        } else {
            names.push(name.to_string());
        }
    }
    if !kept.is_empty() {
        note(&format!("internal topics are kept unless you name them: {}", kept.join(", ")));
    }
    names
}

/// Returns the named topics that exist, without duplicates. A missing topic is an error unless `if_exists` is set.
pub(super) fn existing(layout: &Layout, names: &[String], if_exists: bool) -> Result<Vec<String>, CliError> {
    let mut found = Vec::new();
    for name in names {
        if !layout.topics.contains_key(name.as_str()) {
            if !if_exists {
                return Err(CliError::no_topic(name));
            }
            note(&format!("topic {name} does not exist; skipping it"));
        } else if !found.contains(name) {
            found.push(name.clone());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use chronik_admin::Topic;

    use super::*;

    #[test]
    fn pattern_selects_no_internal_topic() {
        let mut layout = Layout::default();
        for (name, is_internal) in [("__consumer_offsets", true), ("_schemas", false), ("orders", false)] {
            layout.topics.insert(name.into(), Topic { is_internal, partitions: Vec::new() });
        }
        let selected = |text| matching(&layout, &NamePattern::parse(text).unwrap());
        assert_eq!([selected(".*"), selected("_.*")], [["orders"], ["_schemas"]]);
    }
}
