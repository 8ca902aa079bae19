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

use crate::audit::shown;
use crate::cluster::Cluster;
use crate::connection::{Connection, Session, Step};

pub(crate) use passwords::Passwords;

/// How much of a name that somebody claims is shown.
const SHOWN_CHARS: usize = 64;
/// What a client is told whose token is not taken; it answers with one byte, and hears then that it failed.
const TOKEN_REFUSED: &[u8] = br#"{"status":"invalid_token"}"#;

/// Runs what keeps a processor busy for milliseconds away from the threads that serve clients; `false` if it has stopped.
pub type Worker = Box<dyn Fn(Box<dyn FnOnce() + Send>) -> bool + Send + Sync>;

/// Says whose token it is and until when it holds.
pub type TokenCheck =
    Box<dyn Fn(&str, TimestampMs) -> Result<(Principal, TimestampMs), Failure> + Send + Sync>;

/// What a message of a client has come to.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// The client has to send another one; this is for it.
    GoesOn(Vec<u8>),
    /// The client is in.
    In {
        /// What proves the server to it.
        answer: Vec<u8>,
        /// After how long it has to log in again, in milliseconds; 0 for never.
        lifetime_ms: u64,
    },
    /// It is not, and is told this.
    Out(String),
    /// The credentials could not be checked, and the connection is closed without a response; the text is for the log. Kafka's Java
    /// client treats every error code in a SASL response as fatal, and retries after a disconnect.
    Disconnect(String),
}

/// Hears the verdict, at once or later.
pub(crate) type Told = Box<dyn FnOnce(Verdict) + Send>;

/// Who may come in.
pub(crate) struct Logins {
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
    fn failed(&self) -> Verdict {
        let is_again = self.connection.with_login(|login| login.session.is_some());
        let what = if is_again { "re-authentication" } else { "authentication" };
        Verdict::Out(format!(
            "Authentication failed during {what} due to invalid credentials with SASL mechanism {}",
            self.mechanism
        ))
    }
}

impl Logins {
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
    pub(crate) fn take(self: &Arc<Self>, now: Now, connection: &Arc<Connection>, message: &[u8], told: Told) {
        let step = connection.with_login(|login| std::mem::take(&mut login.step));
        let attempt = |mechanism| Attempt { connection: Arc::clone(connection), mechanism, now };
        match step {
            Step::Handshake => told(Verdict::Out("No SASL mechanism has been selected".to_owned())),
            Step::Refused(text) => told(Verdict::Out(text)),
            // The byte that answers a refused token, which is counted and logged already.
            Step::Wait(mechanism) => told(attempt(mechanism).failed()),
            Step::First(mechanism @ Mechanism::Scram(scram)) => {
                told(self.begin_scram(&attempt(mechanism), scram, message));
            }
            Step::First(mechanism @ Mechanism::Plain) => self.take_plain(attempt(mechanism), message, told),
            Step::First(mechanism @ Mechanism::OAuthBearer) => {
                told(self.take_token(&attempt(mechanism), message));
            }
            Step::Proof { user, server } => {
                let attempt = attempt(Mechanism::Scram(server.mechanism()));
                told(match server.finish(message) {
                    Ok(answer) => self.let_in(&attempt, Principal::user(user), None, answer),
                    Err(failure) => self.refuse(&attempt, Some(&user), failure),
                });
            }
        }
    }

    fn begin_scram(&self, attempt: &Attempt, scram: ScramMechanism, message: &[u8]) -> Verdict {
        let first = match ClientFirst::parse(message) {
            Ok(first) => first,
            Err(failure) => return self.refuse(attempt, None, failure),
        };
        let found = self.passwords.credential(&self.cluster.metadata.image(), &first.user, scram);
        let nonce: Vec<u8> = [self.cluster.random.next_u128(), self.cluster.random.next_u128()]
            .iter()
            .flat_map(|random| random.to_be_bytes())
            .collect();
        let (server, answer) =
            ScramServer::begin(scram, &first, found.credential, found.is_known, &digits(&nonce));
        attempt.connection.with_login(|login| login.step = Step::Proof { user: first.user, server });
        Verdict::GoesOn(answer)
    }

