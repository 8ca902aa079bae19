//! SCRAM credential records, and the flag that marks the cluster as secured.

use std::fmt;
use std::sync::Arc;

use chronik_security::{ScramCredential, ScramMechanism};
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::{SnapshotError, inconsistent};

/// Sets a user's credential for one mechanism.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct SetScramCredential {
    /// The user name, without the principal type.
    #[prost(string, tag = "1")]
    pub user: String,
    /// Kafka's SCRAM mechanism id.
    #[prost(int32, tag = "2")]
    pub mechanism: i32,
    /// The password's salt.
    #[prost(bytes = "vec", tag = "3")]
    pub salt: Vec<u8>,
    /// The hash iteration count.
    #[prost(uint32, tag = "4")]
    pub iterations: u32,
    /// The hash of the client's key.
    #[prost(bytes = "vec", tag = "5")]
    pub stored_key: Vec<u8>,
    /// The server's key.
    #[prost(bytes = "vec", tag = "6")]
    pub server_key: Vec<u8>,
}

impl fmt::Debug for SetScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SetScramCredential({:?}, mechanism {})", self.user, self.mechanism)
    }
}

impl SetScramCredential {
    /// Creates a command that sets this credential.
    pub fn new(user: impl Into<String>, mechanism: ScramMechanism, credential: &ScramCredential) -> Self {
        Self {
            user: user.into(),
            mechanism: mechanism.code().into(),
            salt: credential.salt.to_vec(),
            iterations: credential.iterations,
            stored_key: credential.stored_key.to_vec(),
            server_key: credential.server_key.to_vec(),
        }
    }

    fn parts(&self) -> Option<((Arc<str>, ScramMechanism), ScramCredential)> {
        let mechanism = i8::try_from(self.mechanism).ok().and_then(ScramMechanism::from_code)?;
        let is_valid = [&self.salt, &self.stored_key, &self.server_key].iter().all(|bytes| !bytes.is_empty());
        if self.user.is_empty() || self.iterations == 0 || !is_valid {
            return None;
        }
        let credential = ScramCredential {
            salt: self.salt.as_slice().into(),
            iterations: self.iterations,
            stored_key: self.stored_key.as_slice().into(),
            server_key: self.server_key.as_slice().into(),
        };
        Some(((self.user.as_str().into(), mechanism), credential))
    }
}

impl Record for SetScramCredential {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let (key, credential) =
            self.parts().ok_or_else(|| CommandError::InvalidCredential { user: self.user.clone() })?;
        draft.next.sections.credentials.by_user.insert_mut(key, Arc::new(credential));
        Ok(CommandOutput::Done)
    }
}

/// Removes a user's credential for one mechanism.
#[derive(Clone, PartialEq, Message)]
pub struct RemoveScramCredential {
    /// The user's name.
    #[prost(string, tag = "1")]
    pub user: String,
    /// Kafka's SCRAM mechanism id.
    #[prost(int32, tag = "2")]
    pub mechanism: i32,
}

impl RemoveScramCredential {
    /// Creates a command that removes this credential.
    pub fn new(user: impl Into<String>, mechanism: ScramMechanism) -> Self {
        Self { user: user.into(), mechanism: mechanism.code().into() }
    }
}

impl Record for RemoveScramCredential {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let unknown = || CommandError::UnknownCredential { user: self.user.clone() };
        let mechanism = i8::try_from(self.mechanism).ok().and_then(ScramMechanism::from_code);
        let key = (self.user.as_str().into(), mechanism.ok_or_else(unknown)?);
        if !draft.next.sections.credentials.by_user.remove_mut(&key) {
            return Err(unknown());
        }
        Ok(CommandOutput::Done)
    }
}

/// Records whether the cluster requires authentication. A node that starts without the cluster secret obeys this flag,
/// so a lost setting does not open the cluster to unauthenticated clients.
#[derive(Clone, PartialEq, Message)]
pub struct SetSecured {
    /// Whether it is secured.
    #[prost(bool, tag = "1")]
    pub is_secured: bool,
}

impl SetSecured {
    /// Creates a command that sets the flag.
    pub fn new(is_secured: bool) -> Self {
        Self { is_secured }
    }
}

impl Record for SetSecured {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        draft.next.sections.credentials.is_secured = self.is_secured;
        Ok(CommandOutput::Done)
    }
}

/// The credential section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Credentials {
    by_user: RedBlackTreeMapSync<(Arc<str>, ScramMechanism), Arc<ScramCredential>>,
    is_secured: bool,
}

impl MetadataImage {
    /// A user's credential for a mechanism.
    pub fn scram_credential(&self, user: &str, mechanism: ScramMechanism) -> Option<&Arc<ScramCredential>> {
        self.sections.credentials.by_user.get(&(user.into(), mechanism))
    }

    /// All credentials, by user and mechanism.
    pub fn scram_credentials(&self) -> impl Iterator<Item = (&str, ScramMechanism, &Arc<ScramCredential>)> {
        let all = self.sections.credentials.by_user.iter();
        all.map(|((user, mechanism), credential)| (&**user, *mechanism, credential))
    }

    /// Whether the cluster is marked as secured.
    pub fn is_secured(&self) -> bool {
        self.sections.credentials.is_secured
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CredentialsMessage {
    #[prost(message, repeated, tag = "16")]
    credentials: Vec<SetScramCredential>,
    #[prost(bool, tag = "17")]
    is_secured: bool,
}

impl Section for Credentials {
    type Message = CredentialsMessage;

    fn to_message(&self) -> CredentialsMessage {
        let all = self.by_user.iter();
        let credentials = all
            .map(|((user, mechanism), credential)| SetScramCredential::new(&**user, *mechanism, credential));
        CredentialsMessage { credentials: credentials.collect(), is_secured: self.is_secured }
    }

    fn from_message(message: CredentialsMessage) -> Result<Self, SnapshotError> {
        let mut credentials = Self { is_secured: message.is_secured, ..Self::default() };
        for stored in &message.credentials {
            let (key, credential) =
                stored.parts().ok_or_else(|| inconsistent(format!("invalid credential: {stored:?}")))?;
            credentials.by_user.insert_mut(key, Arc::new(credential));
        }
        Ok(credentials)
    }
}
