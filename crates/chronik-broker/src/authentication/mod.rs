//! SASL authentication with PLAIN, SCRAM, delegation tokens, OAUTHBEARER and GSSAPI.
//!
//! Users come from each listener's configuration and from the metadata. The built-in administrator takes precedence,
//! so that stored credentials can never lock it out.

mod bearer;
mod delegation_tokens;
mod hash_queue;
mod kerberos;
mod passwords;
mod sessions;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use chronik_executor::Pool;
use chronik_metadata::{ACCESS_FORMAT, FINALIZE_ADVICE};
use chronik_security::{
    AuthenticationFailure, ClientFirst, DelegationToken, Mechanism, PlainLogin, Principal, ScramMechanism,
    ScramServer, TokenError, base36_string,
};
use chronik_types::{MonotonicMs, Now, TimestampMs};
use parking_lot::Mutex;

use crate::audit::LoginOutcome;
use crate::cluster::Cluster;
use crate::connection::{Connection, Session, Step};

pub(crate) use delegation_tokens::DelegationTokens;
pub use kerberos::KerberosAcceptor;
use passwords::Found;
pub(crate) use passwords::Passwords;
pub(crate) use sessions::tokens_of;
pub use sessions::{ConsoleSession, SessionSource};

/// The challenge for a rejected token. The client replies with one byte, and then gets the failure.
const TOKEN_REJECTED: &[u8] = br#"{"status":"invalid_token"}"#;

/// Receives a token's principal and expiry time, or the reason to reject it.
pub type TokenChecked = Box<dyn FnOnce(Result<(Principal, TimestampMs), TokenError>) + Send>;

/// Validates a token at the given time. The result may come later and from another thread, if keys must be fetched.
pub type TokenCheck = Arc<dyn Fn(&str, TimestampMs, TokenChecked) + Send + Sync>;

/// The result of evaluating one SASL token.
#[derive(Debug)]
pub(crate) enum AuthOutcome {
    /// The exchange continues with this challenge.
    Challenge(Vec<u8>),
    /// The client is authenticated.
    Success {
        /// The final token, which authenticates the server to the client.
        token: Vec<u8>,
        /// The session lifetime in milliseconds, or 0 if the session never expires.
        lifetime_ms: u64,
    },
    /// Authentication failed with this error message.
    Rejected(String),
    /// The credentials could not be checked, and the connection is closed without a response; the text is for the log.
    /// Kafka's Java client treats every error code in a SASL response as fatal, and retries after a disconnect.
    Disconnect(String),
}

/// Receives the outcome, at once or later.
pub(crate) type AuthCallback = Box<dyn FnOnce(AuthOutcome) + Send>;

/// Authenticates clients.
pub(crate) struct Authenticator {
    cluster: Arc<Cluster>,
    passwords: Arc<Passwords>,
    /// By listener name.
    token_checks: Mutex<BTreeMap<Option<Arc<str>>, TokenCheck>>,
    /// By listener name.
    kerberos_acceptors: Mutex<BTreeMap<Option<Arc<str>>, KerberosAcceptor>>,
    pub(crate) delegation_tokens: DelegationTokens,
    counts: Mutex<BTreeMap<(Mechanism, bool), u64>>,
    session_source: OnceLock<Arc<dyn SessionSource>>,
}

/// An authentication in progress.
struct Attempt {
    connection: Arc<Connection>,
    mechanism: Mechanism,
    now: Now,
    /// The delegation token that the client has proved.
    token: Option<Arc<DelegationToken>>,
}

impl Attempt {
    /// Exposes the attempt to a revocation of these users. Call it before reading their credentials for the last time.
    fn claim(&self, users: &[&str]) {
        let users = users.iter().map(|user| (*user).to_owned()).collect();
        self.connection.with_sasl_state(|sasl| sasl.claimed_users = users);
    }

    /// Returns the failure for the client. Its message does not reveal the cause.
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
    /// Creates the authenticator. `seed` provides keys that last only for this process.
    pub(crate) fn new(cluster: &Arc<Cluster>, seed: &[u8; 32], worker: Pool) -> Self {
        Self {
            passwords: Arc::new(Passwords::new(&cluster.config.security, seed, worker)),
            cluster: Arc::clone(cluster),
            token_checks: Mutex::default(),
            kerberos_acceptors: Mutex::default(),
            delegation_tokens: DelegationTokens::new(cluster),
            counts: Mutex::default(),
            session_source: OnceLock::new(),
        }
    }

