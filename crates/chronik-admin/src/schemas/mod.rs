//! A client of the schema registry's REST API, and a decoder of records that uses it.
//!
//! A [`Registry`] is the cluster's own, which is reached on the Kafka connection, or an external one at a URL.

mod candidate;
mod concurrent;
mod decoder;
mod error;
mod export;
mod external;
mod import;
mod model;
mod names;
mod obstacles;
mod references;
mod registry;
mod replica;
mod stored;
#[cfg(test)]
mod tests;
mod transport;

pub use candidate::{Candidate, parse_reference};
pub use chronik_registry::acl_topic;
pub use concurrent::read_each;
pub use decoder::{Decoded, DecodedRecord, Decoder, Part};
pub use error::RegistryError;
pub use export::{Export, Settings};
pub use external::{EXTERNAL_URL, External};
pub use import::ImportPlan;
pub use model::{
    Compatibility, Definition, LEVEL, Reference, Registered, RegistryConfig, RegistryStatus, SchemaVersion,
    Version,
};
pub use names::{context_of, is_scope, qualify, scope_name};
pub use registry::Registry;
pub use stored::StoredSettings;
pub use transport::Transport;
