//! Replays records. No schema is parsed.
//!
//! The last record of a key decides, so compaction does not change the result. If another registry has left records
//! for which that does not hold, they are noted in [`super::Leftovers`], and the next change writes them again.

use std::sync::Arc;

use bytes::Bytes;
use chronik_schema::{Format, Guid};
use serde::Deserialize;

use super::{Conflict, Filter, State, Subject, Version};
use crate::config::{Config, Mode};
use crate::names::{self, Name};
use crate::record::{self, Key, SchemaValue};
use crate::{DEFAULT_CONTEXT, Skipped};

/// The memory of a version with its index entries, besides its subject's name and its schema.
const VERSION_BYTES: u64 = 800;
/// The memory of an entry in a map, besides its name.
const ENTRY_BYTES: u64 = 128;

fn parse<'a, T: Deserialize<'a>>(value: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(value).map_err(|error| format!("its value is malformed: {error}"))
}

fn entry_bytes(name: &str) -> u64 {
    ENTRY_BYTES + name.len() as u64
}

impl State {
    /// Replays a record. A skipped record is counted.
    pub fn apply(&mut self, offset: i64, key: &[u8], value: Option<&[u8]>) -> Result<(), Skipped> {
        self.next_offset = offset.saturating_add(1);
        self.replay(offset, key, value.filter(|value| !value.is_empty())).map_err(|cause| {
            self.counts.skipped_records += 1;
            Skipped(format!("the record at offset {offset} is skipped: {}", cause.escape_debug()))
        })
    }

    fn replay(&mut self, offset: i64, key_bytes: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        let (key, expected_offset) = Key::parse(key_bytes)?;
        // Redpanda's writers race for an offset, and the loser tries again. A tombstone repeats an older key.
        if value.is_some() && expected_offset.is_some_and(|expected| expected != offset) {
            return Ok(());
        }
        let is_canonical = key == Key::Noop || key.encode().as_bytes() == key_bytes;
        if !is_canonical {
            let spelling = (key.clone(), Bytes::copy_from_slice(key_bytes));
            if value.is_some() {
                self.leftovers.spellings.insert_mut(spelling);
            } else {
                self.leftovers.spellings.remove_mut(&spelling);
            }
        }
        self.leftovers.conflicts.remove_mut(&key);
        let (result, is_settled) = if let Some(value) = value {
            // Compaction may keep an older value under another spelling, whose id could displace a later schema.
            let may_have_older_value = matches!(key, Key::Schema(..))
                && self.leftovers.spellings(&key).next().is_some()
                && (self.has(&key) || self.leftovers.unsettled.contains(&key));
            let result = self.put(offset, &key, value, expected_offset.is_some());
            // Compaction would replace the value that is in effect with the skipped one.
            let is_settled = if result.is_ok() {
                !may_have_older_value && !matches!(key, Key::ClearSubject(_))
            } else {
                !self.has(&key)
            };
            (result, is_settled)
        } else {
            self.remove(&key);
            (Ok(()), is_canonical && self.leftovers.spellings(&key).next().is_none())
        };
        if !is_settled {
            self.leftovers.unsettled.insert_mut(key);
        } else if result.is_ok() {
            self.leftovers.unsettled.remove_mut(&key);
        }
        result
    }

    /// Whether a value of a key is in effect.
    fn has(&self, key: &Key) -> bool {
        match key {
            Key::Schema(subject, number) => self.version(subject, *number, Filter::All).is_some(),
            Key::DeleteSubject(name) => self.subject(name).is_some_and(|subject| subject.deleted_up_to != 0),
            Key::Config(name) => self.configs.contains_key(name),
            Key::Mode(name) => self.modes.contains_key(name),
            Key::DeletedId(context, id) => self.deleted_id(context, *id).is_some(),
            Key::ClearSubject(_) | Key::Context(_) | Key::Noop => false,
        }
    }

