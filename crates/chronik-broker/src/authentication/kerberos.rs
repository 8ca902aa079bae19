//! GSSAPI (RFC 4752). The process supplies the exchange, because Kerberos reads files and needs a system library.

use std::sync::Arc;

use chronik_security::{AuthenticationFailure, Principal};

use super::{Attempt, AuthCallback, AuthOutcome, Authenticator};
use crate::audit::sanitize;
use crate::connection::{KerberosExchange, KerberosStep, Step};

/// Starts a listener's exchange with a new client.
pub type KerberosAcceptor = Arc<dyn Fn() -> Box<dyn KerberosExchange> + Send + Sync>;

impl Authenticator {
    /// Passes the client's next token to its exchange, or to a new one.
    pub(super) fn evaluate_kerberos(
        self: &Arc<Self>,
        attempt: Attempt,
        exchange: Option<Box<dyn KerberosExchange>>,
        message: &[u8],
        done: AuthCallback,
    ) {
        let begin = || self.kerberos_acceptors.lock().get(&attempt.connection.listener).map(|begin| begin());
        let Some(exchange) = exchange.or_else(begin) else {
            return done(self.reject(
                &attempt,
                None,
                AuthenticationFailure::new("Kerberos is not configured"),
            ));
        };
        attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Wait(attempt.mechanism));
        let authenticator = Arc::clone(self);
        let stepped = move |step| {
            done(match step {
                KerberosStep::Challenge(token, exchange) => {
                    attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Kerberos(exchange));
                    AuthOutcome::Challenge(token)
                }
                KerberosStep::Authenticated(user) => {
                    authenticator.start_session(&attempt, Principal::user(user), None, Vec::new())
                }
                KerberosStep::Unavailable(cause) => AuthOutcome::Disconnect(format!(
                    "GSSAPI authentication is temporarily unavailable, and the client will retry: {}",
                    sanitize(&cause, CAUSE_CHARS_MAX)
                )),
                KerberosStep::Rejected(cause) => {
                    authenticator.record_failure(&attempt, None, sanitize(&cause, CAUSE_CHARS_MAX));
                    attempt.failed()
                }
            });
        };
        exchange.step(message.to_vec(), Box::new(stepped));
    }
}

/// The library's messages contain the names in a ticket.
const CAUSE_CHARS_MAX: usize = 384;
