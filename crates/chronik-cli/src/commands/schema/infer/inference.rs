//! Derives a JSON Schema that accepts all given documents, and that a table can map to columns.
//!
//! A later sample should give a backward compatible schema. So objects are closed, every field may be null or missing,
//! and a field without values has only the type `null`.

use std::collections::BTreeMap;

use chronik_schema::json::{Json, quote};
use chronik_schema::limits::{SHAPE_DEPTH_MAX, SHAPE_TYPES_MAX};
use chronik_schema::{Format, Schema, Strictness};

const DRAFT: &str = "http://json-schema.org/draft-07/schema#";
/// Deeper values stay untyped. In a table, each level of mixed types takes two.
const DEPTH_MAX: usize = SHAPE_DEPTH_MAX / 2 - 1;
/// The number of columns, including nested ones. The rest of a table's limit is left for edits.
const COLUMNS_MAX: usize = SHAPE_TYPES_MAX - 500;
/// A field counts as one more column for each part of its name of this size, which bounds the size of all names.
const NAME_BYTES: usize = 64;
/// An object with more names is a map if most of them are rare.
const SPARSE_FIELDS_MAX: usize = 100;
/// A name is rare if at most one in this many objects has it.
const RARITY: usize = 100;
/// Fewer objects do not show which names are rare.
const OBJECTS_MIN: usize = 10;
/// A nested object with more names is always a map.
const NESTED_FIELDS_MAX: usize = 1_000;
/// The precision of a table's decimals.
const DIGITS_MAX: usize = 38;

type Keywords = Vec<(String, Json)>;

pub(super) struct Inferred {
    pub(super) schema: Json,
    /// A sentence on each field that needs a review.
    pub(super) remarks: Vec<String>,
}

