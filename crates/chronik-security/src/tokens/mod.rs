//! Validates OAUTHBEARER tokens (JWTs) against the public keys of a trusted issuer.
//!
//! The key determines the allowed signature algorithms, never the token. A token must have an expected audience if any
//! are configured. It must also expire, because tokens cannot be revoked.

mod signatures;

use chronik_types::TimestampMs;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, JwkSet, KeyAlgorithm};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use serde_json::{Map, Value};

use crate::principal::Principal;
use crate::sasl::AuthenticationFailure;

/// The requirements for a token's claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRules {
    /// `sasl.oauthbearer.expected.audience`: `aud` must contain one of these. If the list is empty, `aud` is not
    /// checked.
    pub audiences: Vec<String>,
    /// `sasl.oauthbearer.expected.issuer`: the required value of `iss`.
    pub issuer: Option<String>,
    /// `sasl.oauthbearer.sub.claim.name`: the claim that holds the user name.
    pub subject_claim: String,
    /// `sasl.oauthbearer.clock.skew.seconds`: the allowed clock skew, in milliseconds.
    pub skew_ms: i64,
}

impl Default for TokenRules {
    fn default() -> Self {
        Self { audiences: Vec::new(), issuer: None, subject_claim: "sub".to_owned(), skew_ms: 30_000 }
    }
}

/// The reason for rejecting a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// The token's key id is not in the known key set. The issuer may have published newer keys.
    UnknownKey,
    /// Any other validation failure.
    Invalid(AuthenticationFailure),
}

impl From<TokenError> for AuthenticationFailure {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::UnknownKey => Self::new("the token's key id (kid) is not in the issuer's key set"),
            TokenError::Invalid(failure) => failure,
        }
    }
}

/// The public keys of an issuer.
#[derive(Clone, Debug)]
pub struct TokenKeys {
    keys: Vec<(Option<String>, DecodingKey, Vec<Algorithm>)>,
}

impl TokenKeys {
    /// Parses a JWK set (RFC 7517), ignoring keys that cannot verify signatures. Returns `None` if the JSON is invalid
    /// or has no usable key.
    pub fn parse(json: &[u8]) -> Option<Self> {
        signatures::install();
        let set: JwkSet = serde_json::from_slice(json).ok()?;
        let key = |jwk: &Jwk| {
            let algorithms = algorithms(jwk)?;
            Some((jwk.common.key_id.clone(), DecodingKey::from_jwk(jwk).ok()?, algorithms))
        };
        let keys: Vec<_> = set.keys.iter().filter_map(key).collect();
        (!keys.is_empty()).then_some(Self { keys })
    }

    /// Validates a token, and returns its principal and expiry time.
    pub fn check(
        &self,
        token: &str,
        rules: &TokenRules,
        now: TimestampMs,
    ) -> Result<(Principal, TimestampMs), TokenError> {
        let invalid = |reason: &'static str| TokenError::Invalid(AuthenticationFailure::new(reason));
        let header = decode_header(token).map_err(|_| invalid("the token is not a valid JWT"))?;
        // A token without a key id is checked against every key.
        let is_named = |id: &Option<String>| header.kid.is_none() || *id == header.kid;
        let mut named = self.keys.iter().filter(|(id, ..)| is_named(id)).peekable();
        if named.peek().is_none() {
            return Err(TokenError::UnknownKey);
        }
        let claims = named.find_map(|(_, key, algorithms)| {
            let mut validation = Validation::new(header.alg);
            validation.algorithms.clone_from(algorithms);
            // These claims are checked below, because the caller supplies the current time.
            (validation.validate_exp, validation.validate_aud) = (false, false);
            validation.required_spec_claims.clear();
            decode::<Map<String, Value>>(token, key, &validation).ok().map(|token| token.claims)
        });
        let claims = claims.ok_or_else(|| invalid("the token's signature is invalid"))?;
        let time = |name: &str| claims.get(name).and_then(Value::as_f64).and_then(millis);
        let expires_at = time("exp").ok_or_else(|| invalid("the token has no valid expiry time (exp)"))?;
        time("iat").ok_or_else(|| invalid("the token has no valid issue time (iat)"))?;
        if expires_at.saturating_add(rules.skew_ms) <= now.get() {
            return Err(invalid("the token has expired"));
        }
        if claims.contains_key("nbf")
            && time("nbf").is_none_or(|not_before| now.get().saturating_add(rules.skew_ms) < not_before)
        {
            return Err(invalid("the token is not valid yet (nbf)"));
        }
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        if rules.issuer.as_deref().is_some_and(|issuer| text("iss") != Some(issuer)) {
            return Err(invalid("the token has a wrong issuer (iss)"));
        }
        if !rules.audiences.is_empty() && !has_audience(claims.get("aud"), &rules.audiences) {
            return Err(invalid("the token has a wrong audience (aud)"));
        }
        let subject = text(&rules.subject_claim).map(str::trim).filter(|subject| !subject.is_empty());
        let subject = subject.ok_or_else(|| invalid("the token has no valid subject claim"))?;
        Ok((Principal::user(subject), TimestampMs(expires_at)))
    }
}

/// Converts seconds since the Unix epoch, which may be fractional, to milliseconds.
#[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
fn millis(seconds: f64) -> Option<i64> {
    /// The year 9999.
    const SECONDS_MAX: f64 = 253_402_300_800.0;
    (0.0..=SECONDS_MAX).contains(&seconds).then_some((seconds * 1_000.0) as i64)
}

