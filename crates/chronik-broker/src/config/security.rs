//! Authentication and authorization settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_security::{InitialUser, Mechanism, Principal, Secret};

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

/// The SASL settings of one listener. The built-in administrator can authenticate on every listener.
#[derive(Clone, Debug, Default)]
pub struct ListenerAuthentication {
    /// The users and passwords from the listener's JAAS configuration. With SCRAM, a stored credential takes precedence.
    pub users: BTreeMap<Mechanism, Vec<(String, Secret)>>,
    /// Whether PLAIN rejects the users that are stored in the metadata, as in Kafka.
    pub rejects_stored_users_for_plain: bool,
    /// The listener's overrides of [`SecurityConfig::reauth_ms_max`].
    pub reauth_ms_max: BTreeMap<Mechanism, u64>,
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
    /// The password of the built-in administrator. It takes precedence over a stored user named `admin`.
    pub admin_password: Option<Secret>,
    /// The SASL settings by listener name; `None` is the main listener.
    pub listeners: BTreeMap<Option<Arc<str>>, ListenerAuthentication>,
    /// The SCRAM users to store if this node bootstraps the cluster.
    pub initial_users: Vec<InitialUser>,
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
            admin_password: None,
            listeners: BTreeMap::new(),
            initial_users: Vec::new(),
            reauth_ms_max: 0,
            failed_authentication_delay_ms: 100,
            secured_flag: None,
        }
    }
}
