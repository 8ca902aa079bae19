//! Finds and ends what a user has obtained by logging in: connections, console sessions and delegation tokens (ADR 99).

use std::net::IpAddr;
use std::sync::Arc;

use chronik_metadata::MetadataImage;
use chronik_security::{DelegationToken, Mechanism, Principal, ScramMechanism, session_terms};
use chronik_types::TimestampMs;

use super::Authenticator;
use crate::connection::{Connection, ConnectionId};

/// The process's knowledge of sessions, which the broker does not keep itself.
pub trait SessionSource: Send + Sync {
    /// The open connections of all Kafka listeners.
    fn connections(&self) -> Vec<Arc<Connection>>;

    /// A user's stored console sessions.
    fn console_sessions(&self, image: &MetadataImage, user: &str, now: TimestampMs) -> Vec<ConsoleSession>;

    /// The logins without SASL that this node accepts, as [`session_terms`].
    fn external_logins(&self) -> Vec<&'static str>;
}

/// A session in the console.
#[derive(Debug)]
pub struct ConsoleSession {
    /// Its name among the configs of [`chronik_metadata::CONSOLE_STATE`].
    pub name: String,
    /// The user, with the groups.
    pub principal: Principal,
    /// One of the [`session_terms`].
    pub login: &'static str,
    /// The address of the login.
    pub address: IpAddr,
    /// When it ends without further use.
    pub expires_at: TimestampMs,
}

/// Whether a user has a token's password: as its owner, or because the user has created it for another.
fn is_holder(token: &DelegationToken, user: &str) -> bool {
    token.owner.name() == user || token.requester.name() == user
}

/// The delegation tokens that a user owns or has created.
pub(crate) fn tokens_of<'a>(image: &'a MetadataImage, user: &str) -> Vec<&'a Arc<DelegationToken>> {
    image.delegation_tokens().filter(|token| is_holder(token, user)).collect()
}

/// Whether a connection has logged in as a user, or with a token that the user holds.
fn belongs_to(connection: &Connection, user: &str) -> bool {
    let token = connection.with_sasl_state(|sasl| sasl.session.as_ref()?.token.clone());
    connection.principal().name() == user || token.is_some_and(|token| is_holder(&token, user))
}

impl Authenticator {
    /// Sets the source of sessions. Later calls are ignored.
    pub(crate) fn set_session_source(&self, source: Arc<dyn SessionSource>) {
        self.session_source.get_or_init(|| source);
    }

    /// The clients' connections, except the caller's. A console's connections serve its sessions, and end with them.
    fn client_connections(&self, caller: ConnectionId) -> Vec<Arc<Connection>> {
        let mut all = self.session_source.get().map_or_default(|source| source.connections());
        all.retain(|it| {
            it.id != caller && it.access.node.is_none() && it.access.console_user_address.is_none()
        });
        all
    }

    /// A user's connections to this node, except the caller's.
    pub(crate) fn connections_of(&self, user: &str, caller: ConnectionId) -> Vec<Arc<Connection>> {
        self.client_connections(caller).into_iter().filter(|it| belongs_to(it, user)).collect()
    }

    /// Closes a user's connections except the caller's, and returns their number. That includes those that are still
    /// logging in, because they have already read the credentials.
    pub(crate) fn close_connections(&self, user: &str, caller: ConnectionId) -> usize {
        let mut connections = self.client_connections(caller);
        // A login sets the principal before it clears the claim, so this order misses none.
        connections.retain(|it| {
            it.with_sasl_state(|sasl| sasl.claimed_users.iter().any(|name| name == user))
                || belongs_to(it, user)
        });
        for connection in &connections {
            connection.mark_closed();
            self.cluster.resume_connection(connection.id);
        }
        connections.len()
    }

    /// A user's stored console sessions, including those that have expired or whose password has changed.
    pub(crate) fn console_sessions(
        &self,
        image: &MetadataImage,
        user: &str,
        now: TimestampMs,
    ) -> Vec<ConsoleSession> {
        self.session_source.get().map_or_default(|source| source.console_sessions(image, user, now))
    }

    /// Whether a user has a password, in the metadata or in this node's configuration.
    pub(crate) fn has_password(&self, image: &MetadataImage, user: &str) -> bool {
        self.passwords.has_configured(user)
            || ScramMechanism::ALL.into_iter().any(|it| image.scram_credential(user, it).is_some())
    }

    /// The logins with which a user might return, because the metadata does not have their credentials.
    pub(crate) fn external_logins(&self, user: &str) -> Vec<&'static str> {
        let own = [
            self.passwords.has_configured(user).then_some(session_terms::CONFIGURED_PASSWORD),
            (!self.token_checks.lock().is_empty()).then(|| Mechanism::OAuthBearer.name()),
            (!self.kerberos_acceptors.lock().is_empty()).then(|| Mechanism::Gssapi.name()),
        ];
        let others = self.session_source.get().map(|source| source.external_logins());
        own.into_iter().flatten().chain(others.into_iter().flatten()).collect()
    }
}
