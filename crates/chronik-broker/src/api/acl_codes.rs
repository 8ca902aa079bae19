//! Decodes ACLs and ACL filters from Kafka's numeric codes, in which 1 means "any".

use std::fmt;

use chronik_controller::ApiError;
use chronik_metadata::{FINALIZE_ADVICE, MetadataImage};
use chronik_security::{Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType};
use chronik_types::ErrorCode;

/// The error message for each ACL creation or deletion while authorization is disabled.
pub(super) const NO_AUTHORIZER: &str = "No Authorizer is configured.";
/// The first metadata format that supports ACLs and quotas.
const SECURITY_FORMAT: u32 = 4;
/// The code for "any".
const ANY: i8 = 1;
/// The pattern type code that selects all patterns matching a resource.
const MATCH: i8 = 2;

/// The fields of an ACL filter, in wire order.
pub(super) struct FilterCodes {
    pub(super) resource_type: i8,
    pub(super) name: Option<String>,
    pub(super) pattern_type: i8,
    pub(super) principal: Option<String>,
    pub(super) host: Option<String>,
    pub(super) operation: i8,
    pub(super) permission: i8,
}

impl FilterCodes {
    /// Decodes the filter. Fails if any code is unknown.
    pub(super) fn filter(self) -> Result<AclFilter, ApiError> {
        let unknown = |part: &str| ApiError::new(ErrorCode::InvalidRequest, format!("Unknown {part}."));
        let patterns = match self.pattern_type {
            ANY => PatternFilter::Any,
            MATCH => PatternFilter::Match,
            code => {
                PatternFilter::Only(PatternType::from_code(code).ok_or_else(|| unknown("patternFilter"))?)
            }
        };
        let entry = || unknown("entryFilter");
        Ok(AclFilter {
            resource_type: one(self.resource_type, ResourceType::from_code, || unknown("patternFilter"))?,
            patterns,
            name: self.name,
            principal: self.principal,
            host: self.host,
            operation: one(self.operation, Operation::from_code, entry)?,
            permission: one(self.permission, Permission::from_code, entry)?,
        })
    }
}

fn one<T>(
    code: i8,
    from_code: impl Fn(i8) -> Option<T>,
    unknown: impl Fn() -> ApiError,
) -> Result<Option<T>, ApiError> {
    if code == ANY { Ok(None) } else { from_code(code).map(Some).ok_or_else(unknown) }
}

/// Fails if the metadata format is too old to store ACLs, users and quotas.
pub(super) fn check_format(image: &MetadataImage) -> Result<(), ApiError> {
    if SECURITY_FORMAT <= image.format_version() {
        return Ok(());
    }
    let message = format!("The cluster's metadata format does not support this yet. {FINALIZE_ADVICE}.");
    Err(ApiError::new(ErrorCode::UnsupportedVersion, message))
}

/// Formats an ACL for the audit log: permission, operation, resource pattern, principal and host.
pub(super) struct DisplayAcl<'a>(pub(super) &'a Acl);

impl fmt::Display for DisplayAcl<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Acl { pattern, entry } = self.0;
        let (permission, operation) = (entry.permission.name(), entry.operation.name());
        let (kind, by) = (pattern.resource_type.name(), pattern.pattern_type.name());
        write!(
            f,
            "{permission} {operation} on {kind} {:?} ({by}) for {} from {}",
            pattern.name, entry.principal, entry.host
        )
    }
}
