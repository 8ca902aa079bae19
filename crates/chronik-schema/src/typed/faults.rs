//! Describes the values of a payload that do not fit their types.

use std::borrow::Cow;

use crate::Value;
use crate::limits::FAULT_BYTES_MAX;
use crate::text::field;

/// The faults that are described. The others are counted.
const FAULTS_MAX: usize = 8;
/// The size of a path or a value in a description.
const EXCERPT_BYTES_MAX: usize = 160;
/// The size of the count at the end of the text.
const COUNT_BYTES_MAX: usize = 32;

/// Leads from a value to one of its parts.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    Name(&'a str),
    Index(usize),
    /// The position and the key of an entry of a map.
    Entry(usize, &'a Value<'a>),
}

#[derive(Default)]
pub(crate) struct Faults {
    /// Paths and causes. A path is collected from the inside, and only after its fault.
    first: Vec<(String, String)>,
    count: usize,
}

impl Faults {
    #[inline]
    pub(crate) const fn end(&self) -> usize {
        self.first.len()
    }

    #[cold]
    pub(crate) fn add(&mut self, show: impl FnOnce() -> String, expected: &str) {
        self.count += 1;
        if self.first.len() < FAULTS_MAX {
            self.first.push((String::new(), format!("{} is not {expected}", cut(&show()))));
        }
    }

    /// Prepends a step to the paths of the faults after `start`.
    pub(crate) fn nest(&mut self, start: usize, step: Step<'_>) {
        for (path, _) in &mut self.first[start..] {
            let prefix = match step {
                Step::Name(name) => format!(".{}", field(name)),
                Step::Entry(_, Value::Bytes(key)) => format!(".{}", field(&String::from_utf8_lossy(key))),
                Step::Index(index) | Step::Entry(index, _) => format!("[{index}]"),
            };
            path.insert_str(0, &prefix);
        }
    }

    pub(crate) fn into_text(self) -> Option<String> {
        let (mut parts, mut size_bytes) = (Vec::new(), COUNT_BYTES_MAX);
        for (path, cause) in self.first {
            let path = cut(path.strip_prefix('.').unwrap_or(&path));
            let part = if path.is_empty() { cause } else { format!("field '{path}': {cause}") };
            size_bytes += part.len() + "; ".len();
            if FAULT_BYTES_MAX < size_bytes {
                break;
            }
            parts.push(part);
        }
        if parts.len() < self.count {
            parts.push(format!("and {} more", self.count - parts.len()));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}

fn cut(text: &str) -> Cow<'_, str> {
    let end = text.floor_char_boundary(EXCERPT_BYTES_MAX);
    if end == text.len() { text.into() } else { format!("{}...", &text[..end]).into() }
}
