//! Finds the principal of a request to the schema registry or the catalog: from its password, its token or the
//! connection's certificate, in this order.
//!
//! Clients send their credentials with every request, so a verified password is cached until it changes, and a token
//! for a minute on its connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};

use axum::response::Response;
use chronik_broker::{Connection, Login, LoginOutcome};
use chronik_console::{Origin, OriginGuard};
use chronik_net::Clock;
use chronik_security::{PlainLogin, Principal, TokenError};
use chronik_types::MonotonicMs;
use hyper::StatusCode;
use hyper::header::{ACCEPT_LANGUAGE, HeaderValue, USER_AGENT, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use parking_lot::Mutex;

use super::anonymous::{by_scheme, parse_basic_login};
use super::console;
use super::key::Key;
use super::login::sasl::{self, Presented};
use super::login::{Credentials, LoginError, Passwords, Verified, audit};
use super::policy::{Accepted, Anonymous};
use super::shared_state::SharedState;
use super::transport::Caller;
use crate::config::{Config, ListenerSettings};
use crate::metrics::Telemetry;

/// The maximum number of cached users. The cache is cleared when it is full.
const CACHED_MAX: usize = 10_000;
/// How long a token is accepted without another check, so that the removal of its signing key takes effect.
const TOKEN_CACHED_MS: u64 = 60_000;

/// Why a request has no principal.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rejection {
    #[error("Unauthorized. This cluster requires authentication: {0}.")]
    Missing(&'static str),
    #[error("Unauthorized. This cluster accepts clients without credentials only over TLS; use https://.")]
    NeedsTls,
    #[error(
        "Credentials are not accepted on this connection because they are sent unencrypted. Use https:// (the node \
         needs CHRONIK_TLS_CERT). On a trusted network, set CHRONIK_SCHEMA_REGISTRY_ALLOW_CLEAR_TEXT=true on the node."
    )]
    ClearText,
    #[error("Unauthorized. The token is invalid or has expired; the node's log has the cause.")]
    WrongToken,
    #[error("The token cannot be checked now because the signing keys are unavailable; try again.")]
    KeysUnavailable,
    #[error("Unauthorized. The certificate names no user: {0}")]
    UnmappedCertificate(String),
    #[error("{}{}", if .0.status() == 401 { "Unauthorized. " } else { "" }, .0)]
    Login(#[from] LoginError),
}

impl Rejection {
    /// The registry's error code.
    pub(super) fn code(&self) -> u32 {
        if *self == Self::ClearText { 40301 } else { self.status().into() }
    }

    /// The HTTP status.
    pub(super) fn status(&self) -> u16 {
        match self {
            Self::Missing(_) | Self::NeedsTls | Self::WrongToken | Self::UnmappedCertificate(_) => 401,
            Self::ClearText => 403,
            Self::KeysUnavailable => 503,
            Self::Login(error) => error.status(),
        }
    }
}

/// Credentials that have been checked.
#[derive(Clone, Debug)]
enum Grant {
    Password(Arc<Verified>),
    Token { session: Arc<Connection>, checked_at: MonotonicMs },
}

impl Grant {
    fn principal(&self) -> Principal {
        match self {
            Self::Password(verified) => verified.principal.clone(),
            Self::Token { session, .. } => Principal::clone(&session.principal()),
        }
    }
}

/// The authentication state of one connection.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) caller: Caller,
    pub(super) accepted: Accepted,
    /// The `Authorization` header of the previous request, if it was valid.
    previous: Mutex<Option<(Box<[u8]>, Grant)>>,
    /// Writes the audit event of the certificate.
    certificate_used: Once,
}

impl Client {
    pub(super) fn new(caller: Caller, accepted: Accepted) -> Self {
        Self { caller, accepted, previous: Mutex::default(), certificate_used: Once::new() }
    }

    /// The state for another client of the proxy on this connection.
    pub(super) fn for_caller(&self, caller: Caller) -> Self {
        Self::new(caller, self.accepted.clone())
    }

    /// Applies the console's guard to browsers. Other clients may use any host name, such as that of a Kubernetes service.
    pub(super) fn origin_rejection(&self, guard: &OriginGuard, request: &Parts) -> Option<String> {
        // An API has no page of its own that a proxy could hide.
        let origin = Origin { is_preflighted: false, ..console::origin(request, self.caller) };
        // Over plain HTTP, a page's GET to its own host name has neither of the first two headers.
        let is_browser = origin.origin.is_some()
            || origin.fetch_site.is_some()
            || request.headers.contains_key(ACCEPT_LANGUAGE)
                && request
                    .headers
                    .get(USER_AGENT)
                    .is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
        is_browser.then(|| guard.rejection(origin)).flatten()
    }

