//! Reads schema files, and recognizes their type.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use chronik_admin::schemas::Definition;
use chronik_schema::json::Json;
use chronik_schema::{Format, without_comments};
use chronik_types::text::decode_document;

use crate::error::CliError;

/// The size of a schema file. It may have comments and indentation that the registry does not store.
const SCHEMA_FILE_BYTES_MAX: u64 = 8 << 20;

/// Reads a text file, or standard input for `-`, and converts its line endings to `\n`.
#[expect(clippy::disallowed_methods, reason = "the user specifies the file")]
pub(super) fn read_text(path: &str, bytes_max: u64) -> Result<String, CliError> {
    let read = || {
        let input: Box<dyn Read> =
            if path == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
        let mut bytes = Vec::new();
        if input.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
            return Err(io::Error::other(format!("it exceeds the limit of {} MiB", bytes_max >> 20)));
        }
        let text = decode_document(&bytes)
            .map_err(|error| io::Error::other(format!("{error}; save it as UTF-8")))?;
        if text.trim().is_empty() { Err(io::Error::other("it is empty")) } else { Ok(text) }
    };
    let path = if path == "-" { "standard input" } else { path };
    read().map_err(|source| CliError::File { path: path.to_owned(), source })
}

/// Reads a schema. Without `format`, the file's name and content decide.
pub(crate) fn read_schema(path: &str, format: Option<Format>) -> Result<Definition, CliError> {
    let schema = read_text(path, SCHEMA_FILE_BYTES_MAX)?;
    Ok(Definition {
        format: format.unwrap_or_else(|| recognize(path, &schema)),
        schema,
        ..Definition::default()
    })
}

fn recognize(path: &str, text: &str) -> Format {
    let text = &*without_comments(text);
    let extension = Path::new(path).extension().map(|it| it.to_string_lossy().to_ascii_lowercase());
    // Many Avro schemas are saved as `.json`, so that extension decides only if the content does not.
    let otherwise = match extension.as_deref() {
        Some("avsc" | "avro") => return Format::Avro,
        Some("proto") => return Format::Protobuf,
        Some("json" | "jsonschema") => Format::Json,
        _ if text.trim_start().starts_with(['{', '[', '"']) => Format::Avro,
        _ => Format::Protobuf,
    };
    let Ok(json) = Json::parse(text) else { return otherwise };
    let has = |names: &[&str]| names.iter().any(|name| json.get(name).is_some());
    match json.get("type").and_then(Json::as_str) {
        _ if json.as_array().is_some() || json.as_str().is_some() => Format::Avro,
        Some("record" | "enum" | "fixed" | "map" | "int" | "long" | "float" | "double" | "bytes") => {
            Format::Avro
        }
        Some("object" | "integer" | "number") | None => Format::Json,
        Some(_) if has(&["$schema", "$id", "$ref", "title", "pattern", "enum"]) => Format::Json,
        Some(_)
            if has(&["logicalType"])
                || json
                    .get("items")
                    .is_some_and(|it| it.get("fields").is_some() || it.as_str().is_some()) =>
        {
            Format::Avro
        }
        Some(_) => otherwise,
    }
}

/// Parses `--type`.
pub(super) fn format(name: &str) -> Result<Format, String> {
    Format::from_name(name).ok_or_else(|| "expected avro, protobuf or json".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_follows_from_the_extension_or_else_the_content() {
        for (path, text, expected) in [
            ("a.AVSC", "broken", Format::Avro),
            ("a.proto", "{}", Format::Protobuf),
            ("a.json", r#"{"type":"record"}"#, Format::Avro),
            ("a.json", r#"["null","string"]"#, Format::Avro),
            ("a.json", r#"{"type":"array","items":"long"}"#, Format::Avro),
            ("a.json", r#"{"type":"string"}"#, Format::Json),
            ("-", r#"{"type":"string"}"#, Format::Avro),
            ("-", r#"{"type":"string","$schema":""}"#, Format::Json),
            ("-", r#"{"oneOf":[]}"#, Format::Json),
            ("-", r#"/* licence */ {"type":"record"}"#, Format::Avro),
            ("a.json", "// licence\n{\"type\":\"record\"}", Format::Avro),
            ("-", "true", Format::Json),
            ("-", "// {\nmessage A {}", Format::Protobuf),
        ] {
            assert_eq!(recognize(path, text), expected, "{path}: {text}");
        }
    }
}
