//! What ends a log-in, and messages that are read alike by several mechanisms.

use std::fmt;

/// Why somebody was not let in. It is for the log; clients hear the same words for every reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    reason: &'static str,
    is_temporary: bool,
}

impl Failure {
    /// The reason, in words that show nothing of what the client has sent.
    pub const fn new(reason: &'static str) -> Self {
        Self { reason, is_temporary: false }
    }

    /// The broker cannot check the credentials at the moment. They may be valid, so the client must be able to retry.
    pub const fn temporary(reason: &'static str) -> Self {
        Self { reason, is_temporary: true }
    }

    /// Whether the credentials were not checked.
    pub const fn is_temporary(self) -> bool {
        self.is_temporary
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason)
    }
}

/// What a client sends by PLAIN (RFC 4616): `[authorization id] 0 user 0 password`.
#[derive(Clone)]
pub struct PlainLogin {
    /// The user who wants in.
    pub user: String,
    /// The password.
    pub password: crate::Secret,
}

impl PlainLogin {
    /// Reads the message.
    pub fn parse(token: &[u8]) -> Result<Self, Failure> {
        let text = std::str::from_utf8(token).map_err(|_| Failure::new("the message of PLAIN is no text"))?;
        let parts: Vec<&str> = text.split('\0').collect();
        let [authorization, user, password] = parts[..] else {
            return Err(Failure::new("the message of PLAIN has other than three parts"));
        };
        if user.is_empty() || password.is_empty() {
            return Err(Failure::new("the user or the password is empty"));
        }
        if !authorization.is_empty() && authorization != user {
            return Err(Failure::new("the client wants to act as another user than it logs in as"));
        }
        Ok(Self { user: user.to_owned(), password: password.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_has_three_parts_and_one_user() {
        for good in ["\0alice\0secret", "alice\0alice\0secret"] {
            let login = PlainLogin::parse(good.as_bytes()).map(|login| (login.user, login.password));
            let (user, password) = login.expect("it is whole");
            assert_eq!((user.as_str(), password.expose()), ("alice", "secret"));
        }
        for wrong in ["", "\0alice", "\0alice\0", "\0\0secret", "bob\0alice\0secret", "\0alice\0a\0b"] {
            assert!(PlainLogin::parse(wrong.as_bytes()).is_err(), "{wrong:?}");
        }
        assert!(PlainLogin::parse(b"\0\xff\0x").is_err());
    }
}
