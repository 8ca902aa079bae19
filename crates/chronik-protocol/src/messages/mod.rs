//! Every message that a broker handles, stores or forwards, in all versions that Apache Kafka 4.4.0 supports.
//!
//! The code is generated at build time from the files under `schema/`; `chronik-protocol-gen` documents their syntax.
//! Each message is one struct with the fields of all versions. It has its own module, which also holds its nested
//! structs, such as [`metadata_response::MetadataResponseTopic`]. `Default` returns Kafka's defaults for absent fields,
//! so callers can set only the relevant fields with struct update syntax.
//!
//! A released struct never gains fields, because that would break its struct literals. If Kafka adds a version, a second
//! struct such as [`ApiVersionsRequestV5`] covers all versions up to that one, and the first keeps its versions.

use std::fmt::Debug;

use crate::wire::{DecodeError, EncodeError, Reader, Writer};

/// A versioned protocol message that can be encoded and decoded.
pub trait Message: Clone + Debug + Default + PartialEq + Send + Sync + 'static {
    /// The API key, or −1 if the message is neither a request nor a response.
    const API_KEY: i16;
    /// The lowest supported version.
    const MIN_VERSION: i16;
    /// The highest supported version, which may be unstable.
    const MAX_VERSION: i16;
    /// The latest version that Kafka marks as stable.
    const LATEST_STABLE_VERSION: i16;
    /// The first version with compact lengths and tagged fields (KIP-482).
    const FLEXIBLE_FROM: Option<i16>;
    /// Kafka's name, such as `MetadataRequest`.
    const NAME: &'static str;

    /// Decodes the fields without checking the version. Call [`decode`](Self::decode) instead.
    #[doc(hidden)]
    fn read_fields(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError>;

    /// Encodes the fields without checking the version. Call [`encode`](Self::encode) instead.
    #[doc(hidden)]
    fn write_fields(&self, writer: &mut Writer, version: i16) -> Result<(), EncodeError>;

    /// Sets the throttle time, in milliseconds. Does nothing if the message has no such field.
    fn set_throttle_time_ms(&mut self, ms: i32) {
        let _: i32 = ms;
    }

    /// Calls `visit` with each error code that a response has in this version, at any depth, including those of 0.
    fn visit_error_codes(&self, _version: i16, _visit: &mut dyn FnMut(i16)) {}

    /// Decodes a message. Trailing bytes stay in the reader.
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, DecodeError> {
        if Self::has_version(version) {
            Self::read_fields(reader, version)
        } else {
            Err(DecodeError::Version { message: Self::NAME, version })
        }
    }

    /// Encodes a message. A non-default value in a field that the version lacks is an error, unless the field is
    /// ignorable. After an error the writer holds a partial message.
    fn encode(&self, writer: &mut Writer, version: i16) -> Result<(), EncodeError> {
        if Self::has_version(version) {
            self.write_fields(writer, version)
        } else {
            Err(EncodeError::Version { message: Self::NAME, version })
        }
    }

    /// Whether `version` is supported.
    fn has_version(version: i16) -> bool {
        Self::MIN_VERSION <= version && version <= Self::MAX_VERSION
    }

    /// Whether `version` has compact lengths and tagged fields.
    fn is_flexible(version: i16) -> bool {
        Self::FLEXIBLE_FROM.is_some_and(|first| first <= version)
    }
}

mod prelude {
    pub(crate) use bytes::Bytes;
    pub(crate) use chronik_types::TopicId;

    pub(crate) use super::Message;
    pub(crate) use crate::wire::{DecodeError, EncodeError, Reader, Writer};
}

pub use generated::*;

#[allow(
    clippy::all,
    clippy::pedantic,
    unused_imports,
    reason = "generated code; not every message uses every import"
)]
mod generated {
    use super::{Message, prelude};

    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}

#[cfg(feature = "json")]
#[allow(
    clippy::all,
    clippy::pedantic,
    unused_imports,
    reason = "generated code; not every message uses every import"
)]
mod generated_json {
    mod prelude {
        pub(crate) use bytes::Bytes;
        pub(crate) use chronik_types::TopicId;
        pub(crate) use serde_json::{Map, Value};

        pub(crate) use crate::json::{JsonError, JsonValue, field, nullable, object};
        pub(crate) use crate::wire::EncodeError;
    }

    include!(concat!(env!("OUT_DIR"), "/messages_json.rs"));
}
