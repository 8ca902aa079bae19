//! Tracks the partitions' leaders.
//!
//! After any error, a producer or consumer forgets the partition's leader until the next metadata arrives. That is also the
//! backoff of its retries and reconnections. One thread fetches the metadata, so that a slow node delays no other partition.
//!
//! The nodes are asked in turn, and a leader epoch never decreases. A deposed leader's log would look like a loss of records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use chronik_admin::{AdminError, reason, to_error};
use chronik_client::{Client, Deadline};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::metadata_response::MetadataResponsePartition;
use chronik_protocol::messages::{ListOffsetsRequest, MetadataRequest};
use chronik_types::ErrorCode;
use parking_lot::Mutex;

use crate::shared::{RETRY_BACKOFF, Shared};
use crate::topic::{Topic, wire_index};

/// The timestamps that select the log start offset and the high watermark in ListOffsets.
pub(crate) const START: i64 = -2;
pub(crate) const END: i64 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leader {
    node: Option<i32>,
    /// It is -1 if the broker does not report it.
    epoch: i32,
}

/// The latest known leader of each partition.
#[derive(Debug)]
pub(crate) struct LeaderTable {
    latest: Mutex<Arc<[Leader]>>,
    is_wanted: AtomicBool,
    request_count: AtomicUsize,
}

impl LeaderTable {
    pub(crate) fn new(partition_count: usize) -> Self {
        let latest = Mutex::new(vec![Leader { node: None, epoch: -1 }; partition_count].into());
        Self { latest, is_wanted: AtomicBool::new(false), request_count: AtomicUsize::new(0) }
    }

    /// Fetches the metadata from the next node.
    pub(crate) fn refresh(
        &self,
        client: &Client,
        topic: &Topic,
        timeout: Duration,
    ) -> Result<(), AdminError> {
        let (nodes, turn) = (client.nodes(), self.request_count.fetch_add(1, Ordering::Relaxed));
        let client =
            nodes.get(turn % nodes.len().max(1)).map_or_else(|| client.clone(), |node| client.via(node.id));
        let named =
            MetadataRequestTopic { name: Some(topic.name.clone()), ..MetadataRequestTopic::default() };
        let request = MetadataRequest {
            topics: Some(vec![named]),
            allow_auto_topic_creation: false,
            ..MetadataRequest::default()
        };
        for described in client.metadata(&request, Deadline::after(timeout))?.topics {
            self.merge(&described.partitions);
            // A node that has just started may not know the topic yet.
            check(described.error_code, || format!("cannot describe {}", topic.name))?;
        }
        Ok(())
    }

    fn merge(&self, partitions: &[MetadataResponsePartition]) {
        let mut leaders = self.latest.lock().to_vec();
        for partition in partitions {
            let known =
                usize::try_from(partition.partition_index).ok().and_then(|index| leaders.get_mut(index));
            if let Some(known) = known.filter(|known| known.epoch <= partition.leader_epoch) {
                *known = Leader {
                    node: Some(partition.leader_id).filter(|id| *id >= 0),
                    epoch: partition.leader_epoch,
                };
            }
        }
        *self.latest.lock() = leaders.into();
    }

    /// Returns the offset at [`START`] or [`END`] of each of the partitions. Fails if any leader is unavailable.
    pub(crate) fn offsets(
        &self,
        client: &Client,
        topic: &Topic,
        partitions: impl Iterator<Item = usize> + Clone,
        timestamp: i64,
        timeout: Duration,
    ) -> Result<Vec<i64>, AdminError> {
        let (leaders, mut led) = (Arc::clone(&self.latest.lock()), BTreeMap::<i32, Vec<_>>::new());
        for index in partitions.clone() {
            if let Leader { node: Some(node), epoch } = leaders[index] {
                led.entry(node).or_default().push(ListOffsetsPartition {
                    partition_index: wire_index(index),
                    current_leader_epoch: epoch,
                    timestamp,
                });
            }
        }
        let requests = led.into_iter().map(|(node, partitions)| {
            let topics = vec![ListOffsetsTopic { name: topic.name.clone(), partitions }];
            (node, ListOffsetsRequest { replica_id: -1, topics, ..ListOffsetsRequest::default() })
        });
        let list = || {
            let mut found = BTreeMap::new();
            for response in client
                .each(requests.collect(), Deadline::after(timeout).with_stragglers(timeout))
                .into_values()
            {
                let partitions = response?.topics.into_iter().flat_map(|topic| topic.partitions);
                found.extend(partitions.map(|it| (it.partition_index, (it.error_code, it.offset))));
            }
            let offsets = partitions.map(|index| {
                let (code, offset) =
                    found.remove(&wire_index(index)).unwrap_or((ErrorCode::LeaderNotAvailable.code(), -1));
                check(code, || format!("cannot list the offsets of {}", topic.partition(index)))
                    .map(|()| offset)
            });
            offsets.collect::<Result<_, AdminError>>()
        };
        list().inspect_err(|_| self.is_wanted.store(true, Ordering::Relaxed))
    }
}

