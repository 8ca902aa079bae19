//! The DENY ACL with which a promotion keeps producers from writing to the source. Nothing else changes the source.

use std::collections::BTreeSet;

use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::delete_acls_request::DeleteAclsFilter;
use chronik_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use chronik_types::ErrorCode;

use super::Session;
use super::source::{Address, describe_error};

const VERSIONS: (i16, i16) = (1, 3);
// Kafka's codes.
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const WRITE: i8 = 4;
const DENY: i8 = 2;
const EVERYONE: &str = "User:*";
const ANY_HOST: &str = "*";

/// Whether an ACL of the source is such a DENY.
pub(crate) fn is_promotion_deny(acl: &AclCreation) -> bool {
    *acl == deny_of(&acl.resource_name)
}

fn deny_of(topic: &str) -> AclCreation {
    AclCreation {
        resource_type: TOPIC,
        resource_name: topic.to_owned(),
        resource_pattern_type: LITERAL,
        principal: EVERYONE.to_owned(),
        host: ANY_HOST.to_owned(),
        operation: WRITE,
        permission_type: DENY,
    }
}

fn check(mut codes: impl Iterator<Item = i16>) -> Result<(), String> {
    match codes.find(|code| *code != 0) {
        None => Ok(()),
        Some(code) if code == ErrorCode::SecurityDisabled.code() => {
            Err("the source has no authorizer; stop its producers, and promote without --deny-writes"
                .to_owned())
        }
        Some(code) => {
            Err(format!("{}; --deny-writes needs Alter on the source's cluster", describe_error(code)))
        }
    }
}

/// The topics that have the DENY already.
pub(super) async fn denied_topics(session: &Session, address: &Address) -> Result<BTreeSet<String>, String> {
    let request = DescribeAclsRequest {
        resource_type_filter: TOPIC,
        resource_name_filter: None,
        pattern_type_filter: LITERAL,
        principal_filter: Some(EVERYONE.to_owned()),
        host_filter: Some(ANY_HOST.to_owned()),
        operation: WRITE,
        permission_type: DENY,
    };
    let response: DescribeAclsResponse = session.source.call(address, VERSIONS, &request).await?;
    check([response.error_code].into_iter())?;
    Ok(response.resources.into_iter().map(|resource| resource.resource_name).collect())
}

pub(super) async fn add(session: &Session, address: &Address, topics: &[String]) -> Result<(), String> {
    let request = CreateAclsRequest { creations: topics.iter().map(|topic| deny_of(topic)).collect() };
    let response: CreateAclsResponse = session.source.call(address, VERSIONS, &request).await?;
    check(response.results.iter().map(|result| result.error_code))
}

pub(super) async fn remove(session: &Session, address: &Address, topics: &[String]) -> Result<(), String> {
    let filter = |topic: &String| DeleteAclsFilter {
        resource_type_filter: TOPIC,
        resource_name_filter: Some(topic.clone()),
        pattern_type_filter: LITERAL,
        principal_filter: Some(EVERYONE.to_owned()),
        host_filter: Some(ANY_HOST.to_owned()),
        operation: WRITE,
        permission_type: DENY,
    };
    let request = DeleteAclsRequest { filters: topics.iter().map(filter).collect() };
    let response: DeleteAclsResponse = session.source.call(address, VERSIONS, &request).await?;
    // A user who may not remove the ACL cannot have added it.
    let codes = response.filter_results.iter().map(|result| result.error_code);
    check(codes.filter(|code| *code != ErrorCode::ClusterAuthorizationFailed.code()))
}
