//! Validates OAUTHBEARER tokens (JWTs) against the public keys of a trusted issuer.
//!
//! The key determines the allowed signature algorithms, never the token. A token must have an expected audience if any
//! are configured. It must also expire, because tokens cannot be revoked.

mod claim_path;
mod groups_claim;
mod identity;
mod key;
mod required_claims;
mod strimzi;

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use chronik_types::TimestampMs;
use serde_json::{Map, Value};

pub use self::groups_claim::GroupsClaim;
pub use self::identity::{Identity, USER_BYTES_MAX, UnverifiedNames};
use self::key::Key;
pub use self::required_claims::RequiredClaims;
pub use self::strimzi::{StrimziRules, UserClaim};
use crate::sasl::AuthenticationFailure;

/// The claims of a token, by name.
pub type Claims = Map<String, Value>;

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
    /// The setting that an error about `subject_claim` names.
    pub subject_setting: &'static str,
    /// What happens to a user name that the provider has not verified.
    pub unverified_names: UnverifiedNames,
    /// The claim that holds the user's groups.
    pub groups_claim: Option<GroupsClaim>,
    /// The values that claims must have.
    pub required_claims: RequiredClaims,
    /// `sasl.oauthbearer.clock.skew.seconds`: the allowed clock skew, in milliseconds.
    pub skew_ms: i64,
    /// Set if Strimzi's validator is configured. Its rules replace `subject_claim`.
    pub strimzi: Option<StrimziRules>,
}

impl Default for TokenRules {
    fn default() -> Self {
        Self {
            audiences: Vec::new(),
            issuer: None,
            subject_claim: "sub".to_owned(),
            subject_setting: "sasl.oauthbearer.sub.claim.name",
            unverified_names: UnverifiedNames::default(),
            groups_claim: None,
            required_claims: RequiredClaims::default(),
            skew_ms: 30_000,
            strimzi: None,
        }
    }
}

/// The reason for rejecting a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// The token's key is not in the known key set. The issuer may have published newer keys.
    UnknownKey,
    /// The signature is valid, but a claim is not.
    Claims {
        /// The token's user, or else its subject.
        user: Option<String>,
        /// It has nothing from the token.
        cause: String,
        /// Whether the token is valid up to its groups claim.
        is_about_groups: bool,
    },
    /// The signature is invalid or cannot be verified.
    Invalid(AuthenticationFailure),
}

impl TokenError {
    /// The user whom the issuer has named. An unverified token names none.
    pub fn user(&self) -> Option<&str> {
        if let Self::Claims { user, .. } = self { user.as_deref() } else { None }
    }
}

impl From<AuthenticationFailure> for TokenError {
    fn from(failure: AuthenticationFailure) -> Self {
        Self::Invalid(failure)
    }
}

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownKey => {
                f.write_str("the token is not signed with a key in the issuer's key set (kid)")
            }
            Self::Claims { cause, .. } => f.write_str(cause),
            Self::Invalid(failure) => failure.fmt(f),
        }
    }
}

/// The public keys of an issuer.
#[derive(Clone, Debug)]
pub struct TokenKeys {
    keys: Vec<Key>,
}

