//! Writes transaction markers to the partitions that this broker leads, for `WriteTxnMarkers`.
//!
//! The response is sent once the markers are committed, or after a short timeout so that a partition without followers
//! does not delay the others. Uncommitted markers then get `REQUEST_TIMED_OUT`, and the coordinator's retry waits for
//! the same commit.

use std::sync::Arc;

use chronik_coordinator::{Coordinator as _, GroupCoordinator, Producer};
use chronik_log::{AppendOrigin, TransactionNumber};
use chronik_protocol::messages::write_txn_markers_request::WritableTxnMarker;
use chronik_protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use chronik_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use chronik_protocol::records::{ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, LeaderEpoch, Now, PartitionIndex, ProducerEpoch, ProducerId};
use parking_lot::Mutex;

use crate::groups::Groups;
use crate::partition::{MarkerDone, Proof, TransactionEnd};
use crate::partitions::Partitions;
use crate::timers::{Expire, TimerKey};

/// How long a coordinator's request waits for its markers to commit, in milliseconds. A commit takes up to two
/// round trips, which this covers for nodes that are 200 ms apart.
const WAIT_MS: u64 = 500;
/// How long an operator's abort waits. Kafka's admin client does not retry `REQUEST_TIMED_OUT`, and waits for 30
/// seconds.
const OPERATOR_WAIT_MS: u64 = 25_000;
/// The first transaction version that bumps the producer epoch with each transaction (KIP-890).
pub(super) const RAISES_EPOCH_FROM: i8 = 2;

/// Called once with the response, possibly before [`MarkerReceiver::write`] returns.
pub(crate) type MarkersWritten = Box<dyn FnOnce(WriteTxnMarkersResponse) + Send>;

/// Writes transaction markers to local partitions.
pub(crate) struct MarkerReceiver {
    partitions: Arc<Partitions>,
    groups: Arc<Groups>,
}

impl MarkerReceiver {
    pub(crate) fn new(partitions: &Arc<Partitions>, groups: &Arc<Groups>) -> Arc<Self> {
        Arc::new(Self { partitions: Arc::clone(partitions), groups: Arc::clone(groups) })
    }

    /// Writes the markers of a request.
    pub(crate) fn write(&self, now: Now, request: WriteTxnMarkersRequest, done: MarkersWritten) {
        let mut ends = Vec::new();
        for (marker_at, marker) in request.markers.iter().enumerate() {
            let end = end_of(marker);
            for (topic_at, topic) in marker.topics.iter().enumerate() {
                for (partition_at, index) in topic.partition_indexes.iter().enumerate() {
                    let only_in = topic.leader_epochs.get(partition_at).copied().map(LeaderEpoch);
                    let slot = ResponseSlot { marker: marker_at, topic: topic_at, partition: partition_at };
                    ends.push((slot, topic.name.clone(), *index, only_in, end));
                }
            }
        }
        // Only coordinators send leader epochs.
        let is_from_coordinator = ends.iter().any(|(.., only_in, _)| only_in.is_some());
        let pending = PendingResponse {
            response: timed_out_response(request),
            // The extra count is released after all writes have started.
            missing_count: ends.len() + 1,
            done: Some(done),
            timer: None,
        };
        let writes =
            Arc::new(MarkerWrites { partitions: Arc::clone(&self.partitions), pending: Mutex::new(pending) });
        for (slot, topic, index, only_in, end) in ends {
            let collector = Arc::clone(&writes);
            self.end(
                now,
                &topic,
                index,
                only_in,
                end,
                Box::new(move |_, code| collector.set(Some((slot, code)))),
            );
        }
        writes.wait_at_most(now, if is_from_coordinator { WAIT_MS } else { OPERATOR_WAIT_MS });
        writes.set(None);
    }

    /// Writes a marker to one partition. `done` gets `NONE` once the marker is committed, or if the transaction has
    /// already ended. With `only_in`, the marker is written only in that leader epoch.
    pub(super) fn end(
        &self,
        now: Now,
        topic: &str,
        index: i32,
        only_in: Option<LeaderEpoch>,
        end: TransactionEnd,
        done: MarkerDone,
    ) {
        if topic == GroupCoordinator::TOPIC {
            self.groups.end_transaction(now, PartitionIndex(index), only_in, end, done);
            return;
        }
        let found = self.partitions.partition_by_name(topic, index);
        match found.and_then(|found| found.check_leader(Proof::Lease).map(|_| found)) {
            Ok(partition) => partition.end_transaction(now, only_in, end, done),
            Err(code) => done(now, code),
        }
    }
}

