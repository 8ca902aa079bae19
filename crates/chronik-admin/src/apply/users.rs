//! Plans changes to SCRAM credentials. No API returns a password's hash, so a password is compared by authenticating.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Client, ClientError, Connection, Deadline};
use chronik_protocol::messages::SaslHandshakeRequest;
use chronik_security::{ITERATIONS_MIN, ScramMechanism};

use super::requests::CredentialChange;
use super::{ApplyPlan, Declared, DeclaredUser, PlannedChange, Request};
use crate::access::{UserCredential, list_users};
use crate::error::AdminError;

/// How the declared password compares with the stored one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Password {
    Same,
    Different,
    /// The listener offers none of the user's mechanisms.
    Unknown,
}

pub(super) fn plan(
    plan: &mut ApplyPlan,
    client: &Client,
    declared: &Declared,
    timeout: Duration,
) -> Result<(), AdminError> {
    let existing = list_users(client, Deadline::after(timeout))?;
    let existing: BTreeMap<String, Vec<UserCredential>> =
        existing.into_iter().map(|it| (it.user, it.credentials)).collect();
    let offered = offered_mechanisms(client, Deadline::after(timeout))?;
    // A request changes one credential per user. Those that can be compared go last, so that the next run detects an
    // interrupted change.
    let mut rounds = ScramMechanism::ALL.map(|mechanism| (mechanism, Vec::new()));
    rounds.sort_by_key(|(mechanism, _)| offered.contains(mechanism));
    let mut deletions = Vec::new();
    for (name, user) in &declared.users {
        let (line, user) = (user.line, &user.value);
        let current = existing.get(name).map_or_default(Vec::as_slice);
        let comparable = current
            .iter()
            .map(|it| it.mechanism)
            .filter(|it| offered.contains(it) && user.mechanisms.contains(it));
        let password = compare(client, name, user, comparable, timeout)?;
        for (mechanism, steps) in &mut rounds {
            let mechanism = *mechanism;
            let step = |action: &'static str, detail: &str, change: CredentialChange| {
                let detail = format!("{}: {detail}", mechanism.name());
                (PlannedChange::new(line, action, "user", name, detail), (name.clone(), change))
            };
            let old = current.iter().find(|it| it.mechanism == mechanism).map(|it| it.iterations);
            if !user.mechanisms.contains(&mechanism) {
                deletions.extend(old.map(|_| step("update", "removed", CredentialChange::Delete(mechanism))));
                continue;
            }
            let iterations = user.iterations.or(old).unwrap_or(ITERATIONS_MIN);
            let (action, detail) = match (old, password) {
                (None, _) => ("create", "new password"),
                (_, Password::Different) => ("update", "changed password"),
                (Some(old), _) if old != iterations => ("update", "changed iteration count"),
                (_, Password::Unknown) => ("set", "password not compared"),
                (_, Password::Same) => continue,
            };
            let credential = UserCredential { mechanism, iterations };
            steps.push(step(action, detail, CredentialChange::Set(credential, user.password.clone())));
        }
    }
    for (_, steps) in rounds {
        plan.add(steps, Request::Credentials);
    }
    plan.add(deletions, Request::Credentials);
    if plan.changes().any(|change| change.action == "set") {
        plan.notes.push(format!(
            "each run sets the passwords again, because {} does not offer their SCRAM mechanisms; to compare them, \
             connect to a listener that does",
            client.entry()
        ));
    }
    Ok(())
}

fn offered_mechanisms(client: &Client, deadline: Deadline) -> Result<Vec<ScramMechanism>, ClientError> {
    let security = client.security().clone().without_sasl();
    let mut offered = Vec::new();
    for mechanism in ScramMechanism::ALL {
        let request = SaslHandshakeRequest { mechanism: mechanism.name().to_owned() };
        match Connection::open(client.entry(), &security, deadline)?.ask(&request, deadline) {
            Ok(response) if response.error_code == 0 => offered.push(mechanism),
            Ok(_) | Err(ClientError::Unsupported { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(offered)
}

fn compare(
    client: &Client,
    name: &str,
    user: &DeclaredUser,
    mechanisms: impl Iterator<Item = ScramMechanism>,
    timeout: Duration,
) -> Result<Password, ClientError> {
    let mut result = Password::Unknown;
    for mechanism in mechanisms {
        let security = client.security().clone().with_scram(mechanism, name, user.password.clone());
        match Connection::open(client.entry(), &security, Deadline::after(timeout)) {
            Ok(_) => result = Password::Same,
            Err(ClientError::NotLetIn { .. }) => return Ok(Password::Different),
            Err(error) => return Err(error),
        }
    }
    Ok(result)
}
