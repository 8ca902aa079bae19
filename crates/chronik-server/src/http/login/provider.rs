//! The requests to the identity provider: OIDC's authorization code flow with PKCE (ADR 91).
//!
//! Only discovery is cached. Each login fetches the provider's keys, so a rotated key works at once.

mod claims;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use chronik_client::{Deadline, OAuthRequest, fetch_document};
use chronik_net::Clock;
use chronik_security::{Claims, Principal, Secret, TokenError, TokenKeys, UnverifiedNames};
use form_urlencoded::Serializer;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::passwords::LoginError;
use crate::claim_warnings::{ClaimWarnings, Problem, WarningKind};
use crate::config::{OIDC_CALLBACK, OidcSettings, PROVIDER_CA, private_url};
use crate::http::key::Key;
use crate::text::{encoded, one_line, redacted};

/// The maximum number of requests in flight.
const REQUESTS_MAX: usize = 16;
/// The maximum number of logins that wait for a permit. More would occupy the connections that health checks need.
const WAITING_MAX: usize = 32;
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);
const DISCOVERY_LIFETIME: Duration = Duration::from_mins(1);
/// How warnings name the console.
const SERVICE: &str = "single sign-on";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for all requests of one login. It leaves time to store the session within the HTTP port's timeout.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(22);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Why single sign-on has failed.
#[derive(Debug)]
pub(in crate::http) struct SignOnError {
    /// The HTTP status.
    pub(in crate::http) status: u16,
    /// Sentences for the user and the log, without secrets.
    pub(in crate::http) cause: String,
    /// The user whom the provider has named, if it has.
    pub(in crate::http) user: Option<String>,
}

impl SignOnError {
    /// The callback or its token is not acceptable.
    pub(in crate::http) fn rejected(cause: impl Display) -> Self {
        Self { status: 400, cause: format!("The login was rejected: {cause}."), user: None }
    }

    /// The error with which the provider has returned the browser. Any client can send this text, so hiding the client
    /// secret in it would confirm a guess.
    pub(in crate::http) fn returned(error: &str, description: &str) -> Self {
        let quoted = one_line(&format!("{error} {description}"));
        if matches!(error, "server_error" | "temporarily_unavailable") {
            Self::unavailable(format!("it returned '{quoted}'"))
        } else {
            Self::rejected(format!("the identity provider returned '{quoted}'"))
        }
    }

    fn unavailable(cause: impl Display) -> Self {
        Self { status: 502, cause: format!("The identity provider has failed: {cause}."), user: None }
    }
}

impl From<LoginError> for SignOnError {
    fn from(error: LoginError) -> Self {
        Self { status: error.status(), cause: error.to_string(), user: None }
    }
}

impl From<TokenError> for SignOnError {
    fn from(error: TokenError) -> Self {
        Self { user: error.user().map(str::to_owned), ..Self::rejected(&error) }
    }
}

/// The random key of one login, which only the browser stores. None of the values derived from it reveals another.
#[derive(Clone)]
pub(in crate::http) struct Attempt(pub(in crate::http) Key);

impl Attempt {
    pub(in crate::http) fn state(&self) -> String {
        self.0.sign(&[b"state"])
    }

    fn nonce(&self) -> String {
        self.0.sign(&[b"nonce"])
    }

    fn verifier(&self) -> String {
        self.0.sign(&[b"verifier"])
    }
}

/// The identity provider.
#[derive(Debug)]
pub(in crate::http) struct Provider {
    pub(in crate::http) settings: OidcSettings,
    requests: Arc<Semaphore>,
    waiting: Semaphore,
    /// The last valid discovery document, and when it expires.
    discovered: Mutex<Option<(Arc<Claims>, Deadline)>>,
    warnings: Arc<ClaimWarnings>,
}

impl Provider {
    pub(in crate::http) fn new(settings: OidcSettings) -> Self {
        Self {
            settings,
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            discovered: Mutex::default(),
            warnings: Arc::default(),
        }
    }

    /// Adds the provider's warnings to these.
    pub(in crate::http) fn with_warnings(self, warnings: &Arc<ClaimWarnings>) -> Self {
        Self { warnings: Arc::clone(warnings), ..self }
    }

