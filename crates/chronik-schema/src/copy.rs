//! Finds a value that changes when a record is copied, as JSON, from one schema to another.
//!
//! JSON does not say whether a string stands for text or for bytes, and a float accepts any number. So a copy can
//! match its schema and still hold other data.

use std::collections::BTreeSet;

use crate::text::excerpt;

/// The bytes of a payload's strings and binary values, and the digits of its numbers.
pub(crate) struct Scalars {
    is_original: bool,
    values: BTreeSet<Vec<u8>>,
}

impl Scalars {
    pub(crate) const fn new(is_original: bool) -> Self {
        Self { is_original, values: BTreeSet::new() }
    }

    pub(crate) fn add(&mut self, value: impl Into<Vec<u8>>) {
        self.values.insert(value.into());
    }

    /// Adds a number without the zeros that end its fraction.
    pub(crate) fn add_number(&mut self, digits: &str) {
        let has_fraction = digits.contains('.') && !digits.contains('e');
        self.add(if has_fraction { digits.trim_end_matches('0').trim_end_matches('.') } else { digits });
    }

    /// Adds a number that is printed as a name or a time. A copy may have another number for that text.
    pub(crate) fn add_named(&mut self, number: i64) {
        if !self.is_original {
            self.add(number.to_string());
        }
    }

    /// A value that a copy lacks. Protobuf omits zero and the empty string.
    pub(crate) fn lost_in(&self, copy: &Self) -> Option<String> {
        let mut lost = self.values.difference(&copy.values);
        let value = lost.find(|value| !matches!(value.as_slice(), [] | [b'0']))?;
        Some(excerpt(&String::from_utf8_lossy(value)))
    }
}

#[cfg(test)]
mod tests {
    use crate::{Budget, Format, Frame, Schema, Strictness};

    /// Copies a value from one type to another, and returns what it loses.
    fn lost(format: Format, [old, new]: [&str; 2], value: &str) -> Option<String> {
        let [old, new] = [old, new].map(|of| {
            let text = if format == Format::Avro {
                format!(r#"{{"type":"record","name":"R","fields":[{{"name":"f","type":{of}}}]}}"#)
            } else {
                format!("syntax = 'proto3'; message R {{ {of} f = 1; }} enum E {{ X = 0; Y = 1; }}")
            };
            Schema::parse(format, &text, &[], Strictness::New).unwrap()
        });
        let original = old.encode(1, None, &format!(r#"{{"f":{value}}}"#)).unwrap();
        let frame = Frame::parse(None, &original).unwrap();
        let copy = new.encode(2, None, &old.decode(&frame, &mut Budget::new(100)).unwrap()).unwrap();
        old.lost_value(&frame, &new, &Frame::parse(None, &copy).unwrap())
    }

    #[test]
    fn copy_loses_a_value_only_if_the_new_type_reads_its_json_differently() {
        let time = |unit: &str| format!(r#"{{"type":"long","logicalType":"timestamp-{unit}"}}"#);
        let decimal = |scale: u8| {
            format!(r#"{{"type":"bytes","logicalType":"decimal","precision":9,"scale":{scale}}}"#)
        };
        let (millis, micros, cents, thousandths) = (time("millis"), time("micros"), decimal(2), decimal(3));
        let cases: [(Format, [&str; 2], &str, Option<&str>); 11] = [
            (Format::Avro, [r#""string""#, r#""bytes""#], r#""abc""#, None),
            (Format::Avro, [r#""string""#, r#""bytes""#], r#""é""#, Some("'é'")),
            (Format::Avro, [r#""int""#, r#""float""#], "100", None),
            (Format::Avro, [r#""int""#, r#""float""#], "16777217", Some("'16777217'")),
            (Format::Avro, [r#""long""#, &millis], "5", None),
            (Format::Avro, [&millis, &micros], "5", None),
            (Format::Avro, [&cents, &thousandths], "10.50", None),
            (Format::Protobuf, ["string", "bytes"], r#""abcd""#, Some("'abcd'")),
            (Format::Protobuf, ["bytes", "string"], r#""YQ==""#, Some("'a'")),
            (Format::Protobuf, ["int32", "E"], "1", None),
            (Format::Protobuf, ["optional int32", "double"], "0", None),
        ];
        for (format, types, value, expected) in cases {
            assert_eq!(lost(format, types, value).as_deref(), expected, "{types:?}");
        }
    }
}
