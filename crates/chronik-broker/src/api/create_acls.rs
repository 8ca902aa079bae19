//! `CreateAcls` (key 30, versions 1–3): adds ACLs. Adding an existing ACL has no effect.
//!
//! Like Kafka, the broker rejects the request if authorization is disabled: an ACL that is not enforced must not appear
//! to protect anything.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{AddAcl, Command, MetadataImage};
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::create_acls_response::AclCreationResult;
use chronik_protocol::messages::{CreateAclsRequest, CreateAclsResponse};
use chronik_security::{
    Acl, Entry, Network, Pattern, PatternType, Permission, Principal, Resource as AclResource, ResourceType,
};
use chronik_types::ErrorCode;

use super::acl_codes::{DisplayAcl, NO_AUTHORIZER, check_format};
use super::planned_change;
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

/// The maximum number of ACLs per request (Kafka's `MAX_RECORDS_PER_USER_OP`).
const CREATIONS_MAX: usize = 10_000;

/// The handler of this API.
pub(super) struct CreateAcls;

impl Api for CreateAcls {
    type Request = CreateAclsRequest;
    type Response = CreateAclsResponse;

    const VERSIONS: (i16, i16) = (1, 3);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(request: CreateAclsRequest, error: ErrorCode, text: &str) -> Option<CreateAclsResponse> {
        Some(reject_all(request.creations.len(), &ApiError::new(error, text)))
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: CreateAclsRequest) {
        let count = request.creations.len();
        if broker.access_control.is_off() {
            let rejection = ApiError::new(ErrorCode::SecurityDisabled, NO_AUTHORIZER);
            context.reply(&reject_all(count, &rejection));
            return;
        }
        if CREATIONS_MAX < count {
            let message = format!("A request may create at most {CREATIONS_MAX} ACLs.");
            context.reply(&reject_all(count, &ApiError::new(ErrorCode::PolicyViolation, message)));
            return;
        }
        let wanted: Vec<Result<Acl, ApiError>> = request.creations.iter().map(wanted).collect();
        let plan = move |image: &MetadataImage| plan(image, &wanted);
        let audited = |(added, _): &Outcome| {
            added.iter().map(|acl| format!("Added the ACL {}", DisplayAcl(acl))).collect()
        };
        planned_change::run(broker, context, plan, audited, move |context, outcome| {
            let response = match outcome {
                Ok((_, results)) => {
                    let results = results.into_iter().map(|result| to_result(result.as_ref().err()));
                    CreateAclsResponse { results: results.collect(), ..Default::default() }
                }
                Err(rejection) => reject_all(count, &rejection),
            };
            context.reply(&response);
        });
    }
}

/// The ACLs that are new, and the result for each ACL in the request.
type Outcome = (BTreeSet<Acl>, Vec<Result<(), ApiError>>);

fn plan(image: &MetadataImage, wanted: &[Result<Acl, ApiError>]) -> Planned<Outcome> {
    if let Err(rejection) = check_format(image) {
        let results = wanted.iter().map(|_| Err(rejection.clone())).collect();
        return Planned { commands: Vec::new(), outcome: (BTreeSet::new(), results) };
    }
    let is_new = |acl: &&Acl| !image.acls().contains(acl);
    let added: BTreeSet<Acl> =
        wanted.iter().filter_map(|acl| acl.as_ref().ok()).filter(is_new).cloned().collect();
    let commands = added.iter().map(|acl| Command::from(AddAcl::new(acl))).collect();
    let results = wanted.iter().map(|acl| acl.as_ref().map(|_| ()).map_err(Clone::clone)).collect();
    Planned { commands, outcome: (added, results) }
}

/// Validates a creation and returns its ACL. The errors are Kafka's.
pub(super) fn wanted(creation: &AclCreation) -> Result<Acl, ApiError> {
    let invalid = |message: String| ApiError::new(ErrorCode::InvalidRequest, message);
    let code = |part: &str, code: i8| {
        let name = if code == 1 { "ANY".to_owned() } else { code.to_string() };
        invalid(format!("Invalid {part} {name}"))
    };
    let resource_type = ResourceType::from_code(creation.resource_type)
        .ok_or_else(|| code("resourceType", creation.resource_type))?;
    let name = creation.resource_name.as_str();
    if name.is_empty() {
        return Err(invalid("Invalid empty resource name".to_owned()));
    }
    let cluster = AclResource::CLUSTER.name;
    if resource_type == ResourceType::Cluster && name != cluster {
        return Err(invalid(format!("The only valid name for the CLUSTER resource is {cluster}")));
    }
    let pattern_type = PatternType::from_code(creation.resource_pattern_type)
        .ok_or_else(|| code("patternType", creation.resource_pattern_type))?;
    let operation =
        Operation::from_code(creation.operation).ok_or_else(|| code("operation", creation.operation))?;
    let permission = Permission::from_code(creation.permission_type)
        .ok_or_else(|| code("permissionType", creation.permission_type))?;
    let principal = creation.principal.as_str();
    if Principal::parse(principal).is_none() {
        return Err(invalid(format!(
            "Could not parse principal from `{principal}` (expected TYPE:NAME, such as User:alice)"
        )));
    }
    if creation.host.is_empty() {
        return Err(invalid("Host should not be empty: use * for all hosts".to_owned()));
    }
    if creation.host.contains('/')
        && let Err(cause) = Network::parse(&creation.host)
    {
        return Err(invalid(format!("Invalid CIDR notation '{}': {cause}", creation.host)));
    }
    let pattern = Pattern { resource_type, pattern_type, name: name.into() };
    let entry =
        Entry { principal: principal.into(), host: creation.host.as_str().into(), operation, permission };
    Ok(Acl { pattern, entry })
}

fn reject_all(count: usize, rejection: &ApiError) -> CreateAclsResponse {
    CreateAclsResponse { results: vec![to_result(Some(rejection)); count], ..Default::default() }
}

fn to_result(rejection: Option<&ApiError>) -> AclCreationResult {
    AclCreationResult {
        error_code: rejection.map_or(0, |rejection| rejection.code.code()),
        error_message: rejection.map(|rejection| rejection.message.clone()),
    }
}
