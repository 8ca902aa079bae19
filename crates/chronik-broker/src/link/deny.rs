//! The DENY ACL with which a promotion keeps producers from writing to the source. Nothing else changes the source.
//!
//! With `allow.everyone.if.no.acl.found`, a topic's first ACL locks out all its clients, including the link. The source
//! does not reveal that setting, so an ALLOW for everyone is added only once the link has lost its access.

use std::collections::BTreeSet;

use chronik_metadata::MirrorImage;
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
const PREFIXED: i8 = 4;
const ANY: i8 = 1;
const ALL: i8 = 2;
const WRITE: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const EVERYONE: &str = "User:*";
const ANY_HOST: &str = "*";

/// Whether the promotion of a mirror has added an ACL of the source.
pub(crate) fn is_promotion_acl(mirror: &MirrorImage, acl: &AclCreation) -> bool {
    added_acls(mirror).any(|added| added == *acl)
}

/// The ACLs that the promotion of a mirror has added.
pub(super) fn added_acls(mirror: &MirrorImage) -> impl Iterator<Item = AclCreation> {
    let deny = mirror.denies_writes.then(|| deny_of(&mirror.topic));
    deny.into_iter().chain(mirror.allows_everyone.then(|| allow_of(&mirror.topic)))
}

pub(super) fn allow_of(topic: &str) -> AclCreation {
    AclCreation { operation: ALL, permission_type: ALLOW, ..deny_of(topic) }
}

pub(super) fn deny_of(topic: &str) -> AclCreation {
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

/// Those of these topics that have no ACL besides the DENY.
pub(super) async fn without_other_acls(
    session: &Session,
    address: &Address,
    mut topics: Vec<String>,
) -> Result<Vec<String>, String> {
    let request = DescribeAclsRequest {
        resource_type_filter: TOPIC,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let response: DescribeAclsResponse = session.source.call(address, VERSIONS, &request).await?;
    check([response.error_code].into_iter())?;
    topics.retain(|topic| {
        let matching = response.resources.iter().filter(|it| match it.pattern_type {
            PREFIXED => topic.starts_with(&it.resource_name),
            _ => it.resource_name == *topic || it.resource_name == "*",
        });
        let acls: Vec<_> = matching.flat_map(|resource| &resource.acls).collect();
        matches!(acls[..], [only] if only.permission_type == DENY && only.operation == WRITE)
    });
    Ok(topics)
}

pub(super) async fn add(
    session: &Session,
    address: &Address,
    creations: Vec<AclCreation>,
) -> Result<(), String> {
    let response: CreateAclsResponse =
        session.source.call(address, VERSIONS, &CreateAclsRequest { creations }).await?;
    check(response.results.iter().map(|result| result.error_code))
}

pub(super) async fn remove(
    session: &Session,
    address: &Address,
    acls: Vec<AclCreation>,
) -> Result<(), String> {
    let filter = |acl: AclCreation| DeleteAclsFilter {
        resource_type_filter: acl.resource_type,
        resource_name_filter: Some(acl.resource_name),
        pattern_type_filter: acl.resource_pattern_type,
        principal_filter: Some(acl.principal),
        host_filter: Some(acl.host),
        operation: acl.operation,
        permission_type: acl.permission_type,
    };
    let request = DeleteAclsRequest { filters: acls.into_iter().map(filter).collect() };
    let response: DeleteAclsResponse = session.source.call(address, VERSIONS, &request).await?;
    // A user who may not remove the ACL cannot have added it.
    let codes = response.filter_results.iter().map(|result| result.error_code);
    check(codes.filter(|code| *code != ErrorCode::ClusterAuthorizationFailed.code()))
}
