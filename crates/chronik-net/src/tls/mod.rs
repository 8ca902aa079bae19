//! TLS: for clients with certificates, and between the nodes of a cluster with keys made from its secret.

mod certificate;
pub mod console_handshake;
mod files;
mod live;
mod nodes;
mod principal_rules;
pub mod replica_handshake;
mod stream;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, cipher_suite};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

pub(crate) use certificate::Certificate;
pub use files::{ClientAuth, Pem, TlsError, TlsSettings};
pub use live::LiveTls;
pub use nodes::is_of_another_secret;
pub use nodes::{NodeKeys, NodeProof, admin_password, metrics_token};
pub use principal_rules::PrincipalRules;
pub use stream::{Stream, TlsStream};

/// The ciphers that there are, the one that costs least first.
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

/// All cryptography of TLS: the one place that names a library for it.
///
/// Ring takes 17 s to compile and adds neither C++ nor `CMake`, where aws-lc takes several times that. It lacks key exchange that quantum
/// computers could not undo, for which rustls calls it deprecated.
#[expect(deprecated, reason = "builds stay small")]
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider { cipher_suites: CIPHER_SUITES.to_vec(), ..ring::default_provider() }
}

/// A cipher by the name that Java has for it.
pub fn cipher(name: &str) -> Option<SupportedCipherSuite> {
    let by_java = |suite: &SupportedCipherSuite| {
        suite.suite().as_str().is_some_and(|ours| ours.replace("TLS13_", "TLS_") == name)
    };
    CIPHER_SUITES.into_iter().find(by_java)
}

/// A version of the protocol by the name that Java has for it.
pub fn version(name: &str) -> Option<&'static SupportedProtocolVersion> {
    match name {
        "TLSv1.2" => Some(&rustls::version::TLS12),
        "TLSv1.3" => Some(&rustls::version::TLS13),
        _ => None,
    }
}

/// The settings of both ends need it behind an `Arc`.
fn shared_provider(cipher_suites: &[SupportedCipherSuite]) -> Arc<CryptoProvider> {
    let all = provider();
    if cipher_suites.is_empty() {
        return Arc::new(all);
    }
    Arc::new(CryptoProvider { cipher_suites: cipher_suites.to_vec(), ..all })
}
