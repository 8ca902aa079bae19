//! TLS for clients, with certificates, and between nodes, with keys derived from the cluster secret.

mod certificate;
pub mod console_handshake;
mod files;
mod live;
mod node_login;
mod nodes;
mod principal_rules;
pub mod replica_handshake;
mod stream;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, cipher_suite};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

pub(crate) use certificate::Certificate;
pub use files::{ClientAuth, Pem, TlsError, TlsSettings};
pub use live::LiveTls;
pub use node_login::{NodeAuthorizer, NodeLogin, NodeUser};
pub use nodes::is_secret_mismatch;
pub use nodes::{NodeAuthentication, NodeKeys, admin_password, metrics_token};
pub use principal_rules::PrincipalRules;
pub use stream::{Stream, TlsStream};

/// The supported cipher suites, cheapest first.
const CIPHER_SUITES: [SupportedCipherSuite; 9] = [
    cipher_suite::TLS13_AES_128_GCM_SHA256,
    cipher_suite::TLS13_AES_256_GCM_SHA384,
    cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
    cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    cipher_suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
    cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    cipher_suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
];

/// Returns the crypto provider. This is the only place in the crate that chooses one.
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider { cipher_suites: CIPHER_SUITES.to_vec(), ..aws_lc_rs::default_provider() }
}

/// Looks up a cipher suite by its Java name.
pub fn cipher(name: &str) -> Option<SupportedCipherSuite> {
    let by_java = |suite: &SupportedCipherSuite| {
        suite.suite().as_str().is_some_and(|ours| ours.replace("TLS13_", "TLS_") == name)
    };
    CIPHER_SUITES.into_iter().find(by_java)
}

/// Looks up a protocol version by its Java name.
pub fn version(name: &str) -> Option<&'static SupportedProtocolVersion> {
    match name {
        "TLSv1.2" => Some(&rustls::version::TLS12),
        "TLSv1.3" => Some(&rustls::version::TLS13),
        _ => None,
    }
}

/// Returns the provider restricted to `cipher_suites`, or unrestricted if that is empty.
fn shared_provider(cipher_suites: &[SupportedCipherSuite]) -> Arc<CryptoProvider> {
    let all = provider();
    if cipher_suites.is_empty() {
        return Arc::new(all);
    }
    Arc::new(CryptoProvider { cipher_suites: cipher_suites.to_vec(), ..all })
}
