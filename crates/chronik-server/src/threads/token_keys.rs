//! Loads the JWKS that verifies OAUTHBEARER tokens: at startup, periodically, and when a token names an unknown key.
//!
//! A client whose key is unknown waits for the next reload, so a rotated key is accepted at its first use. If the
//! reload fails, the client is disconnected without an error, so that it retries.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TrySendError, sync_channel};
use std::thread;
use std::time::Duration;

use chronik_broker::{TokenCheck, TokenChecked};
use chronik_client::{Deadline, fetch_document};
use chronik_security::{AuthenticationFailure, TokenError, TokenKeys, TokenRules};
use chronik_types::TimestampMs;
use chronik_types::text::decode_unicode;
use parking_lot::RwLock;

use crate::claim_warnings::ClaimWarnings;
use crate::config::{KeySource, TokenSettings};

/// The minimum time between reloads for unknown keys, so that invented key ids cannot flood the endpoint.
const RELOAD_PAUSE: Duration = Duration::from_secs(1);
/// The timeout for fetching the keys, including redirects.
const FETCH_MAX: Duration = Duration::from_secs(10);
/// The maximum number of queued clients. Further clients are disconnected, and retry.
const WAITING_MAX: usize = 1_024;
/// The maximum length of a queued token.
const TOKEN_BYTES_MAX: usize = 64 * 1_024;

/// What the validation of a listener's tokens needs.
struct Validator {
    keys: RwLock<Option<Arc<TokenKeys>>>,
    rules: TokenRules,
    /// The listener, as warnings name it.
    service: String,
    warnings: Arc<ClaimWarnings>,
}

/// A client whose token has not been validated yet.
struct Waiter {
    token: String,
    now: TimestampMs,
    checked: TokenChecked,
}

impl Waiter {
    /// Validates the token, or returns the waiter if its key is unknown.
    fn try_finish(self, Validator { keys, rules, service, warnings }: &Validator) -> Option<Self> {
        let known = keys.read().clone();
        match known.map(|keys| keys.check(&self.token, rules, self.now)) {
            None | Some(Err(TokenError::UnknownKey)) => Some(self),
            Some(outcome) => {
                (self.checked)(outcome.map(|(identity, expires_at)| {
                    warnings.observe(service, rules, &identity);
                    (identity.principal, expires_at)
                }));
                None
            }
        }
    }
}

/// Starts the thread that loads the keys, and returns the token validator. The thread ends with the validator.
pub(crate) fn start_token_keys(
    settings: TokenSettings,
    listener: &str,
    warnings: &Arc<ClaimWarnings>,
) -> io::Result<TokenCheck> {
    let source = settings.source.clone();
    start(settings, listener, warnings, move || read_keys(&source, Deadline::after(FETCH_MAX)))
}

fn start(
    settings: TokenSettings,
    listener: &str,
    warnings: &Arc<ClaimWarnings>,
    read: impl Fn() -> Result<TokenKeys, String> + Send + 'static,
) -> io::Result<TokenCheck> {
    let validator = Arc::new(Validator {
        keys: RwLock::default(),
        rules: settings.rules.clone(),
        service: format!("listener {listener}"),
        warnings: Arc::clone(warnings),
    });
    let (queue, queued) = sync_channel(WAITING_MAX);
    let loader = Loader { settings, validator: Arc::clone(&validator), queued };
    thread::Builder::new().name("token-keys".to_owned()).spawn(move || loader.run(read))?;
    Ok(Arc::new(move |token, now, checked| {
        let Some(waiter) = Waiter { token: token.to_owned(), now, checked }.try_finish(&validator) else {
            return;
        };
        if TOKEN_BYTES_MAX < token.len() {
            return (waiter.checked)(Err(TokenError::UnknownKey));
        }
        if let Err(TrySendError::Full(waiter) | TrySendError::Disconnected(waiter)) = queue.try_send(waiter) {
            (waiter.checked)(Err(AuthenticationFailure::temporary(
                "too many clients wait for the signing keys",
            )
            .into()));
        }
    }))
}

struct Loader {
    settings: TokenSettings,
    validator: Arc<Validator>,
    queued: Receiver<Waiter>,
}

