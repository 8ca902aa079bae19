//! The client's TLS and SASL settings.
//!
//! They come from the `--command-config` file. Both the Java client's and librdkafka's property names are accepted.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_security::{JaasEntry, Mechanism, ScramMechanism, Secret};
use thiserror::Error;

use crate::console_handshake::Visitor;
use crate::kerberos;
use crate::oauth::{self, Tokens};
use crate::tls::{Get, OpenFile, Tls};

/// The TLS and SASL settings of a client. The default is plaintext without authentication, as in Kafka.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// The TLS configuration, if enabled.
    pub(crate) tls: Option<Tls>,
    /// The SASL credentials, if enabled.
    pub(crate) sasl: Option<SaslCredentials>,
    /// The bearer token for the HTTP ports of secured nodes.
    http_token: Option<Secret>,
    /// The console user on whose behalf requests are sent. If set, `tls` uses the node keys.
    pub(crate) console_user: Option<Visitor>,
}

/// A SASL mechanism and its credentials.
#[derive(Clone, Debug)]
pub(crate) struct SaslCredentials {
    pub(crate) mechanism: Mechanism,
    /// Empty for OAUTHBEARER, like the password.
    pub(crate) user: String,
    pub(crate) password: Secret,
    /// Only for OAUTHBEARER.
    pub(crate) tokens: Option<Tokens>,
    /// The SASL extensions of OAUTHBEARER, each as `NAME=VALUE` followed by U+0001.
    pub(crate) extensions: String,
    /// Only for GSSAPI.
    pub(crate) kerberos: Option<Arc<chronik_gssapi::Initiator>>,
    /// Whether the user and the password are those of a delegation token.
    pub(crate) is_delegation_token: bool,
}

/// The reason the security settings are invalid.
#[derive(Debug, Error)]
pub enum SecurityError {
    /// A setting has an unsupported value.
    #[error("invalid {name} '{value}'; expected {form}")]
    Value {
        /// The setting.
        name: &'static str,
        /// The value. It is never a secret.
        value: String,
        /// The accepted values.
        form: &'static str,
    },
    /// A required setting is missing or malformed.
    #[error("{0}")]
    Missing(&'static str),
    /// A certificate or key cannot be loaded.
    #[error("cannot load {name} from {path}: {reason}")]
    File {
        /// The setting.
        name: &'static str,
        /// The file's path.
        path: String,
        /// The cause.
        reason: String,
    },
}

impl Security {
    /// Builds the settings from Kafka client properties.
    pub fn of_properties(properties: &BTreeMap<String, String>) -> Result<Self, SecurityError> {
        Self::with_files(properties, &chronik_tls::Source::file)
    }

    /// Like [`Security::of_properties`], but `open` supplies the files that the properties name.
    pub(crate) fn with_files(
        properties: &BTreeMap<String, String>,
        open: OpenFile<'_>,
    ) -> Result<Self, SecurityError> {
        let get = |names: &[&str]| {
            let mut found = names.iter().filter_map(|name| properties.get(*name));
            found.next().map(|value| value.trim()).filter(|value| !value.is_empty())
        };
        let protocol = get(&["security.protocol"]).unwrap_or("PLAINTEXT");
        let (is_encrypted, uses_sasl) = match protocol.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => {
                return Err(SecurityError::Value {
                    name: "security.protocol",
                    value: protocol.to_owned(),
                    form: "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
                });
            }
        };
        crate::unsupported::reject(properties)?;
        // An empty value disables host name verification, as does librdkafka's `none`.
        let algorithm = properties.get("ssl.endpoint.identification.algorithm").map(|value| value.trim());
        let checks_names = !matches!(algorithm, Some("" | "none"));
        Ok(Self {
            tls: is_encrypted.then(|| Tls::from_settings(&get, open, checks_names)).transpose()?,
            sasl: uses_sasl.then(|| SaslCredentials::from_settings(&get, open)).transpose()?,
            http_token: None,
            console_user: None,
        })
    }

    /// Builds the settings with which a node's console acts on behalf of a console user. `node_keys` authenticate the
    /// console as part of the cluster.
    pub fn of_visitor(node_keys: Arc<rustls::ClientConfig>, console_user: Visitor) -> Self {
        Self { tls: Some(Tls { config: node_keys }), console_user: Some(console_user), ..Self::default() }
    }

    /// Whether these are the settings of a node's console.
    pub fn is_of_visitor(&self) -> bool {
        self.console_user.is_some()
    }

    /// Sets the bearer token for the HTTP ports of secured nodes.
    #[must_use]
    pub fn with_http_token(self, token: Option<&str>) -> Self {
        Self { http_token: token.map(Secret::from), ..self }
    }

    /// Removes the SASL credentials, and keeps the TLS settings.
    #[must_use]
    pub fn without_sasl(self) -> Self {
        Self { sasl: None, ..self }
    }

    /// Replaces the SASL credentials with those of a SCRAM user.
    #[must_use]
    pub fn with_scram(self, mechanism: ScramMechanism, user: &str, password: Secret) -> Self {
        let (mechanism, user) = (Mechanism::Scram(mechanism), user.to_owned());
        let sasl = SaslCredentials { user, password, ..SaslCredentials::of(mechanism) };
        Self { sasl: Some(sasl), ..self }
    }

