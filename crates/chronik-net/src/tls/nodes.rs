//! Mutual authentication of nodes: TLS 1.3 with raw public keys (RFC 7250) derived from the cluster secret.
//!
//! There are no certificates, host names or expiry dates that could stop replication: any process with the secret is a
//! node. The secret is never sent. During secret rotation several are configured: the first is used, and all are
//! accepted.

use std::io;
use std::sync::Arc;

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use chronik_security::{Secret, base36_string};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
};
use tokio::net::TcpStream;

use super::{LiveTls, NodeLogin, Stream, TlsStream};

/// HKDF labels, one per purpose, so that one derived value reveals nothing about another.
const NODE_KEY: &[u8] = b"node key";
const ADMIN_PASSWORD: &[u8] = b"password of admin";
const METRICS_TOKEN: &[u8] = b"token for metrics";
/// The secret of nodes that authenticate with a login. TLS then only encrypts.
const PUBLIC_SECRET: &str = "public";
/// The HKDF salt.
const SALT: &[u8] = b"chronik";

/// The PKCS #8 prefix of a 32-byte Ed25519 key.
const PKCS8: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
/// rustls requires a server name, which is never checked.
const NAME: &str = "chronik";

/// Derives the key for one purpose.
fn derive(secret: &Secret, purpose: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    let mixed = Salt::new(HKDF_SHA256, SALT).extract(secret.expose().as_bytes());
    mixed
        .expand(&[purpose], HKDF_SHA256)
        .and_then(|made| made.fill(&mut key))
        .expect("32 bytes are one block");
    key
}

/// Derives an alphanumeric secret of more than 128 bits.
fn text(secret: &Secret, purpose: &[u8]) -> Secret {
    Secret::from(base36_string(&derive(secret, purpose)).as_str())
}

/// The default password of the user `admin`.
pub fn admin_password(secret: &Secret) -> Secret {
    text(secret, ADMIN_PASSWORD)
}

/// The default token for reading metrics.
pub fn metrics_token(secret: &Secret) -> Secret {
    text(secret, METRICS_TOKEN)
}

/// The client and server TLS configurations for connections between nodes.
#[derive(Clone, Debug)]
pub struct NodeKeys {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    /// If set, it authenticates the nodes, and the keys above are public.
    login: Option<Arc<NodeLogin>>,
}

impl NodeKeys {
    /// Derives this node's key from the first secret. Peers with any of the secrets are accepted.
    pub fn new(secrets: &[Secret]) -> Result<Self, Error> {
        let provider = chronik_tls::provider(&[]);
        let keys = secrets.iter().map(|secret| {
            let pkcs8 = [PKCS8.as_slice(), &derive(secret, NODE_KEY)].concat();
            let key = provider
                .key_provider
                .load_private_key(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pkcs8)))?;
            let public = key.public_key().ok_or(Error::General(
                "cannot derive the public node key from the cluster secret".to_owned(),
            ))?;
            // With raw public keys, `CertificateDer` holds the key.
            let public = CertificateDer::from(public.to_vec());
            Ok(Arc::new(CertifiedKey::new(vec![public], key)))
        });
        let keys: Vec<Arc<CertifiedKey>> = keys.collect::<Result<_, Error>>()?;
        let own = keys.first().ok_or(Error::NoCertificatesPresented)?;
        let known = Arc::new(KnownKeys {
            keys: keys.iter().flat_map(|key| key.cert.clone()).collect(),
            algorithms: provider.signature_verification_algorithms,
        });
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&known) as Arc<dyn ServerCertVerifier>)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(own))));
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(known)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(own))));
        // Send no session tickets: on a Raft message connection, the sender treats any incoming data as a close.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self { client: Arc::new(client), server: Arc::new(server), login: None })
    }

    /// Authenticates nodes with a listener's credentials instead of a secret.
    pub fn with_login(login: NodeLogin) -> Result<Self, Error> {
        Ok(Self { login: Some(Arc::new(login)), ..Self::new(&[Secret::from(PUBLIC_SECRET)])? })
    }

    /// The listener whose credentials authenticate the nodes, if no secret does.
    pub fn listener(&self) -> Option<&str> {
        self.login.as_ref().map(|login| login.listener.as_str())
    }

    fn certificates(&self) -> Option<&LiveTls> {
        self.login.as_ref()?.tls.as_deref()
    }

    /// The client configuration, for the console.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client)
    }

    /// Runs the mutual handshake as the connecting node. A listener's certificate must be valid for `host`.
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let (config, name) = match self.certificates() {
            Some(tls) => (tls.client_config().map_err(io::Error::other)?, host),
            None => (Arc::clone(&self.client), NAME),
        };
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let mut stream = Stream::Tls(Box::new(TlsStream::connect(socket, config, name).await?));
        if let Some(login) = &self.login {
            login.prove(&mut stream).await?;
        }
        Ok(stream)
    }

    /// Runs the mutual handshake as the accepting node.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        let config = self.certificates().map_or_else(|| Arc::clone(&self.server), LiveTls::config);
        let mut stream = Stream::Tls(Box::new(TlsStream::accept(socket, config).await?));
        if let Some(login) = &self.login {
            login.verify(&mut stream).await?;
        }
        Ok(stream)
    }
}

