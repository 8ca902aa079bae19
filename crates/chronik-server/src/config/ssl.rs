//! Derives a listener's TLS configuration from the `tls.*` and `ssl.*` settings.

use chronik_config::{SecurityMode, SettingDef};
use chronik_net::tls::{ClientAuth, PrincipalRules, TlsSettings};
use chronik_security::Secret;
use chronik_tls::{KeyStore, Source, TrustStore};

use super::load::{ConfigError, Origin};
use super::security::{LISTENER_PREFIX, ListenerView};

const CLIENT_AUTH: &str = "ssl.client.auth";

impl ListenerView<'_> {
    /// Where one kind of material is: in the setting `inline`, else in the file of `location`, else in that of `file`.
    /// A setting with this listener's prefix outranks all three.
    fn source(&self, inline: &str, location: &str, file: &str) -> Result<Option<Source>, ConfigError> {
        let own = [inline, location].into_iter().find_map(|name| Some((name, self.own_text(name)?)));
        let general = || [inline, location, file].into_iter().find_map(|name| Some((name, self.text(name)?)));
        let Some((name, (text, written))) = own.or_else(general) else { return Ok(None) };
        if name == inline {
            return Ok(Some(Source::Setting(written.to_string(), Secret::from(text))));
        }
        let source = Source::file(&written.to_string(), text);
        source.map(Some).map_err(|error| ConfigError::Contradiction(error.to_string()))
    }

    fn password(&self, name: &str) -> Option<Secret> {
        self.text(name).map(|(text, _)| Secret::from(text))
    }

    /// As in Kafka, an empty value disables the verification.
    fn verifies_host_names(&self) -> bool {
        const NAME: &str = "ssl.endpoint.identification.algorithm";
        let is_disabled =
            self.config.values.is_listener_setting_empty(&format!("{LISTENER_PREFIX}{}.{NAME}", self.name));
        // The field of `Config` holds the default if the value is empty.
        let general = SettingDef::find(NAME).and_then(|spec| self.config.values.text(spec));
        !is_disabled && (self.own_text(NAME).is_some() || general.is_some())
    }

    /// Rejects store types and algorithms that need a Java plugin.
    fn check_choices(&self) -> Result<(), ConfigError> {
        for (name, choices) in chronik_tls::CHOICES {
            if let Some((text, written)) = self.text(name).filter(|(text, _)| !choices.contains(text)) {
                let detail = Some("Chronik cannot run Java security providers".to_owned());
                return Err(ConfigError::Value {
                    written,
                    value: text.to_owned(),
                    form: choices.0.to_owned(),
                    detail,
                });
            }
        }
        Ok(())
    }

    pub(super) fn rules(&self) -> Result<PrincipalRules, ConfigError> {
        let Some((text, written)) = self.text("ssl.principal.mapping.rules") else {
            return Ok(PrincipalRules::default());
        };
        text.parse().map_err(|detail| ConfigError::Value {
            written,
            value: text.to_owned(),
            form: "a list of DEFAULT and RULE:pattern/replacement/".to_owned(),
            detail: Some(detail),
        })
    }

    /// A warning if `ssl.client.auth` is set, but does not apply to this listener. Kafka applies it to a `SASL_SSL`
    /// listener only with the listener's prefix. Chronik's own flag and variable apply to all listeners.
    pub(super) fn unapplied_client_auth(&self) -> Option<String> {
        let (text, written) = self.text(CLIENT_AUTH).filter(|_| self.own_text(CLIENT_AUTH).is_none())?;
        let applies = !self.is_sasl_ssl || matches!(written.origin, Origin::Environment | Origin::Flag);
        (!applies && !text.eq_ignore_ascii_case("none")).then(|| {
            format!(
                "as in Kafka, {written} does not apply to SASL_SSL listeners; to ask their clients for a certificate \
                 too, set listener.name.{}.{CLIENT_AUTH}",
                self.name
            )
        })
    }

    fn client_auth(&self, has_ca: bool) -> Result<ClientAuth, ConfigError> {
        let Some((text, written)) = self.text(CLIENT_AUTH).filter(|_| self.unapplied_client_auth().is_none())
        else {
            // A configured CA makes client certificates required, or optional if passwords are an alternative.
            return Ok(match has_ca && self.config.tls_client_ca.is_some() {
                false => ClientAuth::None,
                true if self.config.security_mode() == SecurityMode::Off => ClientAuth::Required,
                true => ClientAuth::Requested,
            });
        };
        let auth = match text.to_ascii_lowercase().as_str() {
            "none" => ClientAuth::None,
            "requested" => ClientAuth::Requested,
            "required" => ClientAuth::Required,
            _ => {
                return Err(ConfigError::Value {
                    written,
                    value: text.to_owned(),
                    form: "none or requested or required".to_owned(),
                    detail: None,
                });
            }
        };
        if auth != ClientAuth::None && !has_ca {
            return Err(ConfigError::Contradiction(format!(
                "{written} is '{text}', but no CA is configured for client certificates; set \
                 ssl.truststore.location to a trust store, or CHRONIK_TLS_CLIENT_CA to a PEM file"
            )));
        }
        Ok(auth)
    }

    pub(super) fn tls(&self, because: &str) -> Result<TlsSettings, ConfigError> {
        let missing = |what: &str| {
            ConfigError::Unprotected(format!(
                "{because}, but there is no {what}; set CHRONIK_TLS_CERT and CHRONIK_TLS_KEY to PEM files, or \
                 ssl.keystore.location to a key store"
            ))
        };
        self.check_choices()?;
        let chain = self.source("ssl.keystore.certificate.chain", "ssl.keystore.location", "tls.cert")?;
        let key = self.source("ssl.keystore.key", "ssl.keystore.location", "tls.key")?;
        let key_store = KeyStore {
            chain: chain.ok_or_else(|| missing("certificate"))?,
            key: key.ok_or_else(|| missing("key"))?,
            password: self.password("ssl.keystore.password"),
            key_password: self.password("ssl.key.password"),
        };
        let trusted =
            self.source("ssl.truststore.certificates", "ssl.truststore.location", "tls.client.ca")?;
        let trust_store =
            trusted.map(|source| TrustStore { source, password: self.password("ssl.truststore.password") });
        let versions = self.list("ssl.enabled.protocols", chronik_tls::version)?;
        Ok(TlsSettings {
            client_auth: self.client_auth(trust_store.is_some())?,
            key_store,
            trust_store,
            verifies_host_names: self.verifies_host_names(),
            versions: if versions.is_empty() { rustls::ALL_VERSIONS.to_vec() } else { versions },
            cipher_suites: self.list("ssl.cipher.suites", chronik_tls::cipher_suite)?,
        })
    }
}
