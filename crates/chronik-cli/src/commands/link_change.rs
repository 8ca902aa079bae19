//! Plans, confirms and applies a change of a link.

use std::time::Duration;

use chronik_admin::{
    AdminError, LinkChange, LinkOptions, LinkOutcome, Promotion, alter_link, describe_link,
    source_deny_notice,
};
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
    let cluster = session.announce_plan()?;
    let is_deletion = matches!(change, LinkChange::Delete | LinkChange::Resume { truncates: true, .. });
    let deletes = if is_deletion { vec![name.to_owned()] } else { Vec::new() };
    // A plan takes a round trip to the source, which would lengthen the pause of a promotion.
    let mut plan = None;
    if !confirmation.is_given(session, &deletes) {
        let mut planned = match send(session, name, change, true) {
            Err(CliError::Rejected(error)) if confirmation.dry_run && session.is_json() => {
                let refused = refused_plan(session, name, change, &error);
                finish(session, name, change, &refused, false)?;
                return Err(CliError::Rejected(error));
            }
            planned => planned?,
        };
        if matches!(change, LinkChange::Resume { truncates: true, .. }) {
            planned.warnings.extend(planned.topics.iter().map(|topic| {
                format!(
                    "--truncate deletes the records of {topic} that differ from the source's, or all if the source has \
                     recreated it. Their number is unknown until the logs are compared, and this may be their only copy"
                )
            }));
        }
        show(session, name, change, &planned, None)?;
        if !confirmation.confirm(session, &cluster, &deletes)? {
            return finish(session, name, change, &planned, false);
        }
        plan = Some(planned);
    }
    let outcome = apply(session, name, change)?;
    show(session, name, change, &outcome, plan.as_ref())?;
    if matches!(change, LinkChange::Promote { promotion: Promotion::DenyingWrites, .. })
        && !outcome.topics.is_empty()
    {
        note(&source_deny_notice(&session.connect()?, name, &outcome.topics, session.deadline()));
    }
    finish(session, name, change, &outcome, true)
}

/// Returns the plan of a dry run that the cluster has refused with `error`, as far as it is known.
fn refused_plan(session: &mut Session, name: &str, change: &LinkChange, error: &AdminError) -> LinkOutcome {
    let preview = |options: &LinkOptions| LinkOptions { is_preview: true, ..options.clone() };
    let with_error = |topics: Vec<String>| LinkOutcome { topics, warnings: vec![error.to_string()] };
    let planned = match change {
        LinkChange::Create(options) => send(session, name, &LinkChange::Create(preview(options)), true),
        LinkChange::Alter(options) => send(session, name, &LinkChange::Alter(preview(options)), true),
        LinkChange::Promote { topics, .. } if topics.is_empty() => session
            .execute(|client, deadline| describe_link(client, name, false, deadline))
            .map(|link| with_error(link.topics.into_iter().map(|topic| topic.name).collect())),
        LinkChange::Promote { topics, .. } | LinkChange::Resume { topics, .. } => {
            Ok(with_error(topics.clone()))
        }
        LinkChange::Delete => Ok(with_error(Vec::new())),
    };
    planned.unwrap_or_else(|_| with_error(Vec::new()))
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
    if plan.is_none()
        && outcome.topics.is_empty()
        && matches!(change, LinkChange::Promote { .. } | LinkChange::Resume { .. })
    {
        session.output.remark(&format!("link {name} has no topic to {}", change.action()))?;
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
