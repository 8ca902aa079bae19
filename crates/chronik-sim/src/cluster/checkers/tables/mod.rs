//! The checkers of Iceberg tables. They see each version when the bucket stores it, and compare it with the one before.

mod progress;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use chronik_metadata::{MetadataImage, PartitionKey, RemoteHead};
use chronik_table::format::{Metadata, name_of};
use chronik_types::TopicId;

use self::rows::Source;
use super::{Checkers, Finding, Rule};
use crate::cluster::effects::Incarnation;
use crate::cluster::remote::contents::Contents;
use crate::cluster::tables::files::{self, Decoded, Objects, Rows, key_of};
use crate::cluster::tables::{TableCounts, TablePlan, operation_of, table_of, version_at};

/// The newest version of a table.
struct Version {
    key: String,
    metadata: Metadata,
    snapshots: Vec<Arc<files::Contents>>,
    rows: Rows,
}

impl Version {
    fn needed_keys(&self) -> impl Iterator<Item = &String> {
        self.snapshots.iter().flat_map(|snapshot| &snapshot.keys).chain([&self.key])
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Metadata { state, progress, snapshots, .. } = &self.metadata;
        let retained: Vec<_> = snapshots.iter().map(|it| it.sequence_number).collect();
        let operation = operation_of(&self.metadata).unwrap_or("no new snapshot");
        write!(
            f,
            "{} ({operation}, {} rows, snapshots {retained:?}, {state:?}, {progress:?})",
            self.key,
            self.rows.len()
        )
    }
}

/// The observations of tables.
#[derive(Default)]
pub(in crate::cluster) struct TableHistory {
    pub(in crate::cluster) plan: Option<TablePlan>,
    /// The tables that a clone or a damaged bucket has taken beyond the budget. Only TABLE-6 holds for them.
    diverged: BTreeSet<TopicId>,
    /// The tables whose rebuild was requested.
    pub(in crate::cluster) rebuilt: BTreeSet<TopicId>,
    /// The tables whose drop was requested, each with the last version that has dropped it, or 0.
    pub(in crate::cluster) drop_marks: BTreeMap<TopicId, u64>,
    pub(in crate::cluster) counts: TableCounts,
    decoded: Decoded,
    /// By the topic's first id, and by partition.
    sources: BTreeMap<(TopicId, i32), Source>,
    /// The first id of each undeleted topic.
    first_ids: BTreeMap<TopicId, TopicId>,
    newest: BTreeMap<TopicId, Version>,
    /// The writer and the current snapshot of each version, by its key.
    commits: BTreeMap<String, (Incarnation, Arc<files::Contents>)>,
    /// The highest version of each table that the other catalog has stored, and the keys that must stay for it.
    published: BTreeMap<TopicId, (u64, Vec<String>)>,
    /// The last generation of the lost cluster, or 0.
    lost_generation: u64,
    /// The end offsets with which the sources were restored.
    restored_ends: BTreeMap<(TopicId, i32), i64>,
}

impl TableHistory {
    pub(in crate::cluster) fn is_checked(&self, id: TopicId) -> bool {
        self.plan.is_some() && !self.diverged.contains(&id)
    }

    fn first_id(&self, id: TopicId) -> TopicId {
        self.first_ids.get(&id).copied().unwrap_or(id)
    }

    /// Records the ids of undeleted topics. An image may drop them before the topic's first upload.
    pub(super) fn observe_undeletions(&mut self, image: &MetadataImage) {
        let undeleted =
            image.deleted_topics().filter_map(|it| Some((it.undeleted_as?.get(), it.topic_id.get())));
        self.first_ids.extend(undeleted);
    }

    /// Records the contents of a changed head.
    pub(super) fn observe_head(
        &mut self,
        image: &MetadataImage,
        (key, head): (PartitionKey, &RemoteHead),
        contents: &Contents,
        may_lack_records: bool,
    ) {
        if self.plan.is_some() && image.topic_by_id(key.topic_id).is_some_and(|it| !it.name.starts_with('_'))
        {
            let source = (self.first_id(key.topic_id), key.index.get());
            self.sources.entry(source).or_default().observe(head, contents, may_lack_records);
        }
    }

