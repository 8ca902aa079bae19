//! The secrets that browsers hold: the key in the console link that is printed at startup, and session keys.
//!
//! Both are stored in an `HttpOnly`, `SameSite=Strict` cookie, which scripts cannot read and other sites cannot send.

use std::fmt::Write as _;

use chronik_security::Secret;
use hyper::HeaderMap;
use hyper::header::COOKIE;

use super::transport::Caller;

/// Bytes of the secret.
const KEY_BYTES: usize = 16;
/// The prefix of the cookie name. The port is appended, because browsers share a host's cookies among all its ports.
const COOKIE_NAME: &str = "chronik-console";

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
        let mut text = String::new();
        for byte in bytes {
            write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        }
        Some(Self(text))
    }

    /// The query string of the console link.
    pub fn query(&self) -> String {
        format!("?key={}", self.0)
    }

    /// Whether a query string has this key.
    pub(super) fn is_in_query(&self, query: &str) -> bool {
        query.strip_prefix("key=").is_some_and(|given| self.is(given))
    }

    /// The key as a secret for deriving other keys.
    pub(super) fn secret(&self) -> Secret {
        self.0.as_str().into()
    }

    /// The `Set-Cookie` value for this key. A cookie set over TLS is sent only over TLS.
    pub(super) fn cookie(&self, caller: Caller) -> String {
        let secure = if caller.is_encrypted { "; Secure" } else { "" };
        format!("{}{}; HttpOnly; SameSite=Strict{secure}", cookie_name(caller), self.0)
    }

    /// Whether a request has that cookie.
    pub(super) fn is_in_cookies(&self, headers: &HeaderMap, caller: Caller) -> bool {
        let name = cookie_name(caller);
        let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
        let mut cookies = cookies.flat_map(|cookies| cookies.split(';'));
        cookies.any(|cookie| cookie.trim().strip_prefix(&name).is_some_and(|given| self.is(given)))
    }

    /// Compares in constant time.
    fn is(&self, given: &str) -> bool {
        let differences = self.0.bytes().zip(given.bytes()).map(|(own, given)| own ^ given);
        given.len() == self.0.len() && differences.fold(0, |all, difference| all | difference) == 0
    }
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
    fn only_the_exact_key_is_accepted() {
        let (key, other) = (Key::generate().unwrap(), Key::generate().unwrap());
        assert_ne!(key, other);
        assert!(key.is_in_query(key.query().trim_start_matches('?')));
        for wrong in ["", "key=", "key", &other.query()[1..], &key.query()[1..20]] {
            assert!(!key.is_in_query(wrong), "{wrong}");
        }
        let at = |port| Caller { address: [127, 0, 0, 1].into(), port, is_encrypted: false, is_node: false };
        let with = |cookie: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(COOKIE, cookie.parse().unwrap());
            key.is_in_cookies(&headers, at(9644))
        };
        let cookie = key.cookie(at(9644));
        let cookie = cookie.split(';').next().unwrap();
        assert!(with(cookie) && with(&format!("a=b; {cookie}")));
        assert!(!with(&key.cookie(at(9645))) && !with(&other.cookie(at(9644))) && !with("a=b"));
    }
}
