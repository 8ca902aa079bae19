//! Stored SCRAM credentials (RFC 5802). They can verify a password, but do not reveal it.

use std::fmt;
use std::sync::Arc;

/// A SCRAM mechanism, identified by its hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl ScramMechanism {
    /// All mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The code in Kafka's protocol.
    pub const fn code(self) -> i8 {
        self as i8
    }

    /// Returns the mechanism with this code.
    pub const fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(Self::Sha256),
            2 => Some(Self::Sha512),
            _ => None,
        }
    }

    /// The SASL mechanism name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }
}

/// A user's credential for one mechanism. `Debug` omits the keys: together with a recorded exchange, they would let an
/// attacker impersonate the user.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// The salt.
    pub salt: Arc<[u8]>,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The hash of the client key, used to verify the client's proof.
    pub stored_key: Arc<[u8]>,
    /// The key with which the server authenticates itself to the client.
    pub server_key: Arc<[u8]>,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ScramCredential({} iterations)", self.iterations)
    }
}