/// Converts an error code, which is [unavailable](AdminError::is_unavailable) if it is retriable.
pub(crate) fn check(code: i16, operation: impl FnOnce() -> String) -> Result<(), AdminError> {
    match to_error(code) {
        None => Ok(()),
        Some(error) if error.is_retriable() => {
            Err(AdminError::Unavailable { operation: operation(), reason: reason(code, None) })
        }
        Some(error) => {
            Err(AdminError::rejected(operation(), code, error.is_denial().then_some("it requires READ")))
        }
    }
}

/// Fetches the metadata whenever a leader is unknown.
pub(crate) fn run(shared: &Shared<'_>) -> Result<(), AdminError> {
    while shared.pause(RETRY_BACKOFF) {
        if shared.leaders.is_wanted.swap(false, Ordering::Relaxed) {
            shared
                .leaders
                .refresh(shared.client, shared.topic, shared.plan.timeout)
                .or_else(|error| shared.retry(error))?;
        }
    }
    Ok(())
}

/// The leaders that one producer or consumer uses.
#[derive(Debug, Default)]
pub(crate) struct Leaders {
    source: Arc<[Leader]>,
    nodes: Vec<Option<i32>>,
    is_complete: bool,
    has_changed: bool,
}

impl Leaders {
    pub(crate) fn of(&self, partition: usize) -> Option<i32> {
        *self.nodes.get(partition)?
    }

    /// Adopts newer metadata, or asks for it. Returns whether any leader may have changed since the last call.
    pub(crate) fn update(&mut self, table: &LeaderTable) -> bool {
        let latest = Arc::clone(&table.latest.lock());
        if !Arc::ptr_eq(&latest, &self.source) {
            self.nodes = latest.iter().map(|leader| leader.node).collect();
            self.is_complete = self.nodes.iter().all(Option::is_some);
            (self.source, self.has_changed) = (latest, true);
        }
        if !self.is_complete {
            table.is_wanted.store(true, Ordering::Relaxed);
        }
        std::mem::take(&mut self.has_changed)
    }

    pub(crate) fn forget(&mut self, partition: usize) {
        if let Some(leader) = self.nodes.get_mut(partition) {
            (*leader, self.is_complete, self.has_changed) = (None, false, true);
        }
    }

    pub(crate) fn forget_node(&mut self, node: i32) {
        for partition in 0..self.nodes.len() {
            if self.of(partition) == Some(node) {
                self.forget(partition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(table: &LeaderTable, leader_id: i32, leader_epoch: i32) {
        let partition = |partition_index| MetadataResponsePartition {
            partition_index,
            leader_id,
            leader_epoch,
            ..Default::default()
        };
        table.merge(&[0, -1, 9].map(partition));
    }

    #[test]
    fn stale_metadata_does_not_bring_back_a_deposed_leader() {
        let (table, mut leaders) = (LeaderTable::new(1), Leaders::default());
        for (node, epoch, expected) in [(1, 4, Some(1)), (2, 5, Some(2)), (1, 4, Some(2)), (-1, 6, None)] {
            report(&table, node, epoch);
            assert_eq!((leaders.update(&table), leaders.of(0)), (true, expected));
        }
    }

    #[test]
    fn a_forgotten_leader_returns_with_the_next_metadata() {
        let (table, mut leaders) = (LeaderTable::new(1), Leaders::default());
        report(&table, 1, -1);
        leaders.update(&table);
        assert!(!leaders.update(&table) && !table.is_wanted.load(Ordering::Relaxed));
        leaders.forget_node(1);
        assert!(leaders.update(&table) && leaders.of(0).is_none() && table.is_wanted.load(Ordering::Relaxed));
        report(&table, 1, -1);
        assert!(leaders.update(&table) && leaders.of(0) == Some(1));
    }
}
