//! Builds the client's TLS configuration from PEM certificates, with the system's CAs as the default.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::security::SecurityError;

/// The usual locations of the system's CA bundle. `rustls-native-certs` is not used, because it lets `SSL_CERT_FILE`
/// and `SSL_CERT_DIR` replace the bundle, also for the keys with which a node verifies tokens.
const SYSTEM_ROOTS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The client's TLS configuration.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    pub(crate) config: Arc<ClientConfig>,
}

/// Returns the crypto provider.
fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// PEM content, with the setting and path that it came from.
struct Pem {
    name: &'static str,
    path: String,
    text: Vec<u8>,
}

impl Tls {
    /// Builds the configuration from client properties. `checks_names` enables host name verification.
    pub(crate) fn from_settings<'a>(
        get: &dyn Fn(&[&str]) -> Option<&'a str>,
        checks_names: bool,
    ) -> Result<Self, SecurityError> {
        for name in ["ssl.truststore.type", "ssl.keystore.type"] {
            if let Some(kind) = get(&[name]).filter(|kind| !kind.eq_ignore_ascii_case("PEM")) {
                return Err(SecurityError::Value {
                    name,
                    value: kind.to_owned(),
                    form: "PEM; convert other formats with `keytool` or `openssl`",
                });
            }
        }
        let provider = Arc::new(provider());
        let roots = Arc::new(roots(get)?);
        let missing = |_| {
            SecurityError::Missing("no trusted CA certificates; set ssl.truststore.location to a PEM file")
        };
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let verifier: Arc<dyn ServerCertVerifier> = verifier.build().map_err(missing)?;
        let verifier = if checks_names { verifier } else { Arc::new(SkipHostnameVerification { verifier }) };
        let wrong = |error: Error| SecurityError::File {
            name: "ssl.keystore.location",
            path: "the configured certificate and key".to_owned(),
            reason: error.to_string(),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(wrong)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = match client_identity(get)? {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(wrong)?,
            None => builder.with_no_client_auth(),
        };
        Ok(Self { config: Arc::new(config) })
    }
}

fn roots<'a>(get: &dyn Fn(&[&str]) -> Option<&'a str>) -> Result<RootCertStore, SecurityError> {
    let inline = get(&["ssl.truststore.certificates", "ssl.ca.pem"]);
    let pem = match (inline, get(&["ssl.truststore.location", "ssl.ca.location"])) {
        (Some(text), _) => inline_pem("ssl.truststore.certificates", text),
        (None, Some(path)) => read("ssl.truststore.location", path)?,
        (None, None) => SYSTEM_ROOTS.iter().find_map(|path| read("the system's CAs", path).ok()).ok_or(
            SecurityError::Missing("this system has no CA bundle; set ssl.truststore.location to a PEM file"),
        )?,
    };
    let mut roots = RootCertStore::empty();
    // System bundles contain obsolete certificates that rustls rejects; skip those.
    let (added_count, _) = roots.add_parsable_certificates(certificates(&pem)?);
    if added_count == 0 { Err(pem.missing_error("certificate")) } else { Ok(roots) }
}

/// The client's certificate chain and private key.
type ClientIdentity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn client_identity<'a>(
    get: &dyn Fn(&[&str]) -> Option<&'a str>,
) -> Result<Option<ClientIdentity>, SecurityError> {
    let chain = match (
        get(&["ssl.keystore.certificate.chain"]),
        get(&["ssl.certificate.location", "ssl.keystore.location"]),
    ) {
        (Some(text), _) => inline_pem("ssl.keystore.certificate.chain", text),
        (None, Some(path)) => read("ssl.keystore.location", path)?,
        (None, None) => return Ok(None),
    };
    let key = match (get(&["ssl.keystore.key"]), get(&["ssl.key.location", "ssl.keystore.location"])) {
        (Some(text), _) => inline_pem("ssl.keystore.key", text),
        (None, Some(path)) => read("ssl.keystore.location", path)?,
        (None, None) => {
            return Err(SecurityError::Missing("ssl.keystore.certificate.chain requires ssl.keystore.key"));
        }
    };
    let found =
        PrivateKeyDer::from_pem_slice(&key.text).map_err(|_| key.missing_error("unencrypted private key"))?;
    let chain_found = certificates(&chain)?;
    if chain_found.is_empty() {
        Err(chain.missing_error("certificate"))
    } else {
        Ok(Some((chain_found, found)))
    }
}

fn certificates(pem: &Pem) -> Result<Vec<CertificateDer<'static>>, SecurityError> {
    CertificateDer::pem_slice_iter(&pem.text)
        .collect::<Result<_, _>>()
        .map_err(|_| pem.missing_error("valid certificate"))
}

fn inline_pem(name: &'static str, text: &str) -> Pem {
    Pem { name, path: "the inline value".to_owned(), text: text.as_bytes().to_vec() }
}

#[expect(clippy::disallowed_methods, reason = "certificates are read from files")]
fn read(name: &'static str, path: &str) -> Result<Pem, SecurityError> {
    match std::fs::read(path) {
        Ok(text) => Ok(Pem { name, path: path.to_owned(), text }),
        Err(error) => Err(SecurityError::File { name, path: path.to_owned(), reason: error.to_string() }),
    }
}

impl Pem {
    fn missing_error(&self, item: &str) -> SecurityError {
        SecurityError::File {
            name: self.name,
            path: self.path.clone(),
            reason: format!("no {item} found in PEM format"),
        }
    }
}

/// Verifies a server's certificate chain but not its host name.
#[derive(Debug)]
struct SkipHostnameVerification {
    verifier: Arc<dyn ServerCertVerifier>,
}

impl ServerCertVerifier for SkipHostnameVerification {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            // The chain is verified before the name, so a name error implies a valid chain.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            outcome => outcome,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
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
        let configured = roots(&|names| names.contains(&"ssl.ca.location").then_some(CA)).unwrap();
        let system = roots(&|_| None).map(|store| store.roots).unwrap_or_default();
        assert!(!system.contains(&configured.roots[0]), "the CA from SSL_CERT_FILE is trusted");
    }
}
