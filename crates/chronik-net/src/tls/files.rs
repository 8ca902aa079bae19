//! Certificates and keys in PEM files, and what a listener makes of them.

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

/// Where PEM text is.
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

/// Whether clients show certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// They are not asked.
    #[default]
    None,
    /// They may.
    Requested,
    /// They have to.
    Required,
}

/// How a listener speaks TLS.
#[derive(Clone, Debug)]
pub struct TlsSettings {
    /// The certificate that clients are shown, and those that vouch for it.
    pub chain: Pem,
    /// The certificate's key.
    pub key: Pem,
    /// Whose certificates are taken from clients.
    pub client_ca: Option<Pem>,
    /// Whether clients show certificates.
    pub client_auth: ClientAuth,
    /// The versions of the protocol.
    pub versions: Vec<&'static SupportedProtocolVersion>,
    /// The ciphers; all where there are none.
    pub cipher_suites: Vec<SupportedCipherSuite>,
}

/// Why there can be no TLS. Each says what to do.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file that cannot be read.
    #[error("cannot read {path}: {source}")]
    File {
        /// The file.
        path: PathBuf,
        /// What the operating system says.
        #[source]
        source: io::Error,
    },
    /// A store of Java's.
    #[error("{place} is a {kind} store, and Chronik reads PEM files; convert it with: {command}")]
    Store {
        /// The file.
        place: String,
        /// Its format.
        kind: &'static str,
        /// What converts it.
        command: String,
    },
    /// A key with a password.
    #[error(
        "the key in {place} is encrypted; write it without a password with: openssl pkey -in {place} -out key.pem, and let \
         nobody but Chronik's user read that file"
    )]
    Encrypted {
        /// Where it is.
        place: String,
    },
    /// Something that should be there is not.
    #[error("{place} has no {what} in PEM form{}", detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default())]
    Missing {
        /// The file.
        place: String,
        /// What should be in it.
        what: &'static str,
        /// What is wrong instead.
        detail: Option<String>,
    },
    /// The parts do not fit.
    #[error("the certificate in {chain} and the key in {key} cannot be used: {source}")]
    Unfit {
        /// Where the certificate is.
        chain: String,
        /// Where the key is.
        key: String,
        /// What TLS says.
        #[source]
        source: rustls::Error,
    },
    /// Certificates of clients cannot be checked.
    #[error("clients' certificates cannot be checked with what is in {place}: {detail}")]
    ClientCa {
        /// Where the authorities are.
        place: String,
        /// What TLS says.
        detail: String,
    },
}

/// What a listener serves by until its files change.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) config: Arc<ServerConfig>,
    /// When the first certificate of the chain ends, in seconds since 1970.
    pub(crate) expires_at_s: i64,
    /// The texts that it was made of.
    texts: Vec<Vec<u8>>,
}

impl TlsSettings {
    /// Reads the files; `None` where they are what `last` was made of.
    pub(crate) fn load(&self, last: Option<&Loaded>) -> Result<Option<Loaded>, TlsError> {
        let places = [Some(&self.chain), Some(&self.key), self.client_ca.as_ref()];
        let texts: Vec<Vec<u8>> = places.into_iter().flatten().map(read).collect::<Result<_, _>>()?;
        if last.is_some_and(|last| last.texts == texts) {
            return Ok(None);
        }
        let [chain_text, key_text, ca_text @ ..] = texts.as_slice() else { return Ok(None) };
        let chain = certificates(&self.chain, chain_text)?;
        let expires_at_s =
            chain.iter().filter_map(|one| Certificate::read(one)).map(|one| one.not_after_s).min();
        let unfit =
            |source| TlsError::Unfit { chain: self.chain.to_string(), key: self.key.to_string(), source };
        let provider = shared_provider(&self.cipher_suites);
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&self.versions)
            .map_err(unfit)?;
        let builder = match (self.client_auth, &self.client_ca, ca_text.first()) {
            (ClientAuth::None, ..) | (_, None, _) | (_, _, None) => builder.with_no_client_auth(),
            (client_auth, Some(place), Some(text)) => {
                let refuse = |detail: &dyn fmt::Display| TlsError::ClientCa {
                    place: place.to_string(),
                    detail: detail.to_string(),
                };
                let mut roots = RootCertStore::empty();
                for certificate in certificates(place, text)? {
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
        let mut config = builder.with_single_cert(chain, private_key(&self.key, key_text)?).map_err(unfit)?;
        config.ignore_client_order = true;
        // Whoever connects proves anew who it is: a session of one listener opens no other, and a certificate that is taken back
        // ends with its connections.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Some(Loaded { config: Arc::new(config), expires_at_s: expires_at_s.unwrap_or(i64::MAX), texts }))
    }
}

#[expect(clippy::disallowed_methods, reason = "certificates are not stored in the data directory")]
fn read(place: &Pem) -> Result<Vec<u8>, TlsError> {
    match place {
        Pem::File(path) => std::fs::read(path)
            .map_err(|source| TlsError::File { path: path.clone(), source })
            .and_then(|text| refuse_stores(path, text)),
        Pem::Setting(_, text) => Ok(text.expose().as_bytes().to_vec()),
    }
}

/// Java's stores are known by their first bytes.
fn refuse_stores(path: &Path, text: Vec<u8>) -> Result<Vec<u8>, TlsError> {
    let place = path.display().to_string();
    match text.as_slice() {
        [0xfe, 0xed, 0xfe, 0xed, ..] => Err(TlsError::Store {
            kind: "JKS",
            command: format!(
                "keytool -importkeystore -srckeystore {place} -destkeystore store.p12 -deststoretype PKCS12 && openssl pkcs12 \
                 -in store.p12 -nodes -out store.pem"
            ),
            place,
        }),
        [0x30, 0x80..=0x84, ..] => Err(TlsError::Store {
            kind: "PKCS12",
            command: format!("openssl pkcs12 -in {place} -nodes -out store.pem"),
            place,
        }),
        _ => Ok(text),
    }
}

fn certificates(place: &Pem, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let missing = |detail| TlsError::Missing { place: place.to_string(), what: "certificate", detail };
    let read: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(text).collect();
    let read = read.map_err(|error| missing(Some(error.to_string())))?;
    if read.is_empty() { Err(missing(None)) } else { Ok(read) }
}

fn private_key(place: &Pem, text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(text).map_err(|error| {
        let has = |words: &[u8]| text.windows(words.len()).any(|window| window == words);
        if has(b"BEGIN ENCRYPTED PRIVATE KEY") || has(b"Proc-Type: 4,ENCRYPTED") {
            return TlsError::Encrypted { place: place.to_string() };
        }
        let detail = (!matches!(error, pem::Error::NoItemsFound)).then(|| error.to_string());
        TlsError::Missing { place: place.to_string(), what: "private key", detail }
    })
}