    /// Lets tables record the offsets of these lost objects as gaps.
    pub(super) fn give_up(&mut self, keys: &[String]) {
        self.sources.values_mut().for_each(|source| source.give_up(keys));
    }

    /// Does the same for offsets that a replica has lost beyond the budget, unless their records are uploaded.
    pub(super) fn lose(&mut self, topic: TopicId, partition: i32, offsets: Range<i64>) {
        if self.plan.is_some() {
            self.sources.entry((self.first_id(topic), partition)).or_default().lost.push(offsets);
        }
    }

    /// Continues in a cluster that is restored from a checkpoint.
    pub(super) fn restore(&mut self, checkpoint: &MetadataImage, lost_generation: u64) {
        self.lost_generation = lost_generation;
        for topic in checkpoint.topics() {
            for (index, _) in topic.partitions() {
                let head = checkpoint.remote_head(PartitionKey { topic_id: topic.id, index });
                let (source, end) =
                    ((self.first_id(topic.id), index.get()), head.map_or(0, |it| it.end_offset()));
                self.sources.entry(source).or_default().truncate(end);
                self.restored_ends.insert(source, end);
            }
        }
    }

    /// Records that the other catalog has stored a version.
    pub(in crate::cluster) fn publish(&mut self, sender: Incarnation, url: &str) {
        let Some((id, number)) = version_at(key_of(url)) else { return };
        self.counts.publications += 1;
        let highest = self.published.entry(id).or_default();
        if highest.0 < number {
            // A deposed writer that keeps committing does not know what its successor publishes.
            let own = self.commits.get_key_value(key_of(url)).filter(|(_, (writer, _))| *writer == sender);
            let keys = own.into_iter().flat_map(|(key, (_, snapshot))| snapshot.keys.iter().chain([key]));
            *highest = (number, keys.cloned().collect());
        }
    }

    /// Checks TABLE-2 for a new version.
    fn read(&mut self, objects: &Objects, key: &str) -> Result<Version, Finding> {
        let metadata = Metadata::parse(name_of(key), files::get(objects, key)?)
            .map_err(|error| Finding { rule: Rule::TableSnapshots, text: error.to_string() })?;
        let lists = metadata.snapshots.iter().map(|it| self.decoded.read(objects, &it.manifest_list));
        let snapshots = lists.collect::<Result<_, _>>()?;
        let version = Version { key: key.to_owned(), metadata, snapshots, rows: Rows::new() };
        version.needed_keys().try_for_each(|key| files::get(objects, key).map(drop))?;
        Ok(version)
    }

    /// Reads the rows of a new version, and checks TABLE-1 or TABLE-3.
    fn check_rows(&mut self, id: TopicId, version: &mut Version, latest_wall_ms: i64) -> Result<(), String> {
        version.rows = version.snapshots.last().map(|it| it.rows()).transpose()?.unwrap_or_default();
        let (metadata, mut former, topic) = (&version.metadata, self.newest.get(&id), self.first_id(id));
        // The columns of these modes change only in a rebuild. One that cannot read the table drops its history.
        let is_rebuilt =
            |it: &mut &Version| metadata.log.is_empty() || it.metadata.columns != metadata.columns;
        if self.rebuilt.contains(&id) && former.take_if(is_rebuilt).is_some() {
            self.counts.rebuilds += 1;
        }
        let skipped_count = former.map_or(0, |it| it.metadata.progress.skipped_count);
        self.counts.gaps += u64::from(skipped_count < metadata.progress.skipped_count);
        if metadata.state.generation <= self.lost_generation {
            // This late commit may have lost records. The first version of the restored cluster must not.
            return Ok(());
        }
        let retention_ms = self.plan.and_then(|plan| plan.retention_ms);
        let retention_ms = retention_ms.filter(|_| operation_of(metadata) == Some("delete"));
        let (expired_before_ms, none) =
            (retention_ms.map_or(i64::MIN, |ms| latest_wall_ms - ms), Source::default());
        let positioned = (0..).take(metadata.progress.positions.len());
        for partition in version.rows.keys().map(|at| at.0).chain(positioned).collect::<BTreeSet<_>>() {
            let source = self.sources.get(&(topic, partition)).unwrap_or(&none);
            let checked = source.check(partition, former, version, expired_before_ms);
            self.counts.upserts += checked.map_err(|text| format!("in partition {partition}, {text}"))?;
        }
        Ok(())
    }
}

