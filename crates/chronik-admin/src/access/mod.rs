//! ACLs, SCRAM users and client quotas.

mod acl_input;
mod acl_review;
mod acls;
mod group_acls;
mod quota_input;
mod quotas;
mod sessions;
mod users;

use chronik_types::ErrorCode;

pub use acl_input::{
    check_new_acl, parse_acl_host, parse_acl_operation, parse_principal, parse_resource_type, same_acl_host,
};
pub use acl_review::{AclReview, ineffective_acls, review_new_acls};
pub(crate) use acl_review::{AclReviewer, review_acl};
pub(crate) use acls::acl_probe;
pub use acls::{AclBinding, CLUSTER_RESOURCE, create_acls, delete_acls, list_acls, validate_acl_change};
pub(crate) use group_acls::{GROUPS_CLAIM, group_acl_warning};
pub use quota_input::{check_new_quota, format_quota, parse_quota, quota_key};
pub use quotas::{Quota, QuotaEntity, QuotaEntityType, alter_quotas, list_quotas};
pub use sessions::{NodeScope, UserSession, UserSessions, revoke_sessions, survivor_warnings};
pub use users::{
    ScramUser, UserCredential, delete_credential, list_users, parse_mechanism, set_password,
    validate_user_change,
};
pub(crate) use users::{credential_probe, upsertion};

use crate::error::{AdminError, reason, to_error};

/// Converts an error code to a result. `permission` is the operation that the request requires on the cluster.
pub(crate) fn check_cluster_response(
    operation: impl Into<String>,
    permission: &str,
    code: i16,
    message: Option<&str>,
) -> Result<(), AdminError> {
    let Some(error) = to_error(code) else { return Ok(()) };
    let operation = operation.into();
    Err(if error == ErrorCode::ClusterAuthorizationFailed {
        let reason = reason(code, Some(&format!("this requires the {permission} permission on the cluster")));
        AdminError::NotPermitted { operation, reason }
    } else if error == ErrorCode::SecurityDisabled {
        AdminError::NoAuthorizer { operation }
    } else {
        AdminError::rejected(operation, code, message)
    })
}

/// Compares names, ignoring case, `_` and `-`, so that `DescribeConfigs` equals `DESCRIBE_CONFIGS`.
pub fn is_same_name(left: &str, right: &str) -> bool {
    let letters = |name: &str| name.trim().replace(['_', '-'], "").to_ascii_lowercase();
    letters(left) == letters(right)
}
