//! Loads PEM certificates and keys into a listener's TLS configuration.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_security::Secret;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use thiserror::Error;

use super::{Certificate, shared_provider};

/// The source of PEM text.
#[derive(Clone, Debug)]
pub enum Pem {
    /// In a file, which is read again when it changes.
    File(PathBuf),
    /// In the configuration itself, under this name.
    Setting(String, Secret),
}

impl fmt::Display for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Setting(name, _) => f.write_str(name),
        }
    }
}

/// Whether clients must present certificates (`ssl.client.auth`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// No certificate is requested.
    #[default]
    None,
    /// A certificate is optional.
    Requested,
    /// A certificate is required.
    Required,
}

/// The TLS settings of a listener.
#[derive(Clone, Debug)]
pub struct TlsSettings {
    /// The server certificate and its intermediates.
    pub chain: Pem,
    /// The certificate's key.
    pub key: Pem,
    /// The CAs that are trusted for client certificates.
    pub client_ca: Option<Pem>,
    /// Whether clients must present certificates.
    pub client_auth: ClientAuth,
    /// The enabled protocol versions.
    pub versions: Vec<&'static SupportedProtocolVersion>,
    /// The enabled cipher suites; empty means all.
    pub cipher_suites: Vec<SupportedCipherSuite>,
}

/// The reason a TLS configuration cannot be loaded.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file that cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The file is a Java keystore.
    #[error("{origin} is a {kind} store, and Chronik reads PEM files; convert it with: {command}")]
    Store {
        /// The file.
        origin: String,
        /// Its format.
        kind: &'static str,
        /// The command that converts it.
        command: String,
    },
    /// The key is encrypted.
    #[error(
        "the key in {origin} is encrypted; write it without a password with: openssl pkey -in {origin} -out \
         key.pem, and make that file readable only by Chronik's user"
    )]
    Encrypted {
        /// The file or setting.
        origin: String,
    },
    /// A certificate or key is missing.
    #[error("{origin} has no {what} in PEM form{}", detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default())]
    Missing {
        /// The file.
        origin: String,
        /// The expected content.
        what: &'static str,
        /// The parse error, if any.
        detail: Option<String>,
    },
    /// The certificate and key do not match, or are unsupported.
    #[error("the certificate in {chain} and the key in {key} cannot be used: {source}")]
    UnusableKeyPair {
        /// The source of the certificate.
        chain: String,
        /// The source of the key.
        key: String,
        /// The error from rustls.
        #[source]
        source: rustls::Error,
    },
    /// The client CAs are unusable.
    #[error("cannot verify client certificates with the CAs in {origin}: {detail}")]
    ClientCa {
        /// The source of the CA certificates.
        origin: String,
        /// The error from rustls.
        detail: String,
    },
}

/// A listener's TLS configuration, valid until its files change.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) config: Arc<ServerConfig>,
    /// The earliest expiry time in the chain, as Unix time.
    pub(crate) expires_at_s: i64,
    /// The PEM texts that it was built from.
    texts: Vec<Vec<u8>>,
}

impl TlsSettings {
    /// Reads the files. Returns `None` if they are unchanged since `last`.
    pub(crate) fn load(&self, last: Option<&Loaded>) -> Result<Option<Loaded>, TlsError> {
        let origins = [Some(&self.chain), Some(&self.key), self.client_ca.as_ref()];
        let texts: Vec<Vec<u8>> = origins.into_iter().flatten().map(read).collect::<Result<_, _>>()?;
        if last.is_some_and(|last| last.texts == texts) {
            return Ok(None);
        }
        let [chain_text, key_text, ca_text @ ..] = texts.as_slice() else { return Ok(None) };
        let chain = certificates(&self.chain, chain_text)?;
        let expires_at_s =
            chain.iter().filter_map(|one| Certificate::read(one)).map(|one| one.not_after_s).min();
        let unusable = |source| TlsError::UnusableKeyPair {
            chain: self.chain.to_string(),
            key: self.key.to_string(),
            source,
        };
        let provider = shared_provider(&self.cipher_suites);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.versions)
            .map_err(unusable)?;
        let builder = match (self.client_auth, &self.client_ca, ca_text.first()) {
            (ClientAuth::None, ..) | (_, None, _) | (_, _, None) => builder.with_no_client_auth(),
            (client_auth, Some(origin), Some(text)) => {
                let refuse = |detail: &dyn fmt::Display| TlsError::ClientCa {
                    origin: origin.to_string(),
                    detail: detail.to_string(),
                };
                let mut roots = RootCertStore::empty();
                for certificate in certificates(origin, text)? {
                    roots.add(certificate).map_err(|error| refuse(&error))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                let verifier = if client_auth == ClientAuth::Required {
                    verifier
                } else {
                    verifier.allow_unauthenticated()
                };
                builder.with_client_cert_verifier(verifier.build().map_err(|error| refuse(&error))?)
            }
        };
        let mut config =
            builder.with_single_cert(chain, private_key(&self.key, key_text)?).map_err(unusable)?;
        config.ignore_client_order = true;
        // Session resumption is off, so every connection authenticates again: a session from one listener is not valid
        // on another, and a revoked certificate loses access when its connections close.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Some(Loaded { config: Arc::new(config), expires_at_s: expires_at_s.unwrap_or(i64::MAX), texts }))
    }
}

#[expect(clippy::disallowed_methods, reason = "certificates are not stored in the data directory")]
fn read(origin: &Pem) -> Result<Vec<u8>, TlsError> {
    match origin {
        Pem::File(path) => std::fs::read(path)
            .map_err(|source| TlsError::File { path: path.clone(), source })
            .and_then(|text| refuse_stores(path, text)),
        Pem::Setting(_, text) => Ok(text.expose().as_bytes().to_vec()),
    }
}

/// Rejects Java keystores, which are recognized by their first bytes.
fn refuse_stores(path: &Path, text: Vec<u8>) -> Result<Vec<u8>, TlsError> {
    let origin = path.display().to_string();
    match text.as_slice() {
        [0xfe, 0xed, 0xfe, 0xed, ..] => Err(TlsError::Store {
            kind: "JKS",
            command: format!(
                "keytool -importkeystore -srckeystore {origin} -destkeystore store.p12 -deststoretype PKCS12 && openssl pkcs12 \
                 -in store.p12 -nodes -out store.pem"
            ),
            origin,
        }),
        [0x30, 0x80..=0x84, ..] => Err(TlsError::Store {
            kind: "PKCS12",
            command: format!("openssl pkcs12 -in {origin} -nodes -out store.pem"),
            origin,
        }),
        _ => Ok(text),
    }
}

fn certificates(origin: &Pem, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let missing = |detail| TlsError::Missing { origin: origin.to_string(), what: "certificate", detail };
    let read: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(text).collect();
    let read = read.map_err(|error| missing(Some(error.to_string())))?;
    if read.is_empty() { Err(missing(None)) } else { Ok(read) }
}

fn private_key(origin: &Pem, text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(text).map_err(|error| {
        let has = |marker: &[u8]| text.windows(marker.len()).any(|window| window == marker);
        if has(b"BEGIN ENCRYPTED PRIVATE KEY") || has(b"Proc-Type: 4,ENCRYPTED") {
            return TlsError::Encrypted { origin: origin.to_string() };
        }
        let detail = (!matches!(error, pem::Error::NoItemsFound)).then(|| error.to_string());
        TlsError::Missing { origin: origin.to_string(), what: "private key", detail }
    })
}
