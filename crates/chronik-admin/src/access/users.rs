//! Lists SCRAM users, and sets and deletes their credentials. Passwords never leave the process: the broker receives
//! the salted password.

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use chronik_protocol::messages::{AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest};
use chronik_security::{ScramMechanism, Secret};
use chronik_types::ErrorCode;
use serde::{Serialize, Serializer};

use super::{check_cluster_response, is_same_name};
use crate::changes::send_to_controller;
use crate::error::{AdminError, to_error};

const SALT_BYTES: usize = 32;
/// The code of no SCRAM mechanism.
const UNKNOWN_MECHANISM: i8 = 0;

/// A user with SCRAM credentials.
#[derive(Clone, Debug, Serialize)]
pub struct ScramUser {
    /// The user name.
    pub user: String,
    /// One credential per mechanism.
    pub credentials: Vec<UserCredential>,
}

/// The public part of a SCRAM credential.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct UserCredential {
    /// The mechanism.
    #[serde(serialize_with = "mechanism_name")]
    pub mechanism: ScramMechanism,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields by reference")]
fn mechanism_name<S: Serializer>(mechanism: &ScramMechanism, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(mechanism.name())
}

/// Parses `SCRAM-SHA-256` or `SCRAM-SHA-512`, in any case and with or without the prefix `SCRAM-`.
pub fn parse_mechanism(text: &str) -> Result<ScramMechanism, String> {
    let is_named = |name: &str| is_same_name(name, text) || is_same_name(name, &format!("scram{text}"));
    let found = ScramMechanism::ALL.into_iter().find(|mechanism| is_named(mechanism.name()));
    found.ok_or_else(|| "expected SCRAM-SHA-256 or SCRAM-SHA-512".to_owned())
}

/// Returns the users with SCRAM credentials, sorted by name. Users in a node's configuration are not included.
pub fn list_users(client: &Client, deadline: Deadline) -> Result<Vec<ScramUser>, AdminError> {
    // An empty list selects all users. So does null, but Kafka then never responds to an unauthorized client.
    let response = client.any(&DescribeUserScramCredentialsRequest { users: Some(Vec::new()) }, deadline)?;
    let message = response.error_message.as_deref();
    check_cluster_response("cannot list users", "DESCRIBE", response.error_code, message)?;
    let mut users = Vec::new();
    for result in response.results {
        let operation = format!("cannot describe user {}", result.user);
        check_cluster_response(operation, "DESCRIBE", result.error_code, result.error_message.as_deref())?;
        let credentials = result.credential_infos.iter().filter_map(|info| {
            let mechanism = ScramMechanism::from_code(info.mechanism)?;
            Some(UserCredential { mechanism, iterations: u32::try_from(info.iterations).ok()? })
        });
        let mut credentials: Vec<_> = credentials.collect();
        credentials.sort_by_key(|credential| credential.mechanism);
        users.push(ScramUser { user: result.user, credentials });
    }
    users.sort_by(|left, right| left.user.cmp(&right.user));
    Ok(users)
}

/// Creates or replaces one credential. A request can change only one credential of a user.
pub fn set_password(
    client: &Client,
    user: &str,
    credential: UserCredential,
    password: &Secret,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let operation = format!("cannot set the {} password of user {user}", credential.mechanism.name());
    let upsertion = upsertion(user, credential, password)?;
    let request = AlterUserScramCredentialsRequest { deletions: Vec::new(), upsertions: vec![upsertion] };
    alter(client, &request, &operation, deadline)
}

/// Hashes a password with a new salt.
pub(crate) fn upsertion(
    user: &str,
    credential: UserCredential,
    password: &Secret,
) -> Result<ScramCredentialUpsertion, AdminError> {
    let UserCredential { mechanism, iterations } = credential;
    let mut salt = vec![0; SALT_BYTES];
    getrandom::fill(&mut salt)
        .map_err(|error| AdminError::Invalid(format!("cannot generate a salt for user {user}: {error}")))?;
    Ok(ScramCredentialUpsertion {
        name: user.to_owned(),
        mechanism: mechanism.code(),
        iterations: i32::try_from(iterations).unwrap_or(i32::MAX),
        salted_password: mechanism.salt_password(password.expose(), &salt, iterations).into(),
        salt: salt.into(),
    })
}

/// Deletes one credential. A user ceases to exist with its last credential.
pub fn delete_credential(
    client: &Client,
    user: &str,
    mechanism: ScramMechanism,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let deletion = ScramCredentialDeletion { name: user.to_owned(), mechanism: mechanism.code() };
    let request = AlterUserScramCredentialsRequest { deletions: vec![deletion], upsertions: Vec::new() };
    alter(
        client,
        &request,
        &format!("cannot delete the {} password of user {user}", mechanism.name()),
        deadline,
    )
}

/// Returns a deletion that a broker rejects with `UNSUPPORTED_SASL_MECHANISM`, once it has checked everything else.
pub(crate) fn credential_probe(user: &str) -> ScramCredentialDeletion {
    ScramCredentialDeletion { name: user.to_owned(), mechanism: UNKNOWN_MECHANISM }
}

/// Fails if the caller may not change this user's credentials, and changes nothing.
pub fn validate_user_change(client: &Client, user: &str, deadline: Deadline) -> Result<(), AdminError> {
    let request =
        AlterUserScramCredentialsRequest { deletions: vec![credential_probe(user)], upsertions: Vec::new() };
    alter(client, &request, &format!("cannot change user {user}"), deadline)
}

fn alter(
    client: &Client,
    request: &AlterUserScramCredentialsRequest,
    operation: &str,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let results = send_to_controller(client, request, deadline)?.results;
    let is_probe = request.deletions.iter().any(|it| it.mechanism == UNKNOWN_MECHANISM);
    let expected = is_probe.then_some(ErrorCode::UnsupportedSaslMechanism);
    results.iter().filter(|it| to_error(it.error_code) != expected).try_for_each(|result| {
        check_cluster_response(operation, "ALTER", result.error_code, result.error_message.as_deref())
    })
}
