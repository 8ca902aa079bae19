//! Checks the passwords of HTTP clients, and slows down guessing.

use std::sync::Arc;

use chronik_broker::{Login, LoginOutcome};
use chronik_client::Visitor;
use chronik_net::Clock;
use chronik_security::{PlainLogin, Principal, USER_BYTES_MAX};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Credentials;
use super::failures::Failures;
use super::sasl::{self, Presented};
use crate::http::key::Key;
use crate::http::shared_state::SharedState;
use crate::http::transport::Caller;

/// The maximum number of concurrent password checks. A wrong password takes
/// `connection.failed.authentication.delay.ms`, so the default allows 40 guesses a second.
const CHECKS_MAX: usize = 4;
const CLEAR_TEXT: &str = "Login is disabled on this connection because the password would be sent unencrypted. Use https:// \
    (the node needs CHRONIK_TLS_CERT) or an SSH tunnel. On a trusted network, set CHRONIK_CONSOLE=read on the node.";

/// Why a password is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::http) enum LoginError {
    #[error("{CLEAR_TEXT}")]
    ClearText,
    #[error("The user name is too long.")]
    LongName,
    #[error("The user or the password is wrong.")]
    Wrong,
    #[error("Only the built-in user admin may log in to this console with a password.")]
    AdminOnly,
    #[error("Too many failed logins. Try again in {wait_s} s.")]
    Throttled { wait_s: u64 },
    #[error("The login could not be checked; try again.")]
    Failed,
    #[error("This node is not serving clients now; try again, or use another node.")]
    NotServing,
    #[error("This node is too busy to check the password; try again.")]
    Busy,
}

impl LoginError {
    /// The HTTP status.
    pub(in crate::http) fn status(self) -> u16 {
        match self {
            Self::LongName => 400,
            Self::Wrong => 401,
            Self::ClearText | Self::AdminOnly => 403,
            Self::Throttled { .. } => 429,
            Self::Failed => 500,
            Self::NotServing | Self::Busy => 503,
        }
    }
}

/// A correct password.
#[derive(Clone, Debug)]
pub(in crate::http) struct Verified {
    pub(in crate::http) principal: Principal,
    /// See [`Credentials`].
    pub(in crate::http) proof: String,
}

/// The password checks of one port.
#[derive(Debug)]
pub(in crate::http) struct Passwords {
    state: Arc<SharedState>,
    clock: Clock,
    /// The name under which the broker knows the port's users.
    listener: Arc<str>,
    pub(in crate::http) credentials: Credentials,
    checks: Arc<Semaphore>,
    failures: Mutex<Failures>,
}

impl Passwords {
    pub(in crate::http) fn new(
        state: &Arc<SharedState>,
        clock: Clock,
        listener: &str,
        credentials: Credentials,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            clock,
            listener: listener.into(),
            credentials,
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            failures: Mutex::default(),
        })
    }

    /// Checks a password, and returns its proof under `key`. With `is_counted`, the caller has already called
    /// [`Self::check_backoff`] and recorded the attempt as a failure.
    pub(in crate::http) async fn check(
        self: &Arc<Self>,
        caller: Caller,
        login: PlainLogin,
        key: &Key,
        is_counted: bool,
    ) -> Result<Verified, LoginError> {
        if USER_BYTES_MAX < login.user.len() {
            return Err(self.reject(caller, &login.user, LoginError::LongName));
        }
        if !self.credentials.admits(&login.user) {
            return Err(self.reject(caller, &login.user, LoginError::AdminOnly));
        }
        self.state.catch_up().await;
        // If the password changes during the check, the proof must become invalid.
        let proof = self.credentials.prove(&self.state.image(), key, &login);
        let permit = Arc::clone(&self.checks).acquire_owned().await.map_err(|_| LoginError::Failed)?;
        let passwords = Arc::clone(self);
        // A separate task, so that a caller cannot avoid the delay or the failure count by disconnecting.
        let checking = tokio::spawn(async move {
            let _permit = permit;
            passwords.authenticate(caller, login, is_counted).await
        });
        let principal = checking.await.map_err(|_| LoginError::Failed)??;
        Ok(Verified { principal, proof: proof.ok_or(LoginError::Failed)? })
    }

    async fn authenticate(
        &self,
        caller: Caller,
        login: PlainLogin,
        is_counted: bool,
    ) -> Result<Principal, LoginError> {
        let node = self.state.serving_node().ok_or(LoginError::NotServing)?;
        if !is_counted {
            self.check_backoff(caller, &login.user)?;
        }
        let (listener, presented) = (Some(Arc::clone(&self.listener)), Presented::Password(&login));
        let session = sasl::check(&node.broker, &self.clock, listener, presented, caller.address).await;
        let session = session.map_err(|sasl::CheckFailed| LoginError::Busy)?.ok();
        let principal = session.map(|session| Principal::clone(&session.principal()));
        let principal = principal.filter(|principal| principal.name() == login.user);
        if principal.is_some() || !is_counted {
            self.record(caller, &login.user, principal.is_some());
        }
        principal.ok_or_else(|| self.reject(caller, &login.user, LoginError::Wrong))
    }

    /// Writes the audit event of a failed login.
    pub(super) fn reject(&self, caller: Caller, user: &str, error: LoginError) -> LoginError {
        // The rest is advice, which differs between repeats.
        let text = error.to_string();
        let outcome =
            LoginOutcome::Failed { user: Some(user), cause: text.split('.').next().unwrap_or_default() };
        super::audit(&self.state.telemetry, &self.listener, Login::PASSWORD, caller.address, outcome);
        error
    }

    /// Fails while a user must wait after failed attempts from the caller's address.
    pub(in crate::http) fn check_backoff(&self, caller: Caller, user: &str) -> Result<(), LoginError> {
        let wait_ms = self.failures.lock().wait_ms(&claimed(caller, user), self.clock.monotonic());
        wait_ms.map_or(Ok(()), |wait_ms| {
            Err(self.reject(caller, user, LoginError::Throttled { wait_s: wait_ms.div_ceil(1_000) }))
        })
    }

    /// Records the result of an attempt.
    pub(in crate::http) fn record(&self, caller: Caller, user: &str, is_correct: bool) {
        self.failures.lock().record(claimed(caller, user), is_correct, self.clock.monotonic());
    }

    /// Whether a user still has the credentials of a proof.
    pub(in crate::http) fn is_current(&self, key: &Key, user: &str, proof: &str) -> bool {
        self.credentials.verify(&self.state.image(), key, user, proof)
    }
}

fn claimed(caller: Caller, user: &str) -> Visitor {
    Visitor { principal: Principal::user(user), address: caller.address }
}
