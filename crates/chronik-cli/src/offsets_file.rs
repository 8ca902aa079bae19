//! The CSV of Kafka's `--export` and `--from-file`: `TOPIC,PARTITION,OFFSET`, or with the group in front.

use std::collections::BTreeMap;
use std::path::Path;

use chronik_admin::parse_integer;
use chronik_types::TopicPartition;

use crate::error::CliError;
use crate::text_file;

/// Kafka's tools quote longer fields.
const UNQUOTED_CHARS_MAX: usize = 24;

/// Formats the line of one partition. A file for one group omits the group.
pub(crate) fn line(group: Option<&str>, id: &TopicPartition, offset: i64) -> String {
    let field = |text: &str| {
        if text.chars().count() > UNQUOTED_CHARS_MAX || text.chars().any(|char| char <= ',') {
            format!("\"{}\",", text.replace('"', "\"\""))
        } else {
            format!("{text},")
        }
    };
    format!("{}{}{},{offset}\n", group.map_or_default(field), field(&id.topic), id.partition.0)
}

/// The offsets in a file.
#[derive(Debug)]
pub(crate) struct OffsetsFile(BTreeMap<Option<String>, BTreeMap<TopicPartition, i64>>);

impl OffsetsFile {
    /// Reads a file, or standard input for `-`.
    pub(crate) fn read(path: &str) -> Result<Self, CliError> {
        let (path, text) = match path {
            "-" => ("standard input", text_file::read_standard_input()),
            _ => (path, text_file::read(Path::new(path))),
        };
        let text = text.map_err(|source| CliError::File { path: path.to_owned(), source })?;
        Self::parse(&text).map_err(|cause| CliError::Usage(format!("nothing was changed: {path}, {cause}")))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut file = Self(BTreeMap::new());
        // A spreadsheet saves an empty row as `,,`.
        let has_value =
            |line: &str| line.contains(|char: char| !char.is_whitespace() && !matches!(char, ',' | '"'));
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| has_value(line)) {
            // An offset with a separator must not turn a line's topic into a group.
            let is_like_first = |group: &Option<String>| {
                file.0.keys().next().is_none_or(|first| first.is_some() == group.is_some())
            };
            let (group, id, offset) = entry(line).filter(|(group, ..)| is_like_first(group)).ok_or_else(|| {
                format!("line {number}: expected TOPIC,PARTITION,OFFSET in all lines, or GROUP,TOPIC,PARTITION,OFFSET in all lines")
            })?;
            if file
                .0
                .entry(group)
                .or_default()
                .insert(id.clone(), offset)
                .is_some_and(|earlier| earlier != offset)
            {
                return Err(format!(
                    "line {number}: {id} has another offset in an earlier line; remove one of them"
                ));
            }
        }
        Ok(file)
    }

    /// Returns whether the lines name their groups.
    pub(crate) fn has_groups(&self) -> bool {
        !self.0.contains_key(&None)
    }

    /// Returns whether the lines also read as `TOPIC,PARTITION,OFFSET` with a separator in each offset.
    pub(crate) fn may_have_separators(&self) -> bool {
        let mut ids = self.0.values().flat_map(BTreeMap::keys).peekable();
        self.has_groups() && ids.peek().is_some() && ids.all(|id| id.topic.parse::<i32>().is_ok())
    }

    /// Returns the offsets for a group, unless there are none.
    pub(crate) fn offsets(&self, group: &str) -> Option<&BTreeMap<TopicPartition, i64>> {
        self.0.get(&self.has_groups().then(|| group.to_owned()))
    }
}

fn entry(line: &str) -> Option<(Option<String>, TopicPartition, i64)> {
    let mut is_quoted = false;
    let fields = line.split(|char| {
        is_quoted ^= char == '"';
        char == ',' && !is_quoted
    });
    let fields: Vec<String> = fields.map(unquote).collect::<Option<_>>()?;
    let (group, [topic, partition, offset]) =
        fields.split_last_chunk::<3>().filter(|(front, _)| front.len() < 2)?;
    let id = TopicPartition::new(topic.as_str(), parse_integer::<i32>(partition)?);
    Some((group.first().cloned(), id, parse_integer::<i64>(offset)?))
}

fn unquote(field: &str) -> Option<String> {
    match field.trim().strip_prefix('"') {
        Some(rest) => Some(rest.strip_suffix('"')?.replace("\"\"", "\"")),
        None => Some(field.trim().to_owned()),
    }
}
