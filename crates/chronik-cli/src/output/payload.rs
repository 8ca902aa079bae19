//! Decodes binary keys and values for display, as `--key-format` and `--value-format` request.

use std::borrow::Cow;

use bytes::Bytes;
use chronik_admin::{Record, hex, schema_id};
use clap::{Args, ValueEnum};

/// How a key or value was serialized. Numbers are big-endian, as Kafka's serializers write them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PayloadFormat {
    #[value(alias = "org.apache.kafka.common.serialization.StringDeserializer")]
    Text,
    Hex,
    #[value(alias = "short", alias = "org.apache.kafka.common.serialization.ShortDeserializer")]
    Int16,
    #[value(alias = "int", alias = "org.apache.kafka.common.serialization.IntegerDeserializer")]
    Int32,
    #[value(alias = "long", alias = "org.apache.kafka.common.serialization.LongDeserializer")]
    Int64,
    #[value(alias = "org.apache.kafka.common.serialization.FloatDeserializer")]
    Float,
    #[value(alias = "org.apache.kafka.common.serialization.DoubleDeserializer")]
    Double,
    SchemaId,
}

impl PayloadFormat {
    /// Converts bytes to text. Bytes that do not fit the format become `0x` and their hexadecimal digits.
    fn decode(self, bytes: &Bytes) -> Bytes {
        let slice = bytes.as_ref();
        let text = match self {
            Self::Text => return bytes.clone(),
            Self::Hex => Some(hex(slice)),
            Self::Int16 => slice.try_into().ok().map(|it| i16::from_be_bytes(it).to_string()),
            Self::Int32 => slice.try_into().ok().map(|it| i32::from_be_bytes(it).to_string()),
            Self::Int64 => slice.try_into().ok().map(|it| i64::from_be_bytes(it).to_string()),
            Self::Float => slice.try_into().ok().map(|it| format!("{:?}", f32::from_be_bytes(it))),
            Self::Double => slice.try_into().ok().map(|it| format!("{:?}", f64::from_be_bytes(it))),
            Self::SchemaId => schema_id(slice).map(|id| id.to_string()),
        };
        text.unwrap_or_else(|| format!("0x{}", hex(slice))).into()
    }
}

/// The formats of keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub(crate) struct PayloadFormats {
    /// Print keys as text, hex, int16, int32, int64, float, double or schema-id.
    #[arg(
        long,
        alias = "key-deserializer",
        value_name = "FORMAT",
        ignore_case = true,
        hide_possible_values = true
    )]
    key_format: Option<PayloadFormat>,
    /// Print values in one of those formats.
    #[arg(
        long,
        alias = "value-deserializer",
        value_name = "FORMAT",
        ignore_case = true,
        hide_possible_values = true
    )]
    value_format: Option<PayloadFormat>,
}

impl PayloadFormats {
    /// Leaves keys and values unchanged.
    pub(crate) const AUTO: Self = Self { key_format: None, value_format: None };

    /// Replaces the keys and values with their text. Null stays null.
    pub(super) fn decode(self, records: &[Record]) -> Cow<'_, [Record]> {
        if self == Self::AUTO {
            return Cow::Borrowed(records);
        }
        let text = |format: Option<PayloadFormat>, bytes: Option<&Bytes>| {
            bytes.map(|bytes| format.unwrap_or(PayloadFormat::Text).decode(bytes))
        };
        let decoded = records.iter().map(|record| Record {
            key: text(self.key_format, record.key.as_ref()),
            value: text(self.value_format, record.value.as_ref()),
            ..record.clone()
        });
        decoded.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_big_endian_and_other_lengths_are_hex() {
        for (format, bytes, expected) in [
            (PayloadFormat::Int64, &(-2_i64).to_be_bytes()[..], "-2"),
            (PayloadFormat::Int32, &[0, 0, 1, 0], "256"),
            (PayloadFormat::Int16, &[1, 0], "256"),
            (PayloadFormat::Double, &2_f64.to_be_bytes(), "2.0"),
            (PayloadFormat::Float, &0.5_f32.to_be_bytes(), "0.5"),
            (PayloadFormat::Int64, b"12", "0x3132"),
            (PayloadFormat::Hex, b"12", "3132"),
            (PayloadFormat::SchemaId, b"\0\0\0\0\x07abc", "7"),
        ] {
            assert_eq!(format.decode(&Bytes::copy_from_slice(bytes)), expected);
        }
    }
}
