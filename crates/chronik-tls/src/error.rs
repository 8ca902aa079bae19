//! Why key material cannot be used. No error holds bytes of the input, which may be a key or a password.

use std::io;

use thiserror::Error;

/// A key store or trust store that cannot be used.
#[derive(Debug, Error)]
#[error("cannot load {origin}: {problem}")]
pub struct StoreError {
    /// The path of the file, or the name of the setting.
    pub origin: String,
    /// The cause and the remedy.
    pub problem: Problem,
}

/// The cause of a [`StoreError`].
#[derive(Debug, Error)]
pub enum Problem {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    Unreadable(io::Error),
    /// A setting for a path holds the material itself.
    #[error(
        "it contains PEM or base64 text instead of a path; put inline PEM in ssl.keystore.key, \
         ssl.keystore.certificate.chain or ssl.truststore.certificates"
    )]
    NotAPath,
    /// The file exceeds this many bytes.
    #[error(
        "it is larger than {0} bytes; check that the path names a key store, a trust store or a PEM file"
    )]
    TooLarge(u64),
    /// The structure of this format is invalid.
    #[error("it is not valid {0}; it may be truncated, or was copied as text; export or copy it again")]
    Malformed(&'static str),
    /// A PEM block, counted from 1, is invalid.
    #[error(
        "PEM block {0} is incomplete or is not valid base64; copy it again from its BEGIN line to its END line, and \
         in a properties file end each continued line with a backslash"
    )]
    Pem(usize),
    /// The password in this setting is needed, but is not set.
    #[error("it is encrypted; set {0}")]
    NoPassword(&'static str),
    /// The store's integrity check or decryption fails with the password in this setting.
    #[error("the store password is incorrect, or the file is corrupt; check {0}")]
    StorePassword(&'static str),
    /// The private key cannot be decrypted.
    #[error("the password does not decrypt the private key; set ssl.key.password to the key's password")]
    KeyPassword,
    /// The encryption or integrity scheme, or its cost, is unsupported.
    #[error(
        "it uses the unsupported protection {0}; convert a store with `keytool -importkeystore -srckeystore OLD \
         -destkeystore new.p12 -deststoretype PKCS12`, or a PEM key with `openssl pkey -in OLD -aes256 -out new.key`"
    )]
    UnsupportedProtection(String),
    /// There is no certificate.
    #[error("it contains no certificate; expected PEM (-----BEGIN CERTIFICATE-----), JKS or PKCS12")]
    NoCertificate,
    /// There is no private key.
    #[error(
        "it contains no private key; expected PEM (-----BEGIN PRIVATE KEY-----), or a JKS or PKCS12 key store, \
         not a trust store"
    )]
    NoKey,
    /// The type or size of the key is unsupported.
    #[error(
        "the private key is unsupported or corrupt; use RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or \
         P-521, or Ed25519: create a key with `openssl req -new -newkey rsa:2048 -nodes -keyout new.key -out \
         new.csr` and have the certificate reissued"
    )]
    UnsupportedKey,
    /// No certificate in this file or setting has the key's public key.
    #[error(
        "the private key matches no certificate in {0}; use the certificate that was issued for this key"
    )]
    KeyMismatch(String),
}
