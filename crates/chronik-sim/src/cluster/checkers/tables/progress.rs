//! What a table must reach after the faults, judged by the bucket instead of its writer's status.

use std::collections::BTreeSet;

use chronik_metadata::MetadataImage;
use chronik_table::Mode;
use chronik_table::format::{metadata_name, name_of};

use super::TableHistory;
use crate::cluster::tables::files::Objects;
use crate::cluster::tables::{Table, prefix_of};

const HINT: &str = "metadata/version-hint.text";

impl TableHistory {
    /// Whether a table has a reason to pause: its mode has changed, or it has read records that a restore has lost.
    /// It cannot rule that out if compaction has removed the last one.
    pub(in crate::cluster) fn may_pause(&self, table: &Table) -> bool {
        let Some(version) = self.newest.get(&table.id) else { return false };
        let (state, topic) = (&version.metadata.state, self.first_id(table.id));
        let mut ends = self.restored_ends.range((topic, 0)..=(topic, i32::MAX));
        (state.layout.mode == Mode::Text) != (table.mode == "text")
            || state.generation <= self.lost_generation
                && ends.any(|(source, end)| {
                    let read_offset = version.position(source.1).read_offset;
                    *end < read_offset || self.sources[source].optional.contains(&(read_offset - 1))
                })
    }

    /// Describes what readers of a table still lack.
    pub(in crate::cluster) fn find_lag(
        &self,
        objects: &Objects,
        image: &MetadataImage,
        table: &Table,
    ) -> Option<String> {
        let Some(version) = self.newest.get(&table.id).filter(|_| image.table(table.id).is_some()) else {
            return Some("it is not created or not registered".to_owned());
        };
        let (state, snapshot) = (&version.metadata.state, version.metadata.snapshots.last());
        let mut heads = image.remote_heads().filter(|(key, _)| key.topic_id == table.topic_id);
        let behind =
            heads.find(|(key, head)| version.position(key.index.get()).next_offset < head.end_offset());
        let hint = objects.get(&(prefix_of(table.id) + HINT));
        let published = self.published.get(&table.id).map(|(number, _)| *number);
        let text = if let Some((key, head)) = behind {
            format!("partition {} has {head:?}", key.index)
        } else if self.may_pause(table) || state.generation != image.remote_generation() {
            format!("the topic has the mode {} in generation {}", table.mode, image.remote_generation())
        } else if hint.is_none_or(|hint| hint != state.version.to_string().as_bytes()) {
            format!("its hint is {hint:?}")
        } else if self.plan?.publishes && published < Some(snapshot.map_or(0, |it| it.sequence_number)) {
            format!("the other catalog has version {published:?}")
        } else {
            return None;
        };
        Some(format!("{text}, but its newest version is {version}"))
    }

    /// Describes a superseded snapshot or an unreferenced file (TABLE-5).
    pub(in crate::cluster) fn find_garbage(
        &self,
        objects: &Objects,
        table: &Table,
        wall_ms: i64,
    ) -> Option<String> {
        let version = self.newest.get(&table.id)?;
        let (metadata, prefix) = (&version.metadata, prefix_of(table.id));
        if let [_, .., last] = &metadata.snapshots[..] {
            // A snapshot that was superseded while a clock was ahead expires that much later.
            return (last.timestamp_ms <= wall_ms).then(|| format!("{version} has superseded snapshots"));
        }
        let pinned: Vec<_> = metadata.state.pins.iter().map(|pin| metadata_name(pin.version)).collect();
        let logged = metadata.log.iter().map(|it| &it.metadata_file);
        let needed: BTreeSet<_> =
            version.needed_keys().chain(logged).chain(&pinned).map(|it| name_of(it)).chain([HINT]).collect();
        let name =
            objects.keys().filter_map(|key| key.strip_prefix(&prefix)).find(|it| !needed.contains(it))?;
        Some(format!("{name} is not deleted, but nothing in {version} refers to it"))
    }
}
