//! The settings for validating OAUTHBEARER tokens.

use super::load::ConfigError;
use super::options::Config;
use chronik_security::TokenRules;

/// The setting that locates the signing keys.
const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const AUDIENCE: &str = "sasl.oauthbearer.expected.audience";
const ISSUER: &str = "sasl.oauthbearer.expected.issuer";

/// The location of the OAUTHBEARER signing keys, and the rules that tokens must meet.
#[derive(Clone, Debug)]
pub(crate) struct TokenSettings {
    /// `file:/path` or `https://host/path`.
    pub(crate) url: String,
    /// A PEM file with the CAs to trust for `url`. Without it, the system's CAs are trusted.
    pub(crate) roots: Option<String>,
    /// The claims that a token must have.
    pub(crate) rules: TokenRules,
}

impl Config {
    /// The accepted issuer, its keys and the required claims, if configured.
    pub(crate) fn token_settings(&self) -> Option<TokenSettings> {
        let text = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let audiences = text(&self.sasl_oauthbearer_expected_audience).unwrap_or_default();
        Some(TokenSettings {
            url: text(&self.sasl_oauthbearer_jwks_endpoint_url)?,
            roots: self.sasl_oauthbearer_jwks_ca.as_ref().map(|path| path.display().to_string()),
            rules: TokenRules {
                audiences: audiences
                    .split(',')
                    .map(|one| one.trim().to_owned())
                    .filter(|one| !one.is_empty())
                    .collect(),
                issuer: text(&self.sasl_oauthbearer_expected_issuer),
                subject_claim: self.sasl_oauthbearer_sub_claim_name.clone(),
                skew_ms: i64::from(self.sasl_oauthbearer_clock_skew_seconds).saturating_mul(1_000),
            },
        })
    }

    /// Rejects settings that would accept tokens issued for other systems.
    pub(super) fn check_tokens(&self) -> Result<(), ConfigError> {
        let Some(TokenSettings { url, rules, .. }) = self.token_settings() else { return Ok(()) };
        let written = self.values.written(URL);
        if !url.starts_with("https://") && !url.starts_with("file:") {
            let form = "an address such as https://issuer/keys, or file:/etc/chronik/keys.json".to_owned();
            return Err(ConfigError::Value { written, value: url, form, detail: None });
        }
        let missing = [(AUDIENCE, rules.audiences.is_empty()), (ISSUER, rules.issuer.is_none())];
        match missing.into_iter().find(|(_, is_missing)| *is_missing) {
            Some((name, _)) => Err(ConfigError::Unprotected(format!(
                "{written} is set, but {name} is not, so tokens issued for other systems would be accepted; \
                 set it to the value in your tokens"
            ))),
            None => Ok(()),
        }
    }
}
