//! Who may come in: users with their passwords, and the messages by which they prove them.
//!
//! Users are those of the configuration, and those that the metadata holds. A configured one comes first, so that whoever administers a
//! cluster is never locked out by what is stored.

mod bearer;
mod hash_queue;
mod passwords;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use chronik_security::{
    ClientFirst, Failure, Mechanism, PlainLogin, Principal, ScramMechanism, ScramServer, digits,
};
use chronik_types::{MonotonicMs, Now, TimestampMs};
use parking_lot::Mutex;

use crate::audit::sanitize;
use crate::cluster::Cluster;
use crate::connection::{Connection, Session, Step};

pub(crate) use passwords::Passwords;

/// How much of a name that somebody claims is shown.
const LOGGED_CHARS_MAX: usize = 64;
/// What a client is told whose token is not taken; it answers with one byte, and hears then that it failed.
const TOKEN_REFUSED: &[u8] = br#"{"status":"invalid_token"}"#;

/// Runs what keeps a processor busy for milliseconds away from the threads that serve clients; `false` if it has stopped.
pub type Worker = Box<dyn Fn(Box<dyn FnOnce() + Send>) -> bool + Send + Sync>;

/// Says whose token it is and until when it holds.
pub type TokenCheck =
    Box<dyn Fn(&str, TimestampMs) -> Result<(Principal, TimestampMs), Failure> + Send + Sync>;

/// What a message of a client has come to.
#[derive(Debug)]
pub(crate) enum AuthOutcome {
    /// The client has to send another one; this is for it.
    Challenge(Vec<u8>),
    /// The client is in.
    Success {
        /// What proves the server to it.
        token: Vec<u8>,
        /// After how long it has to log in again, in milliseconds; 0 for never.
        lifetime_ms: u64,
    },
    /// It is not, and is told this.
    Rejected(String),
    /// The credentials could not be checked, and the connection is closed without a response; the text is for the log. Kafka's Java
    /// client treats every error code in a SASL response as fatal, and retries after a disconnect.
    Disconnect(String),
}

/// Hears the verdict, at once or later.
pub(crate) type AuthCallback = Box<dyn FnOnce(AuthOutcome) + Send>;

/// Who may come in.
pub(crate) struct Authenticator {
    cluster: Arc<Cluster>,
    passwords: Arc<Passwords>,
    token_check: OnceLock<TokenCheck>,
    counts: Mutex<BTreeMap<(Mechanism, bool), u64>>,
}

/// Somebody who is logging in.
struct Attempt {
    connection: Arc<Connection>,
    mechanism: Mechanism,
    now: Now,
}

impl Attempt {
    /// The verdict, in the same words for every reason.
    fn failed(&self) -> AuthOutcome {
        let is_reauthentication = self.connection.with_sasl_state(|sasl| sasl.session.is_some());
        let what = if is_reauthentication { "re-authentication" } else { "authentication" };
        AuthOutcome::Rejected(format!(
            "Authentication failed during {what} due to invalid credentials with SASL mechanism {}",
            self.mechanism
        ))
    }
}

impl Authenticator {
    /// With `seed` goes what ends with the process.
    pub(crate) fn new(cluster: &Arc<Cluster>, seed: &[u8; 32]) -> Self {
        Self {
            passwords: Arc::new(Passwords::new(&cluster.config.security.users, seed)),
            cluster: Arc::clone(cluster),
            token_check: OnceLock::new(),
            counts: Mutex::default(),
        }
    }

    /// Sets who hashes passwords; only the first call counts.
    pub(crate) fn set_worker(&self, worker: Worker) -> bool {
        self.passwords.set_worker(worker)
    }

    /// Sets who checks tokens; only the first call counts.
    pub(crate) fn set_token_check(&self, check: TokenCheck) -> bool {
        self.token_check.set(check).is_ok()
    }

