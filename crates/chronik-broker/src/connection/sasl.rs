//! The SASL state of a connection.

use std::sync::Arc;

use chronik_security::{Mechanism, Principal, ScramServer};
use chronik_types::MonotonicMs;

/// The minimum time between two authentications on one connection, in milliseconds, as in Kafka.
const REAUTHENTICATION_INTERVAL_MS_MIN: u64 = 1_000;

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
        /// The user being authenticated.
        user: String,
        /// Verifies the proof.
        server: ScramServer,
    },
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
}

/// The SASL exchange and session of one connection.
#[derive(Debug, Default)]
pub(crate) struct SaslState {
    /// The next expected message.
    pub(crate) step: Step,
    /// The current session. It is kept during re-authentication.
    pub(crate) session: Option<Session>,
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
