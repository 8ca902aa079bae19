//! Log levels as Kafka's tools set them at run time (KIP-412).

use std::collections::BTreeMap;

/// A log level, with Kafka's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names are Kafka's own")]
pub enum LogLevel {
    Off,
    Fatal,
    Error,
    Warn,
    Info,
    Debug,
    Trace,
}

impl LogLevel {
    /// All levels, the quietest first.
    pub const ALL: [Self; 7] =
        [Self::Off, Self::Fatal, Self::Error, Self::Warn, Self::Info, Self::Debug, Self::Trace];

    /// Its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "OFF",
            Self::Fatal => "FATAL",
            Self::Error => "ERROR",
            Self::Warn => "WARN",
            Self::Info => "INFO",
            Self::Debug => "DEBUG",
            Self::Trace => "TRACE",
        }
    }

    /// The level of this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name() == name)
    }
}

/// The root logger's name.
pub const ROOT_LOGGER: &str = "root";

/// The process's loggers. A level applies to the named logger and its descendants until the process exits.
pub trait Loggers: Send + Sync {
    /// All loggers with their effective levels, including [`ROOT_LOGGER`].
    fn levels(&self) -> BTreeMap<String, LogLevel>;

    /// Whether a level can be set for this name.
    fn exists(&self, name: &str) -> bool;

    /// Sets levels immediately and atomically. `None` makes a logger inherit its parent's level again.
    fn set(&self, changes: &[(String, Option<LogLevel>)]);
}