impl Checkers {
    /// Records that a mistake has lost, misplaced or changed an object, and stops checking its table, if it has one.
    pub(in crate::cluster) fn table_file_diverged(&mut self, key: &str) {
        if let Some(id) = table_of(key) {
            self.tables.diverged.insert(id);
        }
    }

    /// Checks an object that the bucket has stored, if it is a version of a table.
    pub(in crate::cluster) fn table_file_written(
        &mut self,
        objects: &Objects,
        key: &str,
        writer: Incarnation,
        wall_ms: i64,
    ) {
        let tables = &mut self.tables;
        let Some((id, number)) = version_at(key).filter(|(id, _)| tables.is_checked(*id)) else { return };
        let last = tables
            .newest
            .get(&id)
            .map(|it| it.metadata.state.version)
            .max(tables.drop_marks.get(&id).copied());
        if Some(number) <= last {
            // A deposed writer, or a late request, has recreated a deleted version.
            tables.counts.stale_versions += 1;
            return;
        }
        if let Some(mark) = tables.drop_marks.get_mut(&id)
            && objects.get(key).is_some_and(|it| it.starts_with(br#"{"dropped_in_generation""#))
        {
            *mark = number;
            tables.counts.drops += 1;
            tables.newest.remove(&id);
            return;
        }
        let mut version = match tables.read(objects, key) {
            Ok(version) => version,
            Err(Finding { rule, text }) => {
                return self.report(rule, format!("{key} is committed, but {text}"));
            }
        };
        let is_merge = operation_of(&version.metadata) == Some("replace");
        tables.counts.commits += 1;
        tables.counts.merges += u64::from(is_merge);
        if version.metadata.log.is_empty() {
            tables.commits.retain(|key, _| table_of(key) != Some(id));
            tables.published.remove(&id);
        }
        tables
            .commits
            .insert(key.to_owned(), (writer, version.snapshots.last().cloned().unwrap_or_default()));
        if let Err(text) = tables.check_rows(id, &mut version, wall_ms + self.remote.skew_ms) {
            let former = tables.newest.get(&id).map_or("nothing".to_owned(), Version::to_string);
            let rule = if is_merge { Rule::TableMerges } else { Rule::TableRows };
            self.report(rule, format!("{text}; {version} follows {former}"));
        }
        self.tables.newest.insert(id, version);
    }

    /// Checks that neither a retained snapshot nor the other catalog needed these objects (TABLE-2).
    pub(in crate::cluster) fn table_files_deleted(&mut self, keys: &[String]) {
        for key in keys {
            let tables = &mut self.tables;
            let Some(id) = table_of(key).filter(|id| tables.is_checked(*id)) else { continue };
            let Some(version) = tables.newest.get(&id) else { continue };
            tables.counts.deleted += 1;
            let text = if version.needed_keys().any(|needed| needed == key) {
                format!("{key} is deleted, but {version} needs it")
            } else if let Some((number, _)) = tables.published.get(&id).filter(|(_, keys)| keys.contains(key))
            {
                format!("{key} is deleted after {version}, but the other catalog has version {number}")
            } else {
                continue;
            };
            self.report(Rule::TableSnapshots, text);
        }
    }
}
