//! A bounded cache of parsed schemas.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use chronik_schema::{Format, Guid, Schema, SchemaError, SchemaId, Strictness};
use parking_lot::Mutex;

use crate::content::Content;
use crate::names::{Name, qualify};
use crate::references::Closure;
use crate::state::{Filter, State, Version};

/// The estimated memory of a parsed schema, for each byte of its texts.
const BYTES_PER_TEXT_BYTE: usize = 12;
/// The estimated memory of the smallest parsed schema.
const ENTRY_BYTES: usize = 2 << 10;

type Parsed = Result<Arc<Schema>, SchemaError>;
/// A schema, and the context of its references if it has any.
type Key = (Guid, Format, Option<Name>);

/// A bounded cache of parsed schemas. Its keys depend on the texts of a schema and its references, not on ids, so it
/// stays valid if the state is loaded again.
#[derive(Debug)]
pub struct SchemaCache {
    bytes_max: usize,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    by_key: BTreeMap<Key, Entry>,
    /// The candidates for eviction. An entry that has been used moves to the back instead.
    queue: VecDeque<Key>,
    size_bytes: usize,
}

#[derive(Clone, Debug)]
struct Entry {
    content: Arc<Content>,
    closure: Arc<Result<Closure, SchemaError>>,
    /// The revision of the state in which the references last resolved to `closure`.
    revision: Arc<()>,
    parsed: Parsed,
    size_bytes: usize,
    is_used: bool,
}

impl SchemaCache {
    /// Creates a cache that takes about this much memory at most.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, entries: Mutex::default() }
    }

    /// A stored schema, parsed with its references. `None` if the id is unknown.
    pub fn parsed(
        &self,
        state: &State,
        context: &str,
        id: SchemaId,
    ) -> Option<Result<Arc<Schema>, SchemaError>> {
        Some(self.of(state, state.find(context, id)?))
    }

    /// Like [`Self::parsed`], for the schema that [`State::subject_has_schema`] finds.
    pub fn parsed_in_subject(
        &self,
        state: &State,
        context: &str,
        subject: &str,
        id: SchemaId,
    ) -> Option<Parsed> {
        Some(self.of(state, state.find_in_subject(context, subject, id)?))
    }

    /// The schema with which to decode a stored record, and its id. Without an id, it is the subject's latest one.
    /// Records outlive the soft deletion of their schemas, so those count too.
    pub fn parsed_for_record(
        &self,
        state: &State,
        context: &str,
        subject: &str,
        id: Option<SchemaId>,
    ) -> Option<(i32, Parsed)> {
        let version = if let Some(id) = id {
            state.find_in_subject(context, subject, id).or_else(|| state.find(context, id))?
        } else {
            let name = qualify(context, subject);
            state.subject(&state.alias(&name).unwrap_or(name))?.newest_first(Filter::All).next()?
        };
        Some((version.id, self.of(state, version)))
    }

    pub(crate) fn of(&self, state: &State, version: &Version) -> Parsed {
        let content = &version.content;
        let key =
            (content.guid, content.format, (!content.references.is_empty()).then(|| version.context.clone()));
        let cached = self.entries.lock().by_key.get_mut(&key).map(|entry| {
            entry.is_used = true;
            entry.clone()
        });
        if let Some(entry) = &cached
            && Arc::ptr_eq(&entry.content, content)
            && (content.references.is_empty() || Arc::ptr_eq(&entry.revision, &state.revision))
        {
            return entry.parsed.clone();
        }

        let closure = Closure::resolve(state, &version.context, content.format, &content.references);
        let parsed = match cached.filter(|entry| entry.content == *content && *entry.closure == closure) {
            Some(entry) => entry.parsed,
            None => closure.as_ref().map_err(Clone::clone).and_then(|closure| {
                closure.parse(content.format, &content.text, Strictness::Stored).map(Arc::new)
            }),
        };
        let text_bytes = content.text.len() + closure.as_ref().map_or(0, Closure::text_bytes);
        let entry = Entry {
            content: content.clone(),
            closure: closure.into(),
            revision: state.revision.clone(),
            parsed: parsed.clone(),
            size_bytes: ENTRY_BYTES + BYTES_PER_TEXT_BYTE * text_bytes,
            is_used: true,
        };
        // Freeing a schema takes time too, so it happens after the lock is released.
        let evicted = self.entries.lock().insert(&key, entry, self.bytes_max);
        drop(evicted);
        parsed
    }

    #[cfg(test)]
    pub(crate) fn size_bytes(&self) -> usize {
        self.entries.lock().size_bytes
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        self.entries.lock().by_key.len()
    }
}

impl Entries {
    /// Adds an entry, and returns those that it displaces. It stays even if it is too large alone, because it would
    /// otherwise be parsed for each batch.
    fn insert(&mut self, key: &Key, entry: Entry, bytes_max: usize) -> Vec<Entry> {
        self.size_bytes += entry.size_bytes;
        let mut evicted = Vec::from_iter(self.by_key.insert(key.clone(), entry));
        match evicted.first() {
            Some(replaced) => self.size_bytes -= replaced.size_bytes,
            None => self.queue.push_back(key.clone()),
        }
        while bytes_max < self.size_bytes
            && 1 < self.queue.len()
            && let Some(oldest) = self.queue.pop_front()
        {
            let was_used =
                self.by_key.get_mut(&oldest).is_some_and(|entry| std::mem::take(&mut entry.is_used));
            if was_used || oldest == *key {
                self.queue.push_back(oldest);
            } else if let Some(entry) = self.by_key.remove(&oldest) {
                self.size_bytes -= entry.size_bytes;
                evicted.push(entry);
            }
        }
        evicted
    }
}
