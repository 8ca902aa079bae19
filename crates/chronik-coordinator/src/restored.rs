//! Limits the positions that were stored before the cluster was restored from a backup.
//!
//! A restore may lose the last records of a partition, and producers then reuse their offsets. A position beyond the
//! restored end would skip the new records. The limit is applied whenever the log is replayed, so it is permanent.

use chronik_types::{Offset, TopicId};

use crate::group::SharedCatalog;

/// The end offsets that restores gave a coordinator's own log, the latest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestoredEnds(pub(crate) Vec<i64>);

impl RestoredEnds {
    /// Whether the record at `at` was written before a restore.
    pub(crate) fn precedes_restore(&self, at: Offset) -> bool {
        self.0.first().is_some_and(|end| at.get() < *end)
    }

    /// The greatest position in a partition that the record at `at` may hold. `None` if it has no limit.
    pub(crate) fn limit(
        &self,
        catalog: &SharedCatalog,
        at: Offset,
        topic_id: TopicId,
        index: i32,
    ) -> Option<i64> {
        let restore_count = self.0.iter().take_while(|end| at.get() < **end).count();
        (0 < restore_count).then(|| catalog.lowest_restored_end(topic_id, index, restore_count))
    }
}