    /// Sets a listener's token validator.
    pub(crate) fn set_token_check(&self, listener: Option<Arc<str>>, check: TokenCheck) {
        self.token_checks.lock().insert(listener, check);
    }

    /// Sets a listener's Kerberos service.
    pub(crate) fn set_kerberos_acceptor(&self, listener: Option<Arc<str>>, acceptor: KerberosAcceptor) {
        self.kerberos_acceptors.lock().insert(listener, acceptor);
    }

    /// Returns whether this is the name of the built-in administrator, which requests cannot change.
    pub(crate) fn is_configured(&self, user: &str) -> bool {
        self.passwords.admin(user).is_some()
    }

    /// Returns the number of authentications, by mechanism and by whether they succeeded.
    pub(crate) fn counts(&self) -> BTreeMap<(Mechanism, bool), u64> {
        self.counts.lock().clone()
    }

    /// Evaluates the client's next SASL token.
    pub(crate) fn evaluate(
        self: &Arc<Self>,
        now: Now,
        connection: &Arc<Connection>,
        message: &[u8],
        done: AuthCallback,
    ) {
        let step = connection.with_sasl_state(|sasl| std::mem::take(&mut sasl.step));
        let attempt = |mechanism| Attempt { connection: Arc::clone(connection), mechanism, now, token: None };
        match step {
            Step::Handshake => done(AuthOutcome::Rejected("No SASL mechanism has been selected".to_owned())),
            Step::Refused(text) => done(AuthOutcome::Rejected(text)),
            // The client acknowledges a rejected token, whose failure was already counted and logged.
            Step::Wait(mechanism) => done(attempt(mechanism).failed()),
            Step::First(mechanism @ Mechanism::Scram(scram)) => {
                self.evaluate_scram(attempt(mechanism), scram, message, done);
            }
            Step::First(mechanism @ Mechanism::Plain) => {
                self.evaluate_plain(attempt(mechanism), message, done);
            }
            Step::First(mechanism @ Mechanism::OAuthBearer) => {
                self.evaluate_token(attempt(mechanism), message, done);
            }
            Step::First(mechanism @ Mechanism::Gssapi) => {
                self.evaluate_kerberos(attempt(mechanism), None, message, done);
            }
            Step::Kerberos(exchange) => {
                self.evaluate_kerberos(attempt(Mechanism::Gssapi), Some(exchange), message, done);
            }
            Step::Proof { user, is_token: true, server } => {
                let attempt = attempt(Mechanism::Scram(server.mechanism()));
                let found = self.delegation_tokens.valid(&user, now.wall);
                done(match found.and_then(|found| Ok((found, server.finish(message)?))) {
                    Ok((found, token)) => {
                        let (owner, expires_at) = (found.owner.clone(), found.expires_at);
                        self.start_session(
                            &Attempt { token: Some(found), ..attempt },
                            owner,
                            Some(expires_at),
                            token,
                        )
                    }
                    Err(failure) => self.reject(&attempt, Some(&user), failure),
                });
            }
            Step::Proof { user, is_token: false, server } => {
                let attempt = attempt(Mechanism::Scram(server.mechanism()));
                let is_admin = self.is_configured(&user);
                done(match server.finish(message) {
                    Ok(token) if is_admin => {
                        self.start_session(&attempt, Principal::built_in_admin(), None, token)
                    }
                    Ok(token) => self.start_session(&attempt, Principal::user(user), None, token),
                    Err(failure) => self.reject(&attempt, Some(&user), failure),
                });
            }
        }
    }