impl Loader {
    fn run(&self, read: impl Fn() -> Result<TokenKeys, String>) {
        let TokenSettings { source, refresh, retry_min, retry_max, .. } = &self.settings;
        // Nothing is ever sent on this channel, so waiting on it is a sleep.
        let (_silent, nothing) = sync_channel::<()>(0);
        let (mut retry, mut waiters) = (None::<Duration>, Vec::new());
        loop {
            self.take_queued(&mut waiters);
            let failure = match read() {
                Ok(keys) => {
                    tracing::debug!("Loaded the OAUTHBEARER signing keys from {}", source.url);
                    *self.validator.keys.write() = Some(Arc::new(keys));
                    retry = None;
                    TokenError::UnknownKey
                }
                Err(error) => {
                    if retry.is_none() {
                        tracing::warn!(
                            "Cannot read the OAUTHBEARER signing keys from {} \
                             (sasl.oauthbearer.jwks.endpoint.url): {error}. Previously loaded keys, if any, stay \
                             in use",
                            source.url
                        );
                    }
                    retry = Some(retry.map_or(*retry_min, |last| last.saturating_mul(2)).min(*retry_max));
                    AuthenticationFailure::temporary(
                        "the signing keys cannot be read; check sasl.oauthbearer.jwks.endpoint.url",
                    )
                    .into()
                }
            };
            for waiter in waiters.drain(..).filter_map(|waiter| waiter.try_finish(&self.validator)) {
                (waiter.checked)(Err(failure.clone()));
            }
            // A client that arrived during the reload may have a newer key still, so only the next reload rejects it.
            self.take_queued(&mut waiters);
            let interval = retry.unwrap_or(*refresh);
            nothing.recv_timeout(interval.min(RELOAD_PAUSE)).unwrap_or_default();
            if waiters.is_empty() {
                match self.queued.recv_timeout(interval.saturating_sub(RELOAD_PAUSE)) {
                    Ok(waiter) => waiters.push(waiter),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        }
    }

    /// Validates the queued tokens whose keys are known by now, and adds the others to `waiters`.
    fn take_queued(&self, waiters: &mut Vec<Waiter>) {
        let queued = self.queued.try_iter().take(WAITING_MAX);
        waiters.extend(queued.filter_map(|waiter| waiter.try_finish(&self.validator)));
    }
}

/// Reads the keys, or returns the cause, which omits the path and the query of their URL.
#[expect(clippy::disallowed_methods, reason = "the keys may be in a file")]
pub(crate) fn read_keys(source: &KeySource, deadline: Deadline) -> Result<TokenKeys, String> {
    let tls = |names: &[&str]| names.iter().find_map(|name| Some(source.tls.get(*name)?.expose()));
    let bytes = match source.path() {
        Some(path) => std::fs::read(path).map_err(|error| error.to_string()),
        None => fetch_document(&source.url, &tls, deadline).map_err(|error| error.to_string()),
    };
    let text = decode_unicode(&bytes?).map_err(|error| error.to_string())?;
    TokenKeys::parse(text.as_bytes())
        .ok_or_else(|| "it is not a JWK set with a supported signing key".to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::mpsc::{Sender, channel};

    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
    use serde_json::json;

    use super::*;

    /// A validator whose every reload waits for the test to publish keys.
    struct Fixture {
        check: TokenCheck,
        published: Sender<Result<TokenKeys, String>>,
        reloads: Receiver<()>,
    }

    fn pair(id: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
    }

    impl Fixture {
        fn new() -> Self {
            let ((published, keys), (reloading, reloads)) = (channel(), channel());
            let hour = Duration::from_hours(1);
            let source = KeySource { url: "test".to_owned(), tls: BTreeMap::new() };
            let settings = TokenSettings {
                source,
                rules: TokenRules::default(),
                refresh: hour,
                retry_min: hour,
                retry_max: hour,
            };
            let read = move || {
                reloading.send(()).unwrap_or_default();
                keys.recv().map_err(|error| error.to_string())?
            };
            Self { check: start(settings, "A", &Arc::default(), read).unwrap(), published, reloads }
        }

        /// Waits for the next reload, and gives it this key, or a failure.
        fn publish(&self, id: Option<u8>) {
            self.reloads.recv().unwrap();
            let keys = id.and_then(|id| {
                let x = BASE64.encode(pair(id).public_key());
                let set =
                    json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": x }] });
                TokenKeys::parse(set.to_string().as_bytes())
            });
            self.published.send(keys.ok_or_else(|| "offline".to_owned())).unwrap();
        }

        /// Presents a token that is signed with this key. The receiver gets `accepted`, `rejected` or `retry`.
        fn present(&self, id: u8) -> Receiver<&'static str> {
            let parts =
                [json!({ "alg": "EdDSA", "kid": id.to_string() }), json!({ "sub": "a", "exp": 9, "iat": 0 })];
            let signed = parts.map(|part| BASE64.encode(part.to_string())).join(".");
            let token = format!("{signed}.{}", BASE64.encode(pair(id).sign(signed.as_bytes())));
            let (sender, outcome) = channel();
            let checked: TokenChecked = Box::new(move |outcome| {
                let failed = |error: TokenError| {
                    if matches!(error, TokenError::Invalid(it) if it.is_temporary()) {
                        "retry"
                    } else {
                        "rejected"
                    }
                };
                sender.send(outcome.map_or_else(failed, |_| "accepted")).unwrap_or_default();
            });
            (self.check)(&token, TimestampMs(0), checked);
            outcome
        }
    }

    #[test]
    fn clients_wait_for_the_first_load_and_for_a_rotated_key() {
        let fixture = Fixture::new();
        for id in [1, 2] {
            let outcome = fixture.present(id);
            fixture.publish(Some(id));
            assert_eq!(outcome.recv(), Ok("accepted"));
            assert_eq!(fixture.present(id).try_recv(), Ok("accepted"), "a known key needs no reload");
        }
        let withdrawn = fixture.present(1);
        fixture.publish(Some(2));
        assert_eq!(withdrawn.recv(), Ok("rejected"));
    }

    #[test]
    fn a_failed_reload_keeps_the_keys_and_lets_the_client_retry() {
        let fixture = Fixture::new();
        let first = fixture.present(1);
        fixture.publish(Some(1));
        assert_eq!(first.recv(), Ok("accepted"));
        let unknown = fixture.present(2);
        fixture.publish(None);
        assert_eq!((unknown.recv(), fixture.present(1).recv()), (Ok("retry"), Ok("accepted")));
    }

    #[test]
    fn waiting_clients_are_bounded_and_share_one_reload() {
        let fixture = Fixture::new();
        fixture.reloads.recv().unwrap();
        let outcomes: Vec<_> = (0..WAITING_MAX).map(|_| fixture.present(2)).collect();
        assert_eq!(fixture.present(2).try_recv(), Ok("retry"));
        fixture.published.send(Err("offline".to_owned())).unwrap();
        fixture.publish(Some(1));
        assert!(outcomes.iter().all(|outcome| outcome.recv() == Ok("rejected")));
    }
}
