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
    /// The listener's overrides of `connections.max.reauth.ms`.
    pub reauth_ms_max: BTreeMap<Mechanism, u64>,
}

/// The broker's authentication and authorization settings.
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    /// Whether ACLs are enforced.
    pub authorization: Authorization,
    /// The principals that bypass all ACLs.
    pub super_users: Vec<Principal>,
    /// The password of the built-in administrator. It takes precedence over a stored user named `admin`.
    pub admin_password: Option<Secret>,
    /// The SASL settings by listener name; `None` is the main listener.
    pub listeners: BTreeMap<Option<Arc<str>>, ListenerAuthentication>,
    /// The SCRAM users to store if this node bootstraps the cluster.
    pub initial_users: Vec<InitialUser>,
    /// The value to store in the metadata's "secured" flag, or `None` to leave it unchanged. The flag says that all
    /// clients must authenticate, and stops a node that has lost its security settings from opening its ports.
    pub secured_flag: Option<bool>,
}
