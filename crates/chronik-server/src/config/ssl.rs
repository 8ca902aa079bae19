//! Derives a listener's TLS configuration from the `tls.*` and `ssl.*` settings.

use std::path::PathBuf;

use chronik_net::tls::{self, ClientAuth, Pem, PrincipalRules, TlsSettings};
use chronik_security::Secret;

use super::load::ConfigError;
use super::security::ListenerView;
use super::value::SecurityMode;

impl ListenerView<'_> {
    fn path(&self, name: &str) -> Option<Pem> {
        self.text(name).map(|(text, _)| Pem::File(PathBuf::from(text)))
    }

    fn inline(&self, name: &str) -> Option<Pem> {
        self.text(name).map(|(text, written)| Pem::Setting(written.to_string(), Secret::from(text)))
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

    fn client_auth(&self, has_ca: bool) -> Result<ClientAuth, ConfigError> {
        let Some((text, written)) = self.text("ssl.client.auth") else {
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
                 CHRONIK_TLS_CLIENT_CA or ssl.truststore.location to a PEM file with CA certificates"
            )));
        }
        Ok(auth)
    }

    pub(super) fn tls(&self, because: &str) -> Result<TlsSettings, ConfigError> {
        let missing = |what: &str| {
            Err(ConfigError::Unprotected(format!(
                "{because}, but there is no {what}; set CHRONIK_TLS_CERT and CHRONIK_TLS_KEY, or ssl.keystore.location, to PEM files"
            )))
        };
        let store = self.path("ssl.keystore.location");
        let chain = self.inline("ssl.keystore.certificate.chain").or_else(|| store.clone());
        let key = self.inline("ssl.keystore.key").or(store);
        let Some(chain) = chain.or_else(|| self.path("tls.cert")) else { return missing("certificate") };
        let Some(key) = key.or_else(|| self.path("tls.key")) else { return missing("key") };
        let client_ca = self.inline("ssl.truststore.certificates");
        let client_ca = client_ca.or_else(|| self.path("ssl.truststore.location"));
        let client_ca = client_ca.or_else(|| self.path("tls.client.ca"));
        let versions = self.list("ssl.enabled.protocols", tls::version)?;
        Ok(TlsSettings {
            client_auth: self.client_auth(client_ca.is_some())?,
            chain,
            key,
            client_ca,
            versions: if versions.is_empty() { rustls::ALL_VERSIONS.to_vec() } else { versions },
            cipher_suites: self.list("ssl.cipher.suites", tls::cipher)?,
        })
    }
}
