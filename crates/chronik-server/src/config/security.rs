//! Derives each listener's TLS and SASL configuration from Chronik's and Kafka's settings.
//!
//! | Listener | Protocol |
//! |---|---|
//! | named in Kafka's `listeners` | from `listener.security.protocol.map`, or else its own name |
//! | defined only by Chronik's settings | TLS if `tls.cert` is set |
//!
//! A per-listener setting, such as `listener.name.external.ssl.client.auth`, overrides the general one. Startup fails
//! if a listener would have less protection than configured.

use std::fmt;
use std::sync::Arc;

use chronik_broker::config::ListenerAuthentication;
use chronik_config::{SecurityMode, SettingDef};
use chronik_metadata::Roles;
use chronik_net::Mechanisms;
use chronik_net::tls::{ClientAuth, PrincipalRules, TlsSettings};
use chronik_security::Mechanism;

use super::external::ExternalListeners;
use super::kerberos::KerberosSettings;
use super::listeners::ListenerDefinition;
use super::load::{ConfigError, SettingSource};
use super::options::Config;
use super::sasl::Sasl;
use super::strimzi;
use super::tokens::TokenSettings;

/// The prefix of a per-listener setting.
pub(super) const LISTENER_PREFIX: &str = "listener.name.";

/// The prefixes of the settings that can be set per listener.
const PER_LISTENER: [&str; 4] = ["ssl.", "sasl.enabled.mechanisms", CREATION_RATE, LOGIN_BYTES];
/// The prefixes of the settings that can also be set per mechanism, as in `listener.name.NAME.oauthbearer.SETTING`.
const PER_MECHANISM: [&str; 3] = ["sasl.oauthbearer.", "sasl.kerberos.", "connections.max.reauth.ms"];
const LOGIN_BYTES: &str = "sasl.server.max.receive.size";
/// A listener's values for these two settings apply in addition to the node's.
const CONNECTIONS: &str = "max.connections";
const CREATION_RATE: &str = "max.connection.creation.rate";

/// Kafka settings that name a Java plugin which controls access.
const PLUGIN_SETTINGS: [&str; 4] = [
    "principal.builder.class",
    "sasl.oauthbearer.jwt.validator.class",
    "sasl.server.callback.handler.class",
    "ssl.engine.factory.class",
];
/// Kafka's built-in classes for those settings, whose behaviour Chronik implements.
const KAFKA_BUILTIN_CLASSES: [&str; 7] = [
    "authenticator.DefaultKafkaPrincipalBuilder",
    "oauthbearer.BrokerJwtValidator",
    "oauthbearer.DefaultJwtValidator",
    "oauthbearer.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
    "plain.internals.PlainServerCallbackHandler",
    "ssl.DefaultSslEngineFactory",
];
/// The package of those classes.
const KAFKA_SECURITY_PACKAGE: &str = "org.apache.kafka.common.security.";

/// A listener's security protocol, by Kafka's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Plaintext,
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

impl Protocol {
    const ALL: [(Self, &'static str); 4] = [
        (Self::Plaintext, "PLAINTEXT"),
        (Self::Ssl, "SSL"),
        (Self::SaslPlaintext, "SASL_PLAINTEXT"),
        (Self::SaslSsl, "SASL_SSL"),
    ];

    /// The protocol with this name, ignoring case.
    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|(_, known)| known.eq_ignore_ascii_case(name))
            .map(|(protocol, _)| protocol)
    }

    pub(super) fn is_encrypted(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    pub(super) fn uses_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::ALL.into_iter().find(|(protocol, _)| protocol == self).map(|(_, name)| name);
        f.write_str(name.unwrap_or_default())
    }
}

