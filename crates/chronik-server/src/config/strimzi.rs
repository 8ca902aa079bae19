//! Translates the options of Strimzi's OAuth validator, which validates signed tokens as Kafka's own does.
//!
//! An option that would reject more tokens than Chronik does, such as a custom claim check, prevents startup.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::is_document_url;
use chronik_security::{Mechanism, Secret, StrimziRules, TokenRules, UserClaim};

use super::jaas::OAUTH_MODULE;
use super::load::ConfigError;
use super::security::ListenerView;
use super::tokens::{KeySource, TokenSettings};

/// Strimzi's validator, and its principal builder, which gives the same names as Kafka's.
pub(super) const CLASSES: [&str; 2] = [
    "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler",
    "io.strimzi.kafka.oauth.server.OAuthKafkaPrincipalBuilder",
];

const PREFIX: &str = "oauth.";
/// The options, without their prefix, that do not affect which tokens are accepted, or only make Chronik stricter.
const WITHOUT_EFFECT: [&str; 25] = [
    "audience",
    "client.secret",
    "config.id",
    "connect.timeout.seconds",
    "crypto.provider.bouncycastle",
    "crypto.provider.bouncycastle.position",
    "enable.metrics",
    "fail.fast",
    "groups.claim",
    "groups.claim.delimiter",
    "http.retries",
    "http.retry.pause.millis",
    "include.accept.header",
    "jwks.expiry.seconds",
    "jwks.ignore.key.use",
    "jwks.refresh.min.pause.seconds",
    "max.token.expiry.seconds",
    "metric.reporters",
    "read.timeout.seconds",
    "scope",
    "ssl.secure.random.implementation",
    "ssl.truststore.type",
    "token.endpoint.uri",
    // These two apply only to introspection.
    "userinfo.endpoint.uri",
    "valid.token.type",
];
/// The options, without their prefix, that have the same meaning in a client's properties.
const TLS: [&str; 4] = [
    "ssl.endpoint.identification.algorithm",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
];

/// The options that have not been translated yet.
struct Options {
    listener: String,
    left: BTreeMap<String, Secret>,
}

impl Options {
    fn error(&self, problem: &str) -> ConfigError {
        ConfigError::Unprotected(format!(
            "the listener {} uses Strimzi's OAuth validator, but {problem}",
            self.listener
        ))
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.left.remove(name).map(|it| it.expose().trim().to_owned()).filter(|it| !it.is_empty())
    }

    fn flag(&mut self, name: &str, default: bool) -> Result<bool, ConfigError> {
        match self.take(name).map(|text| text.to_ascii_lowercase()).as_deref() {
            None => Ok(default),
            Some("true" | "yes" | "y" | "1") => Ok(true),
            Some("false" | "no" | "n" | "0") => Ok(false),
            Some(_) => Err(self.error(&format!("{PREFIX}{name} is neither true nor false"))),
        }
    }

    /// The value of `name`, which is required if the option `switch` is on.
    fn checked(
        &mut self,
        name: &str,
        (switch, default): (&str, bool),
    ) -> Result<Option<String>, ConfigError> {
        match (self.take(name), self.flag(switch, default)?) {
            (None, true) => {
                Err(self.error(&format!("{PREFIX}{name} is not set; set it, or {PREFIX}{switch}=\"false\"")))
            }
            (value, is_on) => Ok(value.filter(|_| is_on || default)),
        }
    }

