//! The console's login, for clusters that require authentication (ADR 24, ADR 67, ADR 91).

mod credentials;
mod events;
mod failures;
mod passwords;
mod provider;
pub(super) mod sasl;
mod sessions;
mod source;
mod subject;
mod views;

use std::net::IpAddr;
use std::sync::Arc;

use chronik_broker::{LoginOutcome, RecentLines};
use chronik_client::{Security, Visitor};
use chronik_console::{Console, ConsoleResponse};
use chronik_metadata::{ACCESS_FORMAT, FINALIZE_ADVICE, MetadataImage};
use chronik_net::Clock;
use chronik_net::tls::NodeKeys;
use chronik_security::{Account, Acl, PlainLogin, Principal, acl_host_matches};
use chronik_types::MonotonicMs;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::key::Key;
use super::shared_state::{Changes, SharedState};
use super::transport::Caller;
use crate::config::CONSOLE_LISTENER;
pub(super) use credentials::Credentials;
pub(super) use events::{audit, audit_reply, audit_route, audit_stream};
pub(super) use passwords::{LoginError, Passwords, Verified};
pub(super) use provider::{Attempt, Provider, SignOnError};
use sessions::{AGE_MS_MAX, StoredSession, entry_name, password_user};
pub(crate) use source::NodeSessions;
use views::Views;

/// The minimum time between two proposals that store the use of a session.
const RENEWAL_GAP_MS: u64 = 100;

/// How a user logs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Password,
    SingleSignOn,
}

/// An authenticated user.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) key: Key,
    pub(super) visitor: Visitor,
    /// The proof of a program that sends its password with each request. Its session is not stored.
    request_proof: Option<String>,
    /// For a session from single sign-on: how long it lasts without further use.
    pub(super) remaining_ms: Option<u64>,
}

/// The sessions of the console's users.
#[derive(Debug)]
pub(super) struct Logins {
    state: Arc<SharedState>,
    pub(super) clock: Clock,
    passwords: Arc<Passwords>,
    /// The identity provider, if single sign-on is enabled.
    pub(super) provider: Option<Arc<Provider>>,
    failure_lines: RecentLines,
    /// The console with the node's own privileges. It serves no requests; the users' consoles are derived from it.
    root: Console,
    keys: Option<NodeKeys>,
    allows_clear_text: bool,
    views: Mutex<Views>,
    renewed_at: Mutex<MonotonicMs>,
}

/// The client security with which a console connects for a user. A cluster without node keys has no ACLs, and its first
/// listener needs no authentication.
pub(super) fn security_of(keys: Option<&NodeKeys>, visitor: Visitor) -> Security {
    keys.map_or_default(|keys| Security::of_visitor(keys.client_config(), visitor))
}

impl From<LoginError> for ConsoleResponse {
    fn from(error: LoginError) -> Self {
        Self::error(error.status(), &error.to_string())
    }
}

impl Logins {
    pub(super) fn new(
        state: Arc<SharedState>,
        clock: Clock,
        credentials: Credentials,
        root: Console,
        keys: Option<NodeKeys>,
        allows_clear_text: bool,
    ) -> Self {
        Self {
            passwords: Passwords::new(&state, clock, CONSOLE_LISTENER, credentials),
            state,
            clock,
            root,
            keys,
            allows_clear_text,
            provider: None,
            failure_lines: RecentLines::default(),
            views: Mutex::default(),
            renewed_at: Mutex::new(MonotonicMs(0)),
        }
    }

    pub(super) fn with_provider(self, provider: Option<Provider>) -> Self {
        // Browsers use the redirect URL, so with https:// an unencrypted request comes from a proxy that terminates TLS.
        let allows_clear_text =
            self.allows_clear_text || provider.as_ref().is_some_and(|it| it.settings.is_https);
        Self { provider: provider.map(Arc::new), allows_clear_text, ..self }
    }

