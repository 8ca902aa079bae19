//! The authentication error that all SASL mechanisms share, and the PLAIN message parser.

use std::fmt;

/// The reason for a failed authentication. It is only logged: clients get the same message for every reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthenticationFailure {
    reason: &'static str,
    is_temporary: bool,
}

impl AuthenticationFailure {
    /// Creates a permanent failure. `reason` must not reveal any client input.
    pub const fn new(reason: &'static str) -> Self {
        Self { reason, is_temporary: false }
    }

    /// Creates a failure for credentials that the broker cannot verify at the moment. They may be valid, so the client
    /// must be able to retry.
    pub const fn temporary(reason: &'static str) -> Self {
        Self { reason, is_temporary: true }
    }

    /// Whether the broker was unable to verify the credentials.
    pub const fn is_temporary(self) -> bool {
        self.is_temporary
    }
}

impl fmt::Display for AuthenticationFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason)
    }
}

/// The credentials in a PLAIN message (RFC 4616): `[authorization id] NUL user NUL password`.
#[derive(Clone)]
pub struct PlainLogin {
    /// The user name.
    pub user: String,
    /// The password.
    pub password: crate::Secret,
}

impl PlainLogin {
    /// Parses a PLAIN message.
    pub fn parse(token: &[u8]) -> Result<Self, AuthenticationFailure> {
        let text = std::str::from_utf8(token)
            .map_err(|_| AuthenticationFailure::new("the PLAIN message is not valid UTF-8"))?;
        let parts: Vec<&str> = text.split('\0').collect();
        let [authorization, user, password] = parts[..] else {
            return Err(AuthenticationFailure::new("the PLAIN message does not have exactly three fields"));
        };
        if user.is_empty() || password.is_empty() {
            return Err(AuthenticationFailure::new("the user name or password is empty"));
        }
        if !authorization.is_empty() && authorization != user {
            return Err(AuthenticationFailure::new("the authorization id differs from the user name"));
        }
        Ok(Self { user: user.to_owned(), password: password.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_message_needs_three_fields_and_a_matching_authorization_id() {
        for good in ["\0alice\0secret", "alice\0alice\0secret"] {
            let login = PlainLogin::parse(good.as_bytes()).map(|login| (login.user, login.password));
            let (user, password) = login.expect("the message is valid");
            assert_eq!((user.as_str(), password.expose()), ("alice", "secret"));
        }
        for wrong in ["", "\0alice", "\0alice\0", "\0\0secret", "bob\0alice\0secret", "\0alice\0a\0b"] {
            assert!(PlainLogin::parse(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
        assert!(PlainLogin::parse(b"\0\xff\0x").is_err());
    }
}
