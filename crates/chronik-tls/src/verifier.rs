//! Verifies a peer's certificate against a trust store, as Java does. webpki validates the path (ADR 37).

use std::fmt;

use chronik_security::Secret;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime, alg_id,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage};

use crate::algorithms::{self, PSS_KEY_SCHEMES, RSASSA_PSS, STANDARD};
use crate::asn1::{INTEGER, Reader, SEQUENCE};
use crate::certificate::{Certificate, PublicKey};
use crate::error::{Problem, StoreError};
use crate::rejection::Rejection;
use crate::source::{Content, Source};
use crate::store::Store;
use crate::{hostname, name};

/// The most bytes of CA names in a certificate request. Java rejects handshake messages above 32 KiB.
const HINT_BYTES_MAX: usize = 30_000;
/// The usual locations of the system's CA bundle. `rustls-native-certs` is not used, because it lets `SSL_CERT_FILE`
/// and `SSL_CERT_DIR` replace the bundle, also for the keys with which a node verifies tokens.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The settings of a trust store.
#[derive(Clone, Debug)]
pub struct TrustStore {
    /// The certificates.
    pub source: Source,
    /// `ssl.truststore.password`.
    pub password: Option<Secret>,
}

impl TrustStore {
    /// The system's CA bundle, if there is one.
    pub fn system() -> Option<Self> {
        let mut sources = SYSTEM_BUNDLES.into_iter().map(|path| Source::File(path.into()));
        Some(Self { source: sources.find(|source| source.read().is_ok())?, password: None })
    }

    /// Parses the content of `self.source`.
    pub fn parse(&self, content: &Content) -> Result<Verifier, StoreError> {
        let password = self.password.as_ref().map(Secret::expose);
        let store = Store::parse(&content.bytes, password, "ssl.truststore.password");
        let mut verifier = Verifier::empty();
        for entry in store.map_err(|problem| content.error(problem))?.certificates {
            // System bundles contain obsolete certificates that cannot be parsed.
            let Some(certificate) = Certificate::parse(&entry.der).filter(|_| entry.is_trusted) else {
                continue;
            };
            verifier.hints.push(certificate.subject.encoded.to_vec().into());
            if certificate.can_be_trust_anchor() {
                verifier
                    .anchors
                    .extend(webpki::anchor_from_trusted_cert(&entry.der).map(|anchor| anchor.to_owned()));
            }
            if !certificate.is_ca() && !certificate.is_self_issued() {
                // A Java client only presents a certificate whose issuer is listed.
                verifier.hints.push(certificate.issuer.encoded.to_vec().into());
            }
            verifier.trusted.push(entry.der);
        }
        if verifier.hints.iter().map(|hint| hint.as_ref().len() + 2).sum::<usize>() > HINT_BYTES_MAX {
            verifier.hints.clear();
        }
        if verifier.trusted.is_empty() { Err(content.error(Problem::NoCertificate)) } else { Ok(verifier) }
    }
}

/// Verifies the certificates of servers or clients.
#[derive(Clone)]
pub struct Verifier {
    /// Each of these is accepted as a peer's certificate.
    trusted: Vec<CertificateDer<'static>>,
    /// Those that may issue certificates.
    anchors: Vec<TrustAnchor<'static>>,
    /// The issuers that a server lists when it requests a certificate.
    hints: Vec<DistinguishedName>,
    /// Whether a client must present a certificate.
    pub requires_certificate: bool,
    /// Whether a server's certificate must be for the host that the client connects to.
    pub verifies_host_names: bool,
}

impl Verifier {
    fn empty() -> Self {
        let (trusted, anchors, hints) = Default::default();
        Self { trusted, anchors, hints, requires_certificate: true, verifies_host_names: true }
    }

    /// `dns_name` is the host name if the certificate has it only as its common name.
    fn verify_path(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
        dns_name: Option<&str>,
        time: UnixTime,
    ) -> Result<(), Error> {
        let leaf = parse(der)?;
        if self.trusted.iter().any(|trusted| trusted == der) {
            return check_validity(&leaf, time);
        }
        if leaf.is_ca() && !leaf.can_sign_handshakes() {
            return Err(CertificateError::InvalidPurpose.into());
        }
        let needs_conversion = !leaf.is_v3 || leaf.is_ca() || dns_name.is_some();
        let converted = if needs_conversion { leaf.to_v3_end_entity(dns_name).into() } else { der.clone() };
        let converted_part = parse(&converted)?.signed;
        let algorithms = algorithms::for_certificates();
        let algorithms: Vec<_> = algorithms
            .map(|inner| OriginalSignature { inner, converted: converted_part, original: leaf.signed })
            .collect();
        let algorithms: Vec<_> =
            algorithms.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect();
        // Only a CA can extend a path. Others, such as a version 1 root, would hide the cause of a failure.
        let is_ca = |der: &&CertificateDer<'_>| Certificate::parse(der).is_some_and(|one| one.is_ca());
        let cas: Vec<_> = intermediates.iter().filter(is_ca).cloned().collect();
        let end_entity = EndEntityCert::try_from(&converted).map_err(Rejection::from_webpki)?;
        match end_entity.verify_for_usage(&algorithms, &self.anchors, &cas, time, usage, None, None) {
            Ok(_) => Ok(()),
            Err(webpki::Error::UnknownIssuer) => Err(self.unknown_issuer(&leaf, intermediates)),
            Err(error) => Err(Rejection::from_webpki(error)),
        }
    }

