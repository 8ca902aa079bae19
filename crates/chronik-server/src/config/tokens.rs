//! The settings with which a listener validates OAUTHBEARER tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::is_document_url;
use chronik_security::{Mechanism, Secret, TokenRules};

use super::load::ConfigError;
use super::security::ListenerView;

/// The setting that locates the signing keys.
pub(super) const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
/// The lower bound of the refresh and retry intervals.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// The location of the OAUTHBEARER signing keys, and the rules that tokens must meet.
#[derive(Clone, Debug)]
pub(crate) struct TokenSettings {
    pub(crate) source: KeySource,
    /// The claims that a token must have.
    pub(crate) rules: TokenRules,
    /// The time between regular reloads of the keys.
    pub(crate) refresh: Duration,
    /// The pause after a failed reload. It doubles up to `retry_max`.
    pub(crate) retry_min: Duration,
    pub(crate) retry_max: Duration,
}

/// The location of the signing keys.
#[derive(Clone, Debug)]
pub(crate) struct KeySource {
    /// A `file:`, `http://` or `https://` URL.
    pub(crate) url: String,
    /// The `ssl.*` client properties for the URL. Without a truststore, the system's CAs are trusted.
    pub(crate) tls: BTreeMap<String, Secret>,
}

impl KeySource {
    /// The path, if this is a `file:` URL.
    pub(crate) fn path(&self) -> Option<&str> {
        let (_, rest) = self.url.split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("file"))?;
        let local = rest.strip_prefix("//localhost").filter(|path| path.starts_with('/'));
        Some(local.or_else(|| rest.strip_prefix("//")).unwrap_or(rest))
    }
}

impl ListenerView<'_> {
    /// Whether the listener has a token issuer.
    pub(super) fn has_token_issuer(&self) -> bool {
        self.uses_strimzi() || self.mechanism_text(Mechanism::OAuthBearer, URL).is_some()
    }

    /// The allowed clock skew between this node and the listener's token issuer.
    pub(super) fn token_skew_ms(&self) -> Result<i64, ConfigError> {
        let seconds: Option<u32> =
            self.mechanism_value(Mechanism::OAuthBearer, "sasl.oauthbearer.clock.skew.seconds")?;
        Ok(i64::from(seconds.unwrap_or(self.config.sasl_oauthbearer_clock_skew_seconds)) * 1_000)
    }

    /// The listener's issuer, its keys and the required claims, if configured. Rejects settings that would accept
    /// tokens issued for other systems, unless they allow that explicitly.
    pub(super) fn token_settings(&self) -> Result<Option<TokenSettings>, ConfigError> {
        if self.uses_strimzi() {
            return self.strimzi_token_settings().map(Some);
        }
        let (config, mechanism) = (self.config, Mechanism::OAuthBearer);
        let Some((url, written)) = self.mechanism_text(mechanism, URL) else { return Ok(None) };
        let name = |suffix: &str| format!("sasl.oauthbearer.{suffix}");
        let text =
            |suffix: &str| self.mechanism_text(mechanism, &name(suffix)).map(|(text, _)| text.to_owned());
        let mut tls = self.jwks_tls_options()?;
        if let Some(path) = text("jwks.ca") {
            tls.insert("ssl.truststore.location".to_owned(), path.as_str().into());
        }
        let source = KeySource { url: url.to_owned(), tls };
        if source.path().is_none() && !is_document_url(url) {
            return Err(ConfigError::Value {
                written,
                value: if url.contains('@') { "***" } else { url }.to_owned(),
                form: "a URL without credentials, such as https://issuer/keys or file:/etc/chronik/keys.json"
                    .to_owned(),
                detail: None,
            });
        }
        let audiences = text("expected.audience").unwrap_or_default();
        let rules = TokenRules {
            audiences: audiences
                .split(',')
                .map(str::trim)
                .filter(|one| !one.is_empty())
                .map(str::to_owned)
                .collect(),
            issuer: text("expected.issuer"),
            subject_claim: text("sub.claim.name")
                .unwrap_or_else(|| config.sasl_oauthbearer_sub_claim_name.clone()),
            ..self.token_rules()?
        };
        for (claim, is_missing) in
            [("audience", rules.audiences.is_empty()), ("issuer", rules.issuer.is_none())]
        {
            let waiver = name(&format!("allow.unverified.{claim}"));
            if is_missing && self.mechanism_value(mechanism, &waiver)? != Some(true) {
                return Err(ConfigError::Unprotected(format!(
                    "{written} is set, but sasl.oauthbearer.expected.{claim} is not, so tokens issued for other \
                     systems would be accepted; set it to the value in your tokens, or set {waiver}=true"
                )));
            }
        }
        let interval = |suffix: &str, default_ms: u64| {
            let ms = self.mechanism_value(mechanism, &name(suffix))?.unwrap_or(default_ms);
            Ok::<_, ConfigError>(Duration::from_millis(ms).max(INTERVAL_MIN))
        };
        Ok(Some(TokenSettings {
            source,
            rules,
            refresh: interval("jwks.endpoint.refresh.ms", config.sasl_oauthbearer_jwks_endpoint_refresh_ms)?,
            retry_min: interval(
                "jwks.endpoint.retry.backoff.ms",
                config.sasl_oauthbearer_jwks_endpoint_retry_backoff_ms,
            )?,
            retry_max: interval(
                "jwks.endpoint.retry.backoff.max.ms",
                config.sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms,
            )?,
        }))
    }
}

impl TokenSettings {
    /// Describes the settings that weaken token validation, for the log.
    pub(super) fn weaknesses(&self) -> impl Iterator<Item = &'static str> {
        let is_clear_text = self.source.url.to_ascii_lowercase().starts_with("http://");
        [
            (
                is_clear_text,
                "OAUTHBEARER keys are fetched over plain HTTP; use https:// on an untrusted network",
            ),
            (
                self.rules.audiences.is_empty() && self.rules.strimzi.is_none(),
                "OAUTHBEARER accepts any audience; set sasl.oauthbearer.expected.audience",
            ),
            (
                self.rules.issuer.is_none() && self.rules.strimzi.is_none(),
                "OAUTHBEARER accepts any issuer; set sasl.oauthbearer.expected.issuer",
            ),
        ]
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
    }
}