impl TokenKeys {
    /// Parses a JWK set (RFC 7517), ignoring keys that cannot verify signatures. Returns `None` if the JSON is invalid
    /// or has no usable key.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let set: Value = serde_json::from_slice(json).ok()?;
        let keys: Vec<_> = set.get("keys")?.as_array()?.iter().filter_map(Key::parse).collect();
        (!keys.is_empty()).then_some(Self { keys })
    }

    /// Validates a token, and returns its user and expiry time.
    pub fn check(
        &self,
        token: &str,
        rules: &TokenRules,
        now: TimestampMs,
    ) -> Result<(Identity, TimestampMs), TokenError> {
        let (claims, expires_at) = self.valid_claims(token, rules, now)?;
        Ok((rules.identify(&[&claims])?, expires_at))
    }

    /// Validates a token's signature, times, issuer and audience, and returns its claims and expiry time.
    pub fn valid_claims(
        &self,
        token: &str,
        rules: &TokenRules,
        now: TimestampMs,
    ) -> Result<(Claims, TimestampMs), TokenError> {
        let claims = self.verified_claims(token)?;
        let invalid = |cause: &str| rules.rejection(&[&claims], cause);
        let time = |name: &str| claims.get(name).and_then(Value::as_f64).and_then(millis);
        let expires_at = time("exp").ok_or_else(|| invalid("the token has no valid expiry time (exp)"))?;
        if rules.strimzi.is_none() && time("iat").is_none() {
            return Err(invalid("the token has no valid issue time (iat)"));
        }
        // Strimzi's validator allows no skew here.
        let grace_ms = if rules.strimzi.is_some() { 0 } else { rules.skew_ms };
        if expires_at.saturating_add(grace_ms) <= now.get() {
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
        if rules.strimzi.as_ref().is_some_and(|strimzi| !strimzi.accepts_type(&claims)) {
            return Err(invalid(
                "the token's type (typ) is not Bearer, as oauth.check.access.token.type requires",
            ));
        }
        Ok((claims, TimestampMs(expires_at)))
    }

    /// Verifies a token's signature, and returns its claims.
    pub fn verified_claims(&self, token: &str) -> Result<Claims, TokenError> {
        let malformed = AuthenticationFailure::new("the token is not a valid JWT");
        let (message, signature) = token.rsplit_once('.').ok_or(malformed)?;
        let (header, claims) = message.split_once('.').ok_or(malformed)?;
        let header = decode(header).ok_or(malformed)?;
        let algorithm = header.get("alg").and_then(Value::as_str).ok_or(malformed)?;
        if signature.is_empty() || algorithm.starts_with("HS") {
            return Err(invalid("the token is not signed with a private key"));
        }
        if header.contains_key("crit") {
            return Err(invalid("the token has an unsupported critical header (crit)"));
        }
        // A token without a key id is checked against every key.
        let id = header.get("kid").and_then(Value::as_str);
        let mut named = self.keys.iter().filter(|key| id.is_none() || key.id.as_deref() == id).peekable();
        let is_key_known = id.is_some() && named.peek().is_some();
        if named.any(|key| key.verifies(algorithm, message.as_bytes(), signature)) {
            Ok(decode(claims).ok_or(malformed)?)
        } else if is_key_known {
            Err(invalid("the token's signature is invalid"))
        } else {
            Err(TokenError::UnknownKey)
        }
    }
}

/// The claims of a JWT whose signature is not verified. They must grant nothing.
pub fn unverified_claims(token: &str) -> Option<Claims> {
    decode(token.split('.').nth(1)?)
}

/// Decodes the header or the claims of a JWT.
fn decode(part: &str) -> Option<Claims> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