    /// The reason passwords are not accepted over this connection, if any.
    fn obstacle(&self, caller: Caller) -> Option<LoginError> {
        (!caller.is_private() && !self.allows_clear_text).then_some(LoginError::ClearText)
    }

    /// The data of the login page.
    pub(super) fn describe(&self, caller: Caller) -> Value {
        let obstacle = self.obstacle(caller).map(|it| it.to_string());
        let mut page = json!({ "needs_login": true, "obstacle": obstacle, "may_change": false });
        if let Some(provider) = &self.provider {
            page["sso_url"] = format!("{}/", provider.settings.console_url).into();
        }
        if self.passwords.credentials.is_admin_only {
            page["is_admin_only"] = true.into();
        }
        page
    }

    /// Checks a password. With `is_stored`, the session is valid for later requests, on every node.
    pub(super) async fn log_in(
        &self,
        caller: Caller,
        login: PlainLogin,
        is_stored: bool,
    ) -> Result<Session, ConsoleResponse> {
        let (key, user) = (Key::generate().ok_or(LoginError::Failed)?, login.user.clone());
        let checked = match self.obstacle(caller) {
            Some(obstacle) => Err(self.passwords.reject(caller, &user, obstacle)),
            None => self.passwords.check(caller, login, &key, false).await,
        };
        let Verified { proof, .. } = checked.inspect_err(|error| {
            self.report(
                caller,
                Method::Password,
                LoginOutcome::Failed { user: Some(&user), cause: &error.to_string() },
            );
        })?;
        let principal = password_user(&user);
        self.report(caller, Method::Password, LoginOutcome::LoggedIn(&principal));
        if is_stored {
            self.store(&key, caller, Method::Password, principal.clone(), proof.clone()).await;
        }
        let visitor = Visitor { principal, address: caller.address };
        Ok(Session { key, visitor, request_proof: (!is_stored).then_some(proof), remaining_ms: None })
    }

    /// Fails unless this node serves clients, and all nodes understand a session from single sign-on.
    pub(super) async fn check_sign_on(&self) -> Result<(), SignOnError> {
        self.state.serving_node().ok_or(LoginError::NotServing)?;
        let is_finalized = || ACCESS_FORMAT <= self.state.image().format_version();
        if !is_finalized() {
            self.state.catch_up().await;
        }
        is_finalized().then_some(()).ok_or_else(|| SignOnError {
            status: 503,
            cause: format!("Single sign-on requires data format {ACCESS_FORMAT}. {FINALIZE_ADVICE}."),
            user: None,
        })
    }

    /// Starts the session of a user whom the provider has authenticated, and returns its key.
    pub(super) async fn sign_on(
        &self,
        caller: Caller,
        provider: &Provider,
        principal: Principal,
    ) -> Result<Key, LoginError> {
        let subject = principal.account().map(|account| account.subject.as_str());
        let key = subject::append(Key::generate().ok_or(LoginError::Failed)?, subject);
        self.report(caller, Method::SingleSignOn, LoginOutcome::LoggedIn(&principal));
        self.store(&key, caller, Method::SingleSignOn, principal, provider.prove(&key)).await;
        Ok(key)
    }

    async fn store(&self, key: &Key, caller: Caller, method: Method, principal: Principal, proof: String) {
        let now = self.clock.now().wall.get();
        let stored =
            StoredSession { began_at: now, used_at: now, address: caller.address, proof, principal, method };
        let changes = stored.add_to(self.state.entries(), key, |method| self.age_ms_max(method));
        if !self.state.change(changes).await {
            // A revocation sees only committed sessions. One from a password ends with that password.
            if method == Method::SingleSignOn {
                self.state.remove_on_recovery(entry_name(key));
            }
            tracing::warn!(
                "Cannot commit the console session from {} in time, so it is valid only on this node until a retry \
                 succeeds; check the metadata quorum",
                caller.address
            );
        }
    }

