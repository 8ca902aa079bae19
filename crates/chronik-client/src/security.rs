//! How a client proves who it is, and checks whom it speaks with: the settings of Kafka's clients.
//!
//! They are read from the file that `--command-config` names, by Kafka's names and by those of librdkafka, since people have one or the
//! other.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_security::{JaasEntry, Mechanism, Secret};
use thiserror::Error;

use crate::tls::Tls;
use crate::visitor::Visitor;

/// How connections are secured. The default is as open as Kafka's.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// What encrypts them, if anything does.
    pub(crate) tls: Option<Tls>,
    /// What is proved on them, if anything is.
    pub(crate) log_in: Option<LogIn>,
    /// What the HTTP ports of secured nodes want to see.
    http_token: Option<Secret>,
    /// For whom a console asks; `tls` has the keys of the nodes then.
    pub(crate) visitor: Option<Visitor>,
}

/// A user who logs in.
#[derive(Clone, Debug)]
pub(crate) struct LogIn {
    pub(crate) mechanism: Mechanism,
    /// Empty where the password is a token that says it itself.
    pub(crate) user: String,
    pub(crate) password: Secret,
}

/// Why connections cannot be secured as the settings say.
#[derive(Debug, Error)]
pub enum SecurityError {
    /// A setting that cannot be followed.
    #[error("{name} is '{value}', and should be {form}")]
    Value {
        /// The setting.
        name: &'static str,
        /// What it is. Secrets are never in here.
        value: String,
        /// What it should look like.
        form: &'static str,
    },
    /// A setting that the others need.
    #[error("{0}")]
    Missing(&'static str),
    /// A file that a setting names.
    #[error("{name} names {path}: {reason}")]
    File {
        /// The setting.
        name: &'static str,
        /// The file.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl Security {
    /// What the settings of a client say.
    pub fn of_properties(properties: &BTreeMap<String, String>) -> Result<Self, SecurityError> {
        let get = |names: &[&str]| {
            let mut found = names.iter().filter_map(|name| properties.get(*name));
            found.next().map(|value| value.trim()).filter(|value| !value.is_empty())
        };
        let protocol = get(&["security.protocol"]).unwrap_or("PLAINTEXT");
        let (is_encrypted, is_proved) = match protocol.to_ascii_uppercase().as_str() {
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
        // An empty value is a setting too, and so is librdkafka's `none`.
        let algorithm = properties.get("ssl.endpoint.identification.algorithm").map(|value| value.trim());
        let checks_names = !matches!(algorithm, Some("" | "none"));
        Ok(Self {
            tls: is_encrypted.then(|| Tls::of_settings(&get, checks_names)).transpose()?,
            log_in: is_proved.then(|| LogIn::of_settings(&get)).transpose()?,
            http_token: None,
            visitor: None,
        })
    }

    /// How the console of a node asks for a visitor. `node_keys` prove that it belongs to the cluster.
    pub fn of_visitor(node_keys: Arc<rustls::ClientConfig>, visitor: Visitor) -> Self {
        Self { tls: Some(Tls { config: node_keys }), visitor: Some(visitor), ..Self::default() }
    }

    /// The same, with the token that the HTTP ports of secured nodes want to see.
    #[must_use]
    pub fn with_http_token(self, token: Option<&str>) -> Self {
        Self { http_token: token.map(Secret::from), ..self }
    }

    /// That token.
    pub fn http_token(&self) -> Option<&Secret> {
        self.http_token.as_ref()
    }
}

impl LogIn {
    fn of_settings<'a>(get: &dyn Fn(&[&str]) -> Option<&'a str>) -> Result<Self, SecurityError> {
        const MECHANISM: &str = "sasl.mechanism";
        let name = get(&[MECHANISM, "sasl.mechanisms"]).ok_or(SecurityError::Missing(
            "security.protocol asks for a log-in, and sasl.mechanism does not say by what: SCRAM-SHA-512 is usual",
        ))?;
        let mechanism: Mechanism = name.parse().map_err(|_| SecurityError::Value {
            name: MECHANISM,
            value: name.to_owned(),
            form: "SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER",
        })?;
        let unreadable = SecurityError::Missing(
            "sasl.jaas.config cannot be read; it should be like: …LoginModule required username=\"…\" password=\"…\";",
        );
        let entry =
            get(&["sasl.jaas.config"]).map(|text| JaasEntry::parse(text).ok_or(unreadable)).transpose()?;
        let option = |name: &str| Some(entry.as_ref()?.options.get(name)?.expose().to_owned());
        if mechanism == Mechanism::OAuthBearer {
            let token = option("token").or_else(|| get(&["sasl.oauthbearer.token"]).map(str::to_owned));
            let token = token.ok_or(SecurityError::Missing(
                "for OAUTHBEARER this client needs the token itself, in sasl.oauthbearer.token",
            ))?;
            return Ok(Self { mechanism, user: String::new(), password: token.as_str().into() });
        }
        let user = option("username").or_else(|| get(&["sasl.username"]).map(str::to_owned));
        let password = option("password").or_else(|| get(&["sasl.password"]).map(str::to_owned));
        let (Some(user), Some(password)) = (user, password) else {
            return Err(SecurityError::Missing(
                "a log-in needs sasl.jaas.config with username=\"…\" and password=\"…\", or sasl.username and sasl.password",
            ));
        };
        Ok(Self { mechanism, user, password: password.as_str().into() })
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
    fn log_ins_are_read_as_java_and_librdkafka_write_them() {
        let jaas = r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="al=ice" password="a\"b;c";"#;
        let java = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.jaas.config", jaas),
        ];
        let log_in = read(&java).unwrap().log_in.unwrap();
        assert_eq!((log_in.user.as_str(), log_in.password.expose()), ("al=ice", "a\"b;c"));
        let others = [
            ("security.protocol", "sasl_plaintext"),
            ("sasl.mechanisms", "PLAIN"),
            ("sasl.username", "bob"),
            ("sasl.password", "x"),
        ];
        let log_in = read(&others).unwrap().log_in.unwrap();
        assert_eq!((log_in.user.as_str(), log_in.mechanism), ("bob", Mechanism::Plain));
        assert!(read(&[]).unwrap().log_in.is_none());
    }

    #[test]
    fn what_is_missing_or_unknown_is_named_and_no_secret_is() {
        let protocol = ("security.protocol", "SASL_PLAINTEXT");
        for (settings, word) in [
            (vec![("security.protocol", "SASL")], "SASL_SSL"),
            (vec![protocol], "sasl.mechanism"),
            (vec![protocol, ("sasl.mechanism", "GSSAPI")], "SCRAM-SHA-512"),
            (vec![protocol, ("sasl.mechanism", "PLAIN"), ("sasl.password", "hunter2")], "username"),
        ] {
            let error = read(&settings).expect_err("refused");
            assert!(error.contains(word) && !error.contains("hunter2"), "{error}");
        }
    }
}
