//! Counters for traffic and for partition changes.
//!
//! Each partition has its own traffic counters, so that no two partitions contend for a cache line. They are summed on
//! demand, never decrease, and have the meaning of Kafka's `BrokerTopicMetrics` with the same names.

mod responses;

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_metadata::Delta;
use chronik_types::{ErrorCode, NodeId};

pub use responses::RequestCounts;
pub(crate) use responses::{RequestCounters, ThreadRequestCounters};

/// The errors of an append that Kafka does not count as failures.
const EXPECTED_PRODUCE_ERRORS: [ErrorCode; 9] = [
    ErrorCode::CorruptMessage,
    ErrorCode::InvalidTopicException,
    ErrorCode::KafkaStorageError,
    ErrorCode::LeaderNotAvailable,
    ErrorCode::MessageTooLarge,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::RecordListTooLarge,
    ErrorCode::UnknownTopicId,
    ErrorCode::UnknownTopicOrPartition,
];
/// The errors of a read that Kafka counts as failures. The others concern leadership, offsets, ACLs or an offline disk.
const UNEXPECTED_FETCH_ERRORS: [ErrorCode; 2] = [ErrorCode::CorruptMessage, ErrorCode::UnknownServerError];

/// The counters of one partition.
#[derive(Debug, Default)]
pub(crate) struct TrafficCounters {
    messages_in: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    bytes_rejected: AtomicU64,
    replication_bytes_in: AtomicU64,
    replication_bytes_out: AtomicU64,
    produce_requests: AtomicU64,
    failed_produce_requests: AtomicU64,
    fetch_requests: AtomicU64,
    failed_fetch_requests: AtomicU64,
}

/// Traffic totals since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Records accepted as the leader, including duplicates.
    pub messages_in: u64,
    /// Bytes of their batches, as received.
    pub bytes_in: u64,
    /// Bytes of record data sent to consumers.
    pub bytes_out: u64,
    /// Bytes of the batches that exceeded `max.message.bytes`.
    pub bytes_rejected: u64,
    /// Bytes of record data appended as a follower.
    pub replication_bytes_in: u64,
    /// Bytes of record data sent to followers.
    pub replication_bytes_out: u64,
    /// Produced batches, one for each partition of a request.
    pub produce_requests: u64,
    /// The batches that failed unexpectedly.
    pub failed_produce_requests: u64,
    /// Reads, one for each partition of a fetch.
    pub fetch_requests: u64,
    /// The reads that failed unexpectedly.
    pub failed_fetch_requests: u64,
}

/// The traffic of a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicTraffic {
    /// The total of all topics, including deleted ones.
    pub total: Traffic,
    /// The traffic of each existing topic that has had any, or has an open partition.
    pub topics: BTreeMap<Arc<str>, Traffic>,
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.messages_in += other.messages_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.bytes_rejected += other.bytes_rejected;
        self.replication_bytes_in += other.replication_bytes_in;
        self.replication_bytes_out += other.replication_bytes_out;
        self.produce_requests += other.produce_requests;
        self.failed_produce_requests += other.failed_produce_requests;
        self.fetch_requests += other.fetch_requests;
        self.failed_fetch_requests += other.failed_fetch_requests;
    }
}

