//! `AlterUserScramCredentials` (key 51, version 0): sets and deletes SCRAM credentials (KIP-554).
//!
//! The client sends the salted password, which is as sensitive as the password itself. The broker derives the stored
//! keys from it before it proposes anything. All valid changes are applied atomically.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{Command, FINALIZE_ADVICE, MetadataImage, RemoveScramCredential, SetScramCredential};
use chronik_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use chronik_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use chronik_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
use chronik_security::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramMechanism};
use chronik_types::ErrorCode;

use super::planned_change;
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

/// The first metadata format that supports SCRAM credentials.
const USERS_FORMAT: u32 = 4;

/// The handler of this API.
pub(super) struct AlterUserScramCredentials;

/// The result for each user in the request: an audit log line, or an error.
type Results = BTreeMap<String, Result<String, ApiError>>;

impl Api for AlterUserScramCredentials {
    type Request = AlterUserScramCredentialsRequest;
    type Response = AlterUserScramCredentialsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(
        request: AlterUserScramCredentialsRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<AlterUserScramCredentialsResponse> {
        let result = |user| AlterUserScramCredentialsResult {
            user,
            error_code: error.code(),
            error_message: Some(text.to_owned()),
        };
        let results = users_of(&request).into_iter().map(result).collect();
        Some(AlterUserScramCredentialsResponse { results, ..Default::default() })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: AlterUserScramCredentialsRequest) {
        let (users, authenticator) = (users_of(&request), Arc::clone(&broker.authenticator));
        let plan =
            move |image: &MetadataImage| plan(image, &request, &|user| authenticator.is_configured(user));
        let audited = |results: &Results| results.values().flatten().cloned().collect();
        planned_change::run(broker, context, plan, audited, move |context, outcome| {
            let results = outcome.unwrap_or_else(|rejection| {
                users.into_iter().map(|user| (user, Err(rejection.clone()))).collect()
            });
            let result = |(user, outcome): (String, Result<String, ApiError>)| {
                let rejection = outcome.err();
                AlterUserScramCredentialsResult {
                    user,
                    error_code: rejection.as_ref().map_or(0, |rejection| rejection.code.code()),
                    error_message: rejection.map(|rejection| rejection.message),
                }
            };
            context.reply(&AlterUserScramCredentialsResponse {
                results: results.into_iter().map(result).collect(),
                ..Default::default()
            });
        });
    }
}

fn users_of(request: &AlterUserScramCredentialsRequest) -> Vec<String> {
    let deleted = request.deletions.iter().map(|deletion| deletion.name.clone());
    deleted.chain(request.upsertions.iter().map(|upsertion| upsertion.name.clone())).collect()
}

/// A change to one user's credentials.
enum Change<'a> {
    Deletion(&'a ScramCredentialDeletion),
    Upsertion(&'a ScramCredentialUpsertion),
}

fn plan(
    image: &MetadataImage,
    request: &AlterUserScramCredentialsRequest,
    is_configured: &dyn Fn(&str) -> bool,
) -> Planned<Results> {
    let deletions = request.deletions.iter().map(|deletion| (&deletion.name, Change::Deletion(deletion)));
    let upsertions =
        request.upsertions.iter().map(|upsertion| (&upsertion.name, Change::Upsertion(upsertion)));
    let mut planned: BTreeMap<&String, Result<(Command, String), ApiError>> = BTreeMap::new();
    for (user, change) in deletions.chain(upsertions) {
        let command = if planned.contains_key(user) {
            Err(ApiError::new(
                ErrorCode::DuplicateResource,
                "A user credential cannot be altered twice in the same request",
            ))
        } else {
            command(image, user, &change, is_configured)
        };
        planned.insert(user, command);
    }
    let commands = planned.values().filter_map(|command| Some(command.as_ref().ok()?.0.clone())).collect();
    let outcome = planned.into_iter().map(|(user, command)| (user.clone(), command.map(|(_, line)| line)));
    Planned { commands, outcome: outcome.collect() }
}

fn command(
    image: &MetadataImage,
    user: &str,
    change: &Change<'_>,
    is_configured: &dyn Fn(&str) -> bool,
) -> Result<(Command, String), ApiError> {
    if image.format_version() < USERS_FORMAT {
        return Err(ApiError::new(
            ErrorCode::UnsupportedVersion,
            format!("SCRAM credentials require metadata format 4. {FINALIZE_ADVICE}."),
        ));
    }
    if user.is_empty() {
        return Err(ApiError::new(ErrorCode::UnacceptableCredential, "Username must not be empty"));
    }
    if is_configured(user) {
        let message = format!(
            "User '{user}' is defined in the node configuration. Change it there (CHRONIK_ADMIN_PASSWORD)."
        );
        return Err(ApiError::new(ErrorCode::UnacceptableCredential, message));
    }
    let number = match change {
        Change::Deletion(deletion) => deletion.mechanism,
        Change::Upsertion(upsertion) => upsertion.mechanism,
    };
    let mechanism = ScramMechanism::from_code(number)
        .ok_or_else(|| ApiError::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism"))?;
    let line = |verb: &str| format!("{verb} the {} password of user '{user}'", mechanism.name());
    match change {
        Change::Deletion(_) if image.scram_credential(user, mechanism).is_none() => Err(ApiError::new(
            ErrorCode::ResourceNotFound,
            "Attempt to delete a user credential that does not exist",
        )),
        Change::Deletion(_) => Ok((RemoveScramCredential::new(user, mechanism).into(), line("Removed"))),
        Change::Upsertion(wanted) => {
            let unacceptable = |why: &str| ApiError::new(ErrorCode::UnacceptableCredential, why);
            let iterations = u32::try_from(wanted.iterations).unwrap_or_default();
            if iterations < ITERATIONS_MIN {
                return Err(unacceptable("Too few iterations"));
            }
            if ITERATIONS_MAX < iterations {
                return Err(unacceptable("Too many iterations"));
            }
            if wanted.salt.is_empty() || wanted.salted_password.len() != mechanism.hash_bytes() {
                return Err(unacceptable(
                    "The salt is empty, or the salted password does not have the length of the mechanism's hash",
                ));
            }
            let credential = ScramCredential::from_salted_password(
                mechanism,
                &wanted.salted_password,
                &wanted.salt,
                iterations,
            );
            Ok((SetScramCredential::new(user, mechanism, &credential).into(), line("Set")))
        }
    }
}
