//! A decoded payload, whatever its format.

use std::borrow::Cow;

/// A value in its physical form. Its type gives it a meaning, such as a date or a string.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value<'a> {
    /// No value.
    #[default]
    Null,
    /// A boolean.
    Boolean(bool),
    /// An integer, or a date in days since the epoch.
    Int(i32),
    /// An integer, or a time or timestamp in microseconds.
    Long(i64),
    /// A number with single precision.
    Float(f32),
    /// A number with double precision.
    Double(f64),
    /// The unscaled value of a decimal.
    Decimal(i128),
    /// Binary data, or a string in valid UTF-8.
    Bytes(Cow<'a, [u8]>),
    /// The values of the fields, in their order.
    Struct(Vec<Value<'a>>),
    /// The elements.
    List(Vec<Value<'a>>),
    /// The keys and their values.
    Map(Vec<(Value<'a>, Value<'a>)>),
}
