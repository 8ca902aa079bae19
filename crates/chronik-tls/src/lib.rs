//! Key material and certificate verification for listeners and clients, compatible with Kafka's `ssl.*` settings.
//!
//! [`KeyStore`] and [`TrustStore`] read PEM, JKS, JCEKS and PKCS12. [`Identities`] presents a key store's certificates
//! in a handshake, and [`Verifier`] verifies the peer's certificate against a trust store (ADR 37).

mod algorithms;
mod asn1;
mod certificate;
mod choices;
mod error;
mod hostname;
mod identity;
mod name;
mod provider;
mod rejection;
mod source;
mod store;
mod verifier;

pub use certificate::subject;
pub use choices::{CHOICES, Choices};
pub use error::{Problem, StoreError};
pub use identity::{Identities, KeyStore};
pub use provider::{cipher_suite, provider, version};
pub use rejection::{explain, rejects_certificate};
pub use source::{Content, Source};
pub use verifier::{TrustStore, Verifier};