    fn age_ms_max(&self, method: Method) -> u64 {
        let provider = self.provider.as_ref().filter(|_| method == Method::SingleSignOn);
        provider.map_or(AGE_MS_MAX, |it| it.settings.session_ms)
    }

    /// The newest valid session among those that a request's cookies name.
    pub(super) async fn session(
        &self,
        keys: &[Key],
        caller: Caller,
    ) -> Result<Option<Session>, ConsoleResponse> {
        if keys.is_empty() {
            return Ok(None);
        }
        self.state.serving_node().ok_or(LoginError::NotServing)?;
        self.state.catch_up().await;
        let valid = keys.iter().filter_map(|key| Some((key, self.find(key, caller.address)?)));
        Ok(valid.max_by_key(|(_, stored)| stored.began_at).map(|(key, stored)| Session {
            key: key.clone(),
            remaining_ms: self.remaining_ms(&stored),
            visitor: Visitor { principal: self.with_account(stored.principal, key), address: caller.address },
            request_proof: None,
        }))
    }

    /// Adds the account that the key of a stored session names.
    fn with_account(&self, principal: Principal, key: &Key) -> Principal {
        let issuer = self.provider.as_ref().map(|provider| provider.settings.issuer.clone());
        principal.with_account(subject::of(key).map(|subject| Account { issuer, subject }))
    }

    /// The console of a session's user.
    pub(super) fn view(&self, Session { visitor, .. }: &Session) -> Arc<Console> {
        self.views.lock().get_or_create(visitor, self.clock.monotonic(), || {
            self.root
                .for_user(visitor.principal.to_string(), security_of(self.keys.as_ref(), visitor.clone()))
        })
    }

    /// Whether a session is still valid.
    pub(super) fn is_valid(&self, Session { key, visitor, request_proof, .. }: &Session) -> bool {
        match request_proof {
            Some(proof) => self.passwords.is_current(key, visitor.principal.name(), proof),
            None => self.find(key, visitor.address).is_some(),
        }
    }

    /// Ends the sessions of these keys on every node.
    pub(super) async fn log_out(&self, keys: &[Key], caller: Caller) -> Result<(), ConsoleResponse> {
        let now = self.clock.now().wall.get();
        let mut changes = Changes::new();
        for (key, name) in keys.iter().map(|key| (key, entry_name(key))) {
            let Some(text) = self.state.get(&name) else { continue };
            if let Some(StoredSession { principal, address, method, .. }) = StoredSession::decode(&text, now)
            {
                let principal = self.with_account(principal, key);
                self.report(caller, method, LoginOutcome::LoggedOut(&principal));
                self.views.lock().remove(&Visitor { principal, address });
            }
            changes.insert(name, None);
        }
        if self.state.change(changes).await {
            return Ok(());
        }
        Err(ConsoleResponse::error(
            503,
            "You are logged out on this node. The others follow when the metadata quorum is available.",
        ))
    }

    fn remaining_ms(&self, session: &StoredSession) -> Option<u64> {
        let provider = self.provider.as_ref().filter(|_| session.method == Method::SingleSignOn)?;
        Some(session.remaining_ms(self.clock.now().wall.get(), provider.settings.session_ms))
    }

    /// Finds a session that is valid at an address, and records its use.
    fn find(&self, key: &Key, address: IpAddr) -> Option<StoredSession> {
        let (name, now, image) = (entry_name(key), self.clock.now(), self.state.image());
        let text = self.state.get(&name)?;
        let stored = StoredSession::decode(&text, now.wall.get())?;
        let is_current = match stored.method {
            Method::Password => self.passwords.is_current(key, stored.principal.name(), &stored.proof),
            Method::SingleSignOn => {
                self.provider.as_ref()?.prove(key) == stored.proof && 0 < self.remaining_ms(&stored)?
            }
        };
        if !is_current || !has_same_acls(&image, &stored, address) {
            return None;
        }
        let mut renewed_at = self.renewed_at.lock();
        if let Some(renewed) = stored.renewed(now.wall.get(), self.age_ms_max(stored.method))
            && RENEWAL_GAP_MS <= now.monotonic.since_ms(*renewed_at)
        {
            *renewed_at = now.monotonic;
            self.state.replace(&name, &text, renewed.encode());
        }
        Some(stored)
    }
}

