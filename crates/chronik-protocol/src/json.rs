//! Converts messages to and from the JSON format of Kafka's tools, for tests.
//!
//! Field names are Kafka's, in camel case. Bytes are base64, and UUIDs use Kafka's string form. A tagged field appears
//! only if it differs from its default. Record data is also base64, whereas Kafka prints only its size.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chronik_types::TopicId;
use serde_json::{Map, Value};

use crate::messages::Message;
use crate::wire::EncodeError;

/// An error in converting a message to or from JSON.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// The version cannot represent a field's value.
    #[error("the message cannot be represented in this version")]
    Encode(#[from] EncodeError),
    /// A field that the version requires is missing.
    #[error("{structure} version {version} requires the field `{field}`")]
    Missing {
        /// The structure.
        structure: &'static str,
        /// The field.
        field: &'static str,
        /// The version.
        version: i16,
    },
    /// A value of the wrong type or outside its range.
    #[error("the JSON value {value} is not {expected}")]
    Type {
        /// The value.
        value: String,
        /// The expected type.
        expected: &'static str,
    },
    /// The message has no such version.
    #[error("{message} has no version {version}")]
    Version {
        /// The message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
}

/// Converts `message` to JSON in the given version.
pub fn to_json<M: Message + JsonValue>(message: &M, version: i16) -> Result<Value, JsonError> {
    if M::has_version(version) {
        message.to_json(version)
    } else {
        Err(JsonError::Version { message: M::NAME, version })
    }
}

/// Parses a message of the given version from JSON.
pub fn from_json<M: Message + JsonValue>(node: &Value, version: i16) -> Result<M, JsonError> {
    if M::has_version(version) {
        M::from_json(node, version)
    } else {
        Err(JsonError::Version { message: M::NAME, version })
    }
}

/// Conversion to and from JSON, implemented for every message and field type.
pub trait JsonValue: Sized {
    /// Converts the value to JSON in the given version.
    fn to_json(&self, version: i16) -> Result<Value, JsonError>;
    /// Parses a value of the given version from JSON.
    fn from_json(node: &Value, version: i16) -> Result<Self, JsonError>;
}

fn wrong_type(node: &Value, expected: &'static str) -> JsonError {
    JsonError::Type { value: node.to_string(), expected }
}

macro_rules! integers {
    ($($integer:ty),*) => {
        $(impl JsonValue for $integer {
            fn to_json(&self, _version: i16) -> Result<Value, JsonError> {
                Ok(Value::from(*self))
            }

            fn from_json(node: &Value, _version: i16) -> Result<Self, JsonError> {
                node.as_i64()
                    .and_then(|value| Self::try_from(value).ok())
                    .ok_or_else(|| wrong_type(node, concat!("a number of type ", stringify!($integer))))
            }
        })*
    };
}

integers!(i8, i16, i32, i64, u16, u32);

impl JsonValue for f64 {
    fn to_json(&self, _version: i16) -> Result<Value, JsonError> {
        Ok(Value::from(*self))
    }

    fn from_json(node: &Value, _version: i16) -> Result<Self, JsonError> {
        node.as_f64().ok_or_else(|| wrong_type(node, "a number"))
    }
}

impl JsonValue for bool {
    fn to_json(&self, _version: i16) -> Result<Value, JsonError> {
        Ok(Value::from(*self))
    }

    fn from_json(node: &Value, _version: i16) -> Result<Self, JsonError> {
        node.as_bool().ok_or_else(|| wrong_type(node, "a boolean"))
    }
}

impl JsonValue for String {
    fn to_json(&self, _version: i16) -> Result<Value, JsonError> {
        Ok(Value::from(self.as_str()))
    }

    fn from_json(node: &Value, _version: i16) -> Result<Self, JsonError> {
        node.as_str().map(Self::from).ok_or_else(|| wrong_type(node, "a string"))
    }
}

impl JsonValue for TopicId {
    fn to_json(&self, _version: i16) -> Result<Value, JsonError> {
        Ok(Value::from(self.to_string()))
    }

    fn from_json(node: &Value, _version: i16) -> Result<Self, JsonError> {
        node.as_str().and_then(Self::parse).ok_or_else(|| wrong_type(node, "a UUID in Kafka's format"))
    }
}

impl JsonValue for Bytes {
    fn to_json(&self, _version: i16) -> Result<Value, JsonError> {
        Ok(Value::from(base64_encode(self)))
    }

    fn from_json(node: &Value, _version: i16) -> Result<Self, JsonError> {
        node.as_str().and_then(base64_decode).map(Self::from).ok_or_else(|| wrong_type(node, "base64"))
    }
}

impl<T: JsonValue> JsonValue for Vec<T> {
    fn to_json(&self, version: i16) -> Result<Value, JsonError> {
        self.iter().map(|element| element.to_json(version)).collect::<Result<_, _>>().map(Value::Array)
    }

    fn from_json(node: &Value, version: i16) -> Result<Self, JsonError> {
        let elements = node.as_array().ok_or_else(|| wrong_type(node, "an array"))?;
        elements.iter().map(|element| T::from_json(element, version)).collect()
    }
}

impl<T: JsonValue> JsonValue for Option<T> {
    fn to_json(&self, version: i16) -> Result<Value, JsonError> {
        self.as_ref().map_or(Ok(Value::Null), |value| value.to_json(version))
    }

    fn from_json(node: &Value, version: i16) -> Result<Self, JsonError> {
        if node.is_null() { Ok(None) } else { T::from_json(node, version).map(Some) }
    }
}

/// Converts a field that is nullable in some versions to JSON.
pub(crate) fn nullable<T: JsonValue>(
    value: Option<&T>,
    is_nullable: bool,
    field: &'static str,
    version: i16,
) -> Result<Value, JsonError> {
    match value {
        Some(value) => value.to_json(version),
        None if is_nullable => Ok(Value::Null),
        None => Err(EncodeError::Null { field }.into()),
    }
}

/// Returns `node` as an object, or a type error.
pub(crate) fn object(node: &Value) -> Result<&Map<String, Value>, JsonError> {
    node.as_object().ok_or_else(|| wrong_type(node, "an object"))
}

/// Parses one field of an object. Returns `None` if the field is absent and optional in this version.
pub(crate) fn field<T: JsonValue>(
    node: &Map<String, Value>,
    structure: &'static str,
    field: &'static str,
    is_mandatory: bool,
    version: i16,
) -> Result<Option<T>, JsonError> {
    match node.get(field) {
        Some(value) => T::from_json(value, version).map(Some),
        None if is_mandatory => Err(JsonError::Missing { structure, field, version }),
        None => Ok(None),
    }
}

fn base64_encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

fn base64_decode(text: &str) -> Option<Vec<u8>> {
    STANDARD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_uses_the_standard_alphabet_and_padding() {
        for (bytes, text) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
        ] {
            assert_eq!(base64_encode(bytes.as_bytes()), text);
            assert_eq!(base64_decode(text).as_deref(), Some(bytes.as_bytes()));
        }
        assert_eq!(base64_encode(&[0xfb, 0xff, 0xff]), "+///");
        assert_eq!(base64_decode("Zg="), None);
        assert_eq!(base64_decode("Zg-="), None);
    }
}