    /// Fetches the public documents that a login needs, without the cache. Returns why a login would fail.
    pub(in crate::http) fn check(&self, deadline: Deadline) -> Option<Problem> {
        let checked = Exchange::fetch_discovery(self, deadline).and_then(|exchange| {
            exchange.endpoint("authorization_endpoint")?;
            exchange.endpoint("token_endpoint")?;
            exchange.keys()
        });
        checked.err().map(|error| Problem {
            sentence: format!("single sign-on is unavailable. {}", error.cause.trim_end_matches('.')),
            advice: "sessions and passwords keep working; if the provider is reachable only through a proxy, set HTTPS_PROXY",
        })
    }

    /// Ties a session to the settings that determine its user and groups, so that it ends when they change.
    pub(super) fn prove(&self, key: &Key) -> String {
        let OidcSettings { issuer, client_id, rules, .. } = &self.settings;
        let groups_claim = rules.groups_claim.as_ref().map_or_default(ToString::to_string);
        let required = rules.required_claims.to_string();
        let mut parts =
            [issuer, client_id, &rules.subject_claim, &groups_claim].map(String::as_bytes).to_vec();
        // With the defaults of the following settings, earlier releases have the same proof.
        parts.extend((!required.is_empty()).then_some(required.as_bytes()));
        if rules.unverified_names != UnverifiedNames::Reject {
            parts.push(b"unverified names".as_slice());
        }
        key.sign(&parts)
    }

    /// The URL of the provider's login page.
    pub(in crate::http) async fn authorization_url(
        self: &Arc<Self>,
        attempt: Attempt,
    ) -> Result<String, SignOnError> {
        if let Some(exchange) = Exchange::cached(self, Deadline::after(LOGIN_TIMEOUT)) {
            return exchange.authorization_url(&attempt);
        }
        self.run(move |exchange| exchange.authorization_url(&attempt)).await
    }

    /// Redeems a code, and returns the user with the groups. The tokens are discarded.
    pub(in crate::http) async fn authenticate(
        self: &Arc<Self>,
        attempt: Attempt,
        code: String,
        clock: Clock,
    ) -> Result<Principal, SignOnError> {
        self.run(move |exchange| exchange.authenticate(&attempt, &code, clock)).await
    }

    /// Makes the provider's text fit for a page and the log.
    fn quote(&self, text: &str) -> String {
        redacted(text, self.settings.client_secret.as_ref().map(Secret::expose))
    }

    async fn acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        let _waiting = self.waiting.try_acquire().ok()?;
        tokio::time::timeout(PERMIT_TIMEOUT, Arc::clone(&self.requests).acquire_owned()).await.ok()?.ok()
    }

    /// Runs discovery and then `requests` on a blocking thread, which keeps its permit if the browser disconnects.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        requests: impl FnOnce(&Exchange<'_>) -> Result<T, SignOnError> + Send + 'static,
    ) -> Result<T, SignOnError> {
        let deadline = Deadline::after(LOGIN_TIMEOUT);
        let permit = self.acquire_permit().await;
        let permit = permit.ok_or_else(|| SignOnError::unavailable("too many logins are waiting for it"))?;
        let provider = Arc::clone(self);
        let running = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            requests(&Exchange::discover(&provider, deadline)?)
        });
        running.await.map_err(|_| LoginError::Failed)?
    }
}

/// The blocking requests of one login.
struct Exchange<'a> {
    provider: &'a Provider,
    deadline: Deadline,
    /// The discovery document.
    metadata: Arc<Claims>,
}

impl<'a> Exchange<'a> {
    fn cached(provider: &'a Provider, deadline: Deadline) -> Option<Self> {
        let (metadata, expiry) = provider.discovered.lock().clone()?;
        expiry.remaining().map(|_| Self { provider, deadline, metadata })
    }

    fn discover(provider: &'a Provider, deadline: Deadline) -> Result<Self, SignOnError> {
        if let Some(exchange) = Self::cached(provider, deadline) {
            return Ok(exchange);
        }
        let exchange = Self::fetch_discovery(provider, deadline)?;
        *provider.discovered.lock() =
            Some((Arc::clone(&exchange.metadata), Deadline::after(DISCOVERY_LIFETIME)));
        Ok(exchange)
    }

