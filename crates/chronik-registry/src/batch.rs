//! The records of one change.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::counters::Counters;
use crate::error::Error;
use crate::record::{self, Key, SchemaValue, to_json};
use crate::state::{Filter, State, Version};
use crate::{Environment, Outcome, REQUEST_BYTES_MAX, Record, Response, TEXT_BYTES_MAX, Writer};

/// The size of the repairs that one change takes along, in bytes. The next change continues them.
const REPAIR_BYTES_MAX: usize = 256 << 10;

/// A record, before its key is spelled.
pub(crate) type Entry = (Key, Option<Bytes>);

pub(crate) struct Batch<'a> {
    environment: &'a Environment<'a>,
    /// The counters after a loss that the state has not accounted for.
    skipped: Option<Counters>,
    entries: Vec<Entry>,
}

impl<'a> Batch<'a> {
    /// Begins a change, if this node may make it.
    pub(crate) fn begin(environment: &'a Environment<'a>) -> Result<Self, Error> {
        match environment.writer {
            Writer::Local(losses) => Ok(Self {
                environment,
                skipped: environment.state.counters.after(losses),
                entries: Vec::new(),
            }),
            Writer::Remote => Err(Error::NeedsWriter),
            Writer::ReadOnly(text) => Err(Error::not_permitted(text)),
        }
    }

    pub(crate) fn counters(&self) -> &Counters {
        self.skipped.as_ref().unwrap_or(&self.environment.state.counters)
    }

    pub(crate) fn put(&mut self, key: Key, value: Bytes) {
        self.entries.push((key, Some(value)));
    }

    pub(crate) fn remove(&mut self, key: Key) {
        self.entries.push((key, None));
    }

    pub(crate) fn soft_delete(&mut self, version: &Version) {
        self.entries.push(rewrite(version, true));
    }

    /// Records the ids that no version has any more, once `removed` are gone. They are in one subject, in order.
    pub(crate) fn retire_ids(&mut self, removed: &[&Arc<Version>]) {
        let (state, mut seen) = (self.environment.state, BTreeSet::new());
        for version in removed.iter().filter(|version| seen.insert(version.id)) {
            let is_removed = |holder: &Arc<Version>| {
                holder.subject == version.subject
                    && removed.binary_search_by_key(&holder.number, |found| found.number).is_ok()
            };
            if state.holders(&version.context, version.id).all(is_removed) {
                let key = Key::DeletedId(version.context.clone(), version.id);
                self.put(key, record::deleted_id_value(version.content.fingerprint()));
            }
        }
    }

    pub(crate) fn delete_permanently(&mut self, versions: &[&Arc<Version>]) {
        self.entries.extend(versions.iter().map(|version| (version.key(), None)));
        self.retire_ids(versions);
    }

    /// Checks the limits. Deletions do not, so that they always work.
    pub(crate) fn check_size(&self, what: &str, remedy: &str) -> Result<(), Error> {
        let mut state = self.environment.state.clone();
        for (key, value) in &self.entries {
            let size_bytes = value.as_ref().map_or(0, Bytes::len);
            // A schema's record escapes the text again, and has its references and annotations too.
            let bytes_max = if matches!(key, Key::Schema(..)) { REQUEST_BYTES_MAX } else { TEXT_BYTES_MAX };
            if bytes_max < size_bytes {
                return Err(Error::too_large(what, size_bytes, bytes_max, remedy));
            }
            let applied = state.apply(state.next_offset, key.encode().as_bytes(), value.as_deref());
            applied.map_err(|cause| Error::new(422, format!("{what} cannot be stored, because {cause}")))?;
        }
        let stored_bytes = state.counts().stored_bytes;
        if self.environment.state.counts().stored_bytes < stored_bytes {
            (self.environment.check_size)(stored_bytes).map_err(|message| Error::new(42209, message))?;
        }
        Ok(())
    }