    /// Names the accepted schemes in a response with status 401.
    pub(super) fn challenge(&self, response: &mut Response) {
        if response.status() == StatusCode::UNAUTHORIZED {
            let has_tokens = !self.accepted.token_listeners.is_empty();
            let challenges = [
                (self.accepted.passwords || !has_tokens).then_some("Basic realm=\"chronik\""),
                has_tokens.then_some("Bearer realm=\"chronik\""),
            ];
            for challenge in challenges.into_iter().flatten() {
                response.headers_mut().append(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
            }
        }
    }

    /// The principal of a request without an accepted kind of `Authorization` header.
    fn principal(&self, needs_tls: bool) -> Result<Principal, Rejection> {
        let Accepted { anonymous, passwords, token_listeners, certificate } = &self.accepted;
        match (certificate, anonymous) {
            (Some(mapped), _) => mapped.clone().map_err(Rejection::UnmappedCertificate),
            (None, Anonymous::OverTls) if needs_tls => Err(Rejection::NeedsTls),
            (None, Anonymous::OverTls | Anonymous::Always) => Ok(Principal::anonymous()),
            (None, Anonymous::Never) => {
                Err(Rejection::Missing(match (passwords, token_listeners.is_empty()) {
                    (true, true) => "send a user and a password with HTTP Basic authentication",
                    (true, false) => {
                        "send a user and a password with HTTP Basic authentication, or a bearer token"
                    }
                    (false, false) => "send a bearer token",
                    (false, true) => {
                        "connect with https:// and a client certificate, if a listener accepts that alone"
                    }
                }))
            }
        }
    }
}

/// Authenticates requests.
#[derive(Debug)]
pub(super) struct Authentication {
    /// The name under which the broker and the audit log know the API.
    service: &'static str,
    state: Arc<SharedState>,
    clock: Clock,
    passwords: Arc<Passwords>,
    allows_clear_text: bool,
    /// Whether a listener reads groups from tokens.
    reads_groups: bool,
    /// The key of the digests and proofs, which lasts only for this process.
    key: Key,
    /// The digest of each user's verified password.
    verified: Mutex<BTreeMap<String, (String, Arc<Verified>)>>,
}

impl Authentication {
    pub(super) fn new(
        service: &'static str,
        config: &Config,
        listeners: &[ListenerSettings],
        telemetry: &Arc<Telemetry>,
    ) -> Result<Self, &'static str> {
        let (state, clock) = (SharedState::new(telemetry), *telemetry.clock());
        let credentials =
            Credentials::new(config.admin_user_password(), config.console_authentication(listeners));
        Ok(Self {
            passwords: Passwords::new(&state, clock, service, credentials),
            service,
            state,
            clock,
            allows_clear_text: config.registry_allows_clear_text(),
            reads_groups: listeners
                .iter()
                .filter_map(|it| it.tokens.as_ref())
                .any(|it| it.rules.groups_claim.is_some()),
            key: Key::generate().ok_or("cannot serve HTTP: the system's random source has failed")?,
            verified: Mutex::default(),
        })
    }

    /// The principal of a request with this `Authorization` header. A kind of credentials that no listener accepts is
    /// ignored, so a client that always sends a password also works with an open cluster.
    pub(super) async fn principal(
        &self,
        client: &Client,
        header: Option<&HeaderValue>,
    ) -> Result<Principal, Rejection> {
        let without_header = || {
            if let Some(mapped) = &client.accepted.certificate {
                let outcome = mapped
                    .as_ref()
                    .map_or_else(|cause| LoginOutcome::Failed { user: None, cause }, LoginOutcome::LoggedIn);
                client.certificate_used.call_once(|| self.audit(client, Login::CERTIFICATE, outcome));
            }
            client.principal(self.needs_tls(client))
        };
        let Some(header) = header else { return without_header() };
        let previous = client.previous.lock().take();
        let previous = previous.filter(|(text, grant)| **text == *header.as_bytes() && self.is_valid(grant));
        let (text, grant) = if let Some(previous) = previous {
            previous
        } else {
            let Some(grant) = self.check(client, header).await? else { return without_header() };
            (header.as_bytes().into(), grant)
        };
        let principal = grant.principal();
        *client.previous.lock() = Some((text, grant));
        Ok(principal)
    }

    pub(super) fn audit(&self, client: &Client, protocol: &str, outcome: LoginOutcome<'_>) {
        audit(&self.state.telemetry, self.service, protocol, client.caller.address, outcome);
    }

    fn needs_tls(&self, client: &Client) -> bool {
        !client.caller.is_private() && !self.allows_clear_text
    }

    fn is_valid(&self, grant: &Grant) -> bool {
        match grant {
            Grant::Password(verified) => self.is_current(verified),
            Grant::Token { session, checked_at } => {
                let now = self.clock.monotonic();
                session.is_authenticated(now) && now.since_ms(*checked_at) < TOKEN_CACHED_MS
            }
        }
    }

    fn is_current(&self, Verified { principal, proof }: &Verified) -> bool {
        self.passwords.is_current(&self.key, principal.name(), proof)
    }

