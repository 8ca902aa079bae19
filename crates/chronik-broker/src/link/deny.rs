//! The DENY ACL with which a promotion keeps producers from writing to the source. Nothing else changes the source.
//!
//! With `allow.everyone.if.no.acl.found`, a topic's first ACL locks out all its clients, including the link. The source
//! does not reveal that setting, so an ALLOW for everyone is added only once the link has lost its access.

use std::collections::BTreeSet;

use chronik_link::LinkError;
use chronik_metadata::MirrorImage;
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::delete_acls_request::DeleteAclsFilter;
use chronik_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use chronik_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use chronik_types::ErrorCode;

use super::Session;
use super::source::Address;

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
const ANY_TOPIC: &str = "*";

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

fn check(mut codes: impl Iterator<Item = i16>) -> Result<(), LinkError> {
    match codes.find(|code| *code != 0) {
        None => Ok(()),
        Some(code) if code == ErrorCode::SecurityDisabled.code() => Err(LinkError::NoAuthorizer),
        Some(code) => Err(LinkError::CannotDeny(code)),
    }
}

/// A request for all ACLs on topics.
fn all_topic_acls() -> DescribeAclsRequest {
    DescribeAclsRequest {
        resource_type_filter: TOPIC,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    }
}

async fn describe(
    session: &Session,
    address: &Address,
    request: &DescribeAclsRequest,
) -> Result<Vec<DescribeAclsResource>, LinkError> {
    let response: DescribeAclsResponse = session.source.call(address, VERSIONS, request).await?;
    check([response.error_code].into_iter())?;
    Ok(response.resources)
}

/// Whether an ACL is like the DENY of a promotion.
fn is_deny(resource: &DescribeAclsResource, acl: &AclDescription) -> bool {
    (resource.pattern_type, &*acl.principal, &*acl.host, acl.operation, acl.permission_type)
        == (LITERAL, EVERYONE, ANY_HOST, WRITE, DENY)
}

/// The topics that have the DENY already.
pub(super) async fn denied_topics(
    session: &Session,
    address: &Address,
) -> Result<BTreeSet<String>, LinkError> {
    let request = DescribeAclsRequest { operation: WRITE, permission_type: DENY, ..all_topic_acls() };
    let resources = describe(session, address, &request).await?.into_iter();
    let denied = resources.filter(|resource| resource.acls.iter().any(|acl| is_deny(resource, acl)));
    Ok(denied.map(|resource| resource.resource_name).collect())
}

/// Those of these topics that have no ACL besides the DENY.
pub(super) async fn without_other_acls(
    session: &Session,
    address: &Address,
    topics: BTreeSet<String>,
) -> Result<BTreeSet<String>, LinkError> {
    if topics.is_empty() {
        return Ok(topics);
    }
    Ok(with_only_the_deny(topics, &describe(session, address, &all_topic_acls()).await?))
}

fn with_only_the_deny(mut topics: BTreeSet<String>, resources: &[DescribeAclsResource]) -> BTreeSet<String> {
    let (mut denied, mut others) = (BTreeSet::new(), BTreeSet::new());
    for resource in resources {
        for acl in &resource.acls {
            if is_deny(resource, acl) && resource.resource_name != ANY_TOPIC {
                denied.insert(&resource.resource_name);
            } else {
                others.insert((resource.pattern_type, &*resource.resource_name));
            }
        }
    }
    topics.retain(|topic| {
        let prefixes = (1..=topic.len()).filter_map(|length| Some((PREFIXED, topic.get(..length)?)));
        let mut patterns = prefixes.chain([(LITERAL, topic.as_str()), (LITERAL, ANY_TOPIC)]);
        denied.contains(topic) && !patterns.any(|pattern| others.contains(&pattern))
    });
    topics
}

pub(super) async fn add(
    session: &Session,
    address: &Address,
    creations: Vec<AclCreation>,
) -> Result<(), LinkError> {
    if creations.is_empty() {
        return Ok(());
    }
    let response: CreateAclsResponse =
        session.source.call(address, VERSIONS, &CreateAclsRequest { creations }).await?;
    check(response.results.iter().map(|result| result.error_code))
}

pub(super) async fn remove(
    session: &Session,
    address: &Address,
    acls: Vec<AclCreation>,
) -> Result<(), LinkError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn resource(acl: AclCreation) -> DescribeAclsResource {
        let AclCreation { principal, host, operation, permission_type, .. } = acl;
        DescribeAclsResource {
            resource_type: acl.resource_type,
            resource_name: acl.resource_name,
            pattern_type: acl.resource_pattern_type,
            acls: vec![AclDescription { principal, host, operation, permission_type }],
        }
    }

    /// An ALLOW for everyone would open a topic that other ACLs protect.
    #[test]
    fn topic_is_opened_only_if_no_other_acl_matches_it() {
        let is_opened = |acls: Vec<AclCreation>| {
            let resources: Vec<_> = acls.into_iter().map(resource).collect();
            !with_only_the_deny(["orders".to_owned()].into(), &resources).is_empty()
        };
        let prefixed = |name| AclCreation { resource_pattern_type: PREFIXED, ..allow_of(name) };
        let of_one_user = AclCreation { principal: "User:app".to_owned(), ..deny_of("orders") };
        assert!(!is_opened(Vec::new()));
        for other in [allow_of("order"), deny_of("payments"), prefixed("orders-"), prefixed("*")] {
            assert!(is_opened(vec![deny_of("orders"), other.clone()]), "{other:?}");
        }
        let matching =
            [allow_of("orders"), allow_of("*"), deny_of("*"), prefixed("o"), prefixed("orders"), of_one_user];
        for other in matching {
            assert!(!is_opened(vec![deny_of("orders"), other.clone()]), "{other:?}");
        }
    }
}
