//! Plans, confirms and applies a change of a link.

use std::time::Duration;

use chronik_admin::{LinkChange, LinkOutcome, alter_link};
use chronik_client::Deadline;
use serde::Serialize;

use crate::confirm::Confirmation;
use crate::error::{CliError, Exit};
use crate::output::{Table, note};
use crate::session::Session;

/// How long the broker may need in addition to `--timeout` and `--wait`, to contact the source and finish the change.
const BROKER_ALLOWANCE: Duration = Duration::from_secs(20);
/// The pause before a promotion is requested again.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct Document<'a> {
    changes: [Change<'a>; 1],
    is_applied: bool,
    warnings: &'a [String],
}

#[derive(Serialize)]
struct Change<'a> {
    name: &'a str,
    action: &'static str,
    topics: &'a [String],
}

pub(super) fn run(
    session: &mut Session,
    name: &str,
    change: &LinkChange,
    confirmation: Confirmation,
) -> Result<Exit, CliError> {
    let cluster = session.cluster_name()?;
    note(&format!("changes for {cluster}, selected by {}", session.target.source()));
    let is_deletion = matches!(change, LinkChange::Delete | LinkChange::Resume { truncates: true, .. });
    let deletes = if is_deletion { vec![name.to_owned()] } else { Vec::new() };
    // A plan takes a round trip to the source, which would lengthen the pause of a promotion.
    let mut plan = None;
    if !confirmation.is_given(session, &deletes) {
        let planned = send(session, name, change, true)?;
        show(session, name, change, &planned, None)?;
        if !confirmation.confirm(session, &cluster, &deletes)? {
            return finish(session, name, change, &planned, false);
        }
        plan = Some(planned);
    }
    let outcome = apply(session, name, change)?;
    show(session, name, change, &outcome, plan.as_ref())?;
    finish(session, name, change, &outcome, true)
}

/// Applies the change. Only a promotion is requested again after the loss of a broker, because repeating it is harmless.
fn apply(session: &mut Session, name: &str, change: &LinkChange) -> Result<LinkOutcome, CliError> {
    let LinkChange::Promote { topics, promotion, wait } = change else {
        return send(session, name, change, false);
    };
    let deadline = Deadline::after(*wait);
    let mut result = send(session, name, change, false);
    while let Err(error @ CliError::Unreachable { .. }) = &result
        && deadline.pause(RETRY_BACKOFF)
    {
        note(&format!("{error}. Trying again"));
        let wait = deadline.remaining().unwrap_or_default();
        let rest = LinkChange::Promote { topics: topics.clone(), promotion: *promotion, wait };
        result = send(session, name, &rest, false);
    }
    result
}

fn send(
    session: &mut Session,
    name: &str,
    change: &LinkChange,
    validate_only: bool,
) -> Result<LinkOutcome, CliError> {
    let client = session.connect()?;
    let wait = if let LinkChange::Promote { wait, .. } = change { *wait } else { Duration::ZERO };
    let deadline = Deadline::after(session.timeout().saturating_add(wait).saturating_add(BROKER_ALLOWANCE));
    alter_link(&client, name, change, validate_only, deadline).map_err(|error| session.failure(error))
}

/// Prints the topics and the warnings, except those that the plan has shown.
fn show(
    session: &mut Session,
    name: &str,
    change: &LinkChange,
    outcome: &LinkOutcome,
    plan: Option<&LinkOutcome>,
) -> Result<(), CliError> {
    if !session.is_json() && plan.is_none_or(|plan| plan.topics != outcome.topics) {
        let mut table = Table::new(&["ACTION", "LINK", "TOPIC"]);
        let mut add = |action: &str, topic: &str| table.row([action, name, topic].map(str::to_owned));
        let (of_link, of_topics) = match change {
            LinkChange::Create(_) | LinkChange::Alter(_) => (true, "mirror"),
            LinkChange::Promote { .. } | LinkChange::Resume { .. } => {
                (outcome.topics.is_empty(), change.action())
            }
            LinkChange::Delete => (true, "keep"),
        };
        if of_link {
            add(change.action(), "-");
        }
        for topic in &outcome.topics {
            add(of_topics, topic);
        }
        session.output.table(&table)?;
    }
    for warning in outcome.warnings.iter().filter(|it| plan.is_none_or(|plan| !plan.warnings.contains(it))) {
        session.output.remark(&format!("warning: {warning}"))?;
    }
    Ok(session.output.flush()?)
}

fn finish(
    session: &mut Session,
    name: &str,
    change: &LinkChange,
    outcome: &LinkOutcome,
    is_applied: bool,
) -> Result<Exit, CliError> {
    if session.is_json() {
        let changes = [Change { name, action: change.action(), topics: &outcome.topics }];
        session.output.json(&Document { changes, is_applied, warnings: &outcome.warnings })?;
    } else {
        session.output.line(if is_applied { "Done." } else { "Nothing was changed." })?;
    }
    Ok(Exit::Success)
}
