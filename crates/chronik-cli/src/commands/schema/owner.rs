//! `schema status`, `schema adopt` and `schema release`: who writes to the topic of the cluster's registry.

use chronik_admin::schemas::{Registry, RegistryError, RegistryStatus};
use chronik_admin::{AdminError, GroupList, counted, list_groups};
use chronik_client::Deadline;
use clap::Args;
use serde_json::json;

use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::Table;
use crate::session::Session;

/// The protocol type of the group in which external registries elect their writer.
const REGISTRY_PROTOCOL: &str = "sr";
const MANAGED: &str = "managed";

/// Make the cluster's registry the only writer of a topic that another registry has written.
#[derive(Debug, Args)]
#[command(
    after_help = "Stop the other registry first: it cannot write afterwards. The command refuses while a group of \
    protocol type 'sr' has members.\n\nExamples:\n  chronik schema adopt --yes"
)]
pub(crate) struct Adopt {
    /// Adopt the topic although another registry seems to be running.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Calls the cluster's own registry, even if the client properties still name the external one.
fn call(
    session: &mut Session,
    operation: &str,
    call: fn(&Registry, Deadline) -> Result<RegistryStatus, RegistryError>,
) -> Result<RegistryStatus, CliError> {
    session.execute(|client, deadline| {
        call(&Registry::of_cluster(client), deadline).map_err(|error| {
            if error != RegistryError::Missing {
                return error.during(operation);
            }
            AdminError::Invalid(format!(
                "{operation}: {error}; start the nodes with CHRONIK_SCHEMA_REGISTRY_PORT=8081"
            ))
        })
    })
}

/// Reads the status of the cluster's own registry, and warns if the command line names another.
fn read_status(session: &mut Session, operation: &str) -> Result<RegistryStatus, CliError> {
    if session.target.registry.as_ref().is_some_and(|it| it.origin == "--schema-registry") {
        session
            .output
            .remark("warning: --schema-registry is ignored; this command uses the cluster's own registry")?;
    }
    call(session, operation, Registry::status)
}

pub(super) fn status(session: &mut Session) -> Result<Exit, CliError> {
    let status = read_status(session, "cannot read the status of the schema registry")?;
    if session.is_json() {
        session.output.json(&status)?;
    } else {
        let owner = match &*status.owner {
            "missing" => "the first change creates it",
            MANAGED => "this registry writes to it",
            "mirror" => "a link copies it",
            _ => "it belongs to another registry; see 'chronik schema adopt'",
        };
        let count = |count: u64, noun| counted(usize::try_from(count).unwrap_or(usize::MAX), noun);
        let (subjects, schemas) = (count(status.subjects, "subject"), count(status.schemas, "schema"));
        let access = if status.writable { "writable" } else { "read-only" };
        session.output.line(&format!("{subjects}, {schemas}, {access}"))?;
        session.output.line(&format!("topic {}: {owner}", status.topic))?;
        status.problems.iter().try_for_each(|problem| session.output.line(&format!("! {problem}")))?;
    }
    Ok(Exit::from_health(status.problems.is_empty()))
}

fn plan(status: &RegistryStatus, owner: &str) -> Plan<serde_json::Value> {
    let mut table = Table::new(&["TOPIC", "OWNER", ">SUBJECTS", ">SCHEMAS"]);
    let change = format!("{} -> {owner}", status.owner);
    table.row([status.topic.clone(), change, status.subjects.to_string(), status.schemas.to_string()]);
    Plan {
        changes: vec![json!({ "topic": status.topic, "from": status.owner, "to": owner })],
        table,
        deletes: Vec::new(),
    }
}

/// Describes why another registry may still be running.
fn rival(groups: &GroupList) -> Option<String> {
    let is_idle = |state: &str| matches!(state, "Empty" | "Dead");
    let group = groups.groups.iter().find(|it| it.protocol_type == REGISTRY_PROTOCOL && !is_idle(&it.state));
    match (group, groups.missing.first()) {
        (Some(group), _) => {
            Some(format!("another registry is running, since group {} has members; stop it", group.id))
        }
        (None, Some(cause)) => Some(format!("another registry may be running ({cause}); try again")),
        (None, None) => None,
    }
}

pub(super) fn adopt(session: &mut Session, arguments: &Adopt) -> Result<Exit, CliError> {
    let status = read_status(session, "cannot adopt the registry's topic")?;
    let operation = format!("cannot adopt topic {}", status.topic);
    if status.owner == MANAGED {
        session.output.remark(&format!("this registry already writes to topic {}", status.topic))?;
        return Confirmation::nothing_to_do(session);
    }
    // A dry run must not show a plan that the registry is certain to refuse.
    let obstacle = match &*status.owner {
        "missing" => {
            Some("it does not exist; correct schema.registry.topic, or let the first change create it")
        }
        "mirror" => Some("it is a mirror; promote it with 'chronik link promote' first"),
        _ => status.adoption_obstacle.as_deref(),
    };
    if let Some(reason) = obstacle.map(ToOwned::to_owned) {
        return Err(CliError::Rejected(AdminError::Rejected { operation, reason }));
    }
    call(session, &operation, Registry::authorized_status)?;
    status.problems.iter().try_for_each(|problem| session.output.remark(&format!("warning: {problem}")))?;
    let check = |session: &mut Session| {
        session.execute(|client, deadline| {
            match rival(&list_groups(client, deadline)).filter(|_| !arguments.force) {
                Some(cause) => Err(AdminError::Invalid(format!("{operation}: {cause}, or add --force"))),
                None => Ok(()),
            }
        })
    };
    check(session)?;
    arguments.confirmation.confirm_and_apply(session, &plan(&status, MANAGED), |session| {
        // The other registry may have restarted during the prompt.
        check(session)?;
        call(session, &operation, Registry::adopt).map(drop)
    })
}

pub(super) fn release(session: &mut Session, confirmation: Confirmation) -> Result<Exit, CliError> {
    let status = read_status(session, "cannot release the registry's topic")?;
    if status.owner != MANAGED {
        session.output.remark(&format!("this registry does not own topic {}", status.topic))?;
        return Confirmation::nothing_to_do(session);
    }
    let operation = format!("cannot release topic {}", status.topic);
    call(session, &operation, Registry::authorized_status)?;
    confirmation.confirm_and_apply(session, &plan(&status, "external"), |session| {
        call(session, &operation, Registry::release).map(drop)
    })
}

#[cfg(test)]
mod tests {
    use chronik_admin::Group;

    use super::*;

    #[test]
    fn adoption_is_refused_while_a_registry_group_has_members_or_groups_are_unknown() {
        let list = |protocol_type: &str, state: &str| {
            let group =
                Group { protocol_type: protocol_type.into(), state: state.into(), ..Group::default() };
            GroupList { groups: vec![group], missing: Vec::new() }
        };
        assert!(rival(&list("sr", "Stable")).is_some() && rival(&list("sr", "PreparingRebalance")).is_some());
        assert_eq!([rival(&list("sr", "Empty")), rival(&list("consumer", "Stable"))], [None, None]);
        assert!(rival(&GroupList { groups: Vec::new(), missing: vec!["node 2".into()] }).is_some());
    }
}
