//! Syncs each changed log about once a minute, which bounds what recovery reads after a power loss (ADR 86).
//!
//! A directory syncs one file at a time, at a limited rate. If more logs are due than that allows, the log with the most
//! new bytes and the one that has waited longest take turns.

use std::cmp::Reverse;
use std::sync::{Arc, Weak};

use chronik_types::{MonotonicMs, TopicPartition};

use super::SyncClass;
use super::snapshot::SyncDemand;
use crate::changes::Visitor;
use crate::dir::LogDir;
use crate::partition_queue::PartitionQueue;
use crate::{Log, LogManager};

/// The time that one file's sync counts for. At about three IOs each, syncs take a tenth of a disk with 3,000 IOPS.
const MS_PER_FILE: u64 = 10;
/// A round ends with the log that reaches this many files. It lasts until about the next maintenance run.
const ROUND_FILES: u64 = 90;

/// The background syncs of one directory.
#[derive(Default)]
pub(crate) struct BackgroundSyncs {
    /// The logs that are not due yet, by the time at which they will be.
    waiting: PartitionQueue<MonotonicMs>,
    /// The due logs, in both orders.
    oldest: PartitionQueue<MonotonicMs>,
    largest: PartitionQueue<Reverse<u64>>,
    /// The logs of the round in flight.
    round: Weak<Vec<Arc<Log>>>,
    next_round: MonotonicMs,
}

impl BackgroundSyncs {
    /// Records what a changed log needs. It becomes due at `due`, unless it is queued already.
    pub(crate) fn update(
        &mut self,
        partition: &TopicPartition,
        demand: Option<SyncDemand>,
        due: MonotonicMs,
    ) {
        match demand {
            None => self.remove(partition),
            Some(demand) if self.largest.contains(partition) => {
                self.largest.set(partition, Some(Reverse(demand.bytes)));
            }
            Some(_) if self.waiting.contains(partition) => {}
            Some(_) => self.waiting.set(partition, Some(due)),
        }
    }

    pub(crate) fn remove(&mut self, partition: &TopicPartition) {
        self.waiting.set(partition, None);
        self.oldest.set(partition, None);
        self.largest.set(partition, None);
    }

    /// Starts the next round if the rate allows it. Without an executor, the round runs on the calling thread.
    pub(crate) fn start_round(&mut self, manager: &LogManager, dir: &Arc<LogDir>, now: MonotonicMs) {
        if now < self.next_round || 0 < self.round.strong_count() {
            return;
        }
        let find = |partition: &TopicPartition| {
            let log = manager.get(partition).filter(|log| Arc::ptr_eq(&log.dir, dir))?;
            let demand = log.sync_demand(&log.writer.lock())?;
            Some((log, demand))
        };
        for partition in self.waiting.pop_up_to(now) {
            if let Some((_, demand)) = find(&partition) {
                self.oldest.set(&partition, Some(now));
                self.largest.set(&partition, Some(Reverse(demand.bytes)));
            }
        }
        let (mut logs, mut file_count) = (Vec::new(), 0);
        while file_count < ROUND_FILES {
            let next = if logs.len().is_multiple_of(2) { self.largest.pop() } else { self.oldest.pop() };
            let Some(partition) = next else { break };
            self.remove(&partition);
            if let Some((log, demand)) = find(&partition) {
                file_count += demand.file_count;
                logs.push(log);
            }
        }
        let Some(first) = logs.first().cloned() else { return };
        let logs = Arc::new(logs);
        (self.round, self.next_round) = (Arc::downgrade(&logs), now.plus_ms(file_count * MS_PER_FILE));
        if dir.shared.executor.get().is_some() {
            // The executor stops only for a shutdown, which syncs all logs.
            first.execute(SyncClass::Background, move || sync_each(&logs));
        } else {
            sync_each(&logs);
        }
    }
}

fn sync_each(logs: &[Arc<Log>]) {
    for log in logs {
        // A failed fsync has taken the directory offline (LOG-3), so only errors such as a full disk are retried.
        if let Err(error) = log.sync_with_snapshot() {
            tracing::debug!(partition = %log.partition, %error, "cannot sync the log in the background");
            log.mark_for(&[Visitor::Activity]);
        }
    }
}
