//! Shows the broker the sessions that the server keeps, so that an operator can list and revoke them (ADR 99).

use std::sync::Arc;

use chronik_broker::{Connection, ConsoleSession, SessionSource};
use chronik_metadata::{CONSOLE_STATE, MetadataImage};
use chronik_net::RequestStats;
use chronik_security::session_terms;
use chronik_types::TimestampMs;

use super::Method;
use super::sessions::{AGE_MS_MAX, StoredSession};
use crate::config::Config;

/// A node's connections, and the cluster's console sessions. A node without a console finds those too.
pub(crate) struct NodeSessions {
    requests: Arc<RequestStats>,
    /// The maximum age of a session from single sign-on.
    sign_on_ms: u64,
    external_logins: Vec<&'static str>,
}

impl NodeSessions {
    pub(crate) fn new(config: &Config, accepts_certificates: bool, requests: &Arc<RequestStats>) -> Self {
        let logins = [
            accepts_certificates.then_some(session_terms::CERTIFICATE),
            config.console_oidc_issuer_url.is_some().then_some(session_terms::SINGLE_SIGN_ON),
        ];
        Self {
            requests: Arc::clone(requests),
            sign_on_ms: config.console_oidc_session_ms,
            external_logins: logins.into_iter().flatten().collect(),
        }
    }
}

impl SessionSource for NodeSessions {
    fn connections(&self) -> Vec<Arc<Connection>> {
        self.requests.open()
    }

    fn console_sessions(&self, image: &MetadataImage, user: &str, now: TimestampMs) -> Vec<ConsoleSession> {
        let entries = image.configs(&CONSOLE_STATE).into_iter().flat_map(|entries| entries.iter());
        let sessions = entries.filter_map(|(name, text)| {
            let stored = StoredSession::of_user(name, text, user, now.get())?;
            let (login, age_ms_max) = match stored.method {
                Method::Password => (session_terms::PASSWORD, AGE_MS_MAX),
                Method::SingleSignOn => (session_terms::SINGLE_SIGN_ON, self.sign_on_ms),
            };
            let expires_at =
                TimestampMs(now.get().saturating_add_unsigned(stored.remaining_ms(now.get(), age_ms_max)));
            let (name, address) = (name.clone(), stored.address);
            Some(ConsoleSession { name, principal: stored.principal, login, address, expires_at })
        });
        sessions.collect()
    }

    fn external_logins(&self) -> Vec<&'static str> {
        self.external_logins.clone()
    }
}