/// How nodes authenticate each other.
#[derive(Clone, Debug, Default)]
pub enum NodeAuthentication {
    /// No authentication: any process that reaches the ports can act as a node.
    #[default]
    None,
    /// Authentication is used with peers that support it, and others are accepted too, while the secret is rolled out.
    Optional(NodeKeys),
    /// Authentication is required of all peers.
    Required(NodeKeys),
}

impl NodeAuthentication {
    /// The keys, if a secret is configured.
    pub fn keys(&self) -> Option<&NodeKeys> {
        match self {
            Self::None => None,
            Self::Optional(keys) | Self::Required(keys) => Some(keys),
        }
    }

    /// Whether every peer must authenticate.
    pub fn is_required(&self) -> bool {
        matches!(self, Self::Required(_))
    }
}

/// Whether a connection failed because the two sides have different secrets.
pub fn is_secret_mismatch(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    matches!(error, Some(Error::InvalidCertificate(_) | Error::AlertReceived(_)))
}

/// A verifier that accepts any of the known keys.
#[derive(Debug)]
struct KnownKeys {
    keys: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl KnownKeys {
    fn check_key(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        let is_known = self.keys.iter().any(|key| key == presented);
        if is_known { Ok(()) } else { Err(CertificateError::ApplicationVerificationFailure.into()) }
    }

    fn check_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(key.as_ref());
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// Nodes speak TLS 1.3 only.
fn tls12_unsupported() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::General("nodes do not speak TLS 1.2".to_owned()))
}

impl ServerCertVerifier for KnownKeys {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(key).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls12_unsupported()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for KnownKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(key).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        tls12_unsupported()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn keys(secrets: &[&str]) -> NodeKeys {
        NodeKeys::new(&secrets.iter().map(|secret| Secret::from(*secret)).collect::<Vec<_>>()).expect("keys")
    }

    /// Connects two nodes with these secrets. The error tells whether the secrets mismatched.
    fn connect_nodes(dialler: &[&str], other: &[&str]) -> Result<(), bool> {
        let (dialler, other) = (keys(dialler), keys(other));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime
            .block_on(async {
                let listener = TcpListener::bind("127.0.0.1:0").await?;
                let socket = TcpStream::connect(listener.local_addr()?).await?;
                let accepting = tokio::spawn(async move {
                    let mut stream = other.accept(listener.accept().await?.0).await?;
                    stream.write_u32(7).await?;
                    stream.flush().await
                });
                let mut stream = dialler.connect(socket, "localhost").await?;
                assert_eq!(stream.read_u32().await?, 7);
                accepting.await.expect("no panic")
            })
            .map_err(|error: io::Error| is_secret_mismatch(&error))
    }

    #[test]
    fn nodes_connect_only_if_each_accepts_the_others_secret() {
        assert_eq!(connect_nodes(&["a"], &["a"]), Ok(()));
        assert_eq!(connect_nodes(&["a"], &["b"]), Err(true));
        // Secret rotation: all nodes accept both secrets before any uses the new one.
        assert_eq!(connect_nodes(&["old", "new"], &["old"]), Ok(()));
        assert_eq!(connect_nodes(&["new", "old"], &["old", "new"]), Ok(()));
        assert_eq!(connect_nodes(&["new"], &["new", "old"]), Ok(()));
        assert_eq!(
            connect_nodes(&["new", "old"], &["old"]),
            Err(true),
            "one of them does not know the new one"
        );
        assert_eq!(connect_nodes(&["old"], &["new", "old"]), Err(true));
    }

    #[test]
    fn derived_values_are_distinct_and_stable() {
        let secret = Secret::from("a secret of the cluster, long enough");
        let (password, token) = (admin_password(&secret), metrics_token(&secret));
        assert_eq!((password.expose().len(), token.expose().len()), (26, 26));
        assert_ne!(password.expose(), token.expose());
        // Every version must derive the same values, or a rolling upgrade would split the cluster and lock out clients.
        assert_eq!(password.expose(), "5fi33aa1cqdr39kcn46foc8y0y");
        assert!(!format!("{:?}", keys(&["a"])).contains("304"));
    }
}