fn invalid(reason: &'static str) -> TokenError {
    TokenError::Invalid(AuthenticationFailure::new(reason))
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

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::rsa::KeySize;
    use aws_lc_rs::signature::{
        self, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair,
        RsaPublicKeyComponents,
    };
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    use super::*;
    use crate::{Groups, Principal};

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
        let (identity, expiry) = issuer.keys().check(&token, &rules(), NOW).unwrap();
        assert_eq!((identity.principal, expiry), (Principal::user("svc"), TimestampMs(1_000_060_000)));
        assert_eq!(Issuer::new().keys().check(&token, &rules(), NOW).unwrap_err().user(), None);
        let late = TimestampMs(1_000_090_000);
        assert_eq!(issuer.keys().check(&token, &rules(), late).unwrap_err().user(), Some("svc"));
    }

    #[test]
    fn groups_are_read_only_if_their_claim_is_configured() {
        let issuer = Issuer::new();
        let claims = json!({ "sub": "svc", "exp": 1_000_060, "iat": 1_000_000, "groups": ["ops"] });
        let token = issuer.sign(&json!({ "alg": "ES256" }), &claims);
        let groups = |claim: &str| {
            let rules = TokenRules { groups_claim: GroupsClaim::parse(claim), ..TokenRules::default() };
            issuer.keys().check(&token, &rules, NOW).ok().map(|(user, _)| user.principal.groups().clone())
        };
        assert_eq!(
            ["groups", "", "exp"].map(groups),
            [Some(Groups::new(["ops"])), Some(Groups::default()), None]
        );
    }

    #[test]
    fn tokens_with_missing_or_wrong_claims_are_rejected() {
        let issuer = Issuer::new();
        let header = json!({ "alg": "ES256", "kid": "one" });
        let good = json!({ "sub": "svc", "iss": "idp", "aud": "kafka", "exp": 1_000_060, "iat": 1_000_000 });
        let check = |header: &Value, claims: &Value| {
            issuer.keys().check(&issuer.sign(header, claims), &rules(), NOW).map(|(user, _)| user.principal)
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
        assert!(check(&json!({ "alg": "ES256", "kid": "one", "crit": ["x"], "x": 1 }), &good).is_err());
        // The token's `alg` header cannot override the key's algorithm.
        for algorithm in ["HS256", "none", "RS256", "ES384"] {
            assert!(check(&json!({ "alg": algorithm, "kid": "one" }), &good).is_err(), "{algorithm}");
        }
    }

    #[test]
    fn strimzi_rules_allow_clock_skew_for_nbf_but_not_for_exp() {
        let issuer = Issuer::new();
        let user_claims = UserClaim::parse("sub", "").into_iter().collect();
        let strimzi = Some(StrimziRules { user_claims, checks_type: false });
        let rules = TokenRules { strimzi, ..TokenRules::default() };
        let is_accepted = |not_before: i64, expiry: i64| {
            let claims = json!({ "sub": "svc", "nbf": not_before, "exp": expiry });
            let token = issuer.sign(&json!({ "alg": "ES256", "kid": "one" }), &claims);
            issuer.keys().check(&token, &rules, NOW).is_ok()
        };
        assert!(is_accepted(1_000_002, 1_000_060));
        assert!(!is_accepted(1_000_031, 1_000_060));
        assert!(!is_accepted(999_000, 1_000_000));
    }

    /// Whether `jwk` verifies a token that `sign` has signed with `algorithm`.
    fn is_verified(jwk: &Value, algorithm: &str, sign: impl Fn(&[u8]) -> Vec<u8>) -> bool {
        let claims =
            json!({ "sub": "svc", "iss": "idp", "aud": "kafka", "exp": 1_000_060, "iat": 1_000_000 });
        let signed =
            [json!({ "alg": algorithm }), claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let token = format!("{signed}.{}", BASE64.encode(sign(signed.as_bytes())));
        let set = json!({ "keys": [{ "kty": "RSA" }, 7, jwk] });
        TokenKeys::parse(set.to_string().as_bytes())
            .is_some_and(|keys| keys.check(&token, &rules(), NOW).is_ok())
    }

    #[test]
    fn all_curves_are_verified() {
        for (name, curve, algorithm) in [
            ("ES256", "P-256", &ECDSA_P256_SHA256_FIXED_SIGNING),
            ("ES384", "P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            ("ES512", "P-521", &signature::ECDSA_P521_SHA512_FIXED_SIGNING),
        ] {
            let [own, other] = [(); 2].map(|()| EcdsaKeyPair::generate(algorithm).unwrap());
            let point = &own.public_key().as_ref()[1..];
            let (x, y) = point.split_at(point.len() / 2);
            let jwk = json!({ "kty": "EC", "crv": curve, "alg": name, "x": BASE64.encode(x), "y": BASE64.encode(y) });
            let verified = [&own, &other].map(|pair| {
                is_verified(&jwk, name, |bytes| {
                    pair.sign(&SystemRandom::new(), bytes).unwrap().as_ref().to_vec()
                })
            });
            assert_eq!(verified, [true, false], "{name}");
        }
        let pair = Ed25519KeyPair::generate().unwrap();
        let jwk = json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(pair.public_key()) });
        assert!(is_verified(&jwk, "EdDSA", |bytes| pair.sign(bytes).as_ref().to_vec()));
    }

    #[test]
    fn rsa_keys_are_read_in_any_encoding_but_used_only_for_their_purpose() {
        let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        let public = RsaPublicKeyComponents::<Vec<u8>>::from(pair.public_key());
        let check = |field: &str, value: Value, name: &str, padding: &'static dyn signature::RsaEncoding| {
            let mut jwk = json!({ "kty": "RSA", "n": BASE64.encode(&public.n), "e": "AQAB" });
            jwk[field] = value;
            is_verified(&jwk, name, |bytes| {
                let mut signature = vec![0; 256];
                pair.sign(padding, &SystemRandom::new(), bytes, &mut signature).unwrap();
                signature
            })
        };
        let rs256 = |field: &str, value: Value| check(field, value, "RS256", &signature::RSA_PKCS1_SHA256);
        assert!(check("use", json!("sig"), "PS512", &signature::RSA_PSS_SHA512));
        assert!(rs256("n", json!(STANDARD.encode([&[0], &public.n[..]].concat()))));
        assert!(rs256("key_ops", json!(["verify"])) && rs256("alg", json!("RS256")));
        assert!(!rs256("use", json!("enc")) && !rs256("key_ops", json!(["encrypt"])));
        assert!(!rs256("alg", json!("RS512")));
    }

    #[test]
    fn invalid_or_unusable_key_sets_are_rejected() {
        for text in ["", "{}", "[]", r#"{"keys":[]}"#, r#"{"keys":[{"kty":"oct","k":"AAAA"}]}"#] {
            assert!(TokenKeys::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