/// The security requirements of one listener.
#[derive(Clone, Debug)]
pub struct ListenerSettings {
    /// The name that other nodes know it by; `None` for the main listener.
    pub name: Option<Arc<str>>,
    /// Its name in logs.
    pub shown: String,
    /// Its TLS settings, if it uses TLS.
    pub tls: Option<TlsSettings>,
    /// The principal mapping rules, if certificates determine the principal.
    pub rules: Option<PrincipalRules>,
    /// The enabled SASL mechanisms.
    pub mechanisms: Mechanisms,
    /// Its users and session limits.
    pub(super) authentication: ListenerAuthentication,
    /// How it validates tokens, if OAUTHBEARER is enabled.
    pub(crate) tokens: Option<TokenSettings>,
    /// Remarks on its SASL settings, for the log.
    pub(crate) warnings: Vec<String>,
    /// Whether clients may connect without TLS and authentication, during a transition.
    pub is_lenient: bool,
    /// The maximum number of new connections per second, if the listener has its own limit.
    pub creation_rate: Option<u32>,
    /// The maximum number of connections, if the listener has its own limit.
    pub connections_max: Option<u32>,
    /// The largest request before authentication, in bytes.
    pub login_bytes_max: usize,
    /// Its Kerberos service, if GSSAPI is enabled.
    pub(crate) kerberos: Option<KerberosSettings>,
}

impl ListenerSettings {
    /// Whether a client can connect without any credentials.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.mechanisms.encrypted.is_empty() && !self.requires_certificate()
    }

    /// The SASL mechanisms that its clients are offered.
    pub(super) fn offered(&self) -> &[Mechanism] {
        if self.tls.is_some() { &self.mechanisms.encrypted } else { &self.mechanisms.plain }
    }

    /// Whether every client must authenticate.
    pub(crate) fn requires_authentication(&self) -> bool {
        !self.is_lenient && (self.requires_certificate() || !self.offered().is_empty())
    }

    /// The protocol that its clients use.
    pub(super) fn protocol(&self) -> Protocol {
        match (self.tls.is_some(), self.offered().is_empty()) {
            (false, true) => Protocol::Plaintext,
            (true, true) => Protocol::Ssl,
            (false, false) => Protocol::SaslPlaintext,
            (true, false) => Protocol::SaslSsl,
        }
    }

    pub(super) fn requires_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required)
    }
}

/// Rejects a plugin setting that protects a Kafka broker, since Chronik could only ignore it.
pub(super) fn reject_plugin(written: &SettingSource, text: &str) -> Result<(), ConfigError> {
    let name = written.name.strip_prefix(LISTENER_PREFIX).unwrap_or(&written.name);
    let is_plugin = PLUGIN_SETTINGS.iter().any(|code| name.ends_with(code));
    let is_builtin =
        text.strip_prefix(KAFKA_SECURITY_PACKAGE).is_some_and(|class| KAFKA_BUILTIN_CLASSES.contains(&class))
            || strimzi::CLASSES.contains(&text);
    if is_plugin && !text.is_empty() && !is_builtin {
        return Err(ConfigError::Unprotected(format!(
            "{written} is '{text}', but Chronik cannot run Java plugins and could accept clients that this \
             class rejects; use Kafka's built-in class, or remove the line if nothing relies on it"
        )));
    }
    Ok(())
}

/// Whether `name` is a supported per-listener setting.
pub(super) fn is_for_listener(name: &str) -> bool {
    let setting = name.strip_prefix(LISTENER_PREFIX).and_then(|rest| rest.split_once('.'));
    let is_among = |prefixes: &[&str], setting: &str| {
        prefixes.iter().any(|known| setting.starts_with(known)) && SettingDef::find(setting).is_some()
    };
    setting.is_some_and(|(_, setting)| {
        let of_mechanism = |mechanism: Mechanism| {
            setting.strip_prefix(&mechanism.name().to_ascii_lowercase())?.strip_prefix('.')
        };
        setting == CONNECTIONS
            || is_among(&PER_LISTENER, setting)
            || is_among(&PER_MECHANISM, Mechanism::ALL.into_iter().find_map(of_mechanism).unwrap_or(setting))
    })
}