/// Returns a schema with the fields in the order of their first appearance.
pub(super) fn infer(documents: &[Json]) -> Inferred {
    let formats = ["date", "date-time"].into_iter().filter_map(|name| {
        let text = format!(r#"{{"$schema":"{DRAFT}","format":"{name}"}}"#);
        Some((name, Schema::parse(Format::Json, &text, &[], Strictness::New).ok()?))
    });
    let mut inference =
        Inference { formats: formats.collect(), columns_left: COLUMNS_MAX, remarks: Vec::new() };
    let mut keywords = vec![keyword("$schema", DRAFT)];
    keywords.extend(inference.describe(&documents.iter().collect::<Vec<_>>(), "$", 0));
    Inferred { schema: Json::Object(keywords), remarks: inference.remarks }
}

struct Inference {
    /// The formats that tables have a type for, each with a schema that validates it.
    formats: Vec<(&'static str, Schema)>,
    columns_left: usize,
    remarks: Vec<String>,
}

/// The values at one path, by type.
#[derive(Default)]
struct Values<'a> {
    has_null: bool,
    has_boolean: bool,
    numbers: Vec<&'a str>,
    strings: Vec<&'a str>,
    arrays: Vec<&'a [Json]>,
    objects: Vec<&'a [(String, Json)]>,
}

impl<'a> Values<'a> {
    fn of(all: &[&'a Json]) -> Self {
        let mut values = Self::default();
        for value in all.iter().copied() {
            match value {
                Json::Null => values.has_null = true,
                Json::Bool(_) => values.has_boolean = true,
                Json::Number(digits) => values.numbers.push(digits),
                Json::String(text) => values.strings.push(text),
                Json::Array(items) => values.arrays.push(items),
                Json::Object(members) => values.objects.push(members),
            }
        }
        values
    }
}

impl Inference {
    /// Returns the keywords for the values at a path. Without any, a table stores the values as JSON text.
    fn describe(&mut self, all: &[&Json], path: &str, depth: usize) -> Keywords {
        let values = Values::of(all);
        let has_fraction = values.numbers.iter().any(|digits| digits.contains(['.', 'e', 'E']));
        // A long would refuse these integers, and a double would round them.
        let is_decimal = !has_fraction && values.numbers.iter().any(|digits| digits.parse::<i64>().is_err());
        let present = [
            ("object", !values.objects.is_empty()),
            ("array", !values.arrays.is_empty()),
            ("string", !values.strings.is_empty()),
            (if has_fraction || is_decimal { "number" } else { "integer" }, !values.numbers.is_empty()),
            ("boolean", values.has_boolean),
        ];
        let mut types: Vec<&str> = present.into_iter().filter(|it| it.1).map(|it| it.0).collect();
        let is_mixed = 1 < types.len();
        let is_too_long = |digits: &&str| DIGITS_MAX < digits.trim_start_matches('-').len();
        if is_decimal && (is_mixed || values.numbers.iter().any(is_too_long)) {
            return self.untyped(path, "has integers beyond 64 bits");
        }
        if DEPTH_MAX <= depth && !(values.objects.is_empty() && values.arrays.is_empty()) {
            return self.untyped(path, "is nested too deeply");
        }
        // The items of a list, and the keys and values of a map, are columns too.
        let column_count = if is_mixed { types.len() } else { 0 }
            + usize::from(!values.arrays.is_empty())
            + 2 * usize::from(!values.objects.is_empty());
        if !self.reserve(column_count) {
            return self.untyped(path, "exceeds the limit of columns");
        }
        if is_mixed {
            self.remarks.push(format!("{path} has several types: {}", types.join(", ")));
        } else if types.is_empty() {
            self.remarks.push(format!("{path} has no values, so its type is unknown"));
        }
        if values.has_null || 0 < depth {
            types.push("null");
        }
        let declared = match types[..] {
            [only] => Json::String(only.to_owned()),
            _ => Json::Array(types.iter().map(|name| Json::String((*name).to_owned())).collect()),
        };
        let mut keywords = vec![("type".to_owned(), declared)];
        if is_decimal {
            keywords.push(keyword("title", "org.apache.kafka.connect.data.Decimal"));
            keywords.push(("connect.parameters".to_owned(), Json::Object(vec![keyword("scale", "0")])));
        }
        keywords.extend(self.format(&values.strings).map(|name| keyword("format", name)));
        if !values.arrays.is_empty() {
            let items: Vec<&Json> = values.arrays.iter().copied().flatten().collect();
            let described = self.describe(&items, &format!("{path}[]"), depth + 1);
            keywords.push(("items".to_owned(), Json::Object(described)));
        }
        if !values.objects.is_empty() {
            keywords.extend(self.describe_objects(&values.objects, path, depth));
        }
        keywords
    }

    fn describe_objects(&mut self, objects: &[&[(String, Json)]], path: &str, depth: usize) -> Keywords {
        let members = || objects.iter().copied().flatten();
        let mut fields: Vec<(&str, Vec<&Json>)> = Vec::new();
        let mut positions = BTreeMap::new();
        for (name, value) in members() {
            let position = *positions.entry(name.as_str()).or_insert(fields.len());
            match fields.get_mut(position) {
                Some((_, values)) => values.push(value),
                None => fields.push((name.as_str(), vec![value])),
            }
        }
        let name_count = fields.len();
        let is_rare =
            |values: &[&Json]| OBJECTS_MIN <= objects.len() && values.len() <= objects.len().div_ceil(RARITY);
        let is_sparse = SPARSE_FIELDS_MAX < name_count
            && name_count < 2 * fields.iter().filter(|(_, values)| is_rare(values)).count();
        let cost = |name: &str| 1 + name.len() / NAME_BYTES;
        if depth == 0 {
            // As a map, the whole record would be one column.
            fields.retain(|(name, values)| !(is_sparse && is_rare(values)) && self.reserve(cost(name)));
        } else if is_sparse
            || NESTED_FIELDS_MAX < name_count
            || !self.reserve(fields.iter().map(|(name, _)| cost(name)).sum())
        {
            fields.clear();
        }
        if fields.is_empty() && 0 < name_count {
            self.remarks.push(format!("{path} has {name_count} different names, so it is a map"));
            let values: Vec<&Json> = members().map(|(_, value)| value).collect();
            let described = self.describe(&values, &format!("{path}.*"), depth + 1);
            return vec![("additionalProperties".to_owned(), Json::Object(described))];
        }
        let is_open = fields.len() < name_count;
        if is_open {
            let count = fields.len();
            self.remarks
                .push(format!("{path} has {name_count} different names; the schema declares {count}"));
        }
        let properties = fields.iter().map(|(name, values)| {
            ((*name).to_owned(), Json::Object(self.describe(values, &child_path(path, name), depth + 1)))
        });
        vec![
            ("properties".to_owned(), Json::Object(properties.collect())),
            ("additionalProperties".to_owned(), Json::Bool(is_open)),
        ]
    }

    /// Returns the format that all strings have.
    fn format(&self, strings: &[&str]) -> Option<&'static str> {
        let fits = |schema: &Schema| {
            strings.iter().all(|text| is_in_table_range(text) && schema.encode(0, None, &quote(text)).is_ok())
        };
        self.formats.iter().find(|(_, schema)| !strings.is_empty() && fits(schema)).map(|(name, _)| *name)
    }

    /// Takes columns from the limit, unless too few are left.
    fn reserve(&mut self, count: usize) -> bool {
        let left = self.columns_left.checked_sub(count);
        self.columns_left = left.unwrap_or(self.columns_left);
        left.is_some()
    }

    fn untyped(&mut self, path: &str, cause: &str) -> Keywords {
        self.remarks.push(format!("{path} {cause}, so it has no type"));
        Vec::new()
    }
}

fn keyword(name: &str, text: &str) -> (String, Json) {
    (name.to_owned(), Json::String(text.to_owned()))
}

/// Returns the path of a field for remarks, without the end of a long name.
fn child_path(path: &str, name: &str) -> String {
    format!("{path}.{}", name.chars().take(NAME_BYTES).collect::<String>())
}

/// Returns whether a date or time is in the years 1 to 9999 in UTC, and has at most nanoseconds.
fn is_in_table_range(text: &str) -> bool {
    let (day, time) = text.split_once(['T', 't']).unwrap_or((text, ""));
    let fraction = time.split_once('.').unwrap_or_default().1;
    let may_overflow =
        matches!(day, "0001-01-01" | "9999-12-31") && time.contains(['+', '-']) && !time.ends_with("00:00");
    !day.starts_with("0000") && !may_overflow && fraction.bytes().take_while(u8::is_ascii_digit).count() <= 9
}

#[cfg(test)]
mod tests {
    use chronik_schema::{Budget, Payload, Policy};

    use super::*;

    /// Infers a schema, and checks that it accepts each document and that a table can decode each.
    fn checked(texts: &[impl AsRef<str>]) -> (Json, Schema) {
        let documents: Vec<Json> = texts.iter().map(|text| Json::parse(text.as_ref()).unwrap()).collect();
        let json = infer(&documents).schema;
        let schema = Schema::parse(Format::Json, &json.to_string(), &[], Strictness::New).unwrap();
        for text in texts {
            schema.encode(1, None, text.as_ref()).unwrap();
            let payload = Payload::plain(&schema, text.as_ref().as_bytes()).unwrap();
            let decoded = payload.decode(&payload.typed(chronik_schema::Typing::Declared).unwrap());
            assert_eq!(decoded.unwrap().fault, None, "{}", text.as_ref());
        }
        (json, schema)
    }

    /// Returns the schema of a field with these values.
    fn field(values: &[impl AsRef<str>]) -> String {
        let texts: Vec<String> =
            values.iter().map(|value| format!(r#"{{"f":{}}}"#, value.as_ref())).collect();
        checked(&texts).0.get("properties").unwrap().get("f").unwrap().to_string()
    }

    fn names(schema: &Json) -> Vec<&str> {
        let properties = schema.get("properties").unwrap().as_object().unwrap();
        properties.iter().map(|(name, _)| name.as_str()).collect()
    }

    fn wide(count: usize, value: &str) -> String {
        let members: Vec<String> = (0..count).map(|index| format!(r#""k{index}":{value}"#)).collect();
        format!("{{{}}}", members.join(","))
    }

    #[test]
    fn field_has_the_narrowest_type_that_fits_all_values() {
        const TEXT: &str = r#"{"type":["string","null"]}"#;
        let decimal = r#"{"type":["number","null"],"title":"org.apache.kafka.connect.data.Decimal","connect.parameters":{"scale":"0"}}"#;
        let cases: [(&[&str], &str); 17] = [
            (&["1", "null", "-9223372036854775808"], r#"{"type":["integer","null"]}"#),
            (&["1", "2.0"], r#"{"type":["number","null"]}"#),
            (&["1", "9223372036854775808"], decimal),
            (&["123456789012345678901234567890123456789"], "{}"),
            (&["9223372036854775808", r#""a""#], "{}"),
            (&["true", "1", r#""a""#], r#"{"type":["string","integer","boolean","null"]}"#),
            (&["null"], r#"{"type":"null"}"#),
            (&["[]"], r#"{"type":["array","null"],"items":{"type":"null"}}"#),
            (&["[]", "[1,2.5]"], r#"{"type":["array","null"],"items":{"type":["number","null"]}}"#),
            (&["{}"], r#"{"type":["object","null"],"properties":{},"additionalProperties":false}"#),
            (&[r#""2024-02-29""#, "null"], r#"{"type":["string","null"],"format":"date"}"#),
            (
                &[r#""2024-02-29T10:00:00.5+01:00""#, r#""0001-01-01T00:00:00Z""#],
                r#"{"type":["string","null"],"format":"date-time"}"#,
            ),
            (&[r#""2024-02-29""#, r#""2023-02-29""#], TEXT),
            (&[r#""2024-02-29""#, r#""2024-02-29T10:00:00Z""#], TEXT),
            (&[r#""2024-02-29T10:00:00""#], TEXT),
            (&[r#""9999-12-31T23:59:59-05:00""#], TEXT),
            (&[r#""0000-01-01""#], TEXT),
        ];
        for (values, expected) in cases {
            assert_eq!(field(values), expected, "{values:?}");
        }
    }

    #[test]
    fn fields_keep_their_first_order_and_a_root_can_have_any_type() {
        assert_eq!(names(&checked(&[r#"{"z":1,"a":2}"#, r#"{"m":3,"z":4}"#]).0), ["z", "a", "m"]);
        let root = |texts: &[&str]| checked(texts).0.get("type").unwrap().to_string();
        assert_eq!(root(&["1"]), r#""integer""#);
        assert_eq!(root(&["[1]", "{}", "null"]), r#"["object","array","null"]"#);
    }

    #[test]
    fn objects_with_many_rare_names_are_maps_but_a_root_keeps_its_common_fields() {
        let map = r#"{"type":["object","null"],"additionalProperties":{"type":["integer","null"]}}"#;
        let rare: Vec<String> = (0..200).map(|index| format!(r#"{{"id":1,"u{index}":1}}"#)).collect();
        assert_eq!(field(&rare), map);
        assert_eq!(field(&[wide(NESTED_FIELDS_MAX + 1, "1")]), map);
        assert_eq!(names(&checked(&rare).0), ["id"]);
        assert_eq!(names(&checked(&[wide(300, "1"), wide(300, "2")]).0).len(), 300);
    }

    #[test]
    fn wide_and_deep_documents_stay_within_the_limits_of_a_table() {
        assert_eq!(names(&checked(&[wide(5_000, "[1]")]).0).len(), COLUMNS_MAX - 2);
        assert_eq!(names(&checked(&[wide(80, &wide(80, "[1]"))]).0).len(), 80);
        let deep = |depth: usize| format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth));
        assert_eq!(names(&checked(&(0..40).map(deep).collect::<Vec<_>>()).0), ["a"]);
    }

    #[test]
    fn schema_of_a_larger_sample_is_backward_compatible() {
        let first = r#"{"n":1,"none":null,"list":[],"inner":{},"day":"2024-01-01"}"#;
        let second = r#"{"n":1.5,"none":"a","list":[{"a":1}],"inner":{"b":1},"day":"soon","new":true}"#;
        let (old, new) = (checked(&[first]).1, checked(&[first, second]).1);
        let can_read = |reader: &Schema, writer: &Schema| {
            reader.can_read(writer, Policy::Strict, &mut Budget::for_comparison()).unwrap().is_compatible()
        };
        assert_eq!((can_read(&new, &old), can_read(&old, &new)), (true, false));
    }
}
