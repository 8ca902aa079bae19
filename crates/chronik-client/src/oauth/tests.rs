//! Tests of the OAUTHBEARER settings, the responses of issuers, and the cache. None of them connects.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};

use super::cache::Grant;
use super::*;
use crate::{Security, link_settings, parse_properties};

const CA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/ca.pem");
const CLIENT: &str = "~client.id=app\n~client.secret=hunter2\n";

/// `~` stands for `sasl.oauthbearer.`.
fn properties(url: &str, text: &str) -> std::collections::BTreeMap<String, String> {
    let text = format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n{URL}={url}\n{text}");
    parse_properties(&text.replace('~', "sasl.oauthbearer.")).unwrap()
}

fn of_link(url: &str, text: &str) -> Result<Security, String> {
    Security::of_link(&link_settings(&properties(url, text))?)
}

fn address() -> Address {
    Address { host: "localhost".to_owned(), port: 1 }
}

#[test]
fn java_and_librdkafka_properties_give_the_same_request() {
    let jaas =
        "sasl.jaas.config=a.B required clientId=app clientSecret='hunter2+' scope='a b' extension_pool='p'";
    let newer = "~client.credentials.client.id=new\n~client.credentials.client.secret=s";
    for (text, credentials) in [
        (format!("{jaas} ssl.truststore.location='{CA}';"), "app:hunter2+"),
        (format!("{jaas} ssl.truststore.location='{CA}';\n~header.urlencode=true"), "app:hunter2%2B"),
        (format!("{jaas} ssl.truststore.location='{CA}';\n{newer}"), "new:s"),
        (
            format!("{CLIENT}~method=oidc\n~scope=a b\n~extensions=pool=p\nhttps.ca.location={CA}"),
            "app:hunter2",
        ),
    ] {
        let url = "https://localhost/token?key=hunter2";
        for security in
            [Security::of_properties(&properties(url, &text)).unwrap(), of_link(url, &text).unwrap()]
        {
            assert!(!format!("{security:?}").contains("hunter2"));
            let sasl = security.sasl.unwrap();
            let Some(Tokens::Issued(endpoint, _)) = sasl.tokens else { panic!("{text}") };
            assert_eq!(endpoint.authorization.expose(), format!("Basic {}", STANDARD.encode(credentials)));
            assert_eq!(endpoint.form, "grant_type=client_credentials&scope=a+b");
            assert_eq!(sasl.extensions, "pool=p\u{1}");
        }
    }
}

#[test]
fn invalid_settings_are_named_without_their_values() {
    for (url, text, expected) in [
        ("", CLIENT.to_owned(), URL),
        ("http://app:hunter2@localhost/", CLIENT.to_owned(), "without a user"),
        ("http://localhost/", "~client.secret=hunter2".to_owned(), "client.id"),
        ("http://localhost/", format!("{CLIENT}~assertion.file=hunter2"), "only the client_credentials"),
        ("http://localhost/", format!("{CLIENT}~extensions=hunter2"), "NAME=VALUE"),
    ] {
        let error = of_link(url, &text).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn broker_reads_no_file_for_a_token() {
    let in_jaas = format!("{CLIENT}sasl.jaas.config=a.B required ssl.truststore.location='{CA}';");
    for (url, text, expected) in [
        (format!("file://{CA}"), String::new(), "cannot read its token from a file"),
        (format!("\\ FILE:{CA}"), String::new(), "cannot read its token from a file"),
        ("https://localhost/".to_owned(), in_jaas, "trust store"),
        ("https://localhost/".to_owned(), format!("{CLIENT}https.ca.location={CA}"), "https.ca.content"),
    ] {
        let sent = properties(&url, &text).into_iter().map(|(name, value)| (name, value.into_bytes()));
        let error = Security::of_link(&sent.collect()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn endpoint_must_be_listed_or_else_encrypted_or_local() {
    for (url, list, expected) in [
        ("https://issuer.invalid/t", None, true),
        ("http://127.0.0.1:1/t", None, true),
        ("http://issuer.invalid/t", None, false),
        ("http://issuer.invalid/t", Some("https://other.invalid, http://issuer.invalid/t"), true),
        ("https://issuer.invalid/t2", Some("https://issuer.invalid/t"), false),
        ("http://localhost/t", Some("none"), false),
    ] {
        let security = of_link(url, &format!("{CLIENT}https.ca.location={CA}")).unwrap();
        let tokens = security.with_allowed_token_urls(list).sasl.unwrap().tokens;
        assert_eq!(matches!(tokens, Some(Tokens::Issued(..))), expected, "{url} in {list:?}");
    }
}

#[test]
fn response_gives_the_shorter_lifetime_or_an_error_without_its_text() {
    let jwt = |exp: u32| format!("h.{}.s", URL_SAFE_NO_PAD.encode(format!(r#"{{"exp":{exp}}}"#)));
    let body = |token: &str, life: &str| format!(r#"{{"access_token":"{token}","expires_in":{life}}}"#);
    let refused = |text: &str| Err(TokenError::Refused(address(), text.to_owned()));
    for (status, body, expected) in [
        (200, body("opaque", "300"), Ok(300)),
        (200, body("opaque", "\"300\""), Ok(300)),
        (200, body("opaque", "1e300"), Ok(86_400)),
        (200, body("opaque", "\"NaN\""), Ok(60)),
        (200, body(&jwt(1_010), "300"), Ok(10)),
        (200, body(&jwt(900), "300"), Ok(300)),
        (200, body("a\\u0001b", "300"), Err(TokenError::Malformed(address()))),
        (200, "<html>".to_owned(), Err(TokenError::Malformed(address()))),
        (401, r#"{"error":"invalid_client"}"#.to_owned(), refused("401 (invalid_client)")),
        (400, r#"{"error":"hunter2"}"#.to_owned(), refused("400")),
        (302, String::new(), refused("302")),
        (503, String::new(), Err(TokenError::Unavailable(address(), 503))),
    ] {
        let grant = endpoint::read_response(&address(), status, body.as_bytes(), 1_000.0);
        assert_eq!(grant.map(|it| it.lifetime.as_secs()), expected, "{body}");
    }
}

#[test]
fn token_is_replaced_early_and_outlasts_a_failing_issuer() {
    let (mut cache, start) = (Cache::default(), cache::now());
    // The second, whether a broker has rejected the token, what the issuer would grant for 100 s, and the result.
    for (second, is_rejected, granted, expected) in [
        (0, false, Some("a"), Some("a")),
        (69, false, Some("b"), Some("a")),
        (70, false, None, Some("a")),
        (70, false, Some("b"), Some("a")),
        (100, false, None, None),
        (101, false, Some("b"), Some("b")),
        (101, true, Some("c"), Some("b")),
        (102, false, Some("c"), Some("c")),
    ] {
        if is_rejected {
            cache.note_rejection();
        }
        let grant = granted.map(|token| Grant { token: token.into(), lifetime: Duration::from_secs(100) });
        let token = cache.get(&|| start + Duration::from_secs(second), |_| {
            grant.ok_or(TokenError::Unavailable(address(), 503))
        });
        assert_eq!(token.ok().as_ref().map(Secret::expose), expected, "at {second} s");
    }
}