/// The settings that apply to one listener.
pub(super) struct ListenerView<'a> {
    pub(super) config: &'a Config,
    /// The name of the listener, in lower case.
    pub(super) name: String,
    /// Whether Kafka's listener settings define it.
    pub(super) is_from_kafka: bool,
    /// Whether those settings give it the protocol `SASL_SSL`.
    pub(super) is_sasl_ssl: bool,
}

impl ListenerView<'_> {
    /// The value and source of a setting with this listener's prefix.
    pub(super) fn own_text(&self, name: &str) -> Option<(&str, SettingSource)> {
        self.config.values.listener_setting(&format!("{LISTENER_PREFIX}{}.{name}", self.name))
    }

    /// A number that is set for this listener alone.
    fn own_number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ConfigError> {
        let Some((text, written)) = self.own_text(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| ConfigError::Value {
            written,
            value: text.to_owned(),
            form: if name == CREATION_RATE { "a number of connections per second" } else { "a number" }
                .to_owned(),
            detail: None,
        })
    }

    /// The value and source of a setting, if it is set.
    pub(super) fn text(&self, name: &str) -> Option<(&str, SettingSource)> {
        let values = &self.config.values;
        self.own_text(name).or_else(|| {
            let text =
                SettingDef::find(name).filter(|_| values.is_set(name)).and_then(|spec| values.text(spec))?;
            Some((text, values.written(name)))
        })
    }

    /// Parses each item of a list with `read`.
    pub(super) fn list<T>(
        &self,
        name: &str,
        read: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, ConfigError> {
        let Some((text, written)) = self.text(name) else { return Ok(Vec::new()) };
        let known: Vec<T> = text.split(',').filter_map(|word| read(word.trim())).collect();
        if known.is_empty() {
            return Err(ConfigError::Value {
                written,
                value: text.to_owned(),
                form: SettingDef::find(name).map_or_default(SettingDef::form),
                detail: Some("Chronik supports none of them".to_owned()),
            });
        }
        Ok(known)
    }
}

impl Config {
    /// The security requirements of each listener, the main listener first.
    pub fn listener_settings(&self) -> Result<Vec<ListenerSettings>, ConfigError> {
        let additional = self.external_listeners.iter().flat_map(ExternalListeners::as_slice);
        let names = std::iter::once(None).chain(additional.map(|listener| Some(listener.name.as_str())));
        names.map(|name| self.settings_of(name, self.values.listener_definition(name).as_ref())).collect()
    }

    /// The settings of the controller listener, if this node has one.
    pub(super) fn controller_listener_definition(&self) -> Option<Result<ListenerSettings, ConfigError>> {
        self.kraft.as_ref().filter(|kraft| kraft.roles != Roles::Broker)?;
        let listeners = self.values.listeners();
        let name = listeners.controller_name();
        let written = self.values.written("controller.listener.names");
        let known = ListenerDefinition { protocol: listeners.protocol(&name)?, name: name.clone(), written };
        Some(self.settings_of(Some(&name), Some(&known)))
    }

    /// The requirements for admin clients on the controller listener, or why it serves none. `None` without such a
    /// listener.
    pub fn controller_listener_settings(&self) -> Option<Result<ListenerSettings, String>> {
        Some(self.controller_listener_definition()?.map_err(|error| error.to_string()).and_then(|settings| {
            // With a secret, the operator may not have secured the listener itself. An authorizer does not replace
            // that, because ACLs for `User:*` include anonymous clients.
            let are_others_open = self.roles() == Roles::Combined
                && self.listener_settings().is_ok_and(|all| all.iter().all(ListenerSettings::is_anonymous));
            if self.node_secret.is_some() && settings.is_anonymous() && !are_others_open {
                return Err(
                    "only node.secret protects it; give it a SASL protocol or require client certificates"
                        .to_owned(),
                );
            }
            Ok(settings)
        }))
    }