    fn evaluate_scram(
        self: &Arc<Self>,
        attempt: Attempt,
        scram: ScramMechanism,
        message: &[u8],
        done: AuthCallback,
    ) {
        let first = match ClientFirst::parse(message) {
            Ok(first) => first,
            Err(failure) => return done(self.reject(&attempt, None, failure)),
        };
        let may_be_new = first.is_token
            && self.delegation_tokens.key.is_some()
            && self.delegation_tokens.valid(&first.user, attempt.now.wall).is_err();
        if !may_be_new {
            return done(self.begin_scram(&attempt, scram, first));
        }
        // Another node may just have created or renewed the token, and clients do not retry a failed authentication.
        attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Wait(attempt.mechanism));
        let authenticator = Arc::clone(self);
        self.cluster.with_fresh_image(move |image| {
            done(if image.is_ok() {
                authenticator.begin_scram(&attempt, scram, first)
            } else {
                authenticator.reject(
                    &attempt,
                    None,
                    AuthenticationFailure::temporary("the controller is unavailable"),
                )
            });
        });
    }

    fn begin_scram(&self, attempt: &Attempt, scram: ScramMechanism, first: ClientFirst) -> AuthOutcome {
        if !first.is_token {
            attempt.claim(&[first.user.as_str()]);
        }
        let image = self.cluster.metadata.image();
        let found = if first.is_token {
            if let Some(token) = image.delegation_token(&first.user) {
                attempt.claim(&[token.owner.name(), token.requester.name()]);
            }
            let decoy = self.passwords.decoy(&image, &first.user, scram);
            let credential = self.delegation_tokens.credential(&first.user, scram, &decoy.salt);
            Found { is_known: credential.is_some(), credential: credential.unwrap_or(decoy) }
        } else {
            self.passwords.credential(&image, &attempt.connection, &first.user, scram)
        };
        let nonce: Vec<u8> = [self.cluster.random.next_u128(), self.cluster.random.next_u128()]
            .iter()
            .flat_map(|random| random.to_be_bytes())
            .collect();
        let (server, token) =
            ScramServer::begin(scram, &first, found.credential, found.is_known, &base36_string(&nonce));
        attempt.connection.with_sasl_state(|sasl| {
            sasl.step = Step::Proof { user: first.user, is_token: first.is_token, server }
        });
        AuthOutcome::Challenge(token)
    }

    fn evaluate_plain(self: &Arc<Self>, attempt: Attempt, message: &[u8], done: AuthCallback) {
        let login = match PlainLogin::parse(message) {
            Ok(login) => login,
            Err(failure) => return done(self.reject(&attempt, None, failure)),
        };
        attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Wait(attempt.mechanism));
        attempt.claim(&[login.user.as_str()]);
        let authenticator = Arc::clone(self);
        let (user, connection) = (login.user.clone(), Arc::clone(&attempt.connection));
        if self.passwords.is_admin_login(&login) {
            return done(self.start_session(&attempt, Principal::built_in_admin(), None, Vec::new()));
        }
        let checked = move |outcome: Result<(), AuthenticationFailure>| {
            done(match outcome {
                Ok(()) => authenticator.start_session(&attempt, Principal::user(user), None, Vec::new()),
                Err(failure) => authenticator.reject(&attempt, Some(&user), failure),
            });
        };
        self.passwords.check(&self.cluster.metadata.image(), login, connection, Box::new(checked));
    }

    fn evaluate_token(self: &Arc<Self>, attempt: Attempt, message: &[u8], done: AuthCallback) {
        attempt.connection.with_sasl_state(|sasl| sasl.step = Step::Wait(attempt.mechanism));
        let check = self.token_checks.lock().get(&attempt.connection.listener).cloned();
        let check = check.ok_or(AuthenticationFailure::new("no token validator is configured"));
        let ((token, claimed), check) = match bearer::token(message).and_then(|parsed| Ok((parsed, check?))) {
            Ok(found) => found,
            Err(failure) => return done(self.finish_token(&attempt, Err(failure.into()))),
        };
        let (authenticator, claimed, now) = (Arc::clone(self), claimed.map(str::to_owned), attempt.now.wall);
        let checked: TokenChecked = Box::new(move |outcome| {
            let outcome = outcome.and_then(|(principal, ends_at)| {
                if claimed.is_some_and(|user| user != principal.name()) {
                    return Err(TokenError::Claims {
                        user: Some(principal.name().to_owned()),
                        cause: "the authorization id does not match the token's principal".to_owned(),
                        is_about_groups: false,
                    });
                }
                Ok((principal, ends_at))
            });
            done(authenticator.finish_token(&attempt, outcome));
        });
        check(token, now, checked);
    }

    fn finish_token(
        &self,
        attempt: &Attempt,
        outcome: Result<(Principal, TimestampMs), TokenError>,
    ) -> AuthOutcome {
        attempt.connection.with_sasl_state(|sasl| sasl.token_error = outcome.as_ref().err().cloned());
        match outcome {
            Ok((principal, ends_at)) => {
                if !principal.groups().is_empty()
                    && self.cluster.metadata.image().format_version() < ACCESS_FORMAT
                {
                    let line = format!(
                        "The groups in tokens are ignored, also by DENY ACLs, until the cluster uses data format \
                         {ACCESS_FORMAT}. {FINALIZE_ADVICE}"
                    );
                    self.cluster.audit.lines.warn(attempt.now.monotonic, &line);
                }
                self.start_session(attempt, principal, Some(ends_at), Vec::new())
            }
            Err(TokenError::Invalid(failure)) if failure.is_temporary() => {
                self.reject(attempt, None, failure)
            }
            Err(failure) => {
                self.record_failure(attempt, failure.user(), &failure);
                AuthOutcome::Challenge(TOKEN_REJECTED.to_vec())
            }
        }
    }

    /// Starts the session, unless the connection is already authenticated as another user. The groups may change.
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
        if let Some((_, before)) =
            before.filter(|(_, before)| before.without_groups() != principal.without_groups())
        {
            self.record_failure(
                attempt,
                Some(principal.name()),
                AuthenticationFailure::new("the connection is authenticated as a different user"),
            );
            return AuthOutcome::Rejected(format!(
                "Cannot change principals during re-authentication from {}.{}: {}.{}",
                before.kind(),
                before.name(),
                principal.kind(),
                principal.name()
            ));
        }
        let security = &self.cluster.config.security;
        let listener = security.listeners.get(&attempt.connection.listener);
        let own_reauth_ms =
            listener.and_then(|listener| listener.reauth_ms_max.get(&attempt.mechanism).copied());
        let reauth_ms =
            own_reauth_ms.or(Some(self.cluster.config.connections_max_reauth_ms)).filter(|max| 0 < *max);
        // The client counts from the response, and the attempt may have waited for a worker.
        let now = self.cluster.clock.now();
        let token_ms = token_ends_at
            .map(|end| u64::try_from(end.get().saturating_sub(now.wall.get())).unwrap_or_default());
        let lifetime_ms = reauth_ms.into_iter().chain(token_ms).min();
        let began_at = now.monotonic;
        self.count(attempt.mechanism, true);
        self.cluster.report_login(
            &attempt.connection,
            attempt.mechanism.name(),
            LoginOutcome::LoggedIn(&principal),
        );
        attempt.connection.start_session(Session {
            mechanism: attempt.mechanism,
            principal: Arc::new(principal),
            began_at,
            ends_at: lifetime_ms.map(|lifetime_ms| began_at.plus_ms(lifetime_ms)),
            token: attempt.token.clone(),
        });
        AuthOutcome::Success { token, lifetime_ms: lifetime_ms.unwrap_or_default() }
    }

    /// Fails an attempt. The cause is only logged, because it would reveal which users exist.
    fn reject(&self, attempt: &Attempt, user: Option<&str>, failure: AuthenticationFailure) -> AuthOutcome {
        if failure.is_temporary() {
            let mechanism = attempt.mechanism;
            return AuthOutcome::Disconnect(format!(
                "{mechanism} authentication is temporarily unavailable, and the client will retry: {failure}"
            ));
        }
        self.record_failure(attempt, user, failure);
        attempt.failed()
    }

    fn record_failure(&self, attempt: &Attempt, user: Option<&str>, failure: impl std::fmt::Display) {
        self.count(attempt.mechanism, false);
        let outcome = LoginOutcome::Failed { user, cause: &failure.to_string() };
        self.cluster.report_login(&attempt.connection, attempt.mechanism.name(), outcome);
    }

    fn count(&self, mechanism: Mechanism, succeeded: bool) {
        let mut counts = self.counts.lock();
        let count = counts.entry((mechanism, succeeded)).or_default();
        *count = count.saturating_add(1);
    }

    /// Returns whether this client may start to authenticate now.
    pub(crate) fn may_begin(connection: &Connection, now: MonotonicMs) -> bool {
        !connection.access.mechanisms.is_empty() && connection.with_sasl_state(|sasl| sasl.may_begin(now))
    }
}
