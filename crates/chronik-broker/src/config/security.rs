//! Authentication and authorization settings.

use chronik_security::{Principal, Secret};

/// Whether ACLs are enforced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Authorization {
    /// There are no ACLs, and all requests are allowed.
    #[default]
    Off,
    /// Denials are counted and logged but not enforced, for use while clients migrate to authentication. Changes to
    /// ACLs, users and quotas are still enforced: otherwise an unauthenticated client could grant itself lasting
    /// access.
    AuditOnly,
    /// Requests that no ACL allows are denied.
    Enforced,
}

/// The broker's authentication and authorization settings.
#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// Whether ACLs are enforced.
    pub authorization: Authorization,
    /// The principals that bypass all ACLs.
    pub super_users: Vec<Principal>,
    /// `allow.everyone.if.no.acl.found`: whether resources without any ACL are open to all.
    pub allow_everyone_if_no_acl_found: bool,
    /// The users and passwords from the node configuration, including `admin`. They take precedence over stored users
    /// of the same name.
    pub users: Vec<(String, Secret)>,
    /// `connections.max.reauth.ms`: the session lifetime after which clients must re-authenticate. 0 disables it.
    pub reauth_ms_max: u64,
    /// `connection.failed.authentication.delay.ms`: the delay before the response to a failed authentication.
    pub failed_authentication_delay_ms: u64,
    /// The value to store in the metadata's "secured" flag, or `None` to leave it unchanged. The flag says that all
    /// clients must authenticate, and stops a node that has lost its security settings from opening its ports.
    pub secured_flag: Option<bool>,
}

impl Default for SecurityConfig {
    fn default() -> Self {
        Self {
            authorization: Authorization::default(),
            super_users: Vec::new(),
            allow_everyone_if_no_acl_found: false,
            users: Vec::new(),
            reauth_ms_max: 0,
            failed_authentication_delay_ms: 100,
            secured_flag: None,
        }
    }
}