/// Whether the `aud` claim, a string or an array, contains one of `audiences`.
fn has_audience(claim: Option<&Value>, audiences: &[String]) -> bool {
    let is_expected =
        |value: &Value| value.as_str().is_some_and(|name| audiences.iter().any(|one| one == name));
    match claim {
        Some(Value::Array(names)) => names.iter().any(is_expected),
        Some(name) => is_expected(name),
        None => false,
    }
}

/// Returns the signature algorithms that are allowed for a key.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "key types added to the library later are unsupported too"
)]
fn algorithms(jwk: &Jwk) -> Option<Vec<Algorithm>> {
    let family = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => vec![
            Algorithm::RS256,
            Algorithm::RS384,
            Algorithm::RS512,
            Algorithm::PS256,
            Algorithm::PS384,
            Algorithm::PS512,
        ],
        AlgorithmParameters::EllipticCurve(curve) => match curve.curve {
            EllipticCurve::P256 => vec![Algorithm::ES256],
            EllipticCurve::P384 => vec![Algorithm::ES384],
            _ => return None,
        },
        AlgorithmParameters::OctetKeyPair(_) => vec![Algorithm::EdDSA],
        _ => return None,
    };
    let Some(named) = jwk.common.key_algorithm else { return Some(family) };
    let chosen: Vec<Algorithm> =
        family.into_iter().filter(|algorithm| KeyAlgorithm::from(*algorithm) == named).collect();
    (!chosen.is_empty()).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
    use serde_json::json;

    use super::*;

    struct Issuer(EcdsaKeyPair);

    impl Issuer {
        fn new() -> Self {
            let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
            let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
            Self(EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref()).unwrap())
        }

        fn keys(&self) -> TokenKeys {
            let point = self.0.public_key().as_ref();
            let (x, y) = (BASE64.encode(&point[1..33]), BASE64.encode(&point[33..]));
            let key = json!({ "kty": "EC", "crv": "P-256", "kid": "one", "use": "sig", "x": x, "y": y });
            let other = json!({ "kty": "oct", "kid": "secret", "k": "AAAA" });
            TokenKeys::parse(json!({ "keys": [other, key] }).to_string().as_bytes()).unwrap()
        }

        fn sign(&self, header: &Value, claims: &Value) -> String {
            let signed =
                format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
            let signature = self.0.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
            format!("{signed}.{}", BASE64.encode(signature))
        }
    }

    const NOW: TimestampMs = TimestampMs(1_000_000_000);

    fn rules() -> TokenRules {
        TokenRules {
            audiences: vec!["kafka".to_owned()],
            issuer: Some("idp".to_owned()),
            ..TokenRules::default()
        }
    }

    #[test]
    fn valid_token_yields_principal_and_expiry() {
        let issuer = Issuer::new();
        let header = json!({ "alg": "ES256", "kid": "one" });
        let claims =
            json!({ "sub": "svc", "iss": "idp", "aud": ["x", "kafka"], "exp": 1_000_060, "iat": 1_000_000 });
        let token = issuer.sign(&header, &claims);
        let expected = (Principal::user("svc"), TimestampMs(1_000_060_000));
        assert_eq!(issuer.keys().check(&token, &rules(), NOW), Ok(expected));
        assert!(Issuer::new().keys().check(&token, &rules(), NOW).is_err(), "signed with a different key");
        let late = TimestampMs(1_000_090_000);
        assert!(issuer.keys().check(&token, &rules(), late).is_err());
    }

    #[test]
    fn tokens_with_missing_or_wrong_claims_are_rejected() {
        let issuer = Issuer::new();
        let header = json!({ "alg": "ES256", "kid": "one" });
        let good = json!({ "sub": "svc", "iss": "idp", "aud": "kafka", "exp": 1_000_060, "iat": 1_000_000 });
        let check = |header: &Value, claims: &Value| {
            issuer.keys().check(&issuer.sign(header, claims), &rules(), NOW).map(|(principal, _)| principal)
        };
        assert_eq!(check(&header, &good), Ok(Principal::user("svc")));
        for (name, value) in [
            ("sub", json!(7)),
            ("sub", json!(" ")),
            ("iss", json!("other")),
            ("aud", json!(["other"])),
            ("exp", json!("1000060")),
            ("exp", json!(-1)),
            ("exp", json!(999_970)),
            ("iat", Value::Null),
            ("nbf", json!(1_000_031)),
            ("nbf", json!("soon")),
        ] {
            let mut claims = good.clone();
            claims[name] = value;
            assert!(check(&header, &claims).is_err(), "{claims}");
        }
        let unknown = json!({ "alg": "ES256", "kid": "two" });
        assert_eq!(check(&unknown, &good), Err(TokenError::UnknownKey));
        // The token's `alg` header cannot override the key's algorithm.
        for algorithm in ["HS256", "none", "RS256", "ES384"] {
            assert!(check(&json!({ "alg": algorithm, "kid": "one" }), &good).is_err(), "{algorithm}");
        }
    }

    #[test]
    fn invalid_or_unusable_key_sets_are_rejected() {
        for text in ["", "{}", "[]", r#"{"keys":[]}"#, r#"{"keys":[{"kty":"oct","k":"AAAA"}]}"#] {
            assert!(TokenKeys::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
