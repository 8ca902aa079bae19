//! The value types of settings, and their parsers.

use std::net::IpAddr;
use std::path::PathBuf;

use chronik_security::Secret;
use chronik_types::NodeId;

use crate::list_items;

/// A kind of value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    /// `true` or `false`.
    Boolean,
    /// A number within the setting's range.
    Integer,
    /// Any text.
    Text,
    /// A string that never appears in logs, errors or responses.
    Secret,
    /// Rules that map certificate subjects to user names.
    PrincipalRules,
    /// A path.
    Path,
    /// A network address of this machine, or a name for it.
    Host,
    /// A host with an optional port.
    Advertise,
    /// The nodes of a cluster, with their ports.
    Peers,
    /// The Raft addresses of nodes.
    Contacts,
    /// Additional listeners.
    ExternalListeners,
    /// A filter of log lines.
    LogFilter,
    /// One of these keywords.
    OneOf(&'static [&'static str]),
    /// A comma-separated list of these keywords.
    ListOf(&'static [&'static str]),
    /// A floating-point number within the setting's range.
    Number,
}

impl ValueType {
    /// Describes the valid values, to complete "should be …".
    pub fn form(self, range: (i64, i64)) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Integer => match range {
                (min, i64::MAX) => format!("an integer of at least {min}"),
                (min, max) => format!("an integer from {min} to {max}"),
            },
            Self::Text => "a string without control characters".to_owned(),
            Self::Secret => "a secret string, which is never displayed".to_owned(),
            Self::PrincipalRules => "a list of DEFAULT and RULE:pattern/replacement/".to_owned(),
            Self::Path => "a path".to_owned(),
            Self::Host => "an IP address or a host name, such as 127.0.0.1 or ::".to_owned(),
            Self::Advertise => "host or host:port, such as broker1.example.com:9092".to_owned(),
            Self::Peers => {
                "a list of host:kafka_port:raft_port, such as node1:9092:9093,node2:9092:9093,node3:9092:9093"
                    .to_owned()
            }
            Self::Contacts => "a list of host:raft_port, such as node1:9093".to_owned(),
            Self::ExternalListeners => {
                "a list of NAME:port=host:port, such as EXTERNAL:19092=localhost:9092".to_owned()
            }
            Self::LogFilter => {
                "a level (off, error, warn, info, debug, trace) or a list such as info,chronik_log=debug"
                    .to_owned()
            }
            Self::OneOf(words) => words.join(" or "),
            Self::ListOf([others @ .., last]) if !others.is_empty() => {
                format!("a list of {} and {last}", others.join(", "))
            }
            Self::ListOf(words) => format!("a list of {}", words.concat()),
            Self::Number => match range {
                (min, i64::MAX) => format!("a number of at least {min}"),
                (min, max) => format!("a number from {min} to {max}"),
            },
        }
    }
}

/// A parse failure, with details if the expected form does not make the problem obvious.
pub type Invalid = Option<String>;

/// A type that a setting can have.
pub trait Value: Sized {
    /// The kind of text that a field of this type is parsed from.
    const TYPE: ValueType = ValueType::Text;

    /// Parses a value that is set.
    fn parse(text: &str) -> Result<Self, Invalid>;

    /// Parses the default.
    fn parse_default(text: &str) -> Result<Self, Invalid> {
        Self::parse(text)
    }
}

macro_rules! numbers {
    ($value_type:ident: $($type:ty),+) => {$(
        impl Value for $type {
            const TYPE: ValueType = ValueType::$value_type;
            fn parse(text: &str) -> Result<Self, Invalid> {
                // An unsigned type accepts `-0` too.
                let text = if text.parse::<i64>() == Ok(0) { "0" } else { text };
                text.parse().map_err(|_| None)
            }
        }
    )+};
}

numbers!(Integer: i16, i32, i64, u16, u32, u64, usize);
numbers!(Number: f64);

impl Value for String {
    fn parse(text: &str) -> Result<Self, Invalid> {
        if text.is_empty() { Err(None) } else { Ok(text.to_owned()) }
    }
}

impl Value for Vec<String> {
    fn parse(text: &str) -> Result<Self, Invalid> {
        Ok(list_items(text).map(str::to_owned).collect())
    }
}

impl Value for NodeId {
    const TYPE: ValueType = ValueType::Integer;
    fn parse(text: &str) -> Result<Self, Invalid> {
        i32::parse(text).map(NodeId)
    }
}

impl Value for bool {
    const TYPE: ValueType = ValueType::Boolean;
    fn parse(text: &str) -> Result<Self, Invalid> {
        match text.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(None),
        }
    }
}

impl Value for Secret {
    const TYPE: ValueType = ValueType::Secret;
    fn parse(text: &str) -> Result<Self, Invalid> {
        if text.is_empty() { Err(None) } else { Ok(text.into()) }
    }
}

impl Value for PathBuf {
    const TYPE: ValueType = ValueType::Path;
    fn parse(text: &str) -> Result<Self, Invalid> {
        if text.is_empty() || text.contains('\0') { Err(None) } else { Ok(text.into()) }
    }
}

impl<T: Value> Value for Option<T> {
    const TYPE: ValueType = T::TYPE;
    fn parse(text: &str) -> Result<Self, Invalid> {
        if text.is_empty() { Ok(None) } else { T::parse(text).map(Some) }
    }
}

/// An address to listen on, or a name for one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host(pub String);

impl Value for Host {
    const TYPE: ValueType = ValueType::Host;
    fn parse(text: &str) -> Result<Self, Invalid> {
        let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        let is_address = bare.parse::<IpAddr>().is_ok();
        let is_name = !bare.is_empty()
            && bare.chars().all(|char| char.is_ascii_alphanumeric() || matches!(char, '.' | '-' | '_'));
        if is_address || is_name { Ok(Self(bare.to_owned())) } else { Err(None) }
    }
}

/// How old records are removed (`cleanup.policy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Segments beyond the retention limits are deleted.
    pub delete: bool,
    /// The last record of each key is kept.
    pub compact: bool,
}

impl CleanupPolicy {
    /// `cleanup.policy=delete`, the default.
    pub const DELETE: Self = Self { delete: true, compact: false };
    /// `cleanup.policy=compact`.
    pub const COMPACT: Self = Self { delete: false, compact: true };
    /// `cleanup.policy=compact,delete`.
    pub const COMPACT_AND_DELETE: Self = Self { delete: true, compact: true };
}

impl Value for CleanupPolicy {
    const TYPE: ValueType = ValueType::ListOf(&["compact", "delete"]);
    fn parse(text: &str) -> Result<Self, Invalid> {
        let mut policies = Self { delete: false, compact: false };
        for word in text.split(',').map(str::trim).filter(|_| !text.is_empty()) {
            match word {
                "delete" => policies.delete = true,
                "compact" => policies.compact = true,
                _ => return Err(None),
            }
        }
        Ok(policies)
    }
}
