//! The planted bugs that alter the files of tables.

use bytes::Bytes;
use chronik_remote::Bucket as _;
use chronik_table::format::{Metadata, encode_manifest_list, name_of};

use super::files::key_of;
use super::{operation_of, prefix_of, table_of, version_at};
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::remote::{NodeBucket, Operation, URL};
use crate::cluster::world::World;

/// In a manifest: the bound 0 of `kafka_partition`, and the id and the length of the next bound.
const PARTITION_BOUND: [u8; 8] = [2, 8, 0, 0, 0, 0, 4, 16];

impl World {
    /// Alters an operation on a table before it takes effect.
    pub(in crate::cluster) fn alter_table_operation(
        &self,
        bug: PlantedBug,
        mut operation: Operation,
    ) -> Operation {
        let Some(id) = table_of(operation.key()) else { return operation };
        if bug == PlantedBug::LoseRowsAfterRemount && self.is_remounted() {
            return self.alter_table_operation(PlantedBug::LoseAppendedRows, operation);
        }
        let mut objects = self.bucket.store().objects();
        match (bug, &mut operation) {
            (
                PlantedBug::LoseAppendedRows | PlantedBug::LoseMergedRows,
                Operation::Put { key, bytes, .. },
            ) => {
                let affected = if bug == PlantedBug::LoseMergedRows { "replace" } else { "append" };
                if let Some(metadata) = parse(key, bytes).filter(|it| operation_of(it) == Some(affected))
                    && let Some(snapshot) = metadata.snapshots.last()
                {
                    let empty = encode_manifest_list(&metadata, snapshot, &[]);
                    objects.insert(key_of(&snapshot.manifest_list).to_owned(), empty);
                }
            }
            (PlantedBug::ForgetTableOffsets, Operation::Get { key, .. }) => {
                if let Some(bytes) = objects.get_mut(key)
                    && let Some(mut metadata) = parse(key, bytes)
                {
                    metadata.progress.positions.clear();
                    *bytes = metadata.encode().unwrap_or_default();
                }
            }
            (PlantedBug::RaiseLowerBounds, Operation::Put { key, bytes, .. }) if key.ends_with(".avro") => {
                if let Some(at) = bytes.windows(PARTITION_BOUND.len()).position(|it| it == PARTITION_BOUND) {
                    *bytes = [&bytes[..at + 2], &[1], &bytes[at + 3..]].concat().into();
                }
            }
            (PlantedBug::RejectTableFiles, Operation::Put { key, .. }) if key.ends_with(".parquet") => {
                return Operation::Get { key: key.clone(), range: None };
            }
            (PlantedBug::DeleteLiveTableFiles, Operation::Delete { keys }) => {
                let prefix = prefix_of(id) + "data/";
                keys.extend(objects.keys().filter(|key| key.starts_with(&prefix)).cloned());
            }
            (PlantedBug::KeepTableFiles, Operation::Delete { keys }) => keys.clear(),
            _ => {}
        }
        operation
    }

    /// Makes a process with a hold delete a file.
    pub(super) fn delete_during_hold(&self) {
        if self.bug == Some(PlantedBug::DeleteDuringHolds)
            && let Some((&incarnation, table)) = self.table_faults.held.first().zip(self.tables().pop())
        {
            let bucket = NodeBucket { incarnation, url: URL, effects: self.effects.clone() };
            bucket.delete(vec![prefix_of(table.id) + "data/orphan.parquet"], Box::new(drop));
        }
    }
}

fn parse(key: &str, bytes: &Bytes) -> Option<Metadata> {
    version_at(key).and_then(|_| Metadata::parse(name_of(key), bytes).ok())
}