    /// Whether the configuration has this user, who cannot be changed by requests then.
    pub(crate) fn is_configured(&self, user: &str) -> bool {
        self.passwords.is_configured(user)
    }

    /// How many have logged in, and how many failed, by the mechanism.
    pub(crate) fn counts(&self) -> BTreeMap<(Mechanism, bool), u64> {
        self.counts.lock().clone()
    }

    /// Takes the next message of a client that has chosen its mechanism.
    pub(crate) fn evaluate(
        self: &Arc<Self>,
        now: Now,
        connection: &Arc<Connection>,
        message: &[u8],
        done: AuthCallback,
    ) {
        let step = connection.with_sasl_state(|sasl| std::mem::take(&mut sasl.step));
        let attempt = |mechanism| Attempt { connection: Arc::clone(connection), mechanism, now };
        match step {
            Step::Handshake => done(AuthOutcome::Rejected("No SASL mechanism has been selected".to_owned())),
            Step::Refused(text) => done(AuthOutcome::Rejected(text)),
            // The byte that answers a refused token, which is counted and logged already.
            Step::Wait(mechanism) => done(attempt(mechanism).failed()),
            Step::First(mechanism @ Mechanism::Scram(scram)) => {
                done(self.begin_scram(&attempt(mechanism), scram, message));
            }
            Step::First(mechanism @ Mechanism::Plain) => {
                self.evaluate_plain(attempt(mechanism), message, done);
            }
            Step::First(mechanism @ Mechanism::OAuthBearer) => {
                done(self.evaluate_token(&attempt(mechanism), message));
            }
            Step::Proof { user, server } => {
                let attempt = attempt(Mechanism::Scram(server.mechanism()));
                done(match server.finish(message) {
                    Ok(token) => self.start_session(&attempt, Principal::user(user), None, token),
                    Err(failure) => self.reject(&attempt, Some(&user), failure),
                });
            }
        }
    }

