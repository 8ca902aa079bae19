//! Parses key stores and trust stores. The format is detected from the content, not from `ssl.keystore.type`.

mod encryption;
mod jks;
mod pem;
mod pkcs12;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use self::encryption::Password;
use crate::asn1::{Reader, SEQUENCE};
use crate::certificate::Certificate;
use crate::error::Problem;
use crate::source::Content;

/// The entries of a store.
#[derive(Default)]
pub(crate) struct Store {
    pub(crate) keys: Vec<StoredKey>,
    /// All certificates, in the order of the file.
    pub(crate) certificates: Vec<StoredCertificate>,
}

pub(crate) struct StoredCertificate {
    pub(crate) der: CertificateDer<'static>,
    /// Whether a trust store trusts it. Java trusts the first certificate of a key entry, but not its issuers.
    pub(crate) is_trusted: bool,
    /// Whether it belongs to a key entry.
    pub(crate) is_in_chain: bool,
}

/// A private key, which is only decrypted if the store is used as a key store.
pub(crate) enum StoredKey {
    /// PKCS #8, PKCS #1 or SEC 1.
    Plain(Zeroizing<Vec<u8>>),
    /// A PKCS #8 `EncryptedPrivateKeyInfo`.
    Encrypted(Vec<u8>),
    /// OpenSSL's traditional PEM encryption, with the cipher name and the IV of its `DEK-Info` header.
    Traditional { cipher: String, iv: Vec<u8>, data: Vec<u8> },
}

impl Content {
    /// The value of `ssl.keystore.type` with which Java reads this content.
    pub fn store_type(&self) -> &'static str {
        match self.bytes.as_slice() {
            bytes @ [0xce, ..] if jks::is_jks(bytes) => "JCEKS",
            bytes if jks::is_jks(bytes) => "JKS",
            bytes if pkcs12::is_pkcs12(bytes) => "PKCS12",
            _ => "PEM",
        }
    }
}

impl Store {
    /// Parses a store. `setting` names its password in errors. Without a password, the integrity check is skipped, as
    /// in Java.
    pub(crate) fn parse(
        bytes: &[u8],
        password: Option<&str>,
        setting: &'static str,
    ) -> Result<Self, Problem> {
        if jks::is_jks(bytes) {
            jks::parse(bytes, password, setting)
        } else if pkcs12::is_pkcs12(bytes) {
            pkcs12::parse(bytes, password, setting)
        } else if Certificate::parse(bytes).is_some() {
            Ok(Self { certificates: vec![StoredCertificate::plain(bytes.to_vec())], keys: Vec::new() })
        } else if let Some(key) = StoredKey::from_der(bytes) {
            Ok(Self { certificates: Vec::new(), keys: vec![key] })
        } else {
            pem::parse(bytes)
        }
    }
}

impl StoredCertificate {
    /// A certificate from a format without entries.
    fn plain(der: Vec<u8>) -> Self {
        Self { der: der.into(), is_trusted: true, is_in_chain: true }
    }
}

impl StoredKey {
    /// Recognizes a key by its structure. This also detects a wrong password whose output has valid padding.
    fn from_der(der: &[u8]) -> Option<Self> {
        let mut whole = Reader(der);
        let mut fields = whole.enter(SEQUENCE).filter(|_| whole.is_empty())?;
        if fields.integer().is_some() {
            return Some(Self::Plain(der.to_vec().into()));
        }
        fields.enter(SEQUENCE)?.oid().map(|_| Self::Encrypted(der.to_vec()))
    }

    pub(crate) fn decrypt(&self, password: Option<&str>) -> Result<PrivateKeyDer<'static>, Problem> {
        let decrypt = |password: &Password<'_>| match self {
            Self::Plain(der) => Ok(Some(der.clone())),
            Self::Encrypted(der) => encryption::decrypt_key(der, password),
            Self::Traditional { cipher, iv, data } => {
                encryption::decrypt_traditional(cipher, iv, data, password)
            }
        };
        for password in Password::encodings(password.unwrap_or_default()) {
            if let Some(Self::Plain(der)) = decrypt(&password)?.and_then(|der| Self::from_der(&der)) {
                let key = PrivateKeyDer::try_from(der.as_slice()).map_err(|_| Problem::UnsupportedKey)?;
                return Ok(key.clone_key());
            }
        }
        Err(if password.is_some() { Problem::KeyPassword } else { Problem::NoPassword("ssl.key.password") })
    }
}