    fn unknown_issuer(&self, leaf: &Certificate<'_>, intermediates: &[CertificateDer<'_>]) -> Error {
        let trusted = self.trusted.iter().filter_map(|der| Certificate::parse(der));
        let presented = intermediates.iter().filter_map(|der| Certificate::parse(der));
        let mut unusable = trusted
            .filter(|one| !one.can_be_trust_anchor())
            .chain(presented.filter(|one| !one.is_ca() && !one.is_self_issued()));
        if !leaf.is_self_issued() && unusable.any(|one| one.subject.value == leaf.issuer.value) {
            return Rejection::issuer_is_not_ca(&name::format(leaf.issuer).unwrap_or_default());
        }
        CertificateError::UnknownIssuer.into()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<Certificate<'a>, Error> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding.into())
}

fn check_validity(certificate: &Certificate<'_>, time: UnixTime) -> Result<(), Error> {
    let [not_before, not_after] = [certificate.not_before_s, certificate.not_after_s]
        .map(|seconds| UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds)));
    if time < not_before {
        Err(CertificateError::NotValidYetContext { time, not_before }.into())
    } else if time > not_after {
        Err(CertificateError::ExpiredContext { time, not_after }.into())
    } else {
        Ok(())
    }
}

/// Verifies the signature of a converted certificate against the bytes that its issuer signed.
#[derive(Debug)]
struct OriginalSignature<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    converted: &'a [u8],
    original: &'a [u8],
}

impl SignatureVerificationAlgorithm for OriginalSignature<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.inner.verify_signature(
            key,
            if message == self.converted { self.original } else { message },
            signature,
        )
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

/// Verifies that the peer has the certificate's private key. The functions of rustls for this need a v3 certificate.
fn verify_handshake(
    message: &[u8],
    der: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let key = parse(der)?.key;
    let (scheme, key_type) = if key.algorithm.value.starts_with(RSASSA_PSS) {
        let plain =
            PSS_KEY_SCHEMES.iter().find(|(scheme, _)| *scheme == signed.scheme).map(|(_, plain)| *plain);
        (plain.ok_or(CertificateError::BadSignature)?, &*alg_id::RSA_ENCRYPTION)
    } else {
        (signed.scheme, key.algorithm.value)
    };
    if key_type == &*alg_id::RSA_ENCRYPTION && modulus_bytes(key).is_none_or(|count| count < 2048 / 8) {
        return Err(Rejection::unsupported_key());
    }
    if is_tls13 && scheme == signed.scheme {
        return rustls::crypto::verify_tls13_signature_with_raw_key(
            message,
            &key.encoded.into(),
            signed,
            &STANDARD,
        );
    }
    let mut candidates =
        STANDARD.mapping.iter().filter(|(known, _)| *known == scheme).flat_map(|(_, all)| *all);
    let algorithm = candidates
        .find(|one| *one.public_key_alg_id() == *key_type)
        .ok_or_else(Rejection::unsupported_key)?;
    algorithm
        .verify_signature(key.bits, message, signed.signature())
        .map_err(|_| CertificateError::BadSignature)?;
    Ok(HandshakeSignatureValid::assertion())
}

fn modulus_bytes(key: PublicKey<'_>) -> Option<usize> {
    Some(Reader(key.bits).enter(SEQUENCE)?.take(INTEGER)?.value.len())
}

/// The methods that the two traits of rustls have in common.
macro_rules! handshake_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            der: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(message, der, signed, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            der: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake(message, der, signed, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            STANDARD
                .supported_schemes()
                .into_iter()
                .chain(PSS_KEY_SCHEMES.map(|(scheme, _)| scheme))
                .collect()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let named = if self.verifies_host_names { hostname::verify(&parse(der)?, host) } else { Ok(None) };
        let dns_name = named.as_ref().ok().copied().flatten();
        self.verify_path(der, intermediates, KeyUsage::server_auth(), dns_name, now)?;
        named.map(|_| ServerCertVerified::assertion())
    }

    handshake_methods!();
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.requires_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_path(der, intermediates, KeyUsage::client_auth(), None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_methods!();
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Verifier({} trusted certificates)", self.trusted.len())
    }
}
