//! The secrets that browsers hold: the key in the console link that is printed at startup, and session keys.
//!
//! Both are stored in an `HttpOnly`, `SameSite=Strict` cookie, which scripts cannot read and other sites cannot send.

use chronik_admin::hex;
use chronik_security::{Secret, keyed_hash};
use hyper::HeaderMap;
use hyper::header::{COOKIE, HeaderValue, ORIGIN};

use super::transport::Caller;

/// Bytes of the secret.
const KEY_BYTES: usize = 16;
/// The prefix of the cookie name. The port is appended, because browsers share a host's cookies among all its ports.
const COOKIE_NAME: &str = "chronik-console";
/// The maximum number of keys that are read from a request.
const COOKIES_MAX: usize = 32;

/// A secret of 128 bits.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(String);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl Key {
    /// Generates a key. Returns `None` if the system's random source fails.
    pub(super) fn generate() -> Option<Self> {
        let mut bytes = [0; KEY_BYTES];
        getrandom::fill(&mut bytes).ok()?;
        Some(Self(hex(&bytes)))
    }

    /// The query string of the console link.
    pub fn query(&self) -> String {
        format!("?key={}", self.0)
    }

    /// The key that a query string claims.
    pub(super) fn in_query(query: &str) -> Option<Self> {
        query.strip_prefix("key=").map(Self::claimed)
    }

    /// The key that a browser has sent.
    pub(super) fn claimed(text: &str) -> Self {
        Self(text.to_owned())
    }

    /// Identifies the key without disclosing it, also through the timing of a comparison.
    pub(super) fn digest(&self) -> String {
        self.sign(&[])
    }

    /// An HMAC of `parts` under this key.
    pub(super) fn sign(&self, parts: &[&[u8]]) -> String {
        hex(&keyed_hash(self.0.as_bytes(), parts))
    }

    /// The key as a secret for deriving other keys.
    pub(super) fn secret(&self) -> Secret {
        self.0.as_str().into()
    }

    /// The `Set-Cookie` value for this key. A cookie set over TLS is sent only over TLS. `is_https` is whether the browser
    /// is known to use TLS, which a proxy may end.
    pub(super) fn cookie(&self, caller: Caller, is_https: bool) -> String {
        let secure = if caller.is_encrypted || is_https { "; Secure" } else { "" };
        format!("{}{}; HttpOnly; SameSite=Strict{secure}", cookie_name(caller), self.0)
    }

    /// The keys that a request's cookies claim, under the name of any port: the nodes behind a proxy may have several.
    pub(super) fn in_cookies(headers: &HeaderMap, caller: Caller) -> Vec<Self> {
        let keys = cookies(headers, COOKIE_NAME)
            .filter(|(suffix, _)| suffix.ends_with("-tls") == caller.is_encrypted)
            .map(|(_, key)| Self::claimed(key));
        keys.take(COOKIES_MAX).collect()
    }
}

/// Whether the browser says that it has sent a request over TLS, or else a proxy does. The headers need no trust: they
/// only restrict the sender's own cookie.
pub(super) fn is_https(headers: &HeaderMap) -> bool {
    let text = |name: &str| Some(headers.get(name)?.to_str().ok()?.to_ascii_lowercase());
    let by_proxy = || {
        text("x-forwarded-proto").is_some_and(|it| it.starts_with("https"))
            || text("forwarded").is_some_and(|it| it.replace('"', "").contains("proto=https"))
    };
    text(ORIGIN.as_str())
        .filter(|origin| origin.starts_with("http"))
        .map_or_else(by_proxy, |origin| origin.starts_with("https:"))
}

/// The cookies whose names have this prefix, as the rest of the name and the value. Those of the domain's other
/// sites are in the same header, and may have any bytes.
pub(super) fn cookies<'a>(
    headers: &'a HeaderMap,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let lists = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
    lists
        .flat_map(|list| list.split(|byte| *byte == b';'))
        .filter_map(|cookie| str::from_utf8(cookie).ok().filter(|text| text.is_ascii()))
        .filter_map(move |it| it.trim().strip_prefix(prefix)?.split_once('='))
}

/// The cookie name, with its `=`. Browsers do not let a plain HTTP page replace a secure cookie, so the two have
/// different names.
fn cookie_name(caller: Caller) -> String {
    format!("{COOKIE_NAME}-{}{}=", caller.port, if caller.is_encrypted { "-tls" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_is_that_of_the_origin_or_else_of_the_proxy() {
        for (headers, expected) in [
            (&[("origin", "https://kafka.example")][..], true),
            (&[("origin", "http://10.0.0.1:9644"), ("x-forwarded-proto", "https")], false),
            (&[("x-forwarded-proto", "HTTPS, http")], true),
            (&[("forwarded", "for=10.0.0.7;proto=\"https\"")], true),
            (&[], false),
        ] {
            let map =
                headers.iter().map(|(name, text)| (name.parse().unwrap(), text.parse().unwrap())).collect();
            assert_eq!(is_https(&map), expected, "{headers:?}");
        }
    }

    #[test]
    fn keys_are_read_from_the_cookies_of_any_port_with_the_same_transport() {
        let (key, other) = (Key::generate().unwrap(), Key::generate().unwrap());
        assert_ne!(key.digest(), other.digest());
        assert_eq!(Key::in_query(&key.query()[1..]).as_ref(), Some(&key));
        let at = |port, is_encrypted| Caller {
            address: [127, 0, 0, 1].into(),
            peer: [127, 0, 0, 1].into(),
            port,
            is_encrypted,
            is_node: false,
        };
        let cookies =
            format!("a=b; {}; {}", key.cookie(at(9645, false), true), other.cookie(at(9644, true), false));
        let mut headers = HeaderMap::new();
        headers.insert(COOKIE, cookies.parse().unwrap());
        assert_eq!(Key::in_cookies(&headers, at(9644, false)), [key]);
        assert_eq!(Key::in_cookies(&headers, at(9644, true)), [other]);
    }
}