impl TrafficCounters {
    /// Counts an accepted batch.
    pub(crate) fn produced(&self, records: i64, bytes: u64) {
        self.produce_requests.fetch_add(1, Ordering::Relaxed);
        self.messages_in.fetch_add(u64::try_from(records).unwrap_or(0), Ordering::Relaxed);
        self.bytes_in.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts a rejected batch.
    pub(crate) fn rejected(&self, error: ErrorCode, bytes: u64) {
        self.produce_requests.fetch_add(1, Ordering::Relaxed);
        if error == ErrorCode::MessageTooLarge {
            self.bytes_rejected.fetch_add(bytes, Ordering::Relaxed);
        }
        if !EXPECTED_PRODUCE_ERRORS.contains(&error) {
            self.failed_produce_requests.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts one read of a partition for a Fetch request.
    pub(crate) fn fetched(&self, is_follower: bool, error: ErrorCode, bytes: u64) {
        self.fetch_requests.fetch_add(1, Ordering::Relaxed);
        if UNEXPECTED_FETCH_ERRORS.contains(&error) {
            self.failed_fetch_requests.fetch_add(1, Ordering::Relaxed);
        }
        if bytes > 0 {
            let counter = if is_follower { &self.replication_bytes_out } else { &self.bytes_out };
            counter.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Counts bytes sent to a member of a share group.
    pub(crate) fn share_fetched(&self, bytes: u64) {
        self.bytes_out.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes appended as a follower.
    pub(crate) fn replicated(&self, bytes: u64) {
        self.replication_bytes_in.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the current values.
    pub(crate) fn read(&self) -> Traffic {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Traffic {
            messages_in: read(&self.messages_in),
            bytes_in: read(&self.bytes_in),
            bytes_out: read(&self.bytes_out),
            bytes_rejected: read(&self.bytes_rejected),
            replication_bytes_in: read(&self.replication_bytes_in),
            replication_bytes_out: read(&self.replication_bytes_out),
            produce_requests: read(&self.produce_requests),
            failed_produce_requests: read(&self.failed_produce_requests),
            fetch_requests: read(&self.fetch_requests),
            failed_fetch_requests: read(&self.failed_fetch_requests),
        }
    }
}

/// Counts the leader and ISR changes that this broker sees in the metadata log.
#[derive(Debug, Default)]
pub(crate) struct PartitionChangeCounters {
    elections: AtomicU64,
    unclean_elections: AtomicU64,
    isr_shrinks: AtomicU64,
    isr_expands: AtomicU64,
}

/// The leader changes of all partitions, and the ISR changes of those that this broker leads, since this process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionChanges {
    /// Leader changes, excluding each partition's first leader.
    pub elections: u64,
    /// Leader changes to a replica outside the ISR and the ELR, which may have lost records.
    pub unclean_elections: u64,
    /// ISR changes that removed replicas.
    pub isr_shrinks: u64,
    /// ISR changes that added replicas.
    pub isr_expands: u64,
}

impl PartitionChangeCounters {
    pub(crate) fn record(&self, delta: &Delta, own: NodeId, is_replayed: bool) {
        let add = |counter: &AtomicU64, truth: bool| {
            if truth {
                counter.fetch_add(1, Ordering::Relaxed);
            }
        };
        for change in &delta.partitions_changed {
            // A partition has no ISR before its first leader, so nothing counts as a change.
            let Some(old) = change.old.as_ref().filter(|old| !old.is_new()) else { continue };
            let new = &change.new;
            let elected = new
                .leader
                .filter(|leader| new.leader_epoch != old.leader_epoch && old.leader != Some(*leader));
            add(&self.elections, elected.is_some());
            let has_everything = |leader: NodeId| old.isr.contains(&leader) || old.elr.contains(&leader);
            add(&self.unclean_elections, elected.is_some_and(|leader| !has_everything(leader)));
            if is_replayed || new.leader != Some(own) {
                continue;
            }
            add(&self.isr_shrinks, old.isr.iter().any(|node| !new.isr.contains(node)));
            add(&self.isr_expands, new.isr.iter().any(|node| !old.isr.contains(node)));
        }
    }

    pub(crate) fn read(&self) -> PartitionChanges {
        PartitionChanges {
            elections: self.elections.load(Ordering::Relaxed),
            unclean_elections: self.unclean_elections.load(Ordering::Relaxed),
            isr_shrinks: self.isr_shrinks.load(Ordering::Relaxed),
            isr_expands: self.isr_expands.load(Ordering::Relaxed),
        }
    }
}