fn end_of(marker: &WritableTxnMarker) -> TransactionEnd {
    let control_type = if marker.transaction_result { ControlType::Commit } else { ControlType::Abort };
    TransactionEnd {
        producer: Producer {
            id: ProducerId(marker.producer_id),
            epoch: ProducerEpoch(marker.producer_epoch),
        },
        marker: EndTxnMarker { control_type, coordinator_epoch: marker.coordinator_epoch },
        origin: AppendOrigin::EndOfTransaction(TransactionNumber {
            number: u64::try_from(marker.transaction_number).unwrap_or(0),
            raises_epoch: RAISES_EPOCH_FROM <= marker.transaction_version,
        }),
    }
}

/// Returns the initial response, in which every partition has timed out.
fn timed_out_response(request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    let partition = |partition_index| WritableTxnMarkerPartitionResult {
        partition_index,
        error_code: ErrorCode::RequestTimedOut.code(),
    };
    let marker = |marker: WritableTxnMarker| WritableTxnMarkerResult {
        producer_id: marker.producer_id,
        topics: marker
            .topics
            .into_iter()
            .map(|topic| WritableTxnMarkerTopicResult {
                name: topic.name,
                partitions: topic.partition_indexes.into_iter().map(partition).collect(),
            })
            .collect(),
    };
    WriteTxnMarkersResponse { markers: request.markers.into_iter().map(marker).collect() }
}

/// The position of a marker's result in the response.
#[derive(Clone, Copy, Debug)]
struct ResponseSlot {
    marker: usize,
    topic: usize,
    partition: usize,
}

/// A request whose markers are being written.
struct MarkerWrites {
    partitions: Arc<Partitions>,
    pending: Mutex<PendingResponse>,
}

struct PendingResponse {
    response: WriteTxnMarkersResponse,
    missing_count: usize,
    done: Option<MarkersWritten>,
    timer: Option<TimerKey>,
}

impl PendingResponse {
    fn fill(&mut self, slot: ResponseSlot, code: ErrorCode) -> Option<()> {
        let topic = self.response.markers.get_mut(slot.marker)?.topics.get_mut(slot.topic)?;
        topic.partitions.get_mut(slot.partition)?.error_code = code.code();
        Some(())
    }

    fn take(&mut self) -> Option<(MarkersWritten, WriteTxnMarkersResponse, Option<TimerKey>)> {
        Some((self.done.take()?, std::mem::take(&mut self.response), self.timer.take()))
    }
}

impl MarkerWrites {
    /// Records one result, or with `None` that all writes have started. The last call sends the response.
    fn set(&self, outcome: Option<(ResponseSlot, ErrorCode)>) {
        let completed = {
            let mut pending = self.pending.lock();
            if let Some((slot, code)) = outcome {
                // The slot no longer exists if the response has been sent.
                let _filled: Option<()> = pending.fill(slot, code);
            }
            pending.missing_count = pending.missing_count.saturating_sub(1);
            if pending.missing_count == 0 { pending.take() } else { None }
        };
        if let Some((done, response, timer)) = completed {
            if let Some(timer) = timer {
                self.partitions.cluster.timers.disarm(timer);
            }
            done(response);
        }
    }

    /// Arms the timer that sends the response with the results so far.
    fn wait_at_most(self: &Arc<Self>, now: Now, wait_ms: u64) {
        if 1 < self.pending.lock().missing_count {
            let deadline = now.monotonic.plus_ms(wait_ms);
            let timer = self.partitions.cluster.timers.arm(deadline, Arc::clone(self) as Arc<dyn Expire>);
            self.pending.lock().timer = Some(timer);
        }
    }
}

impl Expire for MarkerWrites {
    fn expire(self: Arc<Self>, _now: Now) {
        let completed = self.pending.lock().take();
        if let Some((done, response, _)) = completed {
            done(response);
        }
    }
}
