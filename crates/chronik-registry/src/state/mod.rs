//! The registry's contents, and their indexes.

mod replay;

use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use chronik_schema::{Format, Guid, SchemaId};
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};

use crate::annotations::Presence;
use crate::batch;
use crate::config::{Config, Effective, Mode};
use crate::content::Content;
use crate::counters::Counters;
use crate::names::{self, Name};
use crate::record::Key;
use crate::{Counts, Losses, Record};

/// A version of a subject.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) context: Name,
    pub(crate) subject: Name,
    pub(crate) number: i32,
    pub(crate) id: i32,
    pub(crate) content: Arc<Content>,
    pub(crate) presence: Presence,
    /// The GUID that Confluent's registry gives it. That of its content names it too.
    pub(crate) guid: Guid,
    pub(crate) timestamp_ms: Option<i64>,
    pub(crate) offset: i64,
    /// Whether its own record soft-deletes it. A `DELETE_SUBJECT` record may do so too.
    pub(crate) has_deleted_flag: bool,
    /// Hashes of the canonical, normalized and resolved texts, so that a lookup need not parse the schema again.
    pub(crate) text_hashes: [OnceLock<u64>; 4],
}

impl Version {
    pub(crate) fn key(&self) -> Key {
        Key::Schema(self.subject.clone(), self.number)
    }
}

/// Which versions a request sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filter {
    Live,
    Deleted,
    All,
}

/// A subject with at least one version.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subject {
    live: Map<i32, Arc<Version>>,
    deleted: Map<i32, Arc<Version>>,
    /// The version in the last `DELETE_SUBJECT` record.
    deleted_up_to: i32,
}

impl Subject {
    fn maps(&self, filter: Filter) -> impl Iterator<Item = &Map<i32, Arc<Version>>> {
        let maps = [(Filter::Deleted, &self.live), (Filter::Live, &self.deleted)];
        maps.into_iter().filter(move |(excluding, _)| *excluding != filter).map(|(_, map)| map)
    }

    pub(crate) fn get(&self, number: i32, filter: Filter) -> Option<&Arc<Version>> {
        self.maps(filter).find_map(|map| map.get(&number))
    }

    pub(crate) fn latest(&self, filter: Filter) -> Option<&Arc<Version>> {
        self.maps(filter).filter_map(Map::last).max_by_key(|(number, _)| **number).map(|(_, version)| version)
    }

    /// The live versions before the deleted ones, each from the newest to the oldest.
    pub(crate) fn newest_first(&self, filter: Filter) -> impl Iterator<Item = &Arc<Version>> {
        self.maps(filter).flat_map(|map| map.values().rev())
    }

    pub(crate) fn in_order(&self, filter: Filter) -> Vec<&Arc<Version>> {
        let mut versions: Vec<_> = self.newest_first(filter).collect();
        versions.sort_by_key(|version| version.number);
        versions
    }

    /// Whether it is listed. A subject is deleted if all its versions are.
    pub(crate) fn matches(&self, filter: Filter) -> bool {
        filter == Filter::All || self.live.is_empty() == (filter == Filter::Deleted)
    }
}

/// A record that was skipped because its id names another schema.
#[derive(Clone, Debug)]
pub(crate) struct Conflict {
    pub(crate) context: Name,
    pub(crate) id: i32,
    pub(crate) offset: i64,
}

/// What the writer must know about records that other registries wrote, so that compaction changes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leftovers {
    /// The keys with a value in the log whose bytes differ from Confluent's.
    spellings: Set<(Key, Bytes)>,
    /// The keys whose records would give another state after compaction, and must be written again.
    pub(crate) unsettled: Set<Key>,
    pub(crate) conflicts: Map<Key, Conflict>,
    /// Whether compaction could lower a counter.
    pub(crate) has_unrecorded_ids: bool,
}

impl Leftovers {
    pub(crate) fn spellings<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a Bytes> {
        let following = self.spellings.range((key.clone(), Bytes::new())..);
        following.take_while(move |(found, _)| found == key).map(|(_, bytes)| bytes)
    }
}

/// The result of replaying the topic. A clone shares its memory, and takes constant time.
#[derive(Clone, Debug, Default)]
pub struct State {
    subjects: Map<Name, Subject>,
    /// By id, context, subject and version.
    by_id: Map<(i32, Name, Name, i32), Arc<Version>>,
    /// By each of its GUIDs, and format, context, subject and version. A GUID does not cover the format.
    by_guid: Map<(Guid, Format, Name, Name, i32), Arc<Version>>,
    /// By the subject and version that are referenced, and then their own.
    by_reference: Map<(Name, i32, Name, i32), Arc<Version>>,
    /// By id and context, the schemas that were deleted permanently. An import may give an id only to the same schema.
    deleted_ids: Map<(i32, Name), (Guid, Format)>,
    configs: Map<Name, Arc<Config>>,
    modes: Map<Name, Mode>,
    /// The contexts with a CONTEXT record.
    contexts: Set<Name>,
    /// The offsets of the `CLEAR_SUBJECT` records.
    clears: Map<Name, i64>,
    pub(crate) counters: Counters,
    pub(crate) leftovers: Leftovers,
    /// Replaced whenever a version is added or removed. While it is the same, references resolve as before.
    pub(crate) revision: Arc<()>,
    pub(crate) next_offset: i64,
    counts: Counts,
}

