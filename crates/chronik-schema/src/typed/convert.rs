//! Converts the encodings of times, decimals and strings to values.

use crate::Value;
use crate::avro::decimal::Unscaled;
use crate::avro::logical::Time;
use crate::limits::{SCALE_MAX, TIMESTAMPS_US};
use crate::shape::Scalar;
use crate::text::shorten;

/// A value, or what was expected instead, such as "a date".
pub(crate) type Fit<'p> = Result<Value<'p>, &'static str>;

/// Debezium writes `-infinity` and `infinity` as the counts just outside this range, or as the extremes of a long.
const FINITE_COUNTS: std::ops::Range<i64> = -9_223_372_036_832_399_999..9_223_372_036_825_200_000;
/// The bytes of a value that a fault shows.
const SHOWN_BYTES_MAX: usize = 200;

const fn expected_time(scalar: Scalar) -> &'static str {
    if let Scalar::Time = scalar {
        "a time of day"
    } else if let Scalar::Date = scalar {
        "a date within the years 1 to 9999"
    } else {
        "a date and time within the years 1 to 9999"
    }
}

const fn expected_decimal(scalar: Scalar) -> &'static str {
    if let Scalar::Decimal(..) = scalar {
        "a decimal of the declared size"
    } else {
        "a decimal of a supported size"
    }
}

/// Nanoseconds since the epoch, if the value has them, as a time of this type. It is rounded down to microseconds.
pub(crate) fn time(scalar: Scalar, nanos: Option<i128>) -> Fit<'static> {
    const DAY_US: i64 = 86_400_000_000;
    let micros = nanos.and_then(|nanos| i64::try_from(nanos.div_euclid(1_000)).ok());
    let micros = micros.filter(|micros| scalar == Scalar::Time || TIMESTAMPS_US.contains(micros));
    let value = if scalar == Scalar::Date {
        micros.and_then(|micros| (micros / DAY_US).try_into().ok()).map(Value::Int)
    } else {
        micros.map(Value::Long)
    };
    value.ok_or(expected_time(scalar))
}

pub(crate) fn counted_time(unit: Time, has_infinity: bool, count: Option<i64>) -> Fit<'static> {
    if has_infinity && count.is_some_and(|count| !FINITE_COUNTS.contains(&count)) {
        return Err("a finite time");
    }
    time(unit.scalar(), count.map(|count| i128::from(count) * unit.unit_nanos()))
}

/// A time in ISO 8601.
pub(crate) fn written_time(scalar: Scalar, text: &str) -> Fit<'static> {
    // Debezium appends a `Z` even to the types without a zone.
    let local = text.strip_suffix('Z').unwrap_or(text);
    let nanos = if scalar == Scalar::Instant {
        // Many producers omit the offset, as pydantic does for a naive `datetime`. Such a time counts as UTC.
        Time::Instant(9).parse_nanos(text).or_else(|| Time::Local(9).parse_nanos(text))
    } else if scalar == Scalar::Date {
        Time::Date.parse_nanos(local).filter(|_| !local.contains([':', 'T', 't', ' ']))
    } else if scalar == Scalar::Time {
        Time::OfDay(9).parse_nanos(local)
    } else {
        Time::Local(9).parse_nanos(local)
    };
    time(scalar, nanos)
}

/// A decimal from the bytes of its unscaled value. Any other type than [`Scalar::Decimal`] gets its text.
pub(crate) fn decimal(scalar: Scalar, bytes: &[u8], scale: i32) -> Fit<'static> {
    let value = if let Scalar::Decimal(precision, declared) = scalar {
        let number = if i32::from(declared) == scale {
            bytes.first().and_then(|first| {
                let append = |high: i128, byte: &u8| Some(high.checked_mul(256)? | i128::from(*byte));
                bytes.iter().try_fold(-i128::from(first >> 7), append)
            })
        } else {
            decimal_text(bytes, scale).and_then(|text| scaled(&text, declared))
        };
        number.and_then(|number| within(precision, number))
    } else {
        decimal_text(bytes, scale).map(Value::text)
    };
    value.ok_or(expected_decimal(scalar))
}

/// A decimal from a number such as `-12.50` or `1e3`. Its text gets `scale`, or else keeps the number's own.
pub(crate) fn written_decimal(scalar: Scalar, text: &str, scale: Option<i32>) -> Fit<'static> {
    let value = own_scale(text).and_then(|own| {
        let text = text.strip_prefix('+').unwrap_or(text);
        if let Scalar::Decimal(precision, declared) = scalar {
            return within(precision, scaled(text, declared)?);
        }
        let scale = usize::try_from(scale.unwrap_or(own).max(0)).ok().filter(|scale| *scale <= SCALE_MAX)?;
        Some(Value::text(Unscaled::parse(text, scale).ok()?.to_text(scale)))
    });
    value.ok_or(expected_decimal(scalar))
}

/// The scale of a number, unless the text is none.
fn own_scale(text: &str) -> Option<i32> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = mantissa.strip_prefix(['+', '-']).unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let mut digits = whole.bytes().chain(fraction.bytes()).peekable();
    let is_number = digits.peek().is_some() && digits.all(|digit| digit.is_ascii_digit());
    i32::try_from(fraction.len()).ok().filter(|_| is_number)?.checked_sub(exponent.parse().ok()?)
}

/// The unscaled value of a number, unless that would lose digits.
pub(crate) fn scaled(number: &str, scale: u8) -> Option<i128> {
    Unscaled::parse(number, scale.into()).ok()?.to_text(0).parse().ok()
}

fn within(precision: u8, number: i128) -> Option<Value<'static>> {
    (number.unsigned_abs() < 10_u128.pow(precision.into())).then_some(Value::Decimal(number))
}

fn decimal_text(bytes: &[u8], scale: i32) -> Option<String> {
    let places = usize::try_from(scale.unsigned_abs()).ok().filter(|places| *places <= SCALE_MAX)?;
    let unscaled = Unscaled::from_bytes(bytes)?;
    if 0 <= scale {
        return Some(unscaled.to_text(places));
    }
    let digits = unscaled.to_text(0);
    Some(if digits == "0" { digits } else { digits + &"0".repeat(places) })
}

#[inline]
pub(crate) fn string(bytes: &[u8]) -> Fit<'_> {
    str::from_utf8(bytes).map(|_| Value::Bytes(bytes.into())).map_err(|_| "UTF-8 text")
}

/// Bytes for a fault.
pub(crate) fn show_bytes(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}

/// A decimal for a fault.
pub(crate) fn show_decimal(bytes: &[u8], scale: i32) -> String {
    let raw = || format!("{} with the scale {scale}", show_bytes(bytes));
    decimal_text(bytes, scale).map_or_else(raw, |text| shorten(&text))
}
