//! Builds a listener's TLS configuration from its key store and trust store.

use std::sync::{Arc, OnceLock};

pub use chronik_config::ClientAuth;
use chronik_tls::{Content, Identities, KeyStore, StoreError, TrustStore};
use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};
use thiserror::Error;

/// The TLS settings of a listener.
#[derive(Clone, Debug)]
pub struct TlsSettings {
    /// The listener's certificate and key.
    pub key_store: KeyStore,
    /// The certificates against which peers are verified.
    pub trust_store: Option<TrustStore>,
    /// Whether clients must present certificates.
    pub client_auth: ClientAuth,
    /// Whether this node verifies the host name when it connects to the same listener of another node.
    pub verifies_host_names: bool,
    /// The enabled protocol versions.
    pub versions: Vec<&'static SupportedProtocolVersion>,
    /// The enabled cipher suites; empty means all.
    pub cipher_suites: Vec<SupportedCipherSuite>,
}

/// The reason a TLS configuration cannot be loaded.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The key store or the trust store is unusable.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The versions and the cipher suites exclude each other.
    #[error(
        "no suite in ssl.cipher.suites works with a version in ssl.enabled.protocols; add one, or unset either"
    )]
    NoCipherSuite,
    /// A peer's certificate must be verified, but nothing is trusted.
    #[error("cannot verify the certificates of peers without a trust store; set ssl.truststore.location")]
    NoTrustStore,
}

/// The content of a listener's stores.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Contents {
    chain: Content,
    key: Content,
    trusted: Option<Content>,
}

/// A listener's TLS configuration, valid until its files change.
#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) server: Arc<ServerConfig>,
    /// Built on first use, because most listeners never need it.
    client: OnceLock<Arc<ClientConfig>>,
    pub(super) identities: Arc<Identities>,
    pub(super) contents: Contents,
}

impl TlsSettings {
    pub(super) fn read(&self) -> Result<Contents, TlsError> {
        Ok(Contents {
            chain: self.key_store.chain.read()?,
            key: self.key_store.key.read()?,
            trusted: self.trust_store.as_ref().map(|store| store.source.read()).transpose()?,
        })
    }

    pub(super) fn load(&self, contents: Contents) -> Result<Loaded, TlsError> {
        let identities = Arc::new(self.key_store.parse(&contents.chain, &contents.key)?);
        let builder = ServerConfig::builder_with_provider(chronik_tls::provider(&self.cipher_suites))
            .with_protocol_versions(&self.versions)
            .map_err(|_| TlsError::NoCipherSuite)?;
        let builder = if self.client_auth == ClientAuth::None {
            builder.with_no_client_auth()
        } else {
            let (store, content) =
                self.trust_store.as_ref().zip(contents.trusted.as_ref()).ok_or(TlsError::NoTrustStore)?;
            let mut verifier = store.parse(content)?;
            verifier.requires_certificate = self.client_auth == ClientAuth::Required;
            builder.with_client_cert_verifier(Arc::new(verifier))
        };
        let mut config = builder.with_cert_resolver(Arc::<Identities>::clone(&identities));
        config.ignore_client_order = true;
        // Session resumption is off, so every connection authenticates again: a session from one listener is not valid
        // on another, and a revoked certificate loses access when its connections close.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Loaded { server: Arc::new(config), client: OnceLock::new(), identities, contents })
    }

    /// The configuration for connecting to the same listener of another node.
    pub(super) fn client_config(&self, loaded: &Loaded) -> Result<Arc<ClientConfig>, TlsError> {
        if let Some(config) = loaded.client.get() {
            return Ok(Arc::clone(config));
        }
        let mut verifier =
            if let Some((store, content)) = self.trust_store.as_ref().zip(loaded.contents.trusted.as_ref()) {
                store.parse(content)?
            } else {
                let system = TrustStore::system().ok_or(TlsError::NoTrustStore)?;
                system.parse(&system.source.read()?)?
            };
        verifier.verifies_host_names = self.verifies_host_names;
        let mut config = ClientConfig::builder_with_provider(chronik_tls::provider(&self.cipher_suites))
            .with_protocol_versions(&self.versions)
            .map_err(|_| TlsError::NoCipherSuite)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::<Identities>::clone(&loaded.identities));
        config.resumption = Resumption::disabled();
        Ok(Arc::clone(loaded.client.get_or_init(|| Arc::new(config))))
    }
}
