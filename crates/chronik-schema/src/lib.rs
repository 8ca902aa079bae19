//! The three schema formats of the registry: Avro, Protobuf and JSON Schema.
//!
//! A [`Schema`] is parsed from its text and the texts that it refers to. It can be printed, compared with another
//! version, and used to decode and encode payloads. [`Frame`] finds the schema id in a record. Nothing here does IO:
//! a reference resolves only to the texts that the caller supplies. All work is bounded by the limits in [`limits`].

mod avro;
mod comparison;
mod copy;
mod error;
mod frame;
#[cfg(test)]
mod fuzz;
pub mod json;
mod json_schema;
pub mod limits;
mod payload;
mod protobuf;
mod schema;
mod shape;
mod text;
mod typed;
mod value;

pub use avro::text::without_comments;
pub use comparison::{Comparison, Difference, Policy};
pub use error::{PayloadError, SchemaError};
pub use frame::{Frame, Guid, KEY_HEADER, NotFramed, SchemaId, VALUE_HEADER};
pub use limits::{Budget, BudgetExceeded};
pub use payload::Payload;
pub use protobuf::naming::Message;
pub use schema::{Format, Import, Schema, Strictness};
pub use shape::{Member, Members, Scalar, Shape};
pub use typed::envelope::Envelope;
pub use typed::{Decoded, Typed, Typing};
pub use value::Value;
