//! The SASL state of a connection.

use std::sync::Arc;

use chronik_security::{DelegationToken, Mechanism, Principal, ScramServer, TokenError};
use chronik_types::MonotonicMs;

/// The minimum time between two authentications on one connection, in milliseconds, as in Kafka.
const REAUTHENTICATION_INTERVAL_MS_MIN: u64 = 1_000;

/// One client's GSSAPI exchange.
pub trait KerberosExchange: Send + std::fmt::Debug {
    /// Evaluates the client's next token. The result may come later and from another thread.
    fn step(self: Box<Self>, token: Vec<u8>, done: Box<dyn FnOnce(KerberosStep) + Send>);
}

/// The result of one step of a GSSAPI exchange.
#[derive(Debug)]
pub enum KerberosStep {
    /// The exchange continues with this token for the client.
    Challenge(Vec<u8>, Box<dyn KerberosExchange>),
    /// The client is this user, after `sasl.kerberos.principal.to.local.rules`.
    Authenticated(String),
    /// The ticket could not be checked, or may be valid in a retry. The cause is for the log.
    Unavailable(String),
    /// The ticket is invalid. The cause is for the log.
    Rejected(String),
}

/// The next message that the broker expects.
#[derive(Debug, Default)]
pub(crate) enum Step {
    /// `SaslHandshake`, if the client authenticates at all.
    #[default]
    Handshake,
    /// The first message of this mechanism.
    First(Mechanism),
    /// The final SCRAM message, with the client's proof.
    Proof {
        /// The user being authenticated, or the id of a delegation token.
        user: String,
        /// Whether it is a delegation token.
        is_token: bool,
        /// Verifies the proof.
        server: ScramServer,
    },
    /// The next message of a GSSAPI exchange.
    Kerberos(Box<dyn KerberosExchange>),
    /// No message is expected: the password or token is being checked.
    Wait(Mechanism),
    /// Any message fails with this error.
    Refused(String),
}

/// An authenticated session.
#[derive(Debug)]
pub(crate) struct Session {
    /// The SASL mechanism.
    pub(crate) mechanism: Mechanism,
    /// The authenticated principal.
    pub(crate) principal: Arc<Principal>,
    /// When the session started.
    pub(crate) began_at: MonotonicMs,
    /// When the session expires, if ever.
    pub(crate) ends_at: Option<MonotonicMs>,
    /// The delegation token with which the client has authenticated.
    pub(crate) token: Option<Arc<DelegationToken>>,
}

/// The SASL exchange and session of one connection.
#[derive(Debug, Default)]
pub(crate) struct SaslState {
    /// The next expected message.
    pub(crate) step: Step,
    /// The current session. It is kept during re-authentication.
    pub(crate) session: Option<Session>,
    /// The user whose password is being checked, or the owner and the requester of such a delegation token.
    pub(crate) claimed_users: Vec<String>,
    /// Why the last token was rejected.
    pub(crate) token_error: Option<TokenError>,
}

impl SaslState {
    /// Returns whether a SASL token is expected.
    pub(crate) fn expects_message(&self) -> bool {
        !matches!(self.step, Step::Handshake)
    }

    /// Returns whether authentication may start: there is no session, or the session has an expiry and is at least a
    /// second old. Other sessions need no re-authentication.
    pub(crate) fn may_begin(&self, now: MonotonicMs) -> bool {
        let is_due = |session: &Session| {
            session.ends_at.is_some() && REAUTHENTICATION_INTERVAL_MS_MIN <= now.since_ms(session.began_at)
        };
        self.session.as_ref().is_none_or(is_due)
    }
}
