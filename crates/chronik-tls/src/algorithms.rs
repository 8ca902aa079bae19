//! The signature algorithms for certificates and handshakes. aws-lc does all the verification.
//!
//! rustls lists only those of the public web PKI. This module adds RSA with SHA-224, the RSA-PSS salt lengths that
//! OpenSSL chooses, and keys of the type RSASSA-PSS.

use std::sync::LazyLock;

use aws_lc_rs::digest;
use aws_lc_rs::rsa::{KeySize, RsaParameters, RsaPssSaltLength, RsaSignaturePadding};
use aws_lc_rs::signature::UnparsedPublicKey;
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};

use crate::asn1::{CONTEXT, INTEGER, NULL, OID, SEQUENCE, encode};

/// The encoded OID of RSASSA-PSS.
pub(crate) const RSASSA_PSS: &[u8] = &[OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10];
const MGF1: &[u8] = &[OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 8];
const SHA224_WITH_RSA: &[u8] = &[OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 14, NULL, 0];
/// The encoded OID of a SHA-2 hash, without its last arc.
const SHA2: &[u8] = &[OID, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2];
/// The salt length that PSS parameters omit.
const DEFAULT_SALT_BYTES: u16 = 20;

/// The handshake schemes of RSASSA-PSS keys (`rsa_pss_pss_*`), each with the scheme of a plain RSA key that computes
/// the same signature.
pub(crate) const PSS_KEY_SCHEMES: [(SignatureScheme, SignatureScheme); 3] = [
    (SignatureScheme::Unknown(0x0809), SignatureScheme::RSA_PSS_SHA256),
    (SignatureScheme::Unknown(0x080a), SignatureScheme::RSA_PSS_SHA384),
    (SignatureScheme::Unknown(0x080b), SignatureScheme::RSA_PSS_SHA512),
];

/// The algorithms of rustls.
pub(crate) static STANDARD: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crate::provider(&[]).signature_verification_algorithms);

/// Built once. The libraries take identifiers and parameters only as static references.
static ADDITIONAL: LazyLock<Vec<Rsa>> = LazyLock::new(|| {
    let parameters = |padding, hash| RsaParameters::get(padding, hash, KeySize::Rsa2048);
    let mut all =
        Vec::from_iter(parameters(RsaSignaturePadding::PKCS1, &digest::SHA224).map(|parameters| Rsa {
            key: alg_id::RSA_ENCRYPTION,
            signature: AlgorithmIdentifier::from_slice(SHA224_WITH_RSA),
            parameters,
        }));
    for (hash, last_arc, hash_bytes) in
        [(&digest::SHA256, 1, 32), (&digest::SHA384, 2, 48), (&digest::SHA512, 3, 64)]
    {
        let Some(parameters) = parameters(RsaSignaturePadding::PSS, hash) else { continue };
        // OpenSSL 3.0 uses the longest salt that fits the key.
        let longest = [2048, 3072, 4096].map(|key_bits| key_bits / 8 - hash_bytes - 2);
        for salt_bytes in [DEFAULT_SALT_BYTES, hash_bytes].into_iter().chain(longest) {
            for hash_parameters in [&[NULL, 0][..], &[]] {
                let hash = encode(SEQUENCE, &[SHA2, &[last_arc], hash_parameters]);
                let signature = AlgorithmIdentifier::from_slice(pss_identifier(&hash, salt_bytes).leak());
                let keys = [alg_id::RSA_ENCRYPTION, AlgorithmIdentifier::from_slice(RSASSA_PSS), signature];
                let salted = parameters.copy_with_pss_salt_length(RsaPssSaltLength::Custom(salt_bytes));
                let parameters = &*Box::leak(Box::new(salted));
                all.extend(keys.map(|key| Rsa { key, signature, parameters }));
            }
        }
    }
    all
});

/// The algorithms with which a CA may sign.
pub(crate) fn for_certificates() -> impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm> {
    let additional = ADDITIONAL.iter().map(|rsa| rsa as &dyn SignatureVerificationAlgorithm);
    STANDARD.all.iter().copied().chain(additional)
}

fn pss_identifier(hash: &[u8], salt_bytes: u16) -> Vec<u8> {
    let digits = salt_bytes.to_be_bytes();
    let salt =
        encode(CONTEXT + 2, &[&encode(INTEGER, &[if salt_bytes < 0x80 { &digits[1..] } else { &digits }])]);
    let salt = if salt_bytes == DEFAULT_SALT_BYTES { Vec::new() } else { salt };
    let mask = encode(CONTEXT + 1, &[&encode(SEQUENCE, &[MGF1, hash])]);
    [RSASSA_PSS, &encode(SEQUENCE, &[&encode(CONTEXT, &[hash]), &mask, &salt])].concat()
}

#[derive(Debug)]
struct Rsa {
    key: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    parameters: &'static RsaParameters,
}

impl SignatureVerificationAlgorithm for Rsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        UnparsedPublicKey::new(self.parameters, key).verify(message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.key
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}
