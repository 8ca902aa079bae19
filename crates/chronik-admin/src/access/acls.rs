//! Lists, creates and deletes ACLs.

use std::fmt;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::delete_acls_request::DeleteAclsFilter;
use chronik_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use chronik_security::{Acl, Entry, Operation, Pattern, PatternType, Permission, ResourceType};
use chronik_types::ErrorCode;
use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};

use super::check_cluster_response;
use crate::changes::send_to_controller;
use crate::error::AdminError;

/// The name of the cluster resource.
pub const CLUSTER_RESOURCE: &str = "kafka-cluster";
/// The filter code that matches every value.
const ANY: i8 = 1;
/// The maximum number of ACLs per request. Brokers compare each deletion filter with every ACL.
const ACLS_PER_REQUEST_MAX: usize = 500;

/// An ACL that serializes with Kafka's names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclBinding(pub Acl);

impl AclBinding {
    pub(crate) fn creation(&self) -> AclCreation {
        let Acl { pattern, entry } = &self.0;
        AclCreation {
            resource_type: pattern.resource_type.code(),
            resource_name: pattern.name.to_string(),
            resource_pattern_type: pattern.pattern_type.code(),
            principal: entry.principal.to_string(),
            host: entry.host.to_string(),
            operation: entry.operation.code(),
            permission_type: entry.permission.code(),
        }
    }
}

impl Serialize for AclBinding {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Acl { pattern, entry } = &self.0;
        let mut fields = serializer.serialize_struct("AclBinding", 7)?;
        fields.serialize_field("principal", &entry.principal)?;
        fields.serialize_field("host", &entry.host)?;
        fields.serialize_field("permission", entry.permission.name())?;
        fields.serialize_field("operation", entry.operation.name())?;
        fields.serialize_field("resource_type", pattern.resource_type.name())?;
        fields.serialize_field("resource_name", &pattern.name)?;
        fields.serialize_field("pattern_type", pattern.pattern_type.name())?;
        fields.end()
    }
}

impl fmt::Display for AclBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Acl { pattern, entry } = &self.0;
        let (permission, operation) = (entry.permission.name(), entry.operation.name());
        let (resource_type, pattern_type) = (pattern.resource_type.name(), pattern.pattern_type.name());
        write!(f, "{permission} {operation} on {resource_type} '{}' ({pattern_type}) ", pattern.name)?;
        write!(f, "for {} from {}", entry.principal, entry.host)
    }
}

/// Returns all ACLs, sorted by principal and resource.
pub fn list_acls(client: &Client, deadline: Deadline) -> Result<Vec<AclBinding>, AdminError> {
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let response = client.any(&request, deadline)?;
    let operation = "cannot list ACLs";
    check_cluster_response(operation, "DESCRIBE", response.error_code, response.error_message.as_deref())?;
    let mut acls = Vec::new();
    for resource in &response.resources {
        let unknown = || AdminError::Rejected {
            operation: operation.to_owned(),
            reason: format!(
                "an ACL of '{}' has a resource type or operation that this release does not know; upgrade chronik",
                resource.resource_name
            ),
        };
        let pattern = Pattern {
            resource_type: ResourceType::from_code(resource.resource_type).ok_or_else(unknown)?,
            pattern_type: PatternType::from_code(resource.pattern_type).ok_or_else(unknown)?,
            name: resource.resource_name.as_str().into(),
        };
        for acl in &resource.acls {
            let entry = Entry {
                principal: acl.principal.as_str().into(),
                host: acl.host.as_str().into(),
                operation: Operation::from_code(acl.operation).ok_or_else(unknown)?,
                permission: Permission::from_code(acl.permission_type).ok_or_else(unknown)?,
            };
            acls.push(AclBinding(Acl { pattern: pattern.clone(), entry }));
        }
    }
    acls.sort_by(|left, right| (&left.0.entry.principal, left).cmp(&(&right.0.entry.principal, right)));
    Ok(acls)
}

/// Creates ACLs. Existing ones stay as they are. The time limit of `deadline` applies to each request.
pub fn create_acls(client: &Client, acls: &[AclBinding], deadline: Deadline) -> Result<(), AdminError> {
    // DENY ACLs go first, so that a failure in between grants no more than was requested.
    for permission in [Permission::Deny, Permission::Allow] {
        for batch in with_permission(acls, permission).chunks(ACLS_PER_REQUEST_MAX) {
            let creations = batch.iter().map(|acl| acl.creation());
            let request = CreateAclsRequest { creations: creations.collect() };
            let response = send_to_controller(client, &request, Deadline::after(deadline.limit()))?;
            for (acl, result) in batch.iter().zip(&response.results) {
                let (operation, message) =
                    (format!("cannot create ACL {acl}"), result.error_message.as_deref());
                check_cluster_response(operation, "ALTER", result.error_code, message)?;
            }
        }
    }
    Ok(())
}

/// Deletes exactly these ACLs. The time limit of `deadline` applies to each request.
pub fn delete_acls(client: &Client, acls: &[AclBinding], deadline: Deadline) -> Result<(), AdminError> {
    // ALLOW ACLs go first, so that no DENY ACL disappears before the ALLOW ACL that it restricts.
    for permission in [Permission::Allow, Permission::Deny] {
        for batch in with_permission(acls, permission).chunks(ACLS_PER_REQUEST_MAX) {
            let filters = batch.iter().map(|AclBinding(Acl { pattern, entry })| DeleteAclsFilter {
                resource_type_filter: pattern.resource_type.code(),
                resource_name_filter: Some(pattern.name.to_string()),
                pattern_type_filter: pattern.pattern_type.code(),
                principal_filter: Some(entry.principal.to_string()),
                host_filter: Some(entry.host.to_string()),
                operation: entry.operation.code(),
                permission_type: entry.permission.code(),
            });
            let request = DeleteAclsRequest { filters: filters.collect() };
            let response = send_to_controller(client, &request, Deadline::after(deadline.limit()))?;
            for (acl, result) in batch.iter().zip(&response.filter_results) {
                let matches = result.matching_acls.iter().map(|it| (it.error_code, &it.error_message));
                for (code, message) in matches.chain([(result.error_code, &result.error_message)]) {
                    check_cluster_response(
                        format!("cannot delete ACL {acl}"),
                        "ALTER",
                        code,
                        message.as_deref(),
                    )?;
                }
            }
        }
    }
    Ok(())
}

/// Turns a creation into one that a broker rejects with `INVALID_REQUEST`, once it has checked everything else.
pub(crate) fn acl_probe(creation: AclCreation) -> AclCreation {
    AclCreation { resource_name: String::new(), principal: String::new(), ..creation }
}

/// Fails if the user may not create or delete these ACLs, and changes nothing. `verb` names the change in the error.
pub fn validate_acl_change(
    client: &Client,
    verb: &str,
    acls: &[AclBinding],
    deadline: Deadline,
) -> Result<(), AdminError> {
    let Some(acl) = acls.first() else { return Ok(()) };
    let request = CreateAclsRequest { creations: vec![acl_probe(acl.creation())] };
    let results = send_to_controller(client, &request, deadline)?.results;
    results.iter().filter(|it| it.error_code != ErrorCode::InvalidRequest.code()).try_for_each(|result| {
        let operation = format!("cannot {verb} ACL {acl}");
        check_cluster_response(operation, "ALTER", result.error_code, result.error_message.as_deref())
    })
}

fn with_permission(acls: &[AclBinding], permission: Permission) -> Vec<&AclBinding> {
    acls.iter().filter(|acl| acl.0.entry.permission == permission).collect()
}
