//! The logical types that have a readable form, and the text of dates and times.

use std::fmt;

use jiff::SignedDuration;
use jiff::civil::{self, DateTime};
use jiff::fmt::temporal::Pieces;
use prost::encoding::decode_varint;

use super::decimal;
use super::model::Kind;
use crate::json::Json;
use crate::shape::Scalar;

pub(crate) const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const SECOND_NANOS: i64 = 1_000_000_000;
const DAY_SECONDS: i64 = 86_400;

#[derive(Clone, Copy, Debug)]
pub(super) enum Logical {
    Decimal(Decimal),
    Time(Time),
    /// A UUID in 16 bytes. One in a string needs no conversion.
    Uuid,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal {
    pub(super) precision: usize,
    pub(super) scale: usize,
}

/// A count of time units. All but dates have the number of digits after the seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Time {
    Date,
    OfDay(u8),
    Instant(u8),
    Local(u8),
}

impl Logical {
    /// The logical type of a definition. Avro ignores one that is unknown or invalid.
    pub(super) fn of(node: &Json, kind: &Kind) -> Option<Self> {
        let integer =
            |value: &Json| if let Json::Number(digits) = value { digits.parse().ok() } else { None };
        Some(Self::Time(match (node.get("logicalType")?.as_str()?, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed(..=decimal::BYTES_MAX)) => {
                let precision: usize = integer(node.get("precision")?)?;
                let scale = node.get("scale").map_or(Some(0), integer)?;
                let is_valid = 0 < precision && scale <= precision.min(decimal::DIGITS_MAX);
                return is_valid.then_some(Self::Decimal(Decimal { precision, scale }));
            }
            ("uuid", Kind::Fixed(16)) => return Some(Self::Uuid),
            ("date", Kind::Int) => Time::Date,
            ("time-millis", Kind::Int) => Time::OfDay(3),
            ("time-micros", Kind::Long) => Time::OfDay(6),
            ("timestamp-millis", Kind::Long) => Time::Instant(3),
            ("timestamp-micros", Kind::Long) => Time::Instant(6),
            ("timestamp-nanos", Kind::Long) => Time::Instant(9),
            ("local-timestamp-millis", Kind::Long) => Time::Local(3),
            ("local-timestamp-micros", Kind::Long) => Time::Local(6),
            ("local-timestamp-nanos", Kind::Long) => Time::Local(9),
            _ => return None,
        }))
    }
}

impl fmt::Display for Logical {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, digits) = match *self {
            Self::Decimal(Decimal { precision, scale }) => return write!(f, "decimal({precision}, {scale})"),
            Self::Uuid => return f.write_str("uuid"),
            Self::Time(Time::Date) => return f.write_str("date"),
            Self::Time(Time::OfDay(digits)) => ("time", digits),
            Self::Time(Time::Instant(digits)) => ("timestamp", digits),
            Self::Time(Time::Local(digits)) => ("local-timestamp", digits),
        };
        let unit = match digits {
            3 => "millis",
            6 => "micros",
            _ => "nanos",
        };
        write!(f, "{name}-{unit}")
    }
}

/// The bytes of the unscaled value of a `big-decimal`, and its scale.
pub(super) fn big_decimal(mut bytes: &[u8]) -> Option<(&[u8], i32)> {
    let length = decode_varint(&mut bytes).ok().filter(|zigzag| zigzag & 1 == 0)? >> 1;
    let unscaled = bytes.split_off(..usize::try_from(length).ok()?)?;
    let zigzag = u32::try_from(decode_varint(&mut bytes).ok()?).ok()?;
    bytes.is_empty().then_some((unscaled, (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed()))
}

impl Time {
    pub(crate) const fn scalar(self) -> Scalar {
        match self {
            Self::Date => Scalar::Date,
            Self::OfDay(_) => Scalar::Time,
            Self::Instant(_) => Scalar::Instant,
            Self::Local(_) => Scalar::Timestamp,
        }
    }

    pub(crate) fn unit_nanos(self) -> i128 {
        match self {
            Self::Date => (DAY_SECONDS * SECOND_NANOS).into(),
            Self::OfDay(digits) | Self::Instant(digits) | Self::Local(digits) => {
                10_i128.pow((9 - digits).into())
            }
        }
    }

    /// The ISO 8601 text of a count, unless it is out of range.
    pub(super) fn to_text(self, count: i64) -> Option<String> {
        let (nanos, second) = (i128::from(count) * self.unit_nanos(), i128::from(SECOND_NANOS));
        let duration =
            SignedDuration::new((nanos / second).try_into().ok()?, (nanos % second).try_into().ok()?);
        let moment = EPOCH.checked_add(duration).ok()?;
        match self {
            Self::Date => Some(moment.date().to_string()),
            Self::OfDay(digits) => {
                (moment.date() == EPOCH.date()).then(|| format!("{:.*}", usize::from(digits), moment.time()))
            }
            Self::Instant(digits) => Some(format!("{moment:.*}Z", usize::from(digits))),
            Self::Local(digits) => Some(format!("{moment:.*}", usize::from(digits))),
        }
    }

    /// The count for an ISO 8601 text, unless that would lose a part of it.
    pub(super) fn parse(self, text: &str) -> Option<i64> {
        let nanos = self.parse_nanos(text)?;
        (nanos / self.unit_nanos()).try_into().ok().filter(|_| nanos % self.unit_nanos() == 0)
    }

    /// The nanoseconds since the epoch for an ISO 8601 text.
    pub(crate) fn parse_nanos(self, text: &str) -> Option<i128> {
        let (moment, offset) = if let Self::OfDay(_) = self {
            let is_plain =
                text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b':' | b'.')) && text.contains(':');
            (EPOCH.date().to_datetime(text.parse().ok().filter(|_| is_plain)?), None)
        } else {
            let pieces = Pieces::parse(text).ok()?;
            let time = pieces.time().unwrap_or(civil::Time::midnight());
            (pieces.date().to_datetime(time), pieces.to_numeric_offset())
        };
        if offset.is_some() != matches!(self, Self::Instant(_)) {
            return None;
        }
        let offset_nanos = offset.map_or(0, |offset| i64::from(offset.seconds()) * SECOND_NANOS);
        Some(moment.duration_since(EPOCH).as_nanos() - i128::from(offset_nanos))
    }
}
