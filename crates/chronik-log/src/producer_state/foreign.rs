//! Removes the state of another cluster's producers from a promoted mirror. A local producer may have the id of one of
//! them, and its batches would be taken for retries or be fenced.

use chronik_types::Offset;

use super::{ProducerEntry, ProducerState};
use crate::Log;

impl ProducerEntry {
    /// The state without the batches and markers below an offset, or `None` if nothing is left.
    fn without_batches_below(&self, offset: i64) -> Option<Self> {
        let has_own_marker = self.marker_offset.is_some_and(|marker| offset <= marker);
        let own = self.batches().iter().filter(|batch| offset <= batch.last_offset);
        let mut entry = *self;
        if own.clone().count() < self.batches().len() {
            entry.batch_count = 0;
            own.for_each(|batch| entry.push(*batch));
        }
        if !has_own_marker {
            entry.coordinator_epoch = -1;
        }
        (has_own_marker || 0 < entry.batch_count || entry.current_txn_first_offset.is_some()).then_some(entry)
    }
}

impl ProducerState {
    fn forget_below(&mut self, offset: i64) -> bool {
        let changes =
            self.entries.iter().map(|(id, entry)| (*id, entry, entry.without_batches_below(offset)));
        let changes = changes.filter(|(_, before, after)| Some(*before) != after.as_ref());
        let changes: Vec<_> = changes.map(|(id, _, after)| (id, after)).collect();
        for (id, entry) in &changes {
            self.replace(*id, *entry);
        }
        !changes.is_empty()
    }
}

impl Log {
    /// Forgets what producers have written below an offset, apart from their open transactions.
    pub fn forget_producers_below(&self, offset: Offset) {
        if self.writer.lock().producers.forget_below(offset.get()) {
            self.mark_changed();
        }
    }
}