impl State {
    /// The size of the state, in constant time.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether the default context is in the mode IMPORT, in which serializers cannot register schemas.
    pub fn is_importing(&self) -> bool {
        self.mode("") == Mode::Import
    }

    /// Whether a context has a schema, deleted softly or not.
    pub fn has_schema(&self, context: &str, id: SchemaId) -> bool {
        self.find(context, id).is_some()
    }

    /// Whether a version of a subject (an unqualified name; aliases are followed) has a schema, deleted softly or not.
    pub fn subject_has_schema(&self, context: &str, subject: &str, id: SchemaId) -> bool {
        self.find_in_subject(context, subject, id).is_some()
    }

    /// A version of a subject that holds a schema. An alias may lead to another context.
    pub(crate) fn find_in_subject(
        &self,
        context: &str,
        subject: &str,
        id: SchemaId,
    ) -> Option<&Arc<Version>> {
        let name = names::qualify(context, subject);
        let subject = self.alias(&name).unwrap_or(name);
        match id {
            SchemaId::Id(id) => self.holders_in(&subject, id).next(),
            SchemaId::Guid(guid) => Format::ALL
                .into_iter()
                .find_map(|format| self.guid_holders_in(&subject, (guid, format)).next()),
        }
    }

    /// The record that skips ids, if the state has not accounted for these losses yet.
    pub fn skip_lost_ids(&self, losses: &Losses) -> Option<Record> {
        Some(self.counters.after(losses)?.record())
    }

    /// The records that let compaction keep this state, if another registry has left records for which it would not. Each
    /// change includes them; append them after an adoption, until there are none.
    pub fn repairs(&self) -> Vec<Record> {
        batch::records(self, None, Vec::new())
    }

    /// A version in a context that holds a schema. If two formats have a text and thus a GUID, the lower id keeps it.
    pub(crate) fn find(&self, context: &str, id: SchemaId) -> Option<&Arc<Version>> {
        match id {
            SchemaId::Id(id) => self.holders(context, id).next(),
            SchemaId::Guid(guid) => {
                let found =
                    Format::ALL.into_iter().filter_map(|format| self.find_guid(context, guid, format));
                found.min_by_key(|version| version.id)
            }
        }
    }

    pub(crate) fn find_guid(&self, context: &str, guid: Guid, format: Format) -> Option<&Arc<Version>> {
        let (key, version) =
            self.by_guid.range((guid, format, context.into(), Name::default(), 0)..).next()?;
        ((key.0, key.1, &*key.2) == (guid, format, context)).then_some(version)
    }

    /// The stored schema with this GUID and format, in any context.
    pub(crate) fn content(&self, guid: Guid, format: Format) -> Option<&Arc<Content>> {
        let (key, version) =
            self.by_guid.range((guid, format, Name::default(), Name::default(), 0)..).next()?;
        ((key.0, key.1) == (guid, format)).then_some(&version.content)
    }

