//! Sends or validates one request of a plan, with a result for each of its items.
//!
//! The APIs for ACLs and users cannot validate. They are probed with items that are invalid in a way that brokers check
//! last, so any other error would also reject the real request.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::alter_client_quotas_request::EntryData;
use chronik_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::CreatableTopic;
use chronik_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use chronik_protocol::messages::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, CreateAclsRequest, CreatePartitionsRequest,
    CreateTopicsRequest, IncrementalAlterConfigsRequest,
};
use chronik_security::{ScramMechanism, Secret};
use chronik_types::ErrorCode;

use crate::access::{UserCredential, acl_probe, credential_probe, upsertion};
use crate::changes::{send_to_controller, timeout_ms};
use crate::error::{AdminError, reason, to_error};

pub(super) enum Request {
    Topics(Vec<CreatableTopic>),
    Configs(Vec<AlterConfigsResource>),
    Partitions(Vec<CreatePartitionsTopic>),
    Quotas(Vec<EntryData>),
    Acls(Vec<AclCreation>),
    /// At most one change per user.
    Credentials(Vec<(String, CredentialChange)>),
}

pub(super) enum CredentialChange {
    Set(UserCredential, Secret),
    Delete(ScramMechanism),
}

pub(super) struct Rejection {
    code: ErrorCode,
    pub(super) reason: String,
}

impl Rejection {
    pub(super) const fn is_temporary(&self) -> bool {
        matches!(
            self.code,
            ErrorCode::RequestTimedOut | ErrorCode::NotController | ErrorCode::BrokerNotAvailable
        )
    }
}

type Results = Vec<Result<(), Rejection>>;

impl Request {
    pub(super) fn send(
        &self,
        client: &Client,
        validate_only: bool,
        deadline: Deadline,
    ) -> Result<Results, AdminError> {
        let timeout_ms = timeout_ms(deadline);
        Ok(match self {
            Self::Topics(items) => {
                let request = CreateTopicsRequest { topics: items.clone(), timeout_ms, validate_only };
                let results = send_to_controller(client, &request, deadline)?.topics.into_iter();
                let results = results.map(|it| (it.name, (it.error_code, it.error_message)));
                in_order(items.iter().map(|it| it.name.clone()), results.collect(), None)
            }
            Self::Configs(items) => {
                let request = IncrementalAlterConfigsRequest { resources: items.clone(), validate_only };
                let results = send_to_controller(client, &request, deadline)?.responses.into_iter();
                let results = results.map(|it| (it.resource_name, (it.error_code, it.error_message)));
                in_order(items.iter().map(|it| it.resource_name.clone()), results.collect(), None)
            }
            Self::Partitions(items) => {
                let request = CreatePartitionsRequest { topics: items.clone(), timeout_ms, validate_only };
                let results = send_to_controller(client, &request, deadline)?.results.into_iter();
                let results = results.map(|it| (it.name, (it.error_code, it.error_message)));
                in_order(items.iter().map(|it| it.name.clone()), results.collect(), None)
            }
            Self::Quotas(items) => {
                let request = AlterClientQuotasRequest { entries: items.clone(), validate_only };
                let results = send_to_controller(client, &request, deadline)?.entries.into_iter().map(|it| {
                    let parts = it.entity.into_iter().map(|part| (part.entity_type, part.entity_name));
                    (parts.collect::<BTreeSet<_>>(), (it.error_code, it.error_message))
                });
                let keys = request.entries.into_iter().map(|it| {
                    it.entity
                        .into_iter()
                        .map(|part| (part.entity_type, part.entity_name))
                        .collect::<BTreeSet<_>>()
                });
                in_order(keys, results.collect(), None)
            }
            Self::Acls(items) => {
                let creations = if validate_only {
                    items.iter().cloned().map(acl_probe).collect()
                } else {
                    items.clone()
                };
                let results = send_to_controller(client, &CreateAclsRequest { creations }, deadline)?.results;
                let results = results.into_iter().map(|it| (it.error_code, it.error_message)).enumerate();
                in_order(
                    0..items.len(),
                    results.collect(),
                    validate_only.then_some(ErrorCode::InvalidRequest),
                )
            }
            Self::Credentials(items) => {
                let request = credentials_request(items, validate_only)?;
                // Hashing the passwords does not count toward the timeout.
                let results =
                    send_to_controller(client, &request, Deadline::after(deadline.limit()))?.results;
                let results = results.into_iter().map(|it| (it.user, (it.error_code, it.error_message)));
                let expected = validate_only.then_some(ErrorCode::UnsupportedSaslMechanism);
                in_order(items.iter().map(|it| it.0.clone()), results.collect(), expected)
            }
        })
    }
}

fn credentials_request(
    items: &[(String, CredentialChange)],
    validate_only: bool,
) -> Result<AlterUserScramCredentialsRequest, AdminError> {
    let (mut deletions, mut upsertions) = (Vec::new(), Vec::new());
    for (user, change) in items {
        let deletion = |mechanism| ScramCredentialDeletion { name: user.clone(), mechanism };
        match change {
            _ if validate_only => deletions.push(credential_probe(user)),
            CredentialChange::Delete(mechanism) => deletions.push(deletion(mechanism.code())),
            CredentialChange::Set(credential, password) => {
                upsertions.push(upsertion(user, *credential, password)?);
            }
        }
    }
    Ok(AlterUserScramCredentialsRequest { deletions, upsertions })
}

/// Returns the result for each key. A missing result is a failure, and the error `expected` is a success.
fn in_order<K: Ord>(
    keys: impl Iterator<Item = K>,
    mut results: BTreeMap<K, (i16, Option<String>)>,
    expected: Option<ErrorCode>,
) -> Results {
    let missing = || (ErrorCode::UnknownServerError.code(), Some("the response has no result".to_owned()));
    keys.map(|key| {
        let (number, message) = results.remove(&key).unwrap_or_else(missing);
        let error = to_error(number).filter(|code| Some(*code) != expected);
        error.map_or(Ok(()), |code| Err(Rejection { code, reason: reason(number, message.as_deref()) }))
    })
    .collect()
}