    fn fetch_discovery(provider: &'a Provider, deadline: Deadline) -> Result<Self, SignOnError> {
        let mut exchange = Self { provider, deadline, metadata: Arc::default() };
        let url = format!("{}/.well-known/openid-configuration", provider.settings.issuer);
        exchange.metadata = Arc::new(serde_json::from_slice(&exchange.fetch(&url)?).unwrap_or_default());
        let problem = match text(&exchange.metadata, "issuer") {
            Some(issuer) if issuer.trim_end_matches('/') == provider.settings.issuer => {
                exchange.warn_of_pairwise_subjects();
                return Ok(exchange);
            }
            Some(other) => format!("names the issuer '{}'", provider.quote(other)),
            None => "is not a discovery document".to_owned(),
        };
        Err(SignOnError::unavailable(format!("{url} {problem}; check console.oidc.issuer.url")))
    }

    fn warn_of_pairwise_subjects(&self) {
        let types = self.metadata.get("subject_types_supported").and_then(Value::as_array);
        if self.provider.settings.rules.subject_claim == "sub"
            && types.is_some_and(|types| *types == ["pairwise"])
        {
            self.provider.warnings.raise(WarningKind::PairwiseSubject, SERVICE, || Problem {
                sentence: "users are named by the claim 'sub', which differs between applications (pairwise), so an ACL \
                           for the console's user misses that person's Kafka clients"
                    .to_owned(),
                advice: "set sasl.oauthbearer.sub.claim.name to a claim that is equal for all, such as oid in Entra ID",
            });
        }
    }

    /// The URL of an endpoint. Only a provider on loopback may have one without TLS.
    fn endpoint(&self, name: &str) -> Result<&str, SignOnError> {
        let is_https = |url: &str| private_url(url).map(|url| url.scheme_str() == Some("https"));
        let needs_tls = is_https(&self.provider.settings.issuer) != Some(false);
        text(&self.metadata, name)
            .filter(|url| is_https(url).is_some_and(|is_https| is_https || !needs_tls))
            .ok_or_else(|| {
                SignOnError::unavailable(format!("its discovery document has no https:// URL in {name}"))
            })
    }

    fn redirect_url(&self) -> String {
        format!("{}{OIDC_CALLBACK}", self.provider.settings.console_url)
    }

    fn authorization_url(&self, attempt: &Attempt) -> Result<String, SignOnError> {
        let (endpoint, settings) = (self.endpoint("authorization_endpoint")?, &self.provider.settings);
        let query = Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &settings.client_id)
            .append_pair("redirect_uri", &self.redirect_url())
            .append_pair("scope", &settings.scopes)
            .append_pair("state", &attempt.state())
            .append_pair("nonce", &attempt.nonce())
            .append_pair(
                "code_challenge",
                &URL_SAFE_NO_PAD.encode(digest(&SHA256, attempt.verifier().as_bytes())),
            )
            .append_pair("code_challenge_method", "S256")
            .finish();
        Ok(format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' }))
    }

    fn authenticate(&self, attempt: &Attempt, code: &str, clock: Clock) -> Result<Principal, SignOnError> {
        let (tokens, keys) = (self.redeem(attempt, code)?, self.keys()?);
        self.identify(&tokens, &keys, attempt, clock.now().wall)
    }

    fn redeem(&self, attempt: &Attempt, code: &str) -> Result<Claims, SignOnError> {
        let OidcSettings { client_id, client_secret, .. } = &self.provider.settings;
        let mut form = Serializer::new(String::new());
        form.append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("redirect_uri", &self.redirect_url())
            .append_pair("code_verifier", &attempt.verifier());
        let methods = self.metadata.get("token_endpoint_auth_methods_supported").and_then(Value::as_array);
        let offers = |method: &str| methods.is_some_and(|methods| methods.iter().any(|it| it == method));
        let secret = client_secret.as_ref().map(Secret::expose);
        let basic =
            secret.filter(|_| offers("client_secret_basic") || !offers("client_secret_post")).map(|secret| {
                format!("Basic {}", STANDARD.encode(format!("{}:{}", encoded(client_id), encoded(secret))))
            });
        if basic.is_none() {
            form.append_pair("client_id", client_id)
                .extend_pairs(secret.map(|secret| ("client_secret", secret)));
        }
        self.call("token_endpoint", basic.as_deref(), Some(&form.finish()), None)
    }

