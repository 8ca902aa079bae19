//! The console's login, for clusters that require authentication (ADR 24).

mod failures;
mod password;
mod sessions;

use std::sync::Arc;

use chronik_client::{Security, Visitor};
use chronik_console::{Console, ConsoleResponse};
use chronik_metadata::MetadataLog as _;
use chronik_net::tls::NodeKeys;
use chronik_security::{PlainLogin, Principal, ScramMechanism};
use hyper::HeaderMap;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::key::Key;
use super::transport::Caller;
use crate::health::Phase;
use crate::metrics::Telemetry;
use failures::Failures;
use sessions::{Credentials, Sessions};

/// The maximum number of concurrent password checks. A wrong password takes
/// `connection.failed.authentication.delay.ms`, so the default allows 40 guesses a second.
const CHECKS_MAX: usize = 4;
/// The maximum length of a user name.
const USER_BYTES_MAX: usize = 1_024;

/// A user's session, with that user's console.
pub(super) type Session = sessions::Session<Arc<Console>>;

/// The sessions and the failed logins.
#[derive(Debug)]
pub(super) struct Logins {
    telemetry: Arc<Telemetry>,
    /// The console with the node's own privileges. It serves no requests; the users' consoles are derived from it.
    root: Console,
    keys: Option<NodeKeys>,
    allows_clear_text: bool,
    checks: Arc<Semaphore>,
    failures: Mutex<Failures>,
    sessions: Mutex<Sessions<Arc<Console>>>,
}

/// The client security with which a console connects for a user. A cluster without node keys has no ACLs, and its first
/// listener needs no authentication.
pub(super) fn security_of(keys: Option<&NodeKeys>, visitor: Visitor) -> Security {
    keys.map(|keys| Security::of_visitor(keys.client_config(), visitor)).unwrap_or_default()
}

impl Logins {
    pub(super) fn new(
        telemetry: &Arc<Telemetry>,
        root: Console,
        keys: Option<NodeKeys>,
        allows_clear_text: bool,
    ) -> Self {
        Self {
            telemetry: Arc::clone(telemetry),
            root,
            keys,
            allows_clear_text,
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            failures: Mutex::default(),
            sessions: Mutex::new(Sessions::new()),
        }
    }

