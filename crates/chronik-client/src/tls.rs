//! Builds the client's TLS configuration from the `ssl.*` properties of the Java client and of librdkafka.

use std::sync::Arc;

use chronik_security::Secret;
use chronik_tls::{KeyStore, Source, StoreError, TrustStore};
use rustls::{ClientConfig, SupportedCipherSuite, SupportedProtocolVersion};

use crate::security::SecurityError;

/// Returns the value of the first of these properties that is set.
pub(crate) type Get<'f, 'a> = &'f dyn Fn(&[&str]) -> Option<&'a str>;

/// Returns the content of a file, given the name and the value of its setting.
pub(crate) type OpenFile<'f> = &'f dyn Fn(&str, &str) -> Result<Source, StoreError>;

/// The client's TLS configuration.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    pub(crate) config: Arc<ClientConfig>,
}

impl Tls {
    /// Builds the configuration from client properties. `checks_names` enables host name verification.
    pub(crate) fn from_settings(
        get: Get<'_, '_>,
        open: OpenFile<'_>,
        checks_names: bool,
    ) -> Result<Self, SecurityError> {
        for (name, choices) in chronik_tls::CHOICES {
            if let Some(value) = get(&[name]).filter(|value| !choices.contains(value)) {
                return Err(SecurityError::Value { name, value: value.to_owned(), form: choices.0 });
            }
        }
        let trust_store = trust_store(get, open)?;
        let verifier = trust_store.source.read().and_then(|content| trust_store.parse(&content));
        let mut verifier = verifier.map_err(failed("the trust store"))?;
        verifier.verifies_host_names = checks_names;
        let builder = ClientConfig::builder_with_provider(chronik_tls::provider(&cipher_suites(get)?))
            .with_protocol_versions(&versions(get)?)
            .map_err(|_| {
                SecurityError::Missing("no suite in ssl.cipher.suites works with ssl.enabled.protocols")
            })?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match key_store(get, open)? {
            Some(store) => {
                let identities = store.chain.read().and_then(|chain| store.parse(&chain, &store.key.read()?));
                builder.with_client_cert_resolver(Arc::new(identities.map_err(failed("the key store"))?))
            }
            None => builder.with_no_client_auth(),
        };
        Ok(Self { config: Arc::new(config) })
    }
}

fn failed(name: &'static str) -> impl Fn(StoreError) -> SecurityError {
    move |error| SecurityError::File { name, path: error.origin, reason: error.problem.to_string() }
}

/// The first of the `inline` properties that is set, or else the first of the `files`.
fn source(
    get: Get<'_, '_>,
    open: OpenFile<'_>,
    inline: &[&str],
    files: &[&str],
) -> Result<Option<Source>, SecurityError> {
    let setting = |name: &&str| Some(Source::Setting((*name).to_owned(), get(&[name])?.into()));
    let file = || files.iter().find_map(|name| Some(open(name, get(&[name])?)));
    inline.iter().find_map(setting).map(Ok).or_else(file).transpose().map_err(failed("a file"))
}

fn trust_store(get: Get<'_, '_>, open: OpenFile<'_>) -> Result<TrustStore, SecurityError> {
    // With `probe`, librdkafka looks for the system's CAs.
    let is_probed = get(&["ssl.ca.location"]) == Some("probe");
    let files = &["ssl.truststore.location", "ssl.ca.location"][..if is_probed { 1 } else { 2 }];
    match source(get, open, &["ssl.truststore.certificates", "ssl.ca.pem"], files)? {
        Some(source) => {
            Ok(TrustStore { source, password: get(&["ssl.truststore.password"]).map(Secret::from) })
        }
        None => TrustStore::system()
            .ok_or(SecurityError::Missing("this system has no CA bundle; set ssl.truststore.location")),
    }
}

fn key_store(get: Get<'_, '_>, open: OpenFile<'_>) -> Result<Option<KeyStore>, SecurityError> {
    let inline = ["ssl.keystore.certificate.chain", "ssl.certificate.pem"];
    let chain = source(get, open, &inline, &["ssl.certificate.location", "ssl.keystore.location"])?;
    let key = source(
        get,
        open,
        &["ssl.keystore.key", "ssl.key.pem"],
        &["ssl.key.location", "ssl.keystore.location"],
    )?;
    match (chain, key) {
        (Some(chain), Some(key)) => Ok(Some(KeyStore {
            chain,
            key,
            password: get(&["ssl.keystore.password"]).map(Secret::from),
            key_password: get(&["ssl.key.password"]).map(Secret::from),
        })),
        (Some(_), None) => Err(SecurityError::Missing(
            "the client certificate has no key; set ssl.keystore.key or ssl.key.location",
        )),
        (None, Some(_)) => Err(SecurityError::Missing(
            "the client key has no certificate; set ssl.keystore.certificate.chain or ssl.certificate.location",
        )),
        (None, None) => Ok(None),
    }
}