    fn user_claims(&mut self) -> Result<Vec<UserClaim>, ConfigError> {
        // Strimzi accepts no token with these. Without the prefix, a token could name another user.
        for (option, required) in [
            ("username.prefix", "username.claim"),
            ("fallback.username.claim", "username.claim"),
            ("fallback.username.prefix", "fallback.username.claim"),
        ] {
            let is_set = |name| self.left.get(name).is_some_and(|it: &Secret| !it.expose().trim().is_empty());
            if is_set(option) && !is_set(required) {
                return Err(
                    self.error(&format!("{PREFIX}{option} is set without {PREFIX}{required}; set both"))
                );
            }
        }
        let mut claims = Vec::new();
        for name in ["username", "fallback.username"] {
            let prefix = self.take(&format!("{name}.prefix")).unwrap_or_default();
            let Some(text) = self.take(&format!("{name}.claim")) else { continue };
            let invalid = || {
                self.error(&format!("{PREFIX}{name}.claim is neither a name nor a path such as ['a'].['b']"))
            };
            claims.push(UserClaim::parse(&text, &prefix).ok_or_else(invalid)?);
        }
        Ok(if claims.is_empty() { UserClaim::parse("sub", "").into_iter().collect() } else { claims })
    }
}

impl ListenerView<'_> {
    /// Whether the listener names Strimzi's validator.
    pub(super) fn uses_strimzi(&self) -> bool {
        let own = format!("listener.name.{}.oauthbearer.sasl.server.callback.handler.class", self.name);
        self.config.values.strimzi.handlers.contains(&own)
    }

    /// The listener's token settings, from the options of its JAAS entry and the variables that override them.
    pub(super) fn strimzi_token_settings(&self) -> Result<TokenSettings, ConfigError> {
        let jaas = self.module_options(Mechanism::OAuthBearer, OAUTH_MODULE)?.unwrap_or_default();
        let jaas =
            jaas.into_iter().filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.to_owned(), value)));
        let left = jaas.chain(self.config.values.strimzi.variables.clone()).collect();
        let mut options = Options { listener: self.name.to_ascii_uppercase(), left };
        let url = options.take("jwks.endpoint.uri");
        let refresh = options.take("jwks.refresh.seconds").map_or(Ok(300), |text| text.parse());
        let refresh = refresh.map_err(|_| options.error("oauth.jwks.refresh.seconds is not a number"))?;
        let tls =
            TLS.into_iter().filter_map(|name| Some((name.to_owned(), options.left.remove(name)?))).collect();
        let strimzi = StrimziRules {
            user_claims: options.user_claims()?,
            checks_type: options.flag("check.access.token.type", true)?,
        };
        let rules = TokenRules {
            issuer: options.checked("valid.issuer.uri", ("check.issuer", true))?,
            audiences: options.checked("client.id", ("check.audience", false))?.into_iter().collect(),
            strimzi: Some(strimzi),
            ..self.token_rules()?
        };
        if !options.flag("access.token.is.jwt", true)? {
            return Err(options.error("Chronik accepts only signed tokens; remove oauth.access.token.is.jwt"));
        }
        if let Some(name) = options.left.keys().find(|name| !WITHOUT_EFFECT.contains(&name.as_str())) {
            return Err(options.error(&format!(
                "Chronik does not support {PREFIX}{name}, and could accept tokens that Strimzi rejects. Validate \
                 signatures with oauth.jwks.endpoint.uri, and remove that option if nothing relies on it"
            )));
        }
        let source = KeySource { url: url.unwrap_or_default(), tls };
        if source.path().is_none() && !is_document_url(&source.url) {
            return Err(
                options.error("oauth.jwks.endpoint.uri is not set to a URL such as https://issuer/keys")
            );
        }
        let refresh = Duration::from_secs(refresh).max(Duration::from_secs(1));
        Ok(TokenSettings {
            source,
            rules,
            refresh,
            retry_min: Duration::from_millis(100),
            retry_max: Duration::from_secs(10),
        })
    }
}

/// What the sources say about Strimzi's classes.
#[derive(Clone, Default)]
pub(super) struct StrimziSettings {
    /// The settings that name the validator.
    pub(super) handlers: std::collections::BTreeSet<String>,
    /// The options that `OAUTH_*` variables and `-Doauth.*` JVM options set, without their prefix.
    pub(super) variables: BTreeMap<String, Secret>,
}