    /// The reason passwords are not accepted over this connection, if any.
    pub(super) fn obstacle(&self, caller: Caller) -> Option<&'static str> {
        (!caller.is_encrypted && !caller.address.is_loopback() && !self.allows_clear_text).then_some(
            "Login is disabled on this connection because the password would be sent unencrypted. Use https:// (the \
             node needs CHRONIK_TLS_CERT) or an SSH tunnel. On a trusted network, set CHRONIK_CONSOLE=read on the node.",
        )
    }

    /// Checks a password. With `is_new`, always starts a session. Otherwise reuses one, for programs that send the
    /// password with every request.
    pub(super) async fn log_in(
        self: &Arc<Self>,
        caller: Caller,
        login: PlainLogin,
        is_new: bool,
    ) -> Result<Arc<Session>, ConsoleResponse> {
        if let Some(obstacle) = self.obstacle(caller) {
            return Err(ConsoleResponse::error(403, obstacle));
        }
        if USER_BYTES_MAX < login.user.len() {
            return Err(ConsoleResponse::error(400, "The user name is too long."));
        }
        let failed = || ConsoleResponse::error(500, "The login could not be checked; try again.");
        let permit = Arc::clone(&self.checks).acquire_owned().await.map_err(|_| failed())?;
        let logins = Arc::clone(self);
        // A separate task, so that a caller cannot avoid the delay or the failure count by disconnecting.
        let checking = tokio::spawn(async move {
            let _permit = permit;
            logins.check(caller, login).await
        });
        let (visitor, credentials) = checking.await.map_err(|_| failed())??;
        let view = match self.find(|session| session.visitor == visitor) {
            Some(session) if !is_new => return Ok(session),
            Some(session) => Arc::clone(&session.view),
            None => {
                let security = security_of(self.keys.as_ref(), visitor.clone());
                Arc::new(self.root.for_user(visitor.principal.to_string(), security))
            }
        };
        let (key, began_at) = (Key::generate().ok_or_else(failed)?, self.telemetry.clock().monotonic());
        let session = Arc::new(Session { key, visitor, view, credentials, began_at });
        self.sessions.lock().add(&session);
        Ok(session)
    }

    async fn check(
        &self,
        caller: Caller,
        login: PlainLogin,
    ) -> Result<(Visitor, Credentials), ConsoleResponse> {
        // A node that is starting may have stale credentials.
        let node = self.telemetry.node().filter(|_| self.telemetry.health.phase() == Phase::Serving);
        let node = node.ok_or_else(|| {
            ConsoleResponse::error(
                503,
                "This node is not serving clients now; try again, or use another node.",
            )
        })?;
        let clock = self.telemetry.clock();
        let claimed = Visitor { principal: Principal::user(login.user.as_str()), address: caller.address };
        if let Some(wait_ms) = self.failures.lock().wait_ms(&claimed, clock.monotonic()) {
            let reason = format!("Too many failed logins. Try again in {} s.", wait_ms.div_ceil(1_000));
            return Err(ConsoleResponse::error(429, &reason));
        }
        let credentials = self.credentials(&claimed);
        let authenticated = password::check(&node.broker, clock, &login, caller.address).await;
        let authenticated = authenticated.map_err(|password::PasswordCheckFailed| {
            ConsoleResponse::error(503, "This node is too busy to check the password; try again.")
        })?;
        let is_correct = authenticated.is_some_and(|principal| principal.name() == login.user);
        self.failures.lock().record(claimed.clone(), is_correct, clock.monotonic());
        if is_correct {
            Ok((claimed, credentials))
        } else {
            Err(ConsoleResponse::error(401, "The user or the password is wrong."))
        }
    }

    /// The session that a request's cookie names. It is valid only from the login's address, because ACLs may name
    /// hosts.
    pub(super) fn session(&self, headers: &HeaderMap, caller: Caller) -> Option<Arc<Session>> {
        self.find(|session| {
            session.visitor.address == caller.address && session.key.is_in_cookies(headers, caller)
        })
    }

    /// Whether a session is still valid.
    pub(super) fn is_valid(&self, key: &Key) -> bool {
        self.find(|session| session.key == *key).is_some()
    }

    /// Ends a session.
    pub(super) fn log_out(&self, key: &Key) {
        self.sessions.lock().take(|session| session.key == *key);
    }

    /// Finds a session. Ends it instead if its user was deleted or the password has changed.
    fn find(&self, matches: impl Fn(&Session) -> bool) -> Option<Arc<Session>> {
        let session = self.sessions.lock().find(self.telemetry.clock().monotonic(), matches)?;
        if session.credentials != self.credentials(&session.visitor) {
            self.log_out(&session.key);
            return None;
        }
        Some(session)
    }

    fn credentials(&self, visitor: &Visitor) -> Credentials {
        let image = self.telemetry.node().map(|node| node.metadata.image());
        ScramMechanism::ALL
            .map(|mechanism| image.as_ref()?.scram_credential(visitor.principal.name(), mechanism).cloned())
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::Bootstrap;
    use chronik_console::{Access, ClusterTarget};

    use super::*;
    use crate::http::site::StandaloneEnvironment;
    use chronik_net::Clock;

    #[test]
    fn passwords_need_tls_or_loopback_unless_the_operator_allows_clear_text() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let status = |address: &str, is_encrypted, allows_clear_text| {
            let bootstrap =
                Bootstrap { addresses: Vec::new(), origin: String::new(), security: Arc::default() };
            let root = Console::new(
                ClusterTarget { bootstrap, node: None },
                Access::Read,
                Arc::new(StandaloneEnvironment(Clock::start())),
            );
            let logins =
                Arc::new(Logins::new(&Telemetry::new(Clock::start(), 1), root, None, allows_clear_text));
            let caller =
                Caller { address: address.parse().unwrap(), port: 9644, is_encrypted, is_node: false };
            let login = PlainLogin { user: "alice".to_owned(), password: "hers".into() };
            runtime.block_on(logins.log_in(caller, login, true)).unwrap_err().status
        };
        assert_eq!(status("192.0.2.7", false, false), 403);
        // These pass the check, and then fail because there is no broker.
        let taken =
            [status("::1", false, false), status("192.0.2.7", true, false), status("192.0.2.7", false, true)];
        assert_eq!(taken, [503; 3]);
    }
}