    async fn check(&self, client: &Client, header: &HeaderValue) -> Result<Option<Grant>, Rejection> {
        // Some clients send an empty user if none is configured.
        let login =
            parse_basic_login(header).filter(|login| client.accepted.passwords && !login.user.is_empty());
        let token = by_scheme(header, "bearer").filter(|_| !client.accepted.token_listeners.is_empty());
        let grant = match (login, token) {
            (None, None) => return Ok(None),
            (Some(login), _) => Grant::Password(self.log_in(client, login).await?),
            (None, Some(token)) => {
                self.check_encryption(client, Login::BEARER, None)?;
                let grant = self.check_token(client, token).await?;
                self.audit(client, Login::BEARER, LoginOutcome::LoggedIn(&grant.principal()));
                grant
            }
        };
        Ok(Some(grant))
    }

    /// Fails if a client may not send credentials on its connection.
    pub(super) fn check_encryption(
        &self,
        client: &Client,
        protocol: &str,
        user: Option<&str>,
    ) -> Result<(), Rejection> {
        if self.needs_tls(client) {
            self.audit(
                client,
                protocol,
                LoginOutcome::Failed { user, cause: "the connection is not encrypted" },
            );
            return Err(Rejection::ClearText);
        }
        Ok(())
    }

    /// Authenticates a client whose connection accepts passwords.
    pub(super) async fn log_in(
        &self,
        client: &Client,
        login: PlainLogin,
    ) -> Result<Arc<Verified>, Rejection> {
        self.check_encryption(client, Login::PASSWORD, Some(&login.user))?;
        let verified = self.check_password(client.caller, login).await?;
        self.audit(client, Login::PASSWORD, LoginOutcome::LoggedIn(&verified.principal));
        Ok(verified)
    }

    /// The proof of a login under a key that other nodes have too, unless the password has changed.
    pub(super) fn export(&self, Verified { principal, proof }: &Verified, key: &Key) -> Option<String> {
        self.passwords.credentials.convert(&self.state.image(), principal.name(), (&self.key, proof), key)
    }

    /// Reverses [`Self::export`].
    pub(super) fn import(&self, principal: &Principal, proof: &str, key: &Key) -> Option<Verified> {
        let proof = self.passwords.credentials.convert(
            &self.state.image(),
            principal.name(),
            (key, proof),
            &self.key,
        )?;
        Some(Verified { principal: principal.clone(), proof })
    }

    async fn check_password(&self, caller: Caller, login: PlainLogin) -> Result<Arc<Verified>, LoginError> {
        // The backoff also applies to cached passwords; otherwise the cache would confirm a guess at any rate.
        self.passwords.check_backoff(caller, &login.user)?;
        let digest = self.key.sign(&[login.password.expose().as_bytes()]);
        let cached = self.verified.lock().get(&login.user).cloned();
        let cached = cached.filter(|(_, verified)| self.is_current(verified));
        if let Some((known, verified)) = &cached {
            // A miss counts at once, because its duration reveals it before the full check ends.
            self.passwords.record(caller, &login.user, *known == digest);
            if *known == digest {
                return Ok(Arc::clone(verified));
            }
        }
        let verified = Arc::new(self.passwords.check(caller, login, &self.key, cached.is_some()).await?);
        let mut cache = self.verified.lock();
        if CACHED_MAX <= cache.len() {
            cache.clear();
        }
        cache.insert(verified.principal.name().to_owned(), (digest, Arc::clone(&verified)));
        Ok(verified)
    }

    async fn check_token(&self, client: &Client, token: &str) -> Result<Grant, Rejection> {
        let node = self.state.serving_node().ok_or(LoginError::NotServing)?;
        let mut rejection = Rejection::WrongToken;
        let mut signed: Option<TokenError> = None;
        for listener in &client.accepted.token_listeners {
            let (presented, from) = (Presented::Token(token), client.caller.address);
            match sasl::check(&node.broker, &self.clock, listener.clone(), presented, from).await {
                Ok(Ok(session)) => return Ok(Grant::Token { session, checked_at: self.clock.monotonic() }),
                // Another listener could accept the token without its groups, and so miss a DENY.
                Ok(Err(sasl::Invalid(error @ Some(TokenError::Claims { is_about_groups: true, .. })))) => {
                    signed = error;
                    break;
                }
                Ok(Err(sasl::Invalid(error))) => signed = signed.or(error.filter(|it| it.user().is_some())),
                Err(sasl::CheckFailed) if self.reads_groups => return Err(Rejection::KeysUnavailable),
                Err(sasl::CheckFailed) => rejection = Rejection::KeysUnavailable,
            }
        }
        if rejection == Rejection::WrongToken {
            let cause = signed.as_ref().map(ToString::to_string);
            let cause = cause.as_deref().unwrap_or("the token is invalid or has expired");
            let user = signed.as_ref().and_then(TokenError::user);
            self.audit(client, Login::BEARER, LoginOutcome::Failed { user, cause });
        }
        Err(rejection)
    }
}