    fn keys(&self) -> Result<TokenKeys, SignOnError> {
        let keys = TokenKeys::parse(&self.fetch(self.endpoint("jwks_uri")?)?);
        keys.ok_or_else(|| SignOnError::unavailable("its jwks_uri has no supported signing key"))
    }

    /// Fetches a public document.
    fn fetch(&self, url: &str) -> Result<Vec<u8>, SignOnError> {
        let roots = self.provider.settings.ca_path.as_deref();
        let tls = |names: &[&str]| roots.filter(|_| names.contains(&"ssl.truststore.location"));
        fetch_document(url, &tls, self.deadline.at_most(REQUEST_TIMEOUT)).map_err(|error| {
            let url = self.provider.quote(url);
            SignOnError::unavailable(format!(
                "cannot read {url}: {error}; if the provider is running, check console.oidc.issuer.url and {PROVIDER_CA}"
            ))
        })
    }

    /// Sends credentials to an endpoint, and returns its JSON object. With `keys`, that may be signed.
    fn call(
        &self,
        name: &str,
        authorization: Option<&str>,
        form: Option<&str>,
        keys: Option<&TokenKeys>,
    ) -> Result<Claims, SignOnError> {
        let url = self.endpoint(name)?;
        let (status, body) = OAuthRequest {
            url,
            authorization,
            form,
            response_bytes_max: RESPONSE_BYTES_MAX,
            ca_setting: PROVIDER_CA,
        }
        .send(self.provider.settings.ca_path.as_deref(), self.deadline.at_most(REQUEST_TIMEOUT))
        .map_err(|cause| SignOnError::unavailable(format!("cannot use its {name}: {cause}")))?;
        let signed = || keys?.verified_claims(str::from_utf8(&body).ok()?.trim()).ok();
        let object: Claims = serde_json::from_slice(&body).ok().or_else(signed).ok_or_else(|| {
            SignOnError::unavailable(format!("its {name} returned HTTP {status} without a JSON object"))
        })?;
        if status == 200 {
            return Ok(object);
        }
        let [error, description] =
            ["error", "error_description"].map(|name| text(&object, name).unwrap_or_default());
        let quoted = self.provider.quote(&format!("{error} {description}"));
        let returned = format!("its {name} returned HTTP {status} ({quoted})");
        Err(match error {
            "invalid_grant" => {
                SignOnError::rejected(format!("the code has expired or was already used ({quoted})"))
            }
            "invalid_client" | "unauthorized_client" => SignOnError::unavailable(format!(
                "{returned}; check console.oidc.client.id and console.oidc.client.secret"
            )),
            _ => SignOnError::unavailable(returned),
        })
    }
}

fn text<'a>(object: &'a Claims, name: &str) -> Option<&'a str> {
    object.get(name)?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn login_waits_for_a_permit_unless_the_queue_is_full() {
        let provider = Provider::new(OidcSettings::default());
        let held = provider.requests.try_acquire_many(REQUESTS_MAX.try_into().unwrap()).unwrap();
        let (permit, ()) = tokio::join!(provider.acquire_permit(), async move { drop(held) });
        assert!(permit.is_some());
        provider.waiting.forget_permits(WAITING_MAX);
        assert!(provider.acquire_permit().await.is_none());
    }

    #[test]
    fn cached_discovery_expires() {
        let provider = Provider::new(OidcSettings::default());
        let cached = [Duration::MAX, Duration::ZERO].map(Deadline::after).map(|expiry| {
            *provider.discovered.lock() = Some((Arc::default(), expiry));
            Exchange::cached(&provider, expiry).is_some()
        });
        assert_eq!(cached, [true, false]);
    }
}
