//! What is kept of a user's password: enough to check a log-in by SCRAM (RFC 5802), and nothing that gives it back.

use std::fmt;
use std::sync::Arc;

/// A hash function of SCRAM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl ScramMechanism {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Kafka's number of it.
    pub const fn code(self) -> i8 {
        self as i8
    }

    /// The mechanism of this number.
    pub const fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(Self::Sha256),
            2 => Some(Self::Sha512),
            _ => None,
        }
    }

    /// Its name in SASL.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// A user's credential for one mechanism. With the keys and a recorded log-in one can pose as the user, so they are never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// What the password was salted with.
    pub salt: Arc<[u8]>,
    /// How often it was hashed.
    pub iterations: u32,
    /// The hash of the client's key, which checks the client.
    pub stored_key: Arc<[u8]>,
    /// The key that proves to the client who the server is.
    pub server_key: Arc<[u8]>,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScramCredential({} iterations)", self.iterations)
    }
}
