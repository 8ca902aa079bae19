//! The certificates that this side of a connection presents.

use std::sync::Arc;

use chronik_security::Secret;
use rustls::client::ResolvesClientCert;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{CertificateError, Error, SignatureAlgorithm, SignatureScheme};

use crate::algorithms::{PSS_KEY_SCHEMES, RSASSA_PSS};
use crate::asn1::{OCTET_STRING, Reader, SEQUENCE};
use crate::certificate::{Certificate, IP_ADDRESS, PublicKey};
use crate::error::{Problem, StoreError};
use crate::hostname;
use crate::source::{Content, Source};
use crate::store::{Store, StoredCertificate};

const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";

/// The settings of a key store.
#[derive(Clone, Debug)]
pub struct KeyStore {
    /// The certificate and its intermediates, in any order.
    pub chain: Source,
    /// The private key. It may be the same source as `chain`.
    pub key: Source,
    /// `ssl.keystore.password`.
    pub password: Option<Secret>,
    /// `ssl.key.password`. The default is `password`.
    pub key_password: Option<Secret>,
}

impl KeyStore {
    /// Parses the content of `self.chain` and `self.key`. An unusable key is an error only if no key is usable.
    pub fn parse(&self, chain: &Content, key: &Content) -> Result<Identities, StoreError> {
        let password = self.password.as_ref().map(Secret::expose);
        let key_password = self.key_password.as_ref().map(Secret::expose).or(password);
        let open = |content: &Content| {
            Store::parse(&content.bytes, password, "ssl.keystore.password")
                .map_err(|problem| content.error(problem))
        };
        let Store { keys, certificates } = open(chain)?;
        let keys = if key == chain { keys } else { open(key)?.keys };
        if certificates.is_empty() {
            return Err(chain.error(Problem::NoCertificate));
        }
        let (mut identities, mut problem) = (Vec::new(), None);
        for stored in keys {
            let identity = stored.decrypt(key_password).and_then(|der| {
                let signing_key = signing_key(&der).ok_or(Problem::UnsupportedKey)?;
                let found = chain_of(&*signing_key, &certificates);
                Ok(certify(found.ok_or_else(|| Problem::KeyMismatch(chain.origin.clone()))?, signing_key))
            });
            match identity {
                Ok(identity) => identities.push(Arc::new(identity)),
                Err(cause) => problem = problem.or(Some(cause)),
            }
        }
        if identities.is_empty() {
            Err(key.error(problem.unwrap_or(Problem::NoKey)))
        } else {
            Ok(Identities(identities))
        }
    }
}

/// Loads a key. One of the type RSASSA-PSS is loaded as a plain RSA key.
fn signing_key(der: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let mut fields = Reader(der.secret_der()).enter(SEQUENCE)?;
    fields.integer()?;
    if fields.take(SEQUENCE).is_some_and(|algorithm| algorithm.value.starts_with(RSASSA_PSS)) {
        let rsa = PrivateKeyDer::Pkcs1(fields.take(OCTET_STRING)?.value.into());
        return any_supported_type(&rsa).ok();
    }
    any_supported_type(der).ok()
}

/// The certificate's key type decides which handshake schemes a peer accepts.
fn certify(chain: Vec<CertificateDer<'static>>, key: Arc<dyn SigningKey>) -> CertifiedKey {
    let leaf = chain.first().and_then(|der| Certificate::parse(der));
    let is_pss = leaf.is_some_and(|leaf| leaf.key.algorithm.value.starts_with(RSASSA_PSS));
    CertifiedKey::new(chain, if is_pss { Arc::new(PssKey(key)) } else { key })
}

/// The certificate of `key`, followed by its issuers. All certificates of an issuer are included, because a renewed or
/// cross-signed CA has several.
fn chain_of(key: &dyn SigningKey, stored: &[StoredCertificate]) -> Option<Vec<CertificateDer<'static>>> {
    let public = key.public_key()?;
    let bits = PublicKey::read(&mut Reader(&public))?.bits;
    let mut all: Vec<_> =
        stored.iter().filter_map(|one| Some((one, Certificate::parse(&one.der)?))).collect();
    all.sort_by_key(|(stored, _)| !stored.is_in_chain);
    let mut chain = vec![all.iter().find(|(_, certificate)| certificate.key.bits == bits)?];
    let mut next = 0;
    while let Some((_, issued)) = chain.get(next).copied() {
        for candidate @ (stored, issuer) in &all {
            let is_new = issuer.key.bits != bits && !chain.iter().any(|(known, _)| known.der == stored.der);
            if is_new && issuer.subject.value == issued.issuer.value && !issued.is_self_issued() {
                chain.push(candidate);
            }
        }
        next += 1;
    }
    // Java compares names without their encoding, so the rest of a single chain may still be of use to a peer.
    let is_single_chain = stored.iter().all(|one| one.is_trusted && one.is_in_chain);
    for candidate @ (stored, other) in all.iter().filter(|_| is_single_chain) {
        if other.is_ca() && !chain.iter().any(|(known, _)| known.der == stored.der) {
            chain.push(candidate);
        }
    }
    Some(chain.into_iter().map(|(stored, _)| stored.der.clone()).collect())
}