    /// Returns the bearer token.
    pub fn http_token(&self) -> Option<&Secret> {
        self.http_token.as_ref()
    }

    /// Returns whether connections use TLS.
    pub const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns whether connections authenticate with SASL.
    pub const fn has_sasl(&self) -> bool {
        self.sasl.is_some()
    }
}

impl SaslCredentials {
    fn of(mechanism: Mechanism) -> Self {
        Self {
            mechanism,
            user: String::new(),
            password: Secret::default(),
            tokens: None,
            extensions: String::new(),
            kerberos: None,
            is_delegation_token: false,
        }
    }

    fn from_settings(get: Get<'_, '_>, open: OpenFile<'_>) -> Result<Self, SecurityError> {
        const MECHANISM: &str = "sasl.mechanism";
        let unreadable = SecurityError::Missing(
            "cannot parse sasl.jaas.config; expected: …LoginModule required username=\"…\" password=\"…\";",
        );
        let entry =
            get(&["sasl.jaas.config"]).map(|text| JaasEntry::parse(text).ok_or(unreadable)).transpose()?;
        // GSSAPI is the default of Kafka's clients.
        let has_kerberos = entry.as_ref().is_some_and(kerberos::is_kerberos)
            || get(&["sasl.kerberos.service.name", "sasl.kerberos.principal", kerberos::KEYTAB]).is_some();
        let name = get(&[MECHANISM, "sasl.mechanisms"]).or(has_kerberos.then_some(Mechanism::Gssapi.name())).ok_or(SecurityError::Missing(
            "security.protocol requires SASL, but sasl.mechanism is not set; the usual choice is SCRAM-SHA-512",
        ))?;
        let mechanism: Mechanism = name.parse().map_err(|_| SecurityError::Value {
            name: MECHANISM,
            value: name.to_owned(),
            form: "SCRAM-SHA-512, SCRAM-SHA-256, PLAIN, OAUTHBEARER or GSSAPI",
        })?;
        let option = |name: &str| Some(entry.as_ref()?.options.get(name)?.expose().to_owned());
        if mechanism == Mechanism::OAuthBearer {
            let options = entry.map_or_default(|entry| entry.options);
            return Ok(Self {
                tokens: Some(Tokens::from_settings(get, &options, open)?),
                extensions: oauth::extensions(get, &options)?,
                ..Self::of(mechanism)
            });
        }
        if mechanism == Mechanism::Gssapi {
            let initiator = kerberos::initiator(get, entry.as_ref(), open)?;
            return Ok(Self { kerberos: Some(Arc::new(initiator)), ..Self::of(mechanism) });
        }
        let is_delegation_token = option("tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        if is_delegation_token && mechanism == Mechanism::Plain {
            return Err(SecurityError::Missing(
                "sasl.jaas.config has tokenauth=true, which requires a SCRAM mechanism",
            ));
        }
        let user = option("username").or_else(|| get(&["sasl.username"]).map(str::to_owned));
        let password = option("password").or_else(|| get(&["sasl.password"]).map(str::to_owned));
        let (Some(user), Some(password)) = (user, password) else {
            return Err(SecurityError::Missing(
                "SASL authentication requires sasl.jaas.config with username=\"…\" and password=\"…\", or \
                 sasl.username and sasl.password",
            ));
        };
        Ok(Self { user, password: password.as_str().into(), is_delegation_token, ..Self::of(mechanism) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<Security, String> {
        let properties =
            settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Security::of_properties(&properties).map_err(|error| error.to_string())
    }

    #[test]
    fn java_and_librdkafka_credentials_are_parsed() {
        let jaas = r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="al=ice" password="a\"b;c";"#;
        let java = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.jaas.config", jaas),
        ];
        let sasl = read(&java).unwrap().sasl.unwrap();
        assert_eq!((sasl.user.as_str(), sasl.password.expose()), ("al=ice", "a\"b;c"));
        let others = [
            ("security.protocol", "sasl_plaintext"),
            ("sasl.mechanisms", "PLAIN"),
            ("sasl.username", "bob"),
            ("sasl.password", "x"),
        ];
        let sasl = read(&others).unwrap().sasl.unwrap();
        assert_eq!((sasl.user.as_str(), sasl.mechanism), ("bob", Mechanism::Plain));
        assert!(read(&[]).unwrap().sasl.is_none());
    }

    #[test]
    fn errors_name_the_setting_without_leaking_secrets() {
        let protocol = ("security.protocol", "SASL_PLAINTEXT");
        for (settings, word) in [
            (vec![("security.protocol", "SASL")], "SASL_SSL"),
            (vec![protocol], "sasl.mechanism"),
            (vec![protocol, ("sasl.mechanism", "NTLM")], "SCRAM-SHA-512"),
            (vec![protocol, ("sasl.mechanism", "PLAIN"), ("sasl.password", "hunter2")], "username"),
        ] {
            let error = read(&settings).expect_err("the settings are invalid");
            assert!(error.contains(word) && !error.contains("hunter2"), "{error}");
        }
    }
}
