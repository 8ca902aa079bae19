//! Deletes the rows that newer records supersede.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::change::{Attempt, Change, TableFile};
use crate::context::Context;
use crate::deletes;
use crate::error::TableError;
use crate::index::{Hash, Index, KeyRule};

/// The key and the offset of each record of a commit, including tombstones.
#[derive(Default)]
pub struct Keys {
    rule: KeyRule,
    offsets: Vec<(Hash, i64)>,
}

impl Keys {
    pub(crate) fn new(rule: KeyRule) -> Self {
        Self { rule, offsets: Vec::new() }
    }

    /// Adds a record.
    pub fn insert(&mut self, partition: i32, key: &[u8], offset: i64) {
        self.offsets.push((self.rule.hash(partition, key), offset));
    }

    /// Adds the records of another thread.
    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.offsets.reserve_exact(other.offsets.len());
        self.offsets.extend(other.offsets);
        self
    }

    /// The memory of the keys.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&self.offsets[..])
    }

    /// The latest offset of each key, sorted by key.
    fn into_latest(mut self) -> Vec<(Hash, i64)> {
        self.offsets.sort_unstable_by_key(|&(hash, offset)| (hash, Reverse(offset)));
        self.offsets.dedup_by_key(|it| it.0);
        self.offsets
    }
}

/// Extends a change so that it deletes each row of `live` and of its added files whose key has a later offset in `keys`.
/// A file whose rows are all deleted is removed, or not added.
pub async fn supersede(
    context: &Context,
    index: &mut Index,
    attempt: &mut Attempt,
    live: &[TableFile],
    keys: Keys,
    change: &mut Change,
) -> Result<(), TableError> {
    if keys.offsets.is_empty() {
        return Ok(());
    }
    let files: Vec<_> = live.iter().chain(change.added.iter().map(|entry| &entry.file)).cloned().collect();
    let mut repeated = index.update(context, &files, |_| true).await?;
    let latest = context.executor.offload(move || keys.into_latest()).await;
    let (mut earlier, mut superseded) = (index.earlier_rows(context, latest).await?, BTreeMap::new());
    for (at, file) in files.into_iter().enumerate() {
        let (is_added, mut new) = (live.len() <= at, earlier.remove(&file.name).unwrap_or_default());
        // The commit that added a live file has deleted its repeated rows.
        if let Some(repeated) = repeated.remove(&file.name).filter(|_| is_added) {
            new.add(&repeated);
        }
        if new.count() == 0 {
            continue;
        }
        let old = index.deleted_rows(context, &file.name, |_| true).await?;
        new.remove(&old);
        if old.count() + new.count() < file.row_count {
            superseded.insert(file.name, new);
        } else if is_added {
            change.added.retain(|entry| entry.file != file);
        } else {
            change.removed.push(file);
        }
    }
    deletes::update(context, index, attempt, live, superseded, change).await
}