    fn put(&mut self, offset: i64, key: &Key, value: &[u8], is_redpanda: bool) -> Result<(), String> {
        #[derive(Deserialize)]
        struct Members {
            id: Option<i32>,
            version: Option<i32>,
            mode: Option<String>,
        }
        match key {
            Key::Schema(subject, number) => {
                let result = self.put_schema(offset, subject, *number, value);
                // The registry that wrote it may have handed out the id.
                if result.is_err()
                    && let Ok(Members { id: Some(id), .. }) = parse(value)
                {
                    self.counters.take(names::context_of(subject), id);
                    self.leftovers.has_unrecorded_ids = true;
                }
                result?;
            }
            Key::DeleteSubject(name) => {
                // Redpanda deletes every version, whatever the value says.
                let up_to = parse::<Members>(value)?.version.filter(|_| !is_redpanda);
                self.delete_up_to(name, up_to.unwrap_or(i32::MAX));
            }
            Key::ClearSubject(name) => {
                self.clears.insert_mut(name.clone(), offset);
                let deleted = self.subjects_in(name).flat_map(|(_, subject)| subject.deleted.values());
                for version in deleted.cloned().collect::<Vec<_>>() {
                    self.clear(&version);
                }
            }
            Key::Config(name) => {
                let config = Config::new(parse(value)?)?;
                self.remove(key);
                self.counts.stored_bytes += entry_bytes(name) + config.size_bytes();
                self.configs.insert_mut(name.clone(), config.into());
            }
            Key::Mode(name) => {
                let mode = parse::<Members>(value)?.mode.as_deref().and_then(Mode::from_name);
                let mode = mode.ok_or("its mode is unknown")?;
                self.remove(key);
                self.counts.stored_bytes += entry_bytes(name);
                self.modes.insert_mut(name.clone(), mode);
            }
            Key::Context(name) => {
                self.remove(key);
                self.counts.stored_bytes += entry_bytes(name);
                self.contexts.insert_mut(name.clone());
            }
            Key::DeletedId(context, id) => {
                let fingerprint = record::parse_deleted_id(&parse(value)?).ok_or("its GUID is malformed")?;
                self.put_deleted_id(context, *id, fingerprint);
            }
            Key::Noop => {
                let counters = parse(value).ok();
                self.leftovers.has_unrecorded_ids = counters.is_none();
                if let Some(counters) = counters {
                    self.counters.merge(counters);
                }
            }
        }
        Ok(())
    }

    fn remove(&mut self, key: &Key) {
        match key {
            Key::Schema(subject, number) => {
                if let Some(version) = self.remove_version(subject, *number) {
                    self.retire_id(&version);
                }
            }
            Key::DeleteSubject(name) => self.delete_up_to(name, 0),
            Key::ClearSubject(name) => {
                self.clears.remove_mut(name);
            }
            Key::Config(name) => {
                if let Some(config) = self.configs.get(name) {
                    self.release(entry_bytes(name) + config.size_bytes());
                    self.configs.remove_mut(name);
                }
            }
            Key::Mode(name) => {
                if self.modes.remove_mut(name) {
                    self.release(entry_bytes(name));
                }
            }
            Key::Context(name) => {
                if self.contexts.remove_mut(name) {
                    self.release(entry_bytes(name));
                }
            }
            Key::DeletedId(context, id) => {
                if self.deleted_ids.remove_mut(&(*id, context.clone())) {
                    self.release(entry_bytes(context));
                }
            }
            Key::Noop => self.leftovers.has_unrecorded_ids = true,
        }
    }

    /// Notes what compaction would forget about the id of a removed version, until other records hold it.
    fn retire_id(&mut self, version: &Version) {
        self.leftovers.has_unrecorded_ids = true;
        let (context, id, fingerprint) = (&version.context, version.id, version.content.fingerprint());
        if self.holders(context, id).next().is_none() && self.deleted_id(context, id) != Some(fingerprint) {
            self.put_deleted_id(context, id, fingerprint);
            self.leftovers.unsettled.insert_mut(Key::DeletedId(context.clone(), id));
        }
    }

    fn put_deleted_id(&mut self, context: &Name, id: i32, fingerprint: (Guid, Format)) {
        if self.deleted_id(context, id).is_none() {
            self.counts.stored_bytes += entry_bytes(context);
        }
        self.deleted_ids.insert_mut((id, context.clone()), fingerprint);
    }

    fn release(&mut self, size_bytes: u64) {
        self.counts.stored_bytes = self.counts.stored_bytes.saturating_sub(size_bytes);
    }

    fn put_schema(&mut self, offset: i64, subject: &Name, number: i32, value: &[u8]) -> Result<(), String> {
        let value: SchemaValue<'_> = parse(value)?;
        let (id, has_deleted_flag, timestamp_ms) = (value.id, value.deleted, value.ts);
        let presence = value.presence();
        let schema = value.into_content()?;
        let context = Name::from(names::context_of(subject));
        if id < 0 {
            return Err("its id is negative".to_owned());
        }
        let other =
            self.holders(&context, id).find(|found| (&found.subject, found.number) != (subject, number));
        let is_new_id = other.is_none();
        if let Some(owner) = other.filter(|owner| !owner.content.is_equivalent(&schema)) {
            let place = if *context == *DEFAULT_CONTEXT { "" } else { " in this context" };
            let cause = format!(
                "version {number} of subject {subject} has the id {id}, which{place} names another schema, in subject {}",
                owner.subject
            );
            self.leftovers
                .conflicts
                .insert_mut(Key::Schema(subject.clone(), number), Conflict { context, id, offset });
            return Err(cause);
        }
        if let Some(replaced) = self.remove_version(subject, number).filter(|replaced| replaced.id != id) {
            self.retire_id(&replaced);
        }

        let stored = self.content(schema.guid, schema.format).cloned();
        let content_bytes = if stored.is_none() { schema.size_bytes() } else { 0 };
        let schema = stored.filter(|stored| **stored == schema).unwrap_or_else(|| schema.into());
        self.counts.stored_bytes += VERSION_BYTES + subject.len() as u64 + content_bytes;
        self.counts.schemas += u64::from(is_new_id);
        self.counters.take(&context, id);
        // A version that is written again follows the tombstones for the other spellings of its key.
        let retired = Key::DeletedId(context.clone(), id);
        if self.leftovers.unsettled.remove_mut(&retired) {
            self.remove(&retired);
        }
        let subject = subject.clone();
        let text_hashes = Default::default();
        self.add_version(&Arc::new(Version {
            context,
            subject,
            number,
            id,
            guid: schema.marked_guid(presence),
            content: schema,
            presence,
            timestamp_ms,
            offset,
            has_deleted_flag,
            text_hashes,
        }));
        Ok(())
    }

