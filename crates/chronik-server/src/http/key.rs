//! Secrets that browsers hold: the key in the link that the start message shows, and the key of a session.
//!
//! Both are kept in a cookie that no script reads and that the browser sends with the console's own pages alone.

use std::fmt::Write as _;

use chronik_security::Secret;
use hyper::HeaderMap;
use hyper::header::COOKIE;

use super::transport::Caller;

/// Bytes of the secret.
const KEY_BYTES: usize = 16;
/// The name of the cookie begins so. The port follows, as browsers give the cookies of a machine to all of its ports.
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
    /// A new one; `None` where the system has no random bytes.
    pub(super) fn draw() -> Option<Self> {
        let mut bytes = [0; KEY_BYTES];
        getrandom::fill(&mut bytes).ok()?;
        let mut text = String::new();
        for byte in bytes {
            write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        }
        Some(Self(text))
    }

    /// What stands behind the address in the link.
    pub fn query(&self) -> String {
        format!("?key={}", self.0)
    }

    /// Whether a link has it.
    pub(super) fn is_in_query(&self, query: &str) -> bool {
        query.strip_prefix("key=").is_some_and(|given| self.is(given))
    }

    /// The key as a secret to make other keys from.
    pub(super) fn secret(&self) -> Secret {
        self.0.as_str().into()
    }

    /// The cookie that holds it. One that is set over TLS is sent over TLS only.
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

    /// Compares in a time that does not tell how much was right.
    fn is(&self, given: &str) -> bool {
        let differences = self.0.bytes().zip(given.bytes()).map(|(own, given)| own ^ given);
        given.len() == self.0.len() && differences.fold(0, |all, difference| all | difference) == 0
    }
}

/// With its `=`. A browser lets no plain page replace a cookie of TLS, so the two have different names.
fn cookie_name(caller: Caller) -> String {
    format!("{COOKIE_NAME}-{}{}=", caller.port, if caller.is_encrypted { "-tls" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_key_opens() {
        let (key, other) = (Key::draw().unwrap(), Key::draw().unwrap());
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
