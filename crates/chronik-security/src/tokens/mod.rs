//! Tokens of OAUTHBEARER: signed by somebody whom the cluster trusts, checked with that one's public keys.
//!
//! The key says by which algorithm it signs, and never the token. A token must say for whom it is, where that is asked for, and it must
//! end: one that holds for ever could not be taken back.

mod signatures;

use chronik_types::TimestampMs;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, JwkSet, KeyAlgorithm};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use serde_json::{Map, Value};

use crate::login::Failure;
use crate::principal::Principal;

/// What tokens must say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRules {
    /// `sasl.oauthbearer.expected.audience`: one of these must be in `aud`. None asks for nothing.
    pub audiences: Vec<String>,
    /// `sasl.oauthbearer.expected.issuer`: what `iss` must be.
    pub issuer: Option<String>,
    /// `sasl.oauthbearer.sub.claim.name`: the claim that names the user.
    pub subject_claim: String,
    /// `sasl.oauthbearer.clock.skew.seconds`: how far the clocks may differ, in milliseconds.
    pub skew_ms: i64,
}

impl Default for TokenRules {
    fn default() -> Self {
        Self { audiences: Vec::new(), issuer: None, subject_claim: "sub".to_owned(), skew_ms: 30_000 }
    }
}

/// Why a token is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// It names a key that is not among those that are known. There may be newer ones.
    UnknownKey,
    /// Anything else.
    Wrong(Failure),
}

impl From<TokenError> for Failure {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::UnknownKey => Self::new("the token names a key that its issuer does not publish"),
            TokenError::Wrong(failure) => failure,
        }
    }
}

/// The public keys of an issuer.
#[derive(Clone, Debug)]
pub struct TokenKeys {
    keys: Vec<(Option<String>, DecodingKey, Vec<Algorithm>)>,
}

impl TokenKeys {
    /// Reads a set of keys as issuers publish it (RFC 7517). Keys that are of no use for signatures are passed over; `None` where none
    /// is left, or the text is none.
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

    /// Checks a token; gives whose it is, and when it ends.
    pub fn check(
        &self,
        token: &str,
        rules: &TokenRules,
        now: TimestampMs,
    ) -> Result<(Principal, TimestampMs), TokenError> {
        let wrong = |why: &'static str| TokenError::Wrong(Failure::new(why));
        let header = decode_header(token).map_err(|_| wrong("the token is none"))?;
        // One that names no key is tried with all.
        let is_named = |id: &Option<String>| header.kid.is_none() || *id == header.kid;
        let mut named = self.keys.iter().filter(|(id, ..)| is_named(id)).peekable();
        if named.peek().is_none() {
            return Err(TokenError::UnknownKey);
        }
        let claims = named.find_map(|(_, key, algorithms)| {
            let mut validation = Validation::new(header.alg);
            validation.algorithms.clone_from(algorithms);
            // The clock is handed in, so that the times are looked at below.
            (validation.validate_exp, validation.validate_aud) = (false, false);
            validation.required_spec_claims.clear();
            decode::<Map<String, Value>>(token, key, &validation).ok().map(|token| token.claims)
        });
        let claims = claims.ok_or_else(|| wrong("the token's signature is wrong"))?;
        let time = |name: &str| claims.get(name).and_then(Value::as_f64).and_then(millis);
        let ends_at = time("exp").ok_or_else(|| wrong("the token does not say when it ends (exp)"))?;
        time("iat").ok_or_else(|| wrong("the token does not say when it was made (iat)"))?;
        if ends_at.saturating_add(rules.skew_ms) <= now.get() {
            return Err(wrong("the token has ended"));
        }
        if claims.contains_key("nbf")
            && time("nbf").is_none_or(|begins_at| now.get().saturating_add(rules.skew_ms) < begins_at)
        {
            return Err(wrong("the token does not hold yet"));
        }
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        if rules.issuer.as_deref().is_some_and(|issuer| text("iss") != Some(issuer)) {
            return Err(wrong("the token is of another issuer (iss)"));
        }
        if !rules.audiences.is_empty() && !is_for(claims.get("aud"), &rules.audiences) {
            return Err(wrong("the token is for others (aud)"));
        }
        let subject = text(&rules.subject_claim).map(str::trim).filter(|subject| !subject.is_empty());
        let subject = subject.ok_or_else(|| wrong("the token does not say whose it is"))?;
        Ok((Principal::user(subject), TimestampMs(ends_at)))
    }
}

/// Seconds since 1970, which may have a fraction, in milliseconds.
#[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
fn millis(seconds: f64) -> Option<i64> {
    /// The year 9999.
    const SECONDS_MAX: f64 = 253_402_300_800.0;
    (0.0..=SECONDS_MAX).contains(&seconds).then_some((seconds * 1_000.0) as i64)
}

/// Whether one of the audiences is among those that a token is for: one text, or a list.
fn is_for(claim: Option<&Value>, audiences: &[String]) -> bool {
    let is_one = |value: &Value| value.as_str().is_some_and(|name| audiences.iter().any(|one| one == name));
    match claim {
        Some(Value::Array(names)) => names.iter().any(is_one),
        Some(name) => is_one(name),
        None => false,
    }
}

/// By what a key may have signed.
#[expect(clippy::wildcard_enum_match_arm, reason = "what comes later is not known either")]
fn algorithms(jwk: &Jwk) -> Option<Vec<Algorithm>> {
    let of_family = match &jwk.algorithm {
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
    let Some(named) = jwk.common.key_algorithm else { return Some(of_family) };
    let chosen: Vec<Algorithm> =
        of_family.into_iter().filter(|algorithm| KeyAlgorithm::from(*algorithm) == named).collect();
    (!chosen.is_empty()).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    struct Issuer(EcdsaKeyPair);

    impl Issuer {
        fn new() -> Self {
            let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
            let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
            Self(EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap())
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
    fn a_token_says_whose_it_is_and_when_it_ends() {
        let issuer = Issuer::new();
        let header = json!({ "alg": "ES256", "kid": "one" });
        let claims =
            json!({ "sub": "svc", "iss": "idp", "aud": ["x", "kafka"], "exp": 1_000_060, "iat": 1_000_000 });
        let token = issuer.sign(&header, &claims);
        let expected = (Principal::user("svc"), TimestampMs(1_000_060_000));
        assert_eq!(issuer.keys().check(&token, &rules(), NOW), Ok(expected));
        assert!(Issuer::new().keys().check(&token, &rules(), NOW).is_err(), "another has signed");
        let late = TimestampMs(1_000_090_000);
        assert!(issuer.keys().check(&token, &rules(), late).is_err());
    }

    #[test]
    fn tokens_that_lack_something_or_are_for_others_are_not_taken() {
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
        // What the token says of its algorithm counts for nothing.
        for algorithm in ["HS256", "none", "RS256", "ES384"] {
            assert!(check(&json!({ "alg": algorithm, "kid": "one" }), &good).is_err(), "{algorithm}");
        }
    }

    #[test]
    fn whatever_is_no_set_of_keys_is_none() {
        for text in ["", "{}", "[]", r#"{"keys":[]}"#, r#"{"keys":[{"kty":"oct","k":"AAAA"}]}"#] {
            assert!(TokenKeys::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
