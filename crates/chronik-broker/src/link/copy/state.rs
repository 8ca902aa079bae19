//! The partitions that this broker copies for one link, which its tasks share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_link::copy::{Fetch, PartitionCopy};
use chronik_link::rate::Rate;
use chronik_link::{Address, LinkError, StopReason};
use chronik_metadata::PartitionKey;

use crate::link::LinkStats;
use crate::partition::Partition;

#[derive(Default)]
pub(in crate::link) struct Copier {
    pub(super) parts: BTreeMap<PartitionKey, Part>,
    /// For each running fetcher, the partitions whose fetch offsets or assignments have changed.
    pub(super) fetchers: BTreeMap<Address, BTreeSet<PartitionKey>>,
    /// Whether the source's metadata must be read again soon.
    pub(super) has_unassigned: bool,
    /// The topics to stop.
    pub(super) stops: BTreeMap<Arc<str>, StopReason>,
    pub(super) rate: Rate,
    pub(super) copied_bytes: u64,
}

/// A partition that this broker leads in one epoch.
pub(super) struct Part {
    pub(super) partition: Arc<Partition>,
    pub(super) copy: PartitionCopy,
}

/// A partition, and its fetch in the source's session.
pub(super) struct Sent {
    pub(super) partition: Arc<Partition>,
    pub(super) fetch: Fetch,
}

impl Copier {
    /// Makes a partition's fetcher look at it again.
    pub(super) fn mark_changed(&mut self, key: PartitionKey) {
        if let Some(changed) =
            self.parts.get(&key).and_then(|part| self.fetchers.get_mut(part.copy.address()?))
        {
            changed.insert(key);
        }
    }

    /// Stops fetching a partition until the source's metadata has been read again.
    pub(super) fn unassign(&mut self, key: PartitionKey, problem: Option<LinkError>) {
        self.mark_changed(key);
        if let Some(part) = self.parts.get_mut(&key) {
            part.copy.unassign(problem);
            self.has_unassigned = true;
        }
    }

    /// A fetched partition's state, unless it was unassigned or has begun another epoch.
    pub(super) fn copy_of(&mut self, sent: &Sent) -> Option<&mut PartitionCopy> {
        Some(&mut self.parts.get_mut(&sent.partition.key())?.copy).filter(|copy| copy.has_sent(&sent.fetch))
    }

    /// A partition's state in its current epoch.
    pub(in crate::link) fn progress(&self, partition: &Partition) -> Option<&PartitionCopy> {
        Some(&self.parts.get(&partition.key())?.copy).filter(|copy| copy.epoch() == partition.leader_epoch())
    }

    pub(in crate::link) fn stats(&self, name: &str, offset_failure_count: usize) -> LinkStats {
        let mut lags = BTreeMap::<_, u64>::new();
        for Part { partition, copy } in self.parts.values() {
            let lag = lags.entry(Arc::clone(&partition.topic)).or_default();
            *lag = lag.saturating_add(copy.lag(partition.high_watermark()));
        }
        LinkStats {
            name: name.to_owned(),
            copied_bytes: self.copied_bytes,
            problem_count: self.parts.values().filter(|part| part.copy.problem.is_some()).count(),
            offset_failure_count,
            lag_records: lags.into_iter().collect(),
        }
    }
}