    /// The versions with an id in a context.
    pub(crate) fn holders<'a>(
        &'a self,
        context: &str,
        id: i32,
    ) -> impl Iterator<Item = &'a Arc<Version>> + use<'a> {
        let context = Name::from(context);
        let following = self.by_id.range((id, context.clone(), Name::default(), 0)..);
        following.take_while(move |(key, _)| key.0 == id && key.1 == context).map(|(_, version)| version)
    }

    /// The versions of a subject with an id, the newest first.
    pub(crate) fn holders_in(
        &self,
        subject: &Name,
        id: i32,
    ) -> impl Iterator<Item = &Arc<Version>> + use<'_> {
        let context = Name::from(names::context_of(subject));
        let key = |number| (id, context.clone(), subject.clone(), number);
        self.by_id.range(key(0)..=key(i32::MAX)).rev().map(|(_, version)| version)
    }

    /// The versions of a subject with a fingerprint, the newest first.
    pub(crate) fn guid_holders_in(
        &self,
        subject: &Name,
        (guid, format): (Guid, Format),
    ) -> impl Iterator<Item = &Arc<Version>> + use<'_> {
        let context = Name::from(names::context_of(subject));
        let key = |number| (guid, format, context.clone(), subject.clone(), number);
        self.by_guid.range(key(0)..=key(i32::MAX)).rev().map(|(_, version)| version)
    }

    /// The fingerprint of the last schema that had an id and was deleted permanently.
    pub(crate) fn deleted_id(&self, context: &str, id: i32) -> Option<(Guid, Format)> {
        self.deleted_ids.get(&(id, context.into())).copied()
    }

    /// The contexts in which an id is taken.
    pub(crate) fn contexts_with(&self, id: i32) -> impl Iterator<Item = &Name> {
        let first_from = move |context: Name| {
            let (key, _) = self.by_id.range((id, context, Name::default(), 0)..).next()?;
            (key.0 == id).then_some(&key.1)
        };
        std::iter::successors(first_from(Name::default()), move |context| {
            first_from(format!("{context}\0").into())
        })
    }

    /// The versions with a GUID, in all contexts.
    pub(crate) fn guid_holders(&self, guid: Guid) -> impl Iterator<Item = &Arc<Version>> {
        let following = self.by_guid.range((guid, Format::Avro, Name::default(), Name::default(), 0)..);
        following.take_while(move |(key, _)| key.0 == guid).map(|(_, version)| version)
    }

    /// The versions that reference a version directly, deleted softly or not.
    pub(crate) fn referrers<'a>(&'a self, target: &'a Version) -> impl Iterator<Item = &'a Arc<Version>> {
        let following =
            self.by_reference.range((target.subject.clone(), target.number, Name::default(), 0)..);
        following
            .take_while(|(key, _)| key.0 == target.subject && key.1 == target.number)
            .map(|(_, version)| version)
    }

    pub(crate) fn subject(&self, name: &str) -> Option<&Subject> {
        self.subjects.get(name)
    }

    /// A version of a subject. -1 is the latest.
    pub(crate) fn version(&self, subject: &str, number: i32, filter: Filter) -> Option<&Arc<Version>> {
        let subject = self.subject(subject)?;
        if number == -1 { subject.latest(filter) } else { subject.get(number, filter) }
    }

    pub(crate) fn is_live(&self, version: &Version) -> bool {
        self.version(&version.subject, version.number, Filter::Live).is_some()
    }

    /// The subjects whose qualified names start with a text, in order.
    pub(crate) fn subjects_from<'a>(
        &'a self,
        prefix: &str,
    ) -> impl Iterator<Item = (&'a Name, &'a Subject)> + use<'a> {
        let prefix = Name::from(prefix);
        let following = self.subjects.range::<Name, _>((Bound::Included(prefix.clone()), Bound::Unbounded));
        following.take_while(move |(name, _)| name.starts_with(&*prefix))
    }

    /// The subject with this name, or all subjects of a context or the registry.
    pub(crate) fn subjects_in<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a Name, &'a Subject)> {
        self.subjects_from(name).take_while(move |(found, _)| names::is_scope(name) || ***found == *name)
    }

    /// The contexts that have subjects, except the default one.
    pub(crate) fn used_contexts(&self) -> impl Iterator<Item = &str> {
        let first_from = |start: Name| {
            let (name, _) = self.subjects.range(start..).next()?;
            names::is_qualified(name).then(|| names::context_of(name))
        };
        // The semicolon follows the colon that ends a context.
        std::iter::successors(first_from(":.".into()), move |context| {
            first_from(format!(":{context};").into())
        })
    }

    pub(crate) fn declared_contexts(&self) -> &Set<Name> {
        &self.contexts
    }

    pub(crate) fn own_config(&self, name: &str) -> Option<&Config> {
        self.configs.get(name).map(Arc::as_ref)
    }

    pub(crate) fn config(&self, name: &str) -> Effective<'_> {
        // As in Confluent's registry, the config without a name is that of the default context only.
        let [own, context, global, _] = names::scopes(name);
        Effective([own, context, global].iter().filter_map(|scope| self.own_config(scope)).collect())
    }

    /// The subject that a name stands for. An alias of an alias is not followed.
    pub(crate) fn alias(&self, name: &str) -> Option<Name> {
        let alias = self.own_config(name)?.settings.alias.as_deref()?;
        (!alias.is_empty() && !names::is_scope(name)).then(|| names::qualify(names::context_of(name), alias))
    }

    pub(crate) fn own_mode(&self, name: &str) -> Option<Mode> {
        self.modes.get(name).copied()
    }

    /// The subjects of a context that have a mode of their own. The default context's scope is the empty name.
    pub(crate) fn subjects_with_modes<'a>(&'a self, scope: &'a Name) -> impl Iterator<Item = &'a Name> {
        let following = self.modes.range(scope.clone()..).map(|(name, _)| name);
        following
            .take_while(move |name| name.starts_with(&**scope))
            .filter(move |name| !names::is_scope(name) && names::context_of(name) == names::context_of(scope))
    }

    /// Each alias, with the subject that it stands for.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = (&Name, Name)> {
        self.configs.keys().filter_map(|name| Some((name, self.alias(name)?)))
    }

    pub(crate) fn mode(&self, name: &str) -> Mode {
        let modes = names::scopes(name).map(|scope| self.own_mode(&scope));
        if modes.contains(&Some(Mode::ReadOnlyOverride)) {
            return Mode::ReadOnlyOverride;
        }
        modes.into_iter().flatten().next().unwrap_or_default()
    }
}
