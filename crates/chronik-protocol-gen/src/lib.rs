//! Generates Rust code from message schemas.
//!
//! The generator does no IO: the build script of `chronik-protocol` reads the schema files and writes the output. This
//! crate runs only at build time.
//!
//! # Schema syntax
//!
//! A schema describes all versions of a message, with one field per line. Two spaces of indentation open a nested
//! structure, and `#` begins a comment line. Names are the same as in Kafka.
//!
//! ```text
//! request 3 Metadata 0-13 flex 9+
//!   Topics []MetadataRequestTopic 0+ null 1+
//!     TopicId uuid 10+ ignorable
//!     Name string 0+ null 10+
//!   AllowAutoTopicCreation bool 4+ default true
//! ```
//!
//! The first line of a message starts with one of:
//!
//! - `request KEY NAME` or `response KEY NAME`: a message of the API with that key;
//! - `header NAME`: a request or response header;
//! - `data NAME`: a structure that is stored on disk or embedded in another message;
//! - `record-key TYPE NAME` or `record-value TYPE NAME`: a coordinator record of that type.
//!
//! The line continues with the valid versions, then `flex` and the flexible versions or `none`. Flexible versions have
//! compact lengths and tagged fields (KIP-482). `unstable` marks the latest version as unstable. `suffix TEXT` appends
//! the text to the name of the Rust type, so that a message can gain fields while its released type stays unchanged.
//!
//! A field has a name, a type, the versions that contain it, and any of these options:
//!
//! - `null VERSIONS`: the versions in which it is nullable;
//! - `tag NUMBER VERSIONS`: its tag, and the versions in which it is a tagged field;
//! - `default VALUE`: the value of an absent field, if that is not zero, false or empty;
//! - `ignorable`: encoding a version without the field drops the value instead of failing;
//! - `inflexible`: its length is never compact.
//!
//! Types are `bool int8 int16 int32 int64 uint16 uint32 float64 uuid string bytes records`, the name of a structure,
//! and `[]T` for an array. A structure's fields are indented below the first field that uses it. A structure that
//! several fields share is defined in a `struct NAME VERSIONS` block at the end of its message instead. Version ranges
//! are written `3`, `0-7` or `4+`.

mod error_codes;
mod json;
mod rust;
mod schema;
mod text;
mod types;

pub use json::json_module;
pub use rust::rust_module;
pub use schema::{
    Field, FieldType, Message, MessageKind, Primitive, SchemaError, SchemaErrorKind, Struct, Versions, parse,
};