    fn begin_scram(&self, attempt: &Attempt, scram: ScramMechanism, message: &[u8]) -> AuthOutcome {
        let first = match ClientFirst::parse(message) {
            Ok(first) => first,
            Err(failure) => return self.reject(attempt, None, failure),
        };
        let found = self.passwords.credential(&self.cluster.metadata.image(), &first.user, scram);
        let nonce: Vec<u8> = [self.cluster.random.next_u128(), self.cluster.random.next_u128()]
            .iter()
            .flat_map(|random| random.to_be_bytes())
            .collect();
        let (server, token) =
            ScramServer::begin(scram, &first, found.credential, found.is_known, &digits(&nonce));
        attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Proof { user: first.user, server });
        AuthOutcome::Challenge(token)
    }

    fn evaluate_plain(self: &Arc<Self>, attempt: Attempt, message: &[u8], done: AuthCallback) {
        let login = match PlainLogin::parse(message) {
            Ok(login) => login,
            Err(failure) => return done(self.reject(&attempt, None, failure)),
        };
        attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Wait(attempt.mechanism));
        let authenticator = Arc::clone(self);
        let (user, connection) = (login.user.clone(), Arc::clone(&attempt.connection));
        let checked = move |outcome: Result<(), Failure>| {
            done(match outcome {
                Ok(()) => authenticator.start_session(&attempt, Principal::user(user), None, Vec::new()),
                Err(failure) => authenticator.reject(&attempt, Some(&user), failure),
            });
        };
        self.passwords.check(&self.cluster.metadata.image(), login, connection, Box::new(checked));
    }

    fn evaluate_token(&self, attempt: &Attempt, message: &[u8]) -> AuthOutcome {
        let outcome = bearer::token(message).and_then(|(token, claimed)| {
            let check = self.token_check.get().ok_or(Failure::new("no token validator is configured"))?;
            let (principal, ends_at) = check(token, attempt.now.wall)?;
            if claimed.is_some_and(|user| user != principal.name()) {
                return Err(Failure::new("the authorization id does not match the token's principal"));
            }
            Ok((principal, ends_at))
        });
        match outcome {
            Ok((principal, ends_at)) => self.start_session(attempt, principal, Some(ends_at), Vec::new()),
            Err(failure) if failure.is_temporary() => self.reject(attempt, None, failure),
            Err(failure) => {
                self.record_failure(attempt, None, failure);
                attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Wait(attempt.mechanism));
                AuthOutcome::Challenge(TOKEN_REFUSED.to_vec())
            }
        }
    }

    /// Lets somebody in, unless another user or another mechanism has the connection already.
    fn start_session(
        &self,
        attempt: &Attempt,
        principal: Principal,
        token_ends_at: Option<TimestampMs>,
        token: Vec<u8>,
    ) -> AuthOutcome {
        let before = attempt.connection.with_sasl_state(|sasl| {
            sasl.session.as_ref().map(|session| (session.mechanism, Arc::clone(&session.principal)))
        });
        if let Some((_, before)) = before.filter(|(_, before)| **before != principal) {
            self.record_failure(
                attempt,
                Some(principal.name()),
                Failure::new("the connection is authenticated as a different user"),
            );
            return AuthOutcome::Rejected(format!(
                "Cannot change principals during re-authentication from {}.{}: {}.{}",
                before.kind(),
                before.name(),
                principal.kind(),
                principal.name()
            ));
        }
        let reauth_ms = Some(self.cluster.config.security.reauth_ms_max).filter(|max| 0 < *max);
        let token_ms = token_ends_at
            .map(|end| u64::try_from(end.get().saturating_sub(attempt.now.wall.get())).unwrap_or_default());
        let lifetime_ms = reauth_ms.into_iter().chain(token_ms).min();
        let began_at = attempt.now.monotonic;
        self.count(attempt.mechanism, true);
        tracing::debug!(
            target: "audit",
            "{principal} authenticated with {} from {}",
            attempt.mechanism,
            attempt.connection.peer
        );
        attempt.connection.start_session(Session {
            mechanism: attempt.mechanism,
            principal: Arc::new(principal),
            began_at,
            ends_at: lifetime_ms.map(|lifetime_ms| began_at.plus_ms(lifetime_ms)),
        });
        AuthOutcome::Success { token, lifetime_ms: lifetime_ms.unwrap_or_default() }
    }

    /// What a client hears who is not let in. The reason is for the log alone: it would tell who there is.
    fn reject(&self, attempt: &Attempt, user: Option<&str>, failure: Failure) -> AuthOutcome {
        if failure.is_temporary() {
            let mechanism = attempt.mechanism;
            return AuthOutcome::Disconnect(format!(
                "{mechanism} authentication is temporarily unavailable, and the client will retry: {failure}"
            ));
        }
        self.record_failure(attempt, user, failure);
        attempt.failed()
    }

    fn record_failure(&self, attempt: &Attempt, user: Option<&str>, failure: Failure) {
        self.count(attempt.mechanism, false);
        let claimed =
            user.map(|user| format!(" as '{}'", sanitize(user, LOGGED_CHARS_MAX))).unwrap_or_default();
        let address = attempt.connection.peer.ip();
        let listener = attempt.connection.listener.as_deref().unwrap_or("PLAINTEXT");
        self.cluster.audit.log(
            attempt.now.monotonic,
            &format!(
                "Failed authentication{claimed} with {} from {address} on {listener}: {failure}",
                attempt.mechanism
            ),
        );
    }

    fn count(&self, mechanism: Mechanism, succeeded: bool) {
        let mut counts = self.counts.lock();
        let count = counts.entry((mechanism, succeeded)).or_default();
        *count = count.saturating_add(1);
    }

    /// Whether this client may begin to log in now.
    pub(crate) fn may_begin(connection: &Connection, now: MonotonicMs) -> bool {
        !connection.access.mechanisms.is_empty() && connection.with_sasl_state(|sasl| sasl.may_begin(now))
    }
}