fn versions(get: Get<'_, '_>) -> Result<Vec<&'static SupportedProtocolVersion>, SecurityError> {
    const NAME: &str = "ssl.enabled.protocols";
    let Some(text) = get(&[NAME]) else { return Ok(rustls::ALL_VERSIONS.to_vec()) };
    let versions: Vec<_> = text.split(',').filter_map(|name| chronik_tls::version(name.trim())).collect();
    if versions.is_empty() {
        return Err(SecurityError::Value { name: NAME, value: text.to_owned(), form: "TLSv1.2 or TLSv1.3" });
    }
    Ok(versions)
}

/// The enabled cipher suites; empty means all.
fn cipher_suites(get: Get<'_, '_>) -> Result<Vec<SupportedCipherSuite>, SecurityError> {
    const NAME: &str = "ssl.cipher.suites";
    let text = get(&[NAME]).unwrap_or_default();
    let mut suites: Vec<_> = text.split([',', ':', ' ']).filter_map(chronik_tls::cipher_suite).collect();
    let has_java_names = text.contains("TLS_") || text.contains("SSL_");
    if has_java_names && suites.is_empty() {
        let form = "a suite with AES-GCM or ChaCha20 and forward secrecy, such as TLS_AES_256_GCM_SHA384";
        return Err(SecurityError::Value { name: NAME, value: text.to_owned(), form });
    }
    // librdkafka's list does not apply to TLS 1.3. Every supported suite is in a class such as `HIGH`.
    if !has_java_names && !suites.is_empty() {
        let all = chronik_tls::provider(&[]);
        suites.extend(all.cipher_suites.iter().filter(|suite| suite.tls13().is_some()));
    }
    Ok(suites)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const CA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/ca.pem");

    /// Only settings choose the trusted CAs. The test runs itself in a child process to set the variables.
    #[test]
    fn openssl_variables_do_not_change_the_trusted_cas() {
        if std::env::var_os("SSL_CERT_FILE").is_none_or(|path| path != CA) {
            let child = Command::new(std::env::current_exe().unwrap())
                .arg("openssl_variables_do_not_change_the_trusted_cas")
                .env("SSL_CERT_FILE", CA)
                .env("SSL_CERT_DIR", CA.trim_end_matches("ca.pem"))
                .output()
                .unwrap();
            let output = String::from_utf8_lossy(&child.stdout);
            assert!(output.contains("1 passed"), "{output}");
            return;
        }
        let system = trust_store(&|_| None, &Source::file).map_or_default(|store| store.source.to_string());
        assert_ne!(system, CA, "the CA from SSL_CERT_FILE is trusted");
    }

    #[test]
    fn unsupported_versions_and_suites_are_rejected() {
        let read = |name: &'static str, value: &'static str| {
            let get = |names: &[&str]| {
                names.contains(&name).then_some(value).or(names.contains(&"ssl.ca.location").then_some(CA))
            };
            Tls::from_settings(&get, &Source::file, true)
                .map(|tls| tls.config.crypto_provider().cipher_suites.len())
                .ok()
        };
        assert_eq!(read("ssl.enabled.protocols", "TLSv1.1"), None);
        assert_eq!(read("ssl.enabled.protocols", "TLSv1.2, TLSv1.1"), Some(9));
        assert_eq!(read("ssl.cipher.suites", "TLS_RSA_WITH_AES_128_CBC_SHA"), None);
        assert_eq!(read("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384,TLS_RSA_WITH_AES_128_CBC_SHA"), Some(1));
        assert_eq!(
            read("ssl.cipher.suites", "ECDHE-RSA-AES128-GCM-SHA256:ECDHE-RSA-CHACHA20-POLY1305"),
            Some(5)
        );
        assert_eq!(read("ssl.cipher.suites", "HIGH:!aNULL"), Some(9));
        assert_eq!(read("ssl.keystore.type", "PKCS11"), None);
        assert_eq!(read("ssl.trustmanager.algorithm", "Spiffe"), None);
    }
}
