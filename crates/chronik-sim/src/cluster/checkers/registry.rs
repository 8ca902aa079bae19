//! REG-1 and REG-2: checks of the ids and versions in the schema registry's responses.
//!
//! A registry shows only committed versions, so one that any response has shown counts as acknowledged.

use std::collections::BTreeMap;

use chronik_metadata::MetadataImage;
use chronik_registry::IDS_SKIPPED_PER_LOSS;
use chronik_types::{NodeId, PartitionIndex, TopicPartition};
use serde_json::Value;

use super::{Checkers, Rule, stored};
use crate::cluster::node::Node;
use crate::cluster::registry::api::{CONTEXTS, Fate, Read, Schema, SchemaContext, Subject, Version};
use crate::cluster::remote::SCHEMAS_TOPIC;
use crate::rng::Rng;

/// Where an id was seen, for messages.
type Place = &'static str;
const HERE: Place = "in this cluster";
const SOURCE: Place = "at the link's source";
const LOST: Place = "in the lost cluster";

/// The observations of the schema registry.
#[derive(Default)]
pub(in crate::cluster) struct RegistryHistory {
    /// Whether a link still has to create the topic. A registration would take its name.
    pub(in crate::cluster) awaits_mirror: bool,
    ids: BTreeMap<(SchemaContext, i64), (Schema, Place)>,
    /// The acknowledged versions that no client deletes permanently.
    versions: Vec<Version>,
    /// The topic's leader at the last acknowledgement.
    leader: Option<NodeId>,
}

impl RegistryHistory {
    /// A random acknowledged version.
    pub(in crate::cluster) fn any_version(&self, rng: &mut Rng) -> Option<Version> {
        self.versions.get(rng.index(self.versions.len())).cloned()
    }

    /// A subject of the default context whose next version would have a twin, if no other one takes the next id.
    pub(in crate::cluster) fn subject_for_twin(&self) -> Option<Subject> {
        let context = CONTEXTS[0];
        let ((_, highest), _) = self.ids.range((context, 0)..=(context, i64::MAX)).next_back()?;
        let twin = self.versions.iter().find(|version| version.id == highest + 1)?;
        Some(Subject { context, ..twin.subject })
    }

    /// For a version in the default context, one in another context with the same id and the same subject name.
    pub(in crate::cluster) fn twin(&self, version: &Version) -> Option<&Version> {
        self.versions.iter().find(|other| {
            other.id == version.id
                && other.subject != version.subject
                && Subject { context: CONTEXTS[0], ..other.subject } == version.subject
        })
    }

    /// Whether the topic has another leader than at the last call.
    pub(in crate::cluster) fn has_new_leader(&mut self, image: &MetadataImage) -> bool {
        let leader = image.topic(SCHEMAS_TOPIC).and_then(|topic| topic.partition(PartitionIndex(0))?.leader);
        leader.is_some_and(|leader| self.leader.replace(leader).is_some_and(|earlier| earlier != leader))
    }
}

impl Checkers {
    /// Checks that an id names the same schema as in all earlier responses.
    pub(in crate::cluster) fn id_seen(&mut self, context: SchemaContext, id: i64, schema: Schema) {
        self.id_seen_at((context, id), (schema, HERE));
    }

    fn id_seen_at(&mut self, key: (SchemaContext, i64), (schema, place): (Schema, Place)) {
        let (earlier, earlier_place) = *self.registry.ids.entry(key).or_insert((schema, place));
        if earlier != schema {
            let ((context, id), Schema(one), Schema(other)) = (key, earlier, schema);
            let text =
                format!("id {context}{id} names schema {one} {earlier_place}, and schema {other} {place}");
            self.report(Rule::SchemaIds, text);
        }
    }

    /// Checks a version in a response against the earlier ones.
    pub(in crate::cluster) fn version_seen(&mut self, version: &Version) {
        self.id_seen(version.subject.context, version.id, version.schema);
        if version.subject.fate == Fate::Removed || self.registry.versions.contains(version) {
            return;
        }
        let found = self.registry.versions.iter().find_map(|other| Some((other, conflict(version, other)?)));
        if let Some((other, cause)) = found {
            self.report(Rule::SchemaVersions, format!("{version} and {other} {cause}"));
        }
        self.registry.versions.push(version.clone());
    }

