//! What the broker is told of who may come in, and of who may do what.

use chronik_security::{Principal, Secret};

/// Whether ACLs decide what clients may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Authorization {
    /// Everybody may do everything, and there are no ACLs.
    #[default]
    Off,
    /// ACLs decide, and are counted and logged, but nobody is refused: for the time in which clients learn to log in. ACLs, users and
    /// quotas are changed only by whom the ACLs let, or strangers would grant themselves rights to keep.
    Rehearsed,
    /// Whatever no ACL allows is refused.
    Enforced,
}

/// Settings of the broker for logging in and for rights.
#[derive(Clone, Debug)]
pub struct SecurityConfig {
    /// Whether ACLs decide.
    pub authorization: Authorization,
    /// Who may do everything, whatever ACLs say.
    pub super_users: Vec<Principal>,
    /// `allow.everyone.if.no.acl.found`: whether resources that no ACL names are open to all.
    pub allow_everyone_if_no_acl_found: bool,
    /// Users with their passwords that the configuration names, `admin` among them. They come before stored ones of the same name.
    pub users: Vec<(String, Secret)>,
    /// `connections.max.reauth.ms`: after how long clients have to log in again; 0 asks for none.
    pub reauth_ms_max: u64,
    /// `connection.failed.authentication.delay.ms`: how long a client waits for the answer that it is not let in.
    pub failed_login_delay_ms: u64,
    /// What the metadata is to say of whether everybody proves who he is, so that a node that has lost its settings opens nothing; `None`
    /// leaves it as it is.
    pub noted: Option<bool>,
}

impl Default for SecurityConfig {
    fn default() -> Self {
        Self {
            authorization: Authorization::default(),
            super_users: Vec::new(),
            allow_everyone_if_no_acl_found: false,
            users: Vec::new(),
            reauth_ms_max: 0,
            failed_login_delay_ms: 100,
            noted: None,
        }
    }
}