    fn take_plain(self: &Arc<Self>, attempt: Attempt, message: &[u8], told: Told) {
        let login = match PlainLogin::parse(message) {
            Ok(login) => login,
            Err(failure) => return told(self.refuse(&attempt, None, failure)),
        };
        attempt.connection.with_login(|login| login.step = Step::Wait(attempt.mechanism));
        let logins = Arc::clone(self);
        let (user, connection) = (login.user.clone(), Arc::clone(&attempt.connection));
        let checked = move |outcome: Result<(), Failure>| {
            told(match outcome {
                Ok(()) => logins.let_in(&attempt, Principal::user(user), None, Vec::new()),
                Err(failure) => logins.refuse(&attempt, Some(&user), failure),
            });
        };
        self.passwords.check(&self.cluster.metadata.image(), login, connection, Box::new(checked));
    }

    fn take_token(&self, attempt: &Attempt, message: &[u8]) -> Verdict {
        let outcome = bearer::token(message).and_then(|(token, claimed)| {
            let check = self.token_check.get().ok_or(Failure::new("no token validator is configured"))?;
            let (principal, ends_at) = check(token, attempt.now.wall)?;
            if claimed.is_some_and(|user| user != principal.name()) {
                return Err(Failure::new("the authorization id does not match the token's principal"));
            }
            Ok((principal, ends_at))
        });
        match outcome {
            Ok((principal, ends_at)) => self.let_in(attempt, principal, Some(ends_at), Vec::new()),
            Err(failure) if failure.is_temporary() => self.refuse(attempt, None, failure),
            Err(failure) => {
                self.tell(attempt, None, failure);
                attempt.connection.with_login(|login| login.step = Step::Wait(attempt.mechanism));
                Verdict::GoesOn(TOKEN_REFUSED.to_vec())
            }
        }
    }

    /// Lets somebody in, unless another user or another mechanism has the connection already.
    fn let_in(
        &self,
        attempt: &Attempt,
        principal: Principal,
        token_ends_at: Option<TimestampMs>,
        answer: Vec<u8>,
    ) -> Verdict {
        let before = attempt.connection.with_login(|login| {
            login.session.as_ref().map(|session| (session.mechanism, Arc::clone(&session.principal)))
        });
        if let Some((_, before)) = before.filter(|(_, before)| **before != principal) {
            self.tell(
                attempt,
                Some(principal.name()),
                Failure::new("the connection is authenticated as a different user"),
            );
            return Verdict::Out(format!(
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
        attempt.connection.let_in(Session {
            mechanism: attempt.mechanism,
            principal: Arc::new(principal),
            began_at,
            ends_at: lifetime_ms.map(|lifetime_ms| began_at.plus_ms(lifetime_ms)),
        });
        Verdict::In { answer, lifetime_ms: lifetime_ms.unwrap_or_default() }
    }

    /// What a client hears who is not let in. The reason is for the log alone: it would tell who there is.
    fn refuse(&self, attempt: &Attempt, user: Option<&str>, failure: Failure) -> Verdict {
        if failure.is_temporary() {
            let mechanism = attempt.mechanism;
            return Verdict::Disconnect(format!(
                "{mechanism} authentication is temporarily unavailable, and the client will retry: {failure}"
            ));
        }
        self.tell(attempt, user, failure);
        attempt.failed()
    }

    fn tell(&self, attempt: &Attempt, user: Option<&str>, failure: Failure) {
        self.count(attempt.mechanism, false);
        let claimed = user.map(|user| format!(" as '{}'", shown(user, SHOWN_CHARS))).unwrap_or_default();
        let address = attempt.connection.peer.ip();
        let listener = attempt.connection.listener.as_deref().unwrap_or("PLAINTEXT");
        self.cluster.audit.tell(
            attempt.now.monotonic,
            &format!(
                "Failed authentication{claimed} with {} from {address} on {listener}: {failure}",
                attempt.mechanism
            ),
        );
    }

    fn count(&self, mechanism: Mechanism, is_in: bool) {
        let mut counts = self.counts.lock();
        let count = counts.entry((mechanism, is_in)).or_default();
        *count = count.saturating_add(1);
    }

    /// Whether this client may begin to log in now.
    pub(crate) fn may_begin(connection: &Connection, now: MonotonicMs) -> bool {
        !connection.access.mechanisms.is_empty() && connection.with_login(|login| login.may_begin(now))
    }
}