    /// The settings of the client listeners, and of the controller listener if it serves clients.
    pub fn all_listener_settings(&self) -> Result<Vec<ListenerSettings>, ConfigError> {
        let mut listeners = self.listener_settings()?;
        listeners.extend(self.controller_listener_settings().and_then(Result::ok));
        Ok(listeners)
    }

    fn settings_of(
        &self,
        name: Option<&str>,
        known: Option<&ListenerDefinition>,
    ) -> Result<ListenerSettings, ConfigError> {
        let kafka_name = known.map(|known| known.name.as_str());
        let shown = kafka_name.or(name).unwrap_or("PLAINTEXT");
        let view = ListenerView {
            config: self,
            name: shown.to_ascii_lowercase(),
            is_from_kafka: known.is_some(),
            is_sasl_ssl: known.is_some_and(|known| known.protocol == Protocol::SaslSsl),
        };
        let (is_encrypted, because) = match known {
            Some(ListenerDefinition { name, protocol, written }) => (
                protocol.is_encrypted(),
                format!("{written} has the listener {name} with the protocol {protocol}"),
            ),
            None => (self.tls_cert.is_some(), format!("{} is set", self.values.written("tls.cert"))),
        };
        let tls = if is_encrypted { Some(view.tls(&because)?) } else { None };
        let protocol = known.map(|known| known.protocol);
        let mode = self.security_mode();
        let uses_sasl = mode != SecurityMode::Off || protocol.is_some_and(Protocol::uses_sasl);
        let Sasl { mechanisms, authentication, tokens, kerberos, mut warnings } =
            if uses_sasl { view.sasl(&because)? } else { Sasl::default() };
        warnings.extend(view.unapplied_client_auth());
        let rules = view.rules()?;
        Ok(ListenerSettings {
            name: name.map(Arc::from),
            shown: shown.to_owned(),
            tls,
            // With SASL_SSL the principal comes from SASL, as in Kafka.
            rules: (protocol != Some(Protocol::SaslSsl)).then_some(rules),
            mechanisms,
            authentication,
            tokens,
            warnings,
            is_lenient: mode == SecurityMode::Transition,
            creation_rate: view.own_number(CREATION_RATE)?,
            connections_max: view.own_number(CONNECTIONS)?,
            login_bytes_max: view.own_number(LOGIN_BYTES)?.unwrap_or(self.sasl_server_max_receive_size),
            kerberos,
        })
    }

    /// Rejects TLS settings that no listener uses, and a secured first listener in a cluster without a secret.
    pub(super) fn check_security(&self) -> Result<(), ConfigError> {
        let listeners = self.listener_settings()?;
        let written = |name: &str| self.values.written(name);
        let are_all_plain = listeners.iter().all(|listener| listener.tls.is_none());
        for name in ["tls.cert", "tls.key", "tls.client.ca"] {
            if self.values.is_set(name)
                && SettingDef::find(name).and_then(|spec| self.values.text(spec)).is_some()
                && are_all_plain
            {
                let why = if self.tls_cert.is_some() {
                    "no listener has the protocol SSL; map one to it in listener.security.protocol.map, or remove listeners"
                } else {
                    "there is no certificate; set CHRONIK_TLS_CERT to a PEM file too"
                };
                return Err(ConfigError::Unprotected(format!("{} is set, but {why}", written(name))));
            }
        }
        let is_secured = |main: &ListenerSettings| main.tls.is_some() || !main.mechanisms.plain.is_empty();
        if self.is_clustered() && self.cluster_secret.is_none() && listeners.first().is_some_and(is_secured) {
            return Err(ConfigError::Unprotected(
                "the nodes of this cluster connect to each other through the first listener, which requires TLS or \
                 SASL, but they have no credentials; set CHRONIK_CLUSTER_SECRET to the same value on every node"
                    .to_owned(),
            ));
        }
        Ok(())
    }
}
