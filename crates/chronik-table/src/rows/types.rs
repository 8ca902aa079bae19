//! The column type of a field, the type that holds two others, and the conversion of values between types.

use chronik_schema::{Scalar, Typing};

use crate::{Type, Value};

const PRECISION_MAX: u8 = 38;
/// If a wider decimal would have fewer digits before its point than this and than its sources, it becomes text.
/// Some sources state no precision, and then get the highest.
const WHOLE_DIGITS_MIN: u8 = 30;
const SECOND_US: i64 = 1_000_000;
const DAY_US: i64 = 86_400 * SECOND_US;

/// The type of a decoded value.
pub(super) fn value_type(scalar: Scalar) -> Type {
    match scalar {
        Scalar::Boolean => Type::Boolean,
        Scalar::Int => Type::Int,
        Scalar::Long => Type::Long,
        Scalar::Float => Type::Float,
        Scalar::Double => Type::Double,
        Scalar::Decimal(precision, scale) => Type::Decimal { precision, scale },
        Scalar::Date => Type::Date,
        Scalar::Time => Type::Time,
        Scalar::Timestamp => Type::Timestamp,
        Scalar::Instant => Type::TimestampTz,
        Scalar::String | Scalar::Json | Scalar::Number => Type::String,
        Scalar::Binary => Type::Binary,
    }
}

/// The type of a new column. Spark refuses every query on a table with a time of day.
pub(super) fn column_type(scalar: Scalar, typing: Typing) -> Type {
    if (scalar, typing) == (Scalar::Time, Typing::Declared) { Type::String } else { value_type(scalar) }
}

/// The type that holds both, if Iceberg can promote to it.
pub(super) fn promoted(kind: &Type, other: &Type) -> Option<Type> {
    match (kind, other) {
        (Type::Int, Type::Long) | (Type::Long, Type::Int) => Some(Type::Long),
        (Type::Float, Type::Double) | (Type::Double, Type::Float) => Some(Type::Double),
        (&Type::Decimal { precision, scale }, &Type::Decimal { precision: digits, scale: places })
            if scale == places =>
        {
            Some(Type::Decimal { precision: precision.max(digits), scale })
        }
        _ => (kind == other).then(|| kind.clone()),
    }
}

/// The digits of an exact number before and after its point.
fn digits(kind: &Type) -> Option<(u8, u8)> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other types are no exact numbers")]
    match *kind {
        Type::Int => Some((10, 0)),
        Type::Long => Some((19, 0)),
        Type::Decimal { precision, scale } => Some((precision.saturating_sub(scale), scale)),
        _ => None,
    }
}

/// The type that holds a column's values and those of a field. `has_numbers` says that its strings are numbers.
pub(super) fn joined(kind: &Type, has_numbers: bool, scalar: Scalar, typing: Typing) -> Option<Type> {
    let other = column_type(scalar, typing);
    let same = promoted(kind, &other);
    if same.is_some() || typing == Typing::Basic {
        return same;
    }
    if let Some((first, second)) = digits(kind).zip(digits(&other)) {
        let (whole, scale) = (first.0.max(second.0), first.1.max(second.1));
        let precision = PRECISION_MAX.min(whole + scale);
        let fits = whole.min(WHOLE_DIGITS_MIN) + scale <= precision;
        return Some(if fits { Type::Decimal { precision, scale } } else { Type::String });
    }
    let is_number = |it: &Type| digits(it).is_some() || matches!(it, Type::Float | Type::Double);
    let is_time = |it: &Type| matches!(it, Type::Date | Type::Timestamp | Type::TimestampTz);
    match (kind, &other) {
        _ if is_number(kind) && is_number(&other) => Some(Type::Double),
        _ if has_numbers && *kind == Type::String && is_number(&other)
            || is_number(kind) && scalar == Scalar::Number =>
        {
            Some(Type::String)
        }
        (Type::Boolean, wider @ (Type::Int | Type::Long))
        | (wider @ (Type::Int | Type::Long), Type::Boolean) => Some(wider.clone()),
        (Type::String, Type::Binary) | (Type::Binary, Type::String) => Some(Type::Binary),
        (Type::TimestampTz, time) | (time, Type::TimestampTz) if is_time(time) => Some(Type::TimestampTz),
        _ => (is_time(kind) && is_time(&other)).then_some(Type::Timestamp),
    }
}

