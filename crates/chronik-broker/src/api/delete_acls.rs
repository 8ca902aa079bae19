//! `DeleteAcls` (key 31, versions 1–3): deletes and returns the ACLs that match the filters. Like Kafka, the broker
//! rejects the request if authorization is disabled.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{Command, MetadataImage, RemoveAcl};
use chronik_protocol::messages::delete_acls_request::DeleteAclsFilter;
use chronik_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use chronik_protocol::messages::{DeleteAclsRequest, DeleteAclsResponse};
use chronik_security::{Acl, AclFilter};
use chronik_types::ErrorCode;

use super::acl_codes::{DisplayAcl, FilterCodes, NO_AUTHORIZER, check_format};
use super::planned_change;
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

/// The maximum number of ACLs deleted per request (Kafka's `MAX_RECORDS_PER_USER_OP`).
const DELETIONS_MAX: usize = 10_000;
/// The maximum number of filters per request. Each filter scans all ACLs.
const FILTERS_MAX: usize = 10_000;

/// The handler of this API.
pub(super) struct DeleteAcls;

impl Api for DeleteAcls {
    type Request = DeleteAclsRequest;
    type Response = DeleteAclsResponse;

    const VERSIONS: (i16, i16) = (1, 3);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(request: DeleteAclsRequest, error: ErrorCode, text: &str) -> Option<DeleteAclsResponse> {
        Some(reject_all(request.filters.len(), &ApiError::new(error, text)))
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DeleteAclsRequest) {
        let count = request.filters.len();
        if broker.access_control.is_off() {
            let rejection = ApiError::new(ErrorCode::SecurityDisabled, NO_AUTHORIZER);
            context.reply(&reject_all(count, &rejection));
            return;
        }
        if FILTERS_MAX < count {
            let message = format!("A request may contain at most {FILTERS_MAX} filters.");
            context.reply(&reject_all(count, &ApiError::new(ErrorCode::InvalidRequest, message)));
            return;
        }
        let filters: Vec<Result<AclFilter, ApiError>> = request.filters.into_iter().map(filter).collect();
        let plan = move |image: &MetadataImage| plan(image, &filters);
        let audited = |outcome: &Outcome| {
            let removed = outcome.iter().flat_map(|(removed, _)| removed);
            removed.map(|acl| format!("Removed the ACL {}", DisplayAcl(acl))).collect()
        };
        planned_change::run(broker, context, plan, audited, move |context, outcome| {
            let response = match outcome.and_then(|planned| planned) {
                Ok((_, results)) => {
                    let filter_results = results.into_iter().map(to_result).collect();
                    DeleteAclsResponse { filter_results, ..Default::default() }
                }
                Err(rejection) => reject_all(count, &rejection),
            };
            context.reply(&response);
        });
    }
}

/// The deleted ACLs, and the matches of each filter.
type Outcome = Result<(BTreeSet<Acl>, Vec<Result<Vec<Acl>, ApiError>>), ApiError>;

fn plan(image: &MetadataImage, filters: &[Result<AclFilter, ApiError>]) -> Planned<Outcome> {
    let none = |rejection| Planned { commands: Vec::new(), outcome: Err(rejection) };
    if let Err(rejection) = check_format(image) {
        return none(rejection);
    }
    let (mut removed, mut results) = (BTreeSet::new(), Vec::with_capacity(filters.len()));
    let mut matched_count = 0_usize;
    for filter in filters {
        let found = filter.as_ref().map_err(Clone::clone).map(|filter| image.acls().select(filter));
        if let Ok(found) = &found {
            removed.extend(found.iter().cloned());
            matched_count = matched_count.saturating_add(found.len());
        }
        if DELETIONS_MAX < matched_count {
            let message =
                format!("Cannot remove more than {DELETIONS_MAX} acls in a single delete operation.");
            return none(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        results.push(found);
    }
    let commands = removed.iter().map(|acl| Command::from(RemoveAcl::new(acl))).collect();
    Planned { commands, outcome: Ok((removed, results)) }
}

fn filter(filter: DeleteAclsFilter) -> Result<AclFilter, ApiError> {
    let codes = FilterCodes {
        resource_type: filter.resource_type_filter,
        name: filter.resource_name_filter,
        pattern_type: filter.pattern_type_filter,
        principal: filter.principal_filter,
        host: filter.host_filter,
        operation: filter.operation,
        permission: filter.permission_type,
    };
    codes.filter()
}

fn reject_all(count: usize, rejection: &ApiError) -> DeleteAclsResponse {
    DeleteAclsResponse {
        filter_results: vec![to_result(Err(rejection.clone())); count],
        ..Default::default()
    }
}

fn to_result(found: Result<Vec<Acl>, ApiError>) -> DeleteAclsFilterResult {
    let matching = |Acl { pattern, entry }| DeleteAclsMatchingAcl {
        resource_type: pattern.resource_type.code(),
        resource_name: pattern.name.to_string(),
        pattern_type: pattern.pattern_type.code(),
        principal: entry.principal.to_string(),
        host: entry.host.to_string(),
        operation: entry.operation.code(),
        permission_type: entry.permission.code(),
        ..Default::default()
    };
    match found {
        Ok(acls) => DeleteAclsFilterResult {
            matching_acls: acls.into_iter().map(matching).collect(),
            error_message: None,
            ..Default::default()
        },
        Err(rejection) => DeleteAclsFilterResult {
            error_code: rejection.code.code(),
            error_message: Some(rejection.message),
            ..Default::default()
        },
    }
}
