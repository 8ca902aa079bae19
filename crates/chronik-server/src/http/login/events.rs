//! Reports the console's logins and logouts. Each of them passes through [`Logins::report`].

use chronik_security::Principal;

use super::{Logins, Method};
use crate::http::transport::Caller;

/// The outcome of a login or a logout.
#[derive(Clone, Copy)]
pub(in crate::http) enum LoginEvent<'a> {
    LoggedIn(&'a Principal),
    /// The user name is unverified, and unknown for single sign-on. The cause has no secret.
    Failed {
        user: Option<&'a str>,
        cause: &'a str,
    },
    LoggedOut(&'a Principal),
}

impl Logins {
    pub(in crate::http) fn report(
        &self,
        Caller { address, .. }: Caller,
        method: Method,
        event: LoginEvent<'_>,
    ) {
        match event {
            LoginEvent::LoggedIn(user) => {
                tracing::debug!(target: "audit", "{user} logged in to the console from {address}")
            }
            LoginEvent::LoggedOut(user) => {
                tracing::debug!(target: "audit", "{user} logged out of the console from {address}")
            }
            // The broker has already warned about a wrong password.
            LoginEvent::Failed { user, cause } if method == Method::Password => {
                let user = user.unwrap_or_default();
                tracing::debug!(target: "audit", "Failed login to the console as {user:?} from {address}: {cause}");
            }
            LoginEvent::Failed { cause, .. } => {
                let line = format!(
                    "Failed authentication with single sign-on from {address} on the console: {cause}"
                );
                if let Some(suffix) = self.failure_lines.suffix(self.clock.monotonic(), &line) {
                    tracing::warn!(target: "audit", "{line}{suffix}");
                }
            }
        }
    }
}