    pub(crate) fn finish(self, response: Response, summary: String) -> Outcome {
        let records = records(self.environment.state, self.skipped.as_ref(), self.entries);
        Outcome::Write { records, response, summary }
    }
}

/// The records of a change, with those that keep compaction from changing its result.
pub(crate) fn records(state: &State, skipped: Option<&Counters>, change: Vec<Entry>) -> Vec<Record> {
    let mut entries = repairs(state);
    entries.extend(change);
    let replaced = entries.iter().filter_map(|(key, _)| stored_version(state, key));
    let replaced_ids: BTreeSet<_> = replaced.map(|version| (&version.context, version.id)).collect();

    // After compaction, the oldest record with an id would own it. That must not be one that was skipped.
    let conflicts = state.leftovers.conflicts.iter().filter(|(_, conflict)| {
        replaced_ids.contains(&(&conflict.context, conflict.id))
            || state.holders(&conflict.context, conflict.id).all(|owner| conflict.offset < owner.offset)
    });
    let conflicts: Vec<_> = conflicts.flat_map(|(key, _)| restate(state, key)).collect();

    let mut records = Vec::new();
    for (key, value) in conflicts.into_iter().chain(entries) {
        // Karapace rejects a tombstone for `DELETE_SUBJECT`, and a new value overrides the other spellings anyway.
        if value.is_none() || !matches!(key, Key::DeleteSubject(_)) {
            let spellings = state.leftovers.spellings(&key);
            records.extend(spellings.map(|spelling| Record { key: spelling.clone(), value: None }));
        }
        records.push(Record { key: key.encode().into(), value });
    }
    if skipped.is_some() || state.leftovers.has_unrecorded_ids || !replaced_ids.is_empty() {
        records.push(skipped.unwrap_or(&state.counters).record());
    }
    records
}

fn stored_version<'a>(state: &'a State, key: &Key) -> Option<&'a Version> {
    let Key::Schema(subject, number) = key else { return None };
    state.version(subject, *number, Filter::All).map(AsRef::as_ref)
}

fn rewrite(version: &Version, is_deleted: bool) -> Entry {
    let mut value = SchemaValue::new(
        &version.subject,
        version.number,
        version.id,
        &version.content,
        version.presence,
        version.timestamp_ms,
    );
    value.deleted = is_deleted;
    (version.key(), Some(to_json(&value)))
}

/// The records that make compaction keep the state of the unsettled keys.
fn repairs(state: &State) -> Vec<Entry> {
    let (mut entries, mut size_bytes) = (Vec::new(), 0);
    for key in &state.leftovers.unsettled {
        if REPAIR_BYTES_MAX < size_bytes {
            break;
        }
        for (key, value) in restate(state, key) {
            size_bytes += key.encode().len() + value.as_ref().map_or(0, Bytes::len);
            entries.push((key, value));
        }
    }
    entries
}

/// The records that give a key the value that is in effect.
fn restate(state: &State, key: &Key) -> Vec<Entry> {
    let value = match key {
        Key::Schema(..) => {
            stored_version(state, key).and_then(|version| rewrite(version, !state.is_live(version)).1)
        }
        Key::DeleteSubject(name) => {
            // A new record would also delete the versions that were registered since.
            let deleted =
                state.subject(name).into_iter().flat_map(|subject| subject.newest_first(Filter::Deleted));
            let flagged =
                deleted.filter(|version| !version.has_deleted_flag).map(|version| rewrite(version, true));
            return flagged.chain([(key.clone(), None)]).collect();
        }
        Key::Config(name) => state.own_config(name).map(|config| record::config_value(name, &config.members)),
        Key::Mode(name) => state.own_mode(name).map(|mode| record::mode_value(name, mode)),
        Key::Context(name) => state.declared_contexts().contains(name).then(|| record::context_value(name)),
        Key::DeletedId(context, id) => state.deleted_id(context, *id).map(record::deleted_id_value),
        Key::ClearSubject(_) | Key::Noop => None,
    };
    vec![(key.clone(), value)]
}
