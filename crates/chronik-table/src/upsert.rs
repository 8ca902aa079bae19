//! Deletes the rows that newer records supersede.

use std::collections::{BTreeMap, HashMap};

use futures_util::TryStreamExt;

use crate::change::{Attempt, Change, Content, TableFile};
use crate::columns::field_id::{KEY, OFFSET, PARTITION};
use crate::context::Context;
use crate::data::FileReader;
use crate::deletes::{Deletes, Positions};
use crate::error::TableError;

/// The memory of a key besides its bytes, in a hash table that has just grown.
const KEY_OVERHEAD_BYTES: usize = 80;

/// The latest offset of each key among the records of a commit, including tombstones.
#[derive(Default)]
pub struct Keys {
    partitions: BTreeMap<i32, HashMap<Box<[u8]>, i64>>,
    memory_bytes: usize,
}

impl Keys {
    /// Adds a record.
    pub fn insert(&mut self, partition: i32, key: &[u8], offset: i64) {
        let offsets = self.partitions.entry(partition).or_default();
        if let Some(latest) = offsets.get_mut(key) {
            *latest = offset.max(*latest);
        } else {
            offsets.insert(key.into(), offset);
            self.memory_bytes += key.len() + KEY_OVERHEAD_BYTES;
        }
    }

    /// The memory of the keys.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn latest(&self, partition: i32, key: Option<&[u8]>) -> Option<i64> {
        self.partitions.get(&partition)?.get(key?).copied()
    }
}

/// Extends a change so that it deletes each row of `live` and of its added files whose key has a later offset in `keys`.
/// A file whose rows are all deleted is removed, or not added.
pub async fn supersede(
    context: &Context,
    attempt: &mut Attempt,
    live: &[TableFile],
    mut keys: Keys,
    change: &mut Change,
) -> Result<(), TableError> {
    if keys.partitions.is_empty() {
        return Ok(());
    }
    let mut files: Vec<_> =
        live.iter().chain(change.added.iter().map(|entry| &entry.file)).cloned().collect();
    let mut deletes = Deletes::load(context, &files).await?;
    files.retain(|file| file.content == Content::Data);
    let mut readers = FileReader::open_all(context, files, Some(&[PARTITION, OFFSET, KEY]));
    let mut superseded = BTreeMap::new();
    while let Some(mut reader) = readers.try_next().await? {
        let (mut old, mut new) = (deletes.take(&reader.file), Positions::default());
        while let Some(part) = reader.next(context).await? {
            let job = move || {
                let scanned = part.scan(|position, [partition, offset, key]| {
                    let partition = i32::from_le_bytes(partition?.try_into().ok()?);
                    let offset = i64::from_le_bytes(offset?.try_into().ok()?);
                    if !old.contains(position) && keys.latest(partition, key) > Some(offset) {
                        new.insert(position);
                    }
                    Some(())
                });
                scanned.map(|()| (keys, old, new))
            };
            (keys, old, new) = context.executor.offload(job).await?;
        }
        let file = reader.file;
        if old.count + new.count < file.row_count {
            superseded.insert(file.name, new);
        } else if let Some(index) = change.added.iter().position(|entry| entry.file == file) {
            change.added.remove(index);
        } else {
            change.removed.push(file);
        }
    }
    context.executor.offload(move || drop(keys)).await;
    deletes.update(context, attempt, superseded, change).await
}
