//! Explains why a peer's certificate was rejected, and how to fix it.

use std::sync::Arc;
use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error, OtherError};

const REISSUE: &str = "reissue it with `openssl x509 -req -in NAME.csr -CA ca.pem -CAkey ca.key -sha256 -days 365 \
                       -copy_extensions copy -out NAME.pem`";
const NEW_KEY: &str = "`openssl req -new -newkey rsa:2048 -nodes -keyout NAME.key -out NAME.csr`";

/// A cause for which rustls has no error.
pub(crate) struct Rejection(String);

impl Rejection {
    /// The issuer is trusted or was presented, but is not a CA certificate.
    pub(crate) fn issuer_is_not_ca(issuer: &str) -> Error {
        Self(format!(
            "its issuer '{}' is not a CA certificate; trust the peer's certificate itself, or reissue the CA with \
             `openssl req -x509 -key ca.key -subj /CN=NAME -days 3650 -addext basicConstraints=critical,CA:TRUE \
             -addext keyUsage=keyCertSign -out ca.pem`",
            issuer.escape_debug()
        ))
        .into()
    }

    pub(crate) fn unsupported_key() -> Error {
        Self(format!(
            "its key is not RSA with 2048 to 8192 bits, ECDSA with P-256, P-384 or P-521, or Ed25519; create a key \
             with {NEW_KEY} and {REISSUE}"
        ))
        .into()
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other errors share one remedy")]
    pub(crate) fn from_webpki(error: webpki::Error) -> Error {
        use webpki::Error as E;
        match error {
            E::UnknownIssuer => CertificateError::UnknownIssuer.into(),
            E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after }.into(),
            E::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before }.into(),
            E::InvalidCertValidity => CertificateError::Expired.into(),
            E::InvalidSignatureForPublicKey => CertificateError::BadSignature.into(),
            E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose.into(),
            E::UnsupportedSignatureAlgorithmContext(_) | E::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
                Self(format!(
                    "it or an intermediate CA is signed with an insecure or unsupported algorithm, such as SHA-1 or \
                     DSA; {REISSUE}"
                ))
                .into()
            }
            other => Self(format!("its chain violates the rule {other:?}; correct the extensions and {REISSUE}")).into(),
        }
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// rustls displays a custom error in its debug form.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Rejection {}

/// The message of an I/O error, with the remedy if it is a TLS error.
pub fn explain(error: &io::Error) -> String {
    use AlertDescription as Alert;
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(cause)) => {
            format!("invalid peer certificate: {}", explain_certificate(cause))
        }
        Some(Error::NoCertificatesPresented) => format!(
            "{error}; give the client a key store, or set ssl.client.auth=none for this listener \
             (listener.name.NAME.ssl.client.auth)"
        ),
        Some(Error::AlertReceived(Alert::CertificateRequired)) => {
            format!("{error}; the peer requires a client certificate: set ssl.keystore.location")
        }
        Some(Error::AlertReceived(Alert::UnknownCA | Alert::BadCertificate | Alert::CertificateUnknown)) => {
            format!(
                "{error}; the peer rejects the certificate of this side: see the peer's log and trust store"
            )
        }
        Some(Error::General(cause)) if cause == "incompatible signing key" => format!(
            "{error}; the peer cannot verify this key type (an RSASSA-PSS key needs TLS 1.3); enable TLS 1.3 there, \
             or create a key with {NEW_KEY} and {REISSUE}"
        ),
        _ => error.to_string(),
    }
}

/// Whether a handshake has failed because the peer's certificate is missing or invalid.
pub fn rejects_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(cause, Some(Error::InvalidCertificate(_) | Error::NoCertificatesPresented))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors have no known remedy")]
fn explain_certificate(cause: &CertificateError) -> String {
    match cause {
        CertificateError::UnknownIssuer => "UnknownIssuer: neither it nor its CA is trusted; add the CA to the trust \
                                            store (ssl.truststore.location), and any intermediate CA to the peer's chain"
            .to_owned(),
        CertificateError::Expired => format!("certificate expired; {REISSUE}"),
        CertificateError::ExpiredContext { .. } => format!("{cause}; {REISSUE}"),
        CertificateError::BadSignature => format!(
            "BadSignature: it was signed by another CA with the same name, or with an RSA key below 2048 bits; trust \
             the right CA, or replace the short key with {NEW_KEY} and {REISSUE}"
        ),
        CertificateError::InvalidPurpose => format!(
            "its key usage does not allow this role; {REISSUE}, from a request with keyUsage=digitalSignature and \
             extendedKeyUsage=serverAuth,clientAuth"
        ),
        CertificateError::NotValidForNameContext { expected, presented } => {
            let host = expected.to_str();
            let kind = if host.parse::<std::net::IpAddr>().is_ok() { "IP" } else { "DNS" };
            format!(
                "certificate not valid for name {host}, only for [{}]; connect to one of those names, or {REISSUE}, \
                 from a request with subjectAltName={kind}:{host}",
                presented.join(", ").escape_debug()
            )
        }
        CertificateError::Other(OtherError(other)) => other.to_string(),
        _ => cause.to_string(),
    }
}