/// Converts values to a type that [`joined`] has returned for theirs.
pub(super) struct Cast {
    from: Type,
    to: Type,
}

impl Cast {
    /// `None` if the values stay as they are. A column of the type `time` holds only those within a day.
    pub(super) fn new(from: &Type, to: &Type) -> Option<Self> {
        (from != to || *to == Type::Time).then(|| Self { from: from.clone(), to: to.clone() })
    }

    /// Converts a value, or those in a list or a map. One that does not fit becomes null, and sets `fault`.
    pub(super) fn apply(&self, value: &mut Value<'_>, fault: &mut Option<String>) {
        if let Value::List(values) = value {
            for value in values {
                self.apply(value, fault);
            }
        } else if let Value::Map(entries) = value {
            for (_, value) in entries {
                self.apply(value, fault);
            }
        } else if !matches!(value, Value::Null | Value::Bytes(_)) {
            *value = self.scalar(value).unwrap_or_else(|| {
                let text = self.text(value).unwrap_or_default();
                fault.get_or_insert(format!("{text} does not fit its column's type {}", self.to));
                Value::Null
            });
        }
    }

    /// The unscaled value of an exact number, and its scale.
    fn exact(&self, value: &Value<'_>) -> Option<(i128, u8)> {
        match (value, &self.from) {
            (Value::Boolean(it), _) => Some(((*it).into(), 0)),
            (Value::Int(it), _) => Some(((*it).into(), 0)),
            (Value::Long(it), _) => Some(((*it).into(), 0)),
            (Value::Decimal(it), Type::Decimal { scale, .. }) => Some((*it, *scale)),
            _ => None,
        }
    }

    fn text(&self, value: &Value<'_>) -> Option<String> {
        Some(match (value, &self.from) {
            (Value::Float(it), _) => it.to_string(),
            (Value::Double(it), _) => it.to_string(),
            (Value::Long(micros), Type::Time) => {
                let sign = if *micros < 0 { "-" } else { "" };
                let (seconds, micros) = ((micros / SECOND_US).abs(), (micros % SECOND_US).abs());
                format!(
                    "{sign}{:02}:{:02}:{:02}.{micros:06}",
                    seconds / 3_600,
                    seconds / 60 % 60,
                    seconds % 60
                )
            }
            _ => {
                let (number, scale) = self.exact(value).map(|it| (it.0, usize::from(it.1)))?;
                let digits = format!("{:0width$}", number.unsigned_abs(), width = scale + 1);
                let (whole, fraction) = digits.split_at(digits.len() - scale);
                [if number < 0 { "-" } else { "" }, whole, if scale == 0 { "" } else { "." }, fraction]
                    .concat()
            }
        })
    }

    fn scalar(&self, value: &Value<'_>) -> Option<Value<'static>> {
        Some(match (value, &self.to) {
            (_, Type::String | Type::Binary) => Value::Bytes(self.text(value)?.into_bytes().into()),
            (Value::Long(micros), Type::Time) => {
                (0..DAY_US).contains(micros).then_some(Value::Long(*micros))?
            }
            (Value::Float(it), Type::Double) => Value::Double((*it).into()),
            // Parsing rounds only once.
            (_, Type::Double) => Value::Double(self.text(value)?.parse().ok()?),
            (Value::Int(days), Type::Timestamp | Type::TimestampTz) => {
                Value::Long(i64::from(*days).checked_mul(DAY_US)?)
            }
            (_, Type::Int) => Value::Int(self.exact(value)?.0.try_into().ok()?),
            (_, Type::Long | Type::TimestampTz) => Value::Long(self.exact(value)?.0.try_into().ok()?),
            (_, Type::Decimal { precision, scale }) => {
                let (number, places) = self.exact(value)?;
                let number = number.checked_mul(10_i128.checked_pow(scale.checked_sub(places)?.into())?)?;
                (number.unsigned_abs() < 10_u128.checked_pow((*precision).into())?)
                    .then_some(Value::Decimal(number))?
            }
            _ => return None,
        })
    }
}
