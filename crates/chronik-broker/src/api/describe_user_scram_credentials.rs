//! `DescribeUserScramCredentials` (key 50, version 0): lists users with their SCRAM mechanisms and iteration counts
//! (KIP-554). Users defined in the node configuration are not listed.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use chronik_protocol::messages::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The handler of this API.
pub(super) struct DescribeUserScramCredentials;

impl Api for DescribeUserScramCredentials {
    type Request = DescribeUserScramCredentialsRequest;
    type Response = DescribeUserScramCredentialsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    fn rejected(
        _request: DescribeUserScramCredentialsRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<DescribeUserScramCredentialsResponse> {
        Some(DescribeUserScramCredentialsResponse {
            error_code: error.code(),
            error_message: Some(text.to_owned()),
            ..Default::default()
        })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeUserScramCredentialsRequest) {
        let image = broker.cluster.metadata.image();
        let mut stored: BTreeMap<&str, Vec<CredentialInfo>> = BTreeMap::new();
        for (user, mechanism, credential) in image.scram_credentials() {
            let iterations = i32::try_from(credential.iterations).unwrap_or(i32::MAX);
            let info = CredentialInfo { mechanism: mechanism.code(), iterations };
            stored.entry(user).or_default().push(info);
        }
        let mut named_counts: BTreeMap<String, usize> = BTreeMap::new();
        for user in request.users.unwrap_or_default() {
            let count = named_counts.entry(user.name).or_default();
            *count = count.saturating_add(1);
        }
        // An empty list requests all users.
        if named_counts.is_empty() {
            named_counts = stored.keys().map(|user| ((*user).to_owned(), 1)).collect();
        }
        let results = named_counts.into_iter().map(|(user, count)| {
            let (code, why) = match (count, stored.remove(user.as_str())) {
                (1, Some(credential_infos)) => {
                    return DescribeUserScramCredentialsResult {
                        user,
                        credential_infos,
                        ..Default::default()
                    };
                }
                (1, None) => {
                    (ErrorCode::ResourceNotFound, "Attempt to describe a user credential that does not exist")
                }
                _ => (
                    ErrorCode::DuplicateResource,
                    "Cannot describe SCRAM credentials for the same user twice in a single request",
                ),
            };
            DescribeUserScramCredentialsResult {
                error_code: code.code(),
                error_message: Some(format!("{why}: {user}")),
                user,
                ..Default::default()
            }
        });
        let results = results.collect();
        context.reply(&DescribeUserScramCredentialsResponse { results, ..Default::default() });
    }
}
