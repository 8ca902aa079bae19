//! The crypto provider, its cipher suites and the protocol versions.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, cipher_suite};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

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

/// Returns the crypto provider, restricted to `cipher_suites` unless that is empty.
pub fn provider(cipher_suites: &[SupportedCipherSuite]) -> Arc<CryptoProvider> {
    let cipher_suites = if cipher_suites.is_empty() { &CIPHER_SUITES } else { cipher_suites };
    Arc::new(CryptoProvider { cipher_suites: cipher_suites.to_vec(), ..aws_lc_rs::default_provider() })
}

/// Looks up a cipher suite by its Java name or its OpenSSL name.
pub fn cipher_suite(name: &str) -> Option<SupportedCipherSuite> {
    CIPHER_SUITES.into_iter().find(|suite| {
        let java = suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
        let openssl = java.replace("WITH_", "").replace("AES_", "AES").replace("1305_SHA256", "1305");
        name == java || Some(name) == openssl.replace('_', "-").strip_prefix("TLS-")
    })
}

/// Looks up a protocol version by its Java name.
pub fn version(name: &str) -> Option<&'static SupportedProtocolVersion> {
    match name {
        "TLSv1.2" => Some(&rustls::version::TLS12),
        "TLSv1.3" => Some(&rustls::version::TLS13),
        _ => None,
    }
}