    fn add_version(&mut self, version: &Arc<Version>) {
        self.by_id.insert_mut(id_key(version), version.clone());
        for key in guid_keys(version) {
            self.by_guid.insert_mut(key, version.clone());
        }
        for key in reference_keys(version) {
            self.by_reference.insert_mut(key, version.clone());
        }
        self.revision = Arc::default();
        self.update_subject(&version.subject, |subject| {
            let versions = if version.has_deleted_flag { &mut subject.deleted } else { &mut subject.live };
            versions.insert_mut(version.number, version.clone());
        });
    }

    fn remove_version(&mut self, name: &Name, number: i32) -> Option<Arc<Version>> {
        let version = self.version(name, number, Filter::All)?.clone();
        self.by_id.remove_mut(&id_key(&version));
        for key in guid_keys(&version) {
            self.by_guid.remove_mut(&key);
        }
        for key in reference_keys(&version) {
            self.by_reference.remove_mut(&key);
        }
        self.revision = Arc::default();
        self.update_subject(name, |subject| {
            subject.live.remove_mut(&number);
            subject.deleted.remove_mut(&number);
        });
        let is_last_holder = self.holders(&version.context, version.id).next().is_none();
        self.counts.schemas -= u64::from(is_last_holder);
        self.release(VERSION_BYTES + name.len() as u64);
        if self.content(version.content.guid, version.content.format).is_none() {
            self.release(version.content.size_bytes());
        }
        Some(version)
    }

    fn update_subject(&mut self, name: &Name, update: impl FnOnce(&mut Subject)) {
        let mut added = Subject::default();
        let stored = self.subjects.contains_key(name).then(|| self.subjects.get_mut(name)).flatten();
        let is_stored = stored.is_some();
        let subject = stored.unwrap_or(&mut added);
        self.counts.subjects -= u64::from(!subject.live.is_empty());
        update(subject);
        self.counts.subjects += u64::from(!subject.live.is_empty());
        if subject.live.is_empty() && subject.deleted.is_empty() {
            self.subjects.remove_mut(name);
        } else if !is_stored {
            self.subjects.insert_mut(name.clone(), added);
        }
    }

    /// Replays a `DELETE_SUBJECT` record. It replaces the previous one, which compaction will remove.
    fn delete_up_to(&mut self, name: &Name, up_to: i32) {
        let mut newly_deleted = Vec::new();
        self.update_subject(name, |subject| {
            if up_to < subject.deleted_up_to {
                let above = subject.deleted.values().rev().take_while(|version| up_to < version.number);
                for version in above.filter(|version| !version.has_deleted_flag).cloned().collect::<Vec<_>>()
                {
                    subject.deleted.remove_mut(&version.number);
                    subject.live.insert_mut(version.number, version);
                }
            }
            subject.deleted_up_to = up_to;
            newly_deleted
                .extend(subject.live.values().take_while(|version| version.number <= up_to).cloned());
            for version in &newly_deleted {
                subject.live.remove_mut(&version.number);
                subject.deleted.insert_mut(version.number, version.clone());
            }
        });
        // Compaction may have removed the record that deleted them before they were cleared.
        let cleared_at = names::scopes(name).iter().filter_map(|scope| self.clears.get(scope)).max().copied();
        for version in newly_deleted.iter().filter(|version| Some(version.offset) < cleared_at) {
            self.clear(version);
        }
    }

    /// Removes a version whose record stays in the log.
    fn clear(&mut self, version: &Version) {
        self.remove(&version.key());
        self.leftovers.unsettled.insert_mut(version.key());
    }
}

fn id_key(version: &Version) -> (i32, Name, Name, i32) {
    (version.id, version.context.clone(), version.subject.clone(), version.number)
}

fn guid_keys(version: &Version) -> impl Iterator<Item = (Guid, Format, Name, Name, i32)> {
    let content = &version.content;
    let guids = (version.guid != content.guid).then_some(version.guid).into_iter().chain([content.guid]);
    guids.map(move |guid| {
        (guid, version.content.format, version.context.clone(), version.subject.clone(), version.number)
    })
}

fn reference_keys(version: &Version) -> impl Iterator<Item = (Name, i32, Name, i32)> {
    version.content.references.iter().map(|reference| {
        let target = names::qualify(&version.context, &reference.subject);
        (target, reference.version, version.subject.clone(), version.number)
    })
}