    /// Checks a 404 for a version that was acknowledged before the request was sent.
    pub(in crate::cluster) fn version_not_found(&mut self, node: usize, read: Read, version: &Version) {
        if version.subject.fate != Fate::Removed {
            self.report(Rule::SchemaReads, format!("node {node} does not find {version} by {read:?}"));
        }
    }

    /// Checks the text in the response to a read of a version that was acknowledged before the request was sent.
    pub(in crate::cluster) fn version_read(
        &mut self,
        node: usize,
        read: Read,
        version: &Version,
        text: &str,
    ) {
        if version.subject.fate != Fate::Removed && text != version.schema.text() {
            let text = format!("node {node} reads {version} by {read:?}, and returns another text: {text}");
            self.report(Rule::SchemaReads, text);
        }
    }

    /// Checks the versions that the registry has at the end.
    pub(in crate::cluster) fn final_versions(&mut self, listed: &[Version]) {
        // A new version replaces a soft-deleted one with the same schema.
        let is_listed = |version: &Version| {
            let is_replaceable = version.subject.fate == Fate::SoftDeleted;
            listed.iter().any(|it| {
                (it.subject, it.id) == (version.subject, version.id) && (is_replaceable || it == version)
            })
        };
        if let Some(version) = self.registry.versions.iter().find(|version| !is_listed(version)) {
            self.report(Rule::SchemaReads, format!("no node lists {version}"));
        }
        for version in listed {
            self.version_seen(version);
        }
    }

    /// Takes over the observations of a link's source, once the topic is promoted. A failover may lose any version.
    pub(in crate::cluster) fn registry_promoted(&mut self, source: &Self, is_failover: bool) {
        self.inherit_ids(source, SOURCE, is_failover);
        for version in source.registry.versions.iter().filter(|_| !is_failover) {
            self.version_seen(version);
        }
    }

    /// Takes over the ids of the lost cluster, and the versions that were uploaded. Returns how many were, and how many
    /// were not.
    pub(in crate::cluster) fn registry_restored(&mut self, lost: &Self) -> (u64, u64) {
        self.inherit_ids(lost, LOST, true);
        let keys = self.restored_records(SCHEMAS_TOPIC).filter(|record| record.value.is_some());
        let keys: Vec<Value> = keys.filter_map(|it| serde_json::from_slice(it.key.as_ref()?).ok()).collect();
        let (restored, missing): (Vec<_>, Vec<_>) =
            lost.registry.versions.iter().cloned().partition(|it| keys.iter().any(|key| it.has_key(key)));
        self.registry.versions = restored;
        (self.registry.versions.len() as u64, missing.len() as u64)
    }

    fn inherit_ids(&mut self, earlier: &Self, place: Place, may_lack_records: bool) {
        for (key @ (_, id), (schema, _)) in &earlier.registry.ids {
            // If the earlier cluster has skipped ids too, and that record is among the lost ones, both skip to the same ids.
            if *id <= IDS_SKIPPED_PER_LOSS || !may_lack_records {
                self.id_seen_at(*key, (*schema, place));
            }
        }
    }
}

/// Why two different versions cannot both exist.
fn conflict(one: &Version, other: &Version) -> Option<&'static str> {
    if one.subject == other.subject && one.subject.fate == Fate::Kept {
        if one.number == other.number {
            return Some("have the same number");
        } else if one.schema == other.schema {
            return Some("repeat a registration");
        } else if one.schema.size() != other.schema.size() {
            return Some("are incompatible");
        }
    }
    let is_equal = one.subject.context == other.subject.context && one.schema == other.schema;
    (is_equal && one.id != other.id).then_some("have equal schemas with two ids")
}

/// Whether compaction has removed batches from a node's replica of the registry's topic.
pub(in crate::cluster) fn has_compacted_schemas(node: &Node) -> bool {
    let name = TopicPartition { topic: SCHEMAS_TOPIC.into(), partition: PartitionIndex(0) };
    let log = node.process.as_ref().and_then(|process| process.logs.get(&name));
    let batches = log.and_then(|log| stored(&node.disk, &log, true).ok()).unwrap_or_default();
    batches.windows(2).any(|pair| pair[0].end_offset < pair[1].base_offset)
}
