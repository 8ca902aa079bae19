//! `remote flush`: has the cluster upload all its records and write a checkpoint.

use std::time::Duration;

use chronik_admin::{AdminError, Layout, Resource, alter_configs, describe_configs};
use chronik_client::{Client, Deadline};
use chronik_remote::flush::{FlushRequest, FlushResult, REPORT_WAIT_MS, REQUEST_CONFIG, RESULT_CONFIG};
use clap::Args;
use serde::Serialize;

use crate::arguments::span;
use crate::error::{CliError, Exit};
use crate::output::clean;
use crate::session::Session;

/// The interval between polls for the result.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const OPERATION: &str = "cannot flush remote storage";

/// Upload all records now, and write a checkpoint that restores them exactly.
#[derive(Debug, Args)]
#[command(
    after_help = "Stop the clients first. Exits with code 10, and lists the causes, if the checkpoint is not complete. Topics \
     with remote.backup.enable=false are ignored. Requires ALTER on the cluster.\n\nExamples:\n  chronik remote flush\n  \
     chronik remote flush --wait 10m --format json"
)]
pub(crate) struct Arguments {
    /// Wait up to this long for uploads and open transactions.
    #[arg(long, value_parser = span, default_value = "1m", value_name = "TIME")]
    wait: Duration,
}

#[derive(Serialize)]
struct FlushOutput<'a> {
    is_complete: bool,
    generation: Option<u64>,
    checkpoint: Option<String>,
    missing: &'a [String],
}

pub(crate) fn run(session: &mut Session, arguments: &Arguments) -> Result<Exit, CliError> {
    let id = getrandom::u64().map_err(|error| CliError::Rejected(rejected(&error.to_string())))?;
    let request = FlushRequest { id, wait_ms: u64::try_from(arguments.wait.as_millis()).unwrap_or(u64::MAX) };
    session.execute(check_support)?;
    session.execute(|client, deadline| set(client, REQUEST_CONFIG, Some(request.to_string()), deadline))?;
    let limit = arguments
        .wait
        .saturating_add(Duration::from_millis(REPORT_WAIT_MS))
        .saturating_add(session.timeout());
    let result = wait(session, request, Deadline::after(limit))?;
    // A result that stays has no effect.
    drop(session.execute(|client, deadline| set(client, RESULT_CONFIG, None, deadline)));
    let (is_complete, checkpoint) = (result.causes.is_empty(), result.checkpoint.map(|id| id.to_string()));
    if session.is_json() {
        let generation = result.checkpoint.map(|id| id.generation);
        session.output.json(&FlushOutput { is_complete, generation, checkpoint, missing: &result.causes })?;
    } else {
        session.output.line(&match checkpoint {
            Some(key) if is_complete => {
                format!("All records are uploaded. The checkpoint {key} is complete.")
            }
            Some(key) => format!("The checkpoint {key} is not complete:"),
            None => "The flush has failed:".to_owned(),
        })?;
        result.causes.iter().try_for_each(|cause| session.output.line(&format!("x {}", clean(cause))))?;
    }
    Ok(Exit::from_health(is_complete))
}

fn rejected(reason: &str) -> AdminError {
    AdminError::Rejected { operation: OPERATION.to_owned(), reason: reason.to_owned() }
}

fn set(client: &Client, name: &str, value: Option<String>, deadline: Deadline) -> Result<(), AdminError> {
    alter_configs(client, &Resource::AllNodes, &[(name.to_owned(), value)], false, deadline).map_err(
        |error| {
            if let AdminError::Rejected { reason, .. } = &error { rejected(reason) } else { error }
        },
    )
}

/// The values of the request and of the result, if a resource has them.
fn read(client: &Client, resource: Resource, deadline: Deadline) -> Result<[Option<String>; 2], AdminError> {
    let names = [REQUEST_CONFIG, RESULT_CONFIG];
    let described = describe_configs(client, &[resource], Some(&names), deadline)?.pop();
    let configs = described.transpose().map_err(|reason| rejected(&reason))?.unwrap_or_default();
    Ok(names.map(|name| configs.iter().find(|config| config.name == name)?.value.clone()))
}

/// Fails unless every node has a bucket. Other nodes would store the request as a plug-in's config.
fn check_support(client: &Client, deadline: Deadline) -> Result<(), AdminError> {
    for node in Layout::fetch(client, [""; 0], deadline)?.nodes {
        if let [None, _] = read(client, Resource::Node(node.id), deadline)? {
            return Err(rejected(&format!(
                "node {} is not a Chronik node with remote.storage.url (CHRONIK_REMOTE_STORAGE_URL)",
                node.id
            )));
        }
    }
    Ok(())
}

/// Polls for the result. It continues while the cluster is unreachable.
fn wait(session: &mut Session, request: FlushRequest, until: Deadline) -> Result<FlushResult, CliError> {
    let mut has_seen_request = false;
    while until.pause(POLL_INTERVAL) {
        let [current, result] =
            match session.execute(|client, deadline| read(client, Resource::AllNodes, deadline)) {
                Err(CliError::Unreachable { .. }) => continue,
                values => values?,
            };
        if let Some(result) = result.as_deref().and_then(FlushResult::parse).filter(|it| it.id == request.id)
        {
            return Ok(result);
        }
        match current.as_deref().and_then(FlushRequest::parse) {
            Some(current) if current == request => has_seen_request = true,
            Some(_) if has_seen_request => {
                return Err(CliError::Rejected(rejected("another flush has replaced this one")));
            }
            Some(_) | None => {}
        }
    }
    let reason =
        "the controller has not written a checkpoint in time; 'chronik status' shows the bucket's errors"
            .to_owned();
    Err(CliError::Unreachable {
        origin: None,
        source: AdminError::Unavailable { operation: OPERATION.to_owned(), reason },
    })
}
