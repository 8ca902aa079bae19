//! The resources that a file declares, each with its line.

use std::collections::BTreeMap;

use chronik_security::{ScramMechanism, Secret};

use crate::access::{AclBinding, QuotaEntity};

/// A value and the line that declares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Located<T> {
    /// The line, counted from 1.
    pub line: usize,
    /// The value.
    pub value: T,
}

/// Values by Kafka's key. `None` removes the value.
pub type DeclaredValues<T> = BTreeMap<String, Located<Option<T>>>;

/// All declared resources.
#[derive(Debug, Default)]
pub struct Declared {
    /// The topics by name.
    pub topics: BTreeMap<String, Located<DeclaredTopic>>,
    /// The SCRAM users by name.
    pub users: BTreeMap<String, Located<DeclaredUser>>,
    /// The ACLs with their lines.
    pub acls: BTreeMap<AclBinding, usize>,
    /// The quotas of each entity.
    pub quotas: BTreeMap<QuotaEntity, Located<DeclaredValues<f64>>>,
}

/// A topic. An omitted value is the cluster default for a new topic, and unchanged for an existing one.
#[derive(Debug, Default)]
pub struct DeclaredTopic {
    /// The partition count.
    pub partitions: Option<Located<i32>>,
    /// The replication factor.
    pub replicas: Option<Located<i16>>,
    /// The configs.
    pub configs: DeclaredValues<String>,
}

/// A SCRAM user.
#[derive(Debug)]
pub struct DeclaredUser {
    /// The password.
    pub password: Secret,
    /// The user's only mechanisms.
    pub mechanisms: Vec<ScramMechanism>,
    /// The PBKDF2 iteration count. `None` keeps that of an existing credential.
    pub iterations: Option<u32>,
}

/// The reason that a line cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineError {
    /// The line, counted from 1.
    pub line: usize,
    /// The cause and the remedy.
    pub message: String,
    /// Whether the line is well-formed, and has a value that the cluster would reject.
    pub is_rejection: bool,
}

impl LineError {
    /// Creates the error.
    pub fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into(), is_rejection: false }
    }
}
