//! One public key of an issuer, read from a JWK (RFC 7517).

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::DecodingKey;
use serde_json::Value;

/// The only supported algorithm that `jsonwebtoken` lacks.
const ES512: &str = "ES512";
const RSA_ALGORITHMS: [&str; 6] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];

/// A key that verifies signatures.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) id: Option<String>,
    /// The algorithms that tokens may use with this key.
    algorithms: Vec<&'static str>,
    material: Material,
}

#[derive(Clone, Debug)]
enum Material {
    Library(DecodingKey),
    /// An uncompressed point on P-521.
    P521(Vec<u8>),
}

impl Key {
    /// Reads a JWK. Returns `None` if it is malformed, symmetric, unsupported or not meant for signatures.
    pub(super) fn parse(jwk: &Value) -> Option<Self> {
        let text = |name: &str| jwk.get(name).and_then(Value::as_str);
        let operations = jwk.get("key_ops").and_then(Value::as_array);
        if text("use").is_some_and(|purpose| purpose != "sig")
            || operations.is_some_and(|operations| !operations.iter().any(|one| one == "verify"))
        {
            return None;
        }
        // Issuers also publish padded or standard base64, and numbers with a leading zero byte. Kafka accepts these.
        let bytes = |name: &str| {
            BASE64.decode(text(name)?.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
        };
        let number =
            |name: &str| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>());
        let point = |len: usize| {
            let mut point = vec![4];
            for coordinate in [number("x")?, number("y")?] {
                point.extend(std::iter::repeat_n(0, len.checked_sub(coordinate.len())?).chain(coordinate));
            }
            Some(point)
        };
        let (mut algorithms, material) = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                let key = DecodingKey::from_rsa_raw_components(&number("n")?, &number("e")?);
                (RSA_ALGORITHMS.to_vec(), Material::Library(key))
            }
            ("EC", Some("P-256")) => {
                (vec!["ES256"], Material::Library(DecodingKey::from_ec_der(&point(32)?)))
            }
            ("EC", Some("P-384")) => {
                (vec!["ES384"], Material::Library(DecodingKey::from_ec_der(&point(48)?)))
            }
            ("EC", Some("P-521")) => (vec![ES512], Material::P521(point(66)?)),
            ("OKP", Some("Ed25519")) => {
                (vec!["EdDSA"], Material::Library(DecodingKey::from_ed_der(&bytes("x")?)))
            }
            _ => return None,
        };
        algorithms.retain(|algorithm| text("alg").is_none_or(|named| named == *algorithm));
        (!algorithms.is_empty()).then(|| Self { id: text("kid").map(str::to_owned), algorithms, material })
    }

    /// Whether `algorithm` is allowed for this key, and `signature`, in base64, is valid for `message`.
    pub(super) fn verifies(&self, algorithm: &str, message: &[u8], signature: &str) -> bool {
        self.algorithms.contains(&algorithm)
            && match &self.material {
                Material::Library(key) => algorithm.parse().is_ok_and(|algorithm| {
                    jsonwebtoken::crypto::verify(signature, message, key, algorithm).unwrap_or(false)
                }),
                Material::P521(point) => BASE64.decode(signature).is_ok_and(|signature| {
                    UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point)
                        .verify(message, &signature)
                        .is_ok()
                }),
            }
    }
}