/// The usable entries of a key store; there is at least one. Each handshake uses the entry that suits the peer best.
#[derive(Debug)]
pub struct Identities(Vec<Arc<CertifiedKey>>);

impl Identities {
    /// The earliest expiry time of any certificate, as Unix time.
    pub fn expires_at_s(&self) -> i64 {
        let all = self.0.iter().flat_map(|identity| &identity.cert).filter_map(|der| Certificate::parse(der));
        all.filter_map(|certificate| certificate.not_after_s.try_into().ok()).min().unwrap_or(i64::MAX)
    }

    /// The time at which the first entry becomes valid, as Unix time.
    pub fn valid_from_s(&self) -> i64 {
        self.leaves().filter_map(|leaf| leaf.not_before_s.try_into().ok()).min().unwrap_or(0)
    }

    /// Whether the extended key usage of any entry allows a server to present it.
    pub fn suits_a_server(&self) -> bool {
        self.leaves().any(|leaf| leaf.allows_purpose(SERVER_AUTH))
    }

    /// Checks that an entry is for `host` or, without one, for any IP address. Otherwise returns the entries' names.
    pub fn check_host(&self, host: Option<&str>) -> Result<(), Vec<String>> {
        // Without a host, the comparison only lists the names. A host with an unusual syntax cannot be judged.
        let Ok(name) = ServerName::try_from(host.unwrap_or("0.0.0.0")) else { return Ok(()) };
        let mut names = Vec::new();
        for leaf in self.leaves() {
            match hostname::verify(&leaf, &name) {
                Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                    presented,
                    ..
                })) if host.is_some() || leaf.alternative_names(IP_ADDRESS).is_empty() => {
                    names.extend(presented);
                }
                Ok(_) | Err(_) => return Ok(()),
            }
        }
        Err(names)
    }

    fn leaves(&self) -> impl Iterator<Item = Certificate<'_>> {
        self.0.iter().filter_map(|identity| Certificate::parse(identity.cert.first()?))
    }

    /// Among equally suitable entries, prefers one that is not a CA, and then the one that expires last.
    fn choose(
        &self,
        schemes: &[SignatureScheme],
        purpose: &str,
        is_wanted: impl Fn(&CertifiedKey, &Certificate<'_>) -> bool,
    ) -> Option<Arc<CertifiedKey>> {
        if let [only] = self.0.as_slice() {
            return Some(Arc::clone(only));
        }
        let rank = |identity: &&Arc<CertifiedKey>| {
            let leaf = Certificate::parse(identity.cert.first()?)?;
            let can_sign = identity.key.choose_scheme(schemes).is_some();
            Some((
                can_sign,
                leaf.allows_purpose(purpose),
                is_wanted(identity, &leaf),
                !leaf.is_ca(),
                leaf.not_after_s,
            ))
        };
        self.0.iter().rev().max_by_key(rank).cloned()
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        self.choose(hello.signature_schemes(), SERVER_AUTH, |_, leaf| {
            host.as_ref().is_some_and(|host| hostname::verify(leaf, host).is_ok())
        })
    }
}

impl ResolvesClientCert for Identities {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.choose(schemes, CLIENT_AUTH, |identity, _| {
            let mut chain = identity.cert.iter().filter_map(|der| Certificate::parse(der));
            chain.any(|certificate| issuers.contains(&certificate.issuer.encoded))
        })
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// An RSA key whose certificate has the key type RSASSA-PSS.
#[derive(Debug)]
struct PssKey(Arc<dyn SigningKey>);

impl SigningKey for PssKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (scheme, plain) = PSS_KEY_SCHEMES.into_iter().find(|(scheme, _)| offered.contains(scheme))?;
        Some(Box::new(PssSigner { scheme, inner: self.0.choose_scheme(&[plain])? }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct PssSigner {
    scheme: SignatureScheme,
    inner: Box<dyn Signer>,
}

impl Signer for PssSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.inner.sign(message)
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