/// Whether the same ACLs apply to a user at an address as at that of the login. A proxy may have several addresses, but a
/// cookie must not gain permissions on another host.
fn has_same_acls(image: &MetadataImage, session: &StoredSession, address: IpAddr) -> bool {
    address == session.address
        || image.acls().iter().all(|Acl { entry, .. }| {
            let applies = entry
                .principal
                .strip_prefix("User:")
                .is_some_and(|name| name == "*" || name == session.principal.name())
                || session.principal.groups().contains(&entry.principal);
            !applies
                || acl_host_matches(&entry.host, address) == acl_host_matches(&entry.host, session.address)
        })
}

#[cfg(test)]
mod tests {
    use chronik_client::Bootstrap;
    use chronik_console::{Access, ClusterTarget};
    use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

    use super::*;
    use crate::config::OidcSettings;
    use crate::http::site::StandaloneEnvironment;
    use crate::metrics::Telemetry;

    const PROXY: Caller = Caller {
        address: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7)),
        peer: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7)),
        port: 9644,
        is_encrypted: false,
        is_node: false,
    };

    fn logins(allows_clear_text: bool) -> Logins {
        let bootstrap = Bootstrap { addresses: Vec::new(), origin: String::new(), security: Arc::default() };
        let root = Console::new(
            ClusterTarget { bootstrap, node: None },
            Access::Read,
            Arc::new(StandaloneEnvironment(Clock::start())),
        );
        let state = SharedState::new(&Telemetry::new(Clock::start(), 1));
        Logins::new(state, Clock::start(), Credentials::default(), root, None, allows_clear_text)
    }

    #[test]
    fn passwords_need_tls_or_loopback_unless_the_operator_allows_clear_text() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let status = |address: &str, is_encrypted, allows_clear_text| {
            let logins = logins(allows_clear_text);
            let peer = address.parse().unwrap();
            let caller = Caller { address: peer, peer, is_encrypted, ..PROXY };
            let login = PlainLogin { user: "alice".to_owned(), password: "hers".into() };
            runtime.block_on(logins.log_in(caller, login, true)).unwrap_err().status
        };
        assert_eq!(status("192.0.2.7", false, false), 403);
        // These pass the check, and then fail because there is no broker.
        let taken =
            [status("::1", false, false), status("192.0.2.7", true, false), status("192.0.2.7", false, true)];
        assert_eq!(taken, [503; 3]);
    }

    #[test]
    fn https_redirect_url_allows_passwords_through_a_proxy() {
        for is_https in [false, true] {
            let provider = Provider::new(OidcSettings { is_https, ..OidcSettings::default() });
            assert_eq!(logins(false).with_provider(Some(provider)).obstacle(PROXY).is_none(), is_https);
        }
    }

    #[tokio::test]
    async fn uncommitted_session_logs_a_warning() {
        struct Levels(Arc<Mutex<Vec<tracing::Level>>>);
        impl<S: tracing::Subscriber> Layer<S> for Levels {
            fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
                self.0.lock().push(*event.metadata().level());
            }
        }
        let (logins, key, levels) =
            (logins(false), Key::generate().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let _guard = tracing::subscriber::set_default(
            tracing_subscriber::registry().with(Levels(Arc::clone(&levels))),
        );
        logins.store(&key, PROXY, Method::Password, password_user("al"), String::new()).await;
        assert_eq!(*levels.lock(), [tracing::Level::WARN]);
    }
}
