//! The primitive types of the Kafka protocol, with size limits.
//!
//! A [`Reader`] decodes values from one frame. Byte fields are slices of the frame, not copies. The input is untrusted:
//! a length must fit in the rest of the frame, so must an array at its minimum element size, and all memory is charged
//! to a budget before it is allocated.
//!
//! A [`Writer`] encodes values. A value that the version cannot represent is an error.

mod error;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use error::{DecodeError, EncodeError};
pub use reader::{
    ARRAY_PREALLOCATED_COUNT_MAX, BUDGET_FLOOR_BYTES, BUDGET_FRAME_MULTIPLE, Reader, STRING_BYTES_MAX,
};
pub use writer::{TagBlock, Writer};
