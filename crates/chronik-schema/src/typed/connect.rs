//! The types of Kafka Connect and Debezium, which each of Connect's converters declares in its own way.

use super::{Encoding, Leaf};
use crate::Value;
use crate::avro::logical::Time;
use crate::json::Json;
use crate::shape::Scalar;

const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
const UUID: &str = "io.debezium.data.Uuid";
const NIL_UUID: &[u8] = b"00000000-0000-0000-0000-000000000000";
/// The digits of a [`Scalar::Decimal`].
const PRECISION_MAX: u8 = 38;

/// The logical types without parameters. The encoding implies the physical type.
const LOGICAL: [(&str, Leaf); 15] = [
    ("org.apache.kafka.connect.data.Date", Leaf::time(Time::Date)),
    ("org.apache.kafka.connect.data.Time", Leaf::time(Time::OfDay(3))),
    ("org.apache.kafka.connect.data.Timestamp", Leaf::time(Time::Instant(3))),
    ("io.debezium.time.Date", Leaf::time(Time::Date)),
    ("io.debezium.time.Time", Leaf::time(Time::OfDay(3))),
    ("io.debezium.time.MicroTime", Leaf::time(Time::OfDay(6))),
    ("io.debezium.time.NanoTime", Leaf::time(Time::OfDay(9))),
    ("io.debezium.time.Timestamp", Leaf::time(Time::Local(3))),
    ("io.debezium.time.MicroTimestamp", Leaf::time(Time::Local(6))),
    // In all other units, the counts that stand for infinity are out of range anyway.
    (
        "io.debezium.time.NanoTimestamp",
        Leaf(Scalar::Timestamp, Encoding::Count { unit: Time::Local(9), has_infinity: true }),
    ),
    ("io.debezium.time.ZonedTimestamp", Leaf(Scalar::Instant, Encoding::Text)),
    ("io.debezium.time.IsoDate", Leaf(Scalar::Date, Encoding::Text)),
    ("io.debezium.time.IsoTime", Leaf(Scalar::Time, Encoding::Text)),
    ("io.debezium.time.IsoTimestamp", Leaf(Scalar::Timestamp, Encoding::Text)),
    ("io.debezium.data.VariableScaleDecimal", Leaf(Scalar::Number, Encoding::Scaled)),
];

/// The logical type with this name and these parameters.
pub(crate) fn logical(name: &str, parameters: Option<&Json>) -> Option<Leaf> {
    if name == DECIMAL {
        let parameter = |name| parameters?.get(name)?.as_str()?.parse().ok();
        return Some(decimal(parameter("connect.decimal.precision"), parameter("scale")?));
    }
    LOGICAL.iter().find(|(found, _)| *found == name).map(|(_, leaf)| *leaf)
}

/// Whether Debezium declares this default, for a type of this name, in place of a function such as `now()`.
pub(crate) fn is_placeholder(name: &str, default: &Value<'_>) -> bool {
    if let Value::Bytes(text) = default {
        return name == UUID && **text == *NIL_UUID;
    }
    matches!(default, Value::Int(0) | Value::Long(0)) && LOGICAL.iter().any(|(found, _)| *found == name)
}

/// A decimal with a fixed scale. Databases allow one that is negative or above the precision, but tables do not.
pub(crate) fn decimal(precision: Option<i32>, scale: i32) -> Leaf {
    let digits = match precision.filter(|precision| 0 < *precision) {
        Some(precision) => precision.saturating_sub(scale.min(0)),
        None => PRECISION_MAX.into(),
    };
    let scalar = match (digits.max(scale).try_into(), scale.max(0).try_into()) {
        (Ok(precision @ ..=PRECISION_MAX), Ok(scale)) => Scalar::Decimal(precision, scale),
        _ => Scalar::Number,
    };
    Leaf(scalar, Encoding::Unscaled(scale))
}

/// A primitive type in JSON, by the name that Kafka's or Confluent's converter gives it.
pub(crate) fn primitive(name: &str) -> Option<Leaf> {
    Some(match name {
        "boolean" => Leaf(Scalar::Boolean, Encoding::Plain),
        "int8" | "int16" | "int32" => Leaf(Scalar::Int, Encoding::Plain),
        "int64" => Leaf(Scalar::Long, Encoding::Plain),
        "float" | "float32" => Leaf(Scalar::Float, Encoding::NonFinite),
        "double" | "float64" => Leaf(Scalar::Double, Encoding::NonFinite),
        "string" => Leaf(Scalar::String, Encoding::Plain),
        "bytes" => Leaf(Scalar::Binary, Encoding::Plain),
        _ => return None,
    })
}

impl Leaf {
    /// Whether this logical type can annotate a primitive type.
    pub(crate) const fn annotates(self, primitive: Scalar) -> bool {
        matches!(
            (self.1, primitive),
            (Encoding::Count { .. }, Scalar::Int | Scalar::Long)
                | (Encoding::Text, Scalar::String)
                | (Encoding::Unscaled(_), Scalar::Binary)
        )
    }
}
