//! How far a client has come with logging in on its connection.

use std::sync::Arc;

use chronik_security::{Mechanism, Principal, ScramServer};
use chronik_types::MonotonicMs;

/// How soon after a log-in the next one may begin on the same connection, in milliseconds, as in Kafka.
const REAUTHENTICATION_INTERVAL_MS_MIN: u64 = 1_000;

/// What the client is to send next.
#[derive(Debug, Default)]
pub(crate) enum Step {
    /// `SaslHandshake`, if anything.
    #[default]
    Handshake,
    /// The first message of this mechanism.
    First(Mechanism),
    /// The proof for this user.
    Proof {
        /// The user who wants in.
        user: String,
        /// What checks the proof.
        server: ScramServer,
    },
    /// Nothing, until its password or token has been checked.
    Wait(Mechanism),
    /// Whatever comes is answered with this.
    Refused(String),
}

/// Who has logged in.
#[derive(Debug)]
pub(crate) struct Session {
    /// By what.
    pub(crate) mechanism: Mechanism,
    /// As whom.
    pub(crate) principal: Arc<Principal>,
    /// When.
    pub(crate) began_at: MonotonicMs,
    /// Until when, if it ends.
    pub(crate) ends_at: Option<MonotonicMs>,
}

/// The log-in of one connection.
#[derive(Debug, Default)]
pub(crate) struct SaslState {
    /// What comes next.
    pub(crate) step: Step,
    /// Who is in. It stays while the same user logs in again.
    pub(crate) session: Option<Session>,
}

impl SaslState {
    /// Whether a message of SASL may come.
    pub(crate) fn expects_message(&self) -> bool {
        !matches!(self.step, Step::Handshake)
    }

    /// Whether a log-in may begin: nobody is in, or the session has an end and is older than a second. Others have nothing to prove.
    pub(crate) fn may_begin(&self, now: MonotonicMs) -> bool {
        let is_due = |session: &Session| {
            session.ends_at.is_some() && REAUTHENTICATION_INTERVAL_MS_MIN <= now.since_ms(session.began_at)
        };
        self.session.as_ref().is_none_or(is_due)
    }
}
