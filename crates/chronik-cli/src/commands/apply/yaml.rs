//! Reads YAML into a tree with line numbers. Scalars stay text, so `no` and `1e3` are valid names.

use std::collections::BTreeMap;

use chronik_admin::LineError;
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

/// The maximum nesting of lists and mappings.
const DEPTH_MAX: usize = 16;
/// The maximum memory for the copies that aliases make.
const ALIAS_BYTES_MAX: usize = 64 << 20;

/// A value with its line. The value of a key has the key's line.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) value: Value,
}

#[derive(Clone)]
pub(super) enum Value {
    /// Nothing follows the key, as when a template's variable is unset.
    Missing,
    Null,
    Text(String),
    List(Vec<Node>),
    Map(BTreeMap<String, Node>),
}

impl Node {
    pub(super) fn error(&self, message: impl Into<String>) -> LineError {
        LineError::new(self.line, message)
    }

    /// Returns a scalar, which may be the empty string.
    pub(super) fn text(&self) -> Result<&str, LineError> {
        match &self.value {
            Value::Text(text) => Ok(text),
            Value::Missing => Err(self.error("the value is missing")),
            Value::Null => Err(self.error("the value is null; if that is a name, quote it")),
            Value::List(_) | Value::Map(_) => {
                Err(self.error("expected a single value; check the indentation"))
            }
        }
    }

    /// Parses a scalar that must not be empty.
    pub(super) fn parse<T>(&self, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, LineError> {
        match self.text()? {
            "" => Err(self.error("the value is empty")),
            text => parse(text).map_err(|message| self.error(message)),
        }
    }

    /// Parses a scalar, or a list of at least one.
    pub(super) fn parse_each<T>(
        &self,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, LineError> {
        if self.items().is_empty() {
            return Err(self.error("the list is empty"));
        }
        self.items().iter().map(|item| item.parse(&parse)).collect()
    }

    /// Returns the items of a list, or else the node itself.
    pub(super) fn items(&self) -> &[Self] {
        if let Value::List(items) = &self.value { items } else { std::slice::from_ref(self) }
    }

    pub(super) fn entries(&self) -> Result<&BTreeMap<String, Self>, LineError> {
        let Value::Map(entries) = &self.value else {
            return Err(self.error("expected lines of the form 'key: value'; see 'chronik apply --help'"));
        };
        Ok(entries)
    }

    pub(super) const fn is_absent(&self) -> bool {
        matches!(self.value, Value::Missing | Value::Null)
    }

    /// Returns the approximate size in bytes, or `None` if the node has more than `levels` levels.
    fn size(&self, levels: usize) -> Option<usize> {
        let levels = levels.checked_sub(1)?;
        let content: Option<usize> = match &self.value {
            Value::Missing | Value::Null => Some(0),
            Value::Text(text) => Some(text.len()),
            Value::List(items) => items.iter().map(|item| item.size(levels)).sum(),
            Value::Map(entries) => entries.iter().map(|(key, it)| Some(key.len() + it.size(levels)?)).sum(),
        };
        Some(size_of::<Self>() + content?)
    }
}

/// Returns the documents of a stream.
pub(super) fn read(text: &str) -> Result<Vec<Node>, LineError> {
    // The parser would take a NUL for the end of the file.
    if let Some((before, _)) = text.split_once('\0') {
        return Err(LineError::new(
            before.split('\n').count(),
            "unexpected NUL character; save the file as UTF-8",
        ));
    }
    Reader { parser: Parser::new_from_str(text), anchors: BTreeMap::new(), alias_bytes: 0 }.nodes(0)
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Node>,
    alias_bytes: usize,
}

impl Reader<'_> {
    /// Reads to the end of the current list, mapping or stream.
    fn nodes(&mut self, depth: usize) -> Result<Vec<Node>, LineError> {
        let mut nodes = Vec::new();
        while let Some(next) = self.parser.next() {
            let (event, span) = next.map_err(|error| {
                let hint =
                    if error.info().contains("alias") { "; quote a value that starts with *" } else { "" };
                LineError::new(error.marker().line(), format!("invalid YAML: {}{hint}", error.info()))
            })?;
            let line = span.start.line();
            if depth > DEPTH_MAX {
                return Err(LineError::new(line, format!("values are nested more than {DEPTH_MAX} deep")));
            }
            let (value, anchor, tag) = match event {
                Event::Nothing | Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {
                    continue;
                }
                Event::StreamEnd | Event::SequenceEnd | Event::MappingEnd => break,
                Event::Alias(anchor) => (self.copy(anchor, line)?, 0, None),
                Event::Scalar(text, style, anchor, tag) => {
                    (scalar(&text, style == ScalarStyle::Plain && tag.is_none()), anchor, tag)
                }
                Event::SequenceStart(anchor, tag) => (Value::List(self.nodes(depth + 1)?), anchor, tag),
                Event::MappingStart(anchor, tag) => (mapping(self.nodes(depth + 1)?)?, anchor, tag),
            };
            let node = Node { line, value };
            if tag.is_some_and(|tag| !tag.is_yaml_core_schema() || tag.suffix != "str") {
                return Err(node.error("YAML tags are not supported; quote a value that starts with !"));
            }
            if anchor != 0 {
                self.anchors.insert(anchor, node.clone());
            }
            nodes.push(node);
        }
        Ok(nodes)
    }

    fn copy(&mut self, anchor: usize, line: usize) -> Result<Value, LineError> {
        let node =
            self.anchors.get(&anchor).ok_or_else(|| LineError::new(line, "the alias refers to itself"))?;
        self.alias_bytes = self.alias_bytes.saturating_add(node.size(DEPTH_MAX).unwrap_or(usize::MAX));
        if self.alias_bytes > ALIAS_BYTES_MAX {
            return Err(LineError::new(line, "the aliases expand to too many values; split the file"));
        }
        Ok(node.value.clone())
    }
}

fn scalar(text: &str, is_plain: bool) -> Value {
    match text {
        "" if is_plain => Value::Missing,
        "~" | "null" | "Null" | "NULL" if is_plain => Value::Null,
        _ => Value::Text(text.to_owned()),
    }
}

/// Builds a mapping from alternating keys and values, and resolves the merge key `<<`.
fn mapping(nodes: Vec<Node>) -> Result<Value, LineError> {
    let mut entries = BTreeMap::new();
    let mut nodes = nodes.into_iter();
    while let Some((key, node)) = nodes.next().zip(nodes.next()) {
        let name = key.text()?;
        if let Some(first) = entries.insert(name.to_owned(), Node { line: key.line, value: node.value }) {
            return Err(key.error(format!("duplicate key '{name}'; line {} already has it", first.line)));
        }
    }
    if let Some(merged) = entries.remove("<<") {
        for defaults in merged.items() {
            for (key, node) in defaults.entries()? {
                entries.entry(key.clone()).or_insert_with(|| node.clone());
            }
        }
    }
    Ok(Value::Map(entries))
}
