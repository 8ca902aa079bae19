//! Sends transaction markers to partition leaders, and retries until all are written.
//!
//! The transaction coordinator passes each commit or abort to this module. Each marker goes to its partition's current
//! leader, by a direct call if that is this broker. A leaderless partition is retried; only a deleted one needs no
//! marker.
//!
//! Slow partitions use a separate channel. Suppose that broker 2 leads `a-0` and `a-1`, and `a-1` has lost its
//! followers. Broker 2 reports after 500 ms that the marker in `a-1` is not committed. That marker is retried on the
//! slow channel, so that later transactions in `a-0` complete at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_coordinator::{Markers, Partitions as PartitionSet};
use chronik_log::{AppendOrigin, TransactionNumber};
use chronik_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use chronik_protocol::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use chronik_protocol::records::{ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Now, PartitionIndex};
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::partition::TransactionEnd;
use crate::peer::PeerChannel;
use crate::peer::requests::{Peers, Queues};
use crate::timers::Expire;

use super::TransactionShard;
use super::receiver::{MarkerReceiver, RAISES_EPOCH_FROM};

/// The `WriteTxnMarkers` version used between brokers.
const VERSION: i16 = 2;
/// The retry delay for a marker that was not written, in milliseconds. A leader change triggers an immediate retry.
const RETRY_MS: u64 = 100;
/// How long a transaction may wait for its markers before a warning is logged, in milliseconds.
const WARN_AFTER_MS: u64 = 30_000;

/// A transaction whose markers are being written.
struct EndingTransaction {
    shard: Arc<TransactionShard>,
    markers: Markers,
    since: Now,
    /// Whether the coordinator knows that a marker has failed.
    is_delayed: AtomicBool,
    has_warned: AtomicBool,
}

/// One marker to write.
struct PendingMarker {
    end: Arc<EndingTransaction>,
    topic: Arc<str>,
    partition: i32,
    /// The epoch of the leader to which it was sent.
    leader_epoch: LeaderEpoch,
}

impl PendingMarker {
    fn key(&self) -> (Arc<str>, i32) {
        (Arc::clone(&self.topic), self.partition)
    }
}

/// Sends transaction markers.
pub(crate) struct MarkerSender {
    cluster: Arc<Cluster>,
    receiver: Arc<MarkerReceiver>,
    peers: Arc<Peers>,
    /// The markers queued for other brokers. Bounded by the partitions of the open transactions.
    queues: Queues<PendingMarker, 1>,
    slow_queues: Queues<PendingMarker, 1>,
    /// The partitions that are slow to commit markers, and use a separate channel so that they do not delay others.
    slow: Mutex<BTreeSet<(Arc<str>, i32)>>,
    /// The markers to retry after a delay or a leader change.
    postponed: Mutex<Vec<PendingMarker>>,
}

impl MarkerSender {
    pub(super) fn new(cluster: &Arc<Cluster>, receiver: Arc<MarkerReceiver>, peers: Arc<Peers>) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            receiver,
            peers,
            queues: Queues::default(),
            slow_queues: Queues::default(),
            slow: Mutex::default(),
            postponed: Mutex::default(),
        })
    }

    /// Writes a transaction's markers, and reports each completed one to its coordinator.
    pub(super) fn write(self: &Arc<Self>, now: Now, shard: &Arc<TransactionShard>, markers: Markers) {
        let partitions = markers.partitions.clone();
        let end = Arc::new(EndingTransaction {
            shard: Arc::clone(shard),
            markers,
            since: now,
            is_delayed: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        });
        let marker = |(topic, partition): (&Arc<str>, i32)| PendingMarker {
            end: Arc::clone(&end),
            topic: Arc::clone(topic),
            partition,
            leader_epoch: LeaderEpoch::NONE,
        };
        self.send(now, partitions.iter().map(marker).collect());
    }

    /// Retries the postponed markers after a leader change or topic deletion.
    pub(super) fn follow_image(self: &Arc<Self>) {
        if !self.postponed.lock().is_empty() {
            let now = self.cluster.clock.now().monotonic;
            self.cluster.timers.arm(now, Arc::clone(self) as Arc<dyn Expire>);
        }
    }

    fn send(self: &Arc<Self>, now: Now, pending: Vec<PendingMarker>) {
        let image = self.cluster.metadata.image();
        let (mut missing, mut local, mut postponed) = (Vec::new(), Vec::new(), Vec::new());
        let mut touched = BTreeSet::new();
        for mut marker in pending {
            let state = image
                .topic(&marker.topic)
                .and_then(|topic| topic.partition(PartitionIndex(marker.partition)));
            let Some(state) = state else {
                missing.push(marker);
                continue;
            };
            marker.leader_epoch = state.leader_epoch;
            match self.cluster.known_leader(state) {
                None => postponed.push(marker),
                Some(leader) if leader == self.cluster.node_id() => local.push(marker),
                Some(leader) => {
                    let is_slow = self.slow.lock().contains(&marker.key());
                    let queues = if is_slow { &self.slow_queues } else { &self.queues };
                    queues.push(leader, marker);
                    touched.insert((leader, is_slow));
                }
            }
        }
        self.postpone(now, postponed);
        if !missing.is_empty() {
            self.recheck_missing(missing);
        }
        for (leader, is_slow) in touched {
            self.send_next(leader, is_slow);
        }
        for marker in local {
            let sender = Arc::clone(self);
            let (topic, partition) = marker.key();
            let only_in = Some(marker.leader_epoch);
            let end = end_of(&marker.end);
            let done = move |now, code| sender.outcome(now, vec![(marker, code)]);
            self.receiver.end(now, &topic, partition, only_in, end, Box::new(done));
        }
    }

    /// Checks partitions that are missing from the image against a fresh one. They are either deleted or newer than
    /// this broker's metadata.
    fn recheck_missing(self: &Arc<Self>, pending: Vec<PendingMarker>) {
        let sender = Arc::clone(self);
        self.cluster.with_fresh_image(move |image| {
            let now = sender.cluster.clock.now();
            let Ok(image) = image else {
                sender.postpone(now, pending);
                return;
            };
            let is_there = |marker: &PendingMarker| {
                let topic = image.topic(&marker.topic);
                topic.is_some_and(|topic| topic.partition(PartitionIndex(marker.partition)).is_some())
            };
            let (there, gone): (Vec<_>, Vec<_>) = pending.into_iter().partition(is_there);
            sender.outcome(now, gone.into_iter().map(|marker| (marker, ErrorCode::None)).collect());
            // Retry after a delay, because the published image may briefly lag behind the barrier's.
            sender.postpone(now, there);
        });
    }

    /// Sends the markers queued for a broker, unless a request is already in flight.
    fn send_next(self: &Arc<Self>, to: NodeId, is_slow: bool) {
        let queues = if is_slow { &self.slow_queues } else { &self.queues };
        let Some((at, mut pending)) = queues.take(to) else { return };
        let request = request_of(&mut pending);
        let sender = Arc::clone(self);
        let channel = if is_slow { PeerChannel::SlowMarkers } else { PeerChannel::Markers };
        let done = move |now: Now, response: Option<WriteTxnMarkersResponse>| {
            let queues = if is_slow { &sender.slow_queues } else { &sender.queues };
            queues.release(to, at);
            let outcomes = outcomes_of(pending, response.unwrap_or_default());
            sender.outcome(now, outcomes);
            sender.send_next(to, is_slow);
        };
        self.peers.send(to, channel, &request, VERSION, done);
    }

    fn outcome(self: &Arc<Self>, now: Now, outcomes: Vec<(PendingMarker, ErrorCode)>) {
        let mut placed: BTreeMap<_, (Arc<EndingTransaction>, PartitionSet)> = BTreeMap::new();
        let mut postponed = Vec::new();
        for (marker, code) in outcomes {
            // A newer producer epoch exists only after this transaction has ended in all partitions, so
            // `INVALID_PRODUCER_EPOCH` means success. A mirror has rejected the transaction's records too.
            if matches!(code, ErrorCode::None | ErrorCode::InvalidProducerEpoch | ErrorCode::PolicyViolation)
            {
                self.slow.lock().remove(&marker.key());
                let key = order_of(&marker);
                let (_, partitions) =
                    placed.entry(key).or_insert_with(|| (Arc::clone(&marker.end), PartitionSet::default()));
                partitions.insert(&marker.topic, marker.partition);
                continue;
            }
            let (topic, partition) = marker.key();
            tracing::debug!("cannot write a transaction marker to {topic}-{partition} yet: {code}");
            if code == ErrorCode::RequestTimedOut {
                self.slow.lock().insert((topic, partition));
            }
            postponed.push(marker);
        }
        self.postpone(now, postponed);
        for (end, partitions) in placed.into_values() {
            let number = end.markers.number;
            end.shard.notify(|coordinator, now| coordinator.markers_written(now, number, &partitions));
        }
    }

    fn postpone(self: &Arc<Self>, now: Now, pending: Vec<PendingMarker>) {
        if pending.is_empty() {
            return;
        }
        for PendingMarker { end, .. } in &pending {
            if !end.is_delayed.swap(true, Ordering::Relaxed) {
                end.shard.notify(|coordinator, now| coordinator.markers_delayed(now, end.markers.number));
            }
        }
        let is_first = {
            let mut postponed = self.postponed.lock();
            let is_first = postponed.is_empty();
            postponed.extend(pending);
            is_first
        };
        if is_first {
            let deadline = now.monotonic.plus_ms(RETRY_MS);
            self.cluster.timers.arm(deadline, Arc::clone(self) as Arc<dyn Expire>);
        }
    }
}

impl Expire for MarkerSender {
    /// Resends the postponed markers that their coordinator still awaits.
    fn expire(self: Arc<Self>, now: Now) {
        let mut pending = std::mem::take(&mut *self.postponed.lock());
        if self.cluster.is_stopping() {
            return;
        }
        pending.retain(|marker| {
            let EndingTransaction { shard, markers, since, has_warned, .. } = &*marker.end;
            let is_wanted = shard.read(now, |coordinator| coordinator.awaits_markers(markers.number));
            if is_wanted
                && WARN_AFTER_MS <= now.monotonic.since_ms(since.monotonic)
                && !has_warned.swap(true, Ordering::Relaxed)
            {
                tracing::warn!(
                    transactional_id = &*markers.transactional_id,
                    "cannot complete a transaction, because its marker cannot be written to {}-{}: \
                     read_committed consumers are blocked there, and the producer cannot start another \
                     transaction",
                    marker.topic,
                    marker.partition
                );
            }
            is_wanted
        });
        self.send(now, pending);
    }
}

fn control_type(markers: &Markers) -> ControlType {
    if markers.commits { ControlType::Commit } else { ControlType::Abort }
}

fn end_of(end: &EndingTransaction) -> TransactionEnd {
    let markers = &end.markers;
    TransactionEnd {
        producer: markers.producer,
        marker: EndTxnMarker {
            control_type: control_type(markers),
            coordinator_epoch: end.shard.leader_epoch().get(),
        },
        origin: AppendOrigin::EndOfTransaction(TransactionNumber {
            number: markers.number,
            raises_epoch: i16::from(RAISES_EPOCH_FROM) <= markers.transaction_version,
        }),
    }
}

/// Orders markers by transaction. The address differs between runs, so it only breaks ties.
fn order_of(marker: &PendingMarker) -> (i64, i32, u64, usize) {
    let end = &marker.end;
    (
        end.markers.producer.id.get(),
        end.shard.leader_epoch().get(),
        end.markers.number,
        Arc::as_ptr(end).addr(),
    )
}

/// Builds the request, and sorts `pending` into request order.
fn request_of(pending: &mut [PendingMarker]) -> WriteTxnMarkersRequest {
    pending.sort_by(|one, other| {
        (order_of(one), &one.topic, one.partition).cmp(&(order_of(other), &other.topic, other.partition))
    });
    let mut request = WriteTxnMarkersRequest::default();
    for of_end in pending.chunk_by(|one, other| Arc::ptr_eq(&one.end, &other.end)) {
        let Some(PendingMarker { end, .. }) = of_end.first() else { continue };
        let topics =
            of_end.chunk_by(|one, other| one.topic == other.topic).map(|of_topic| WritableTxnMarkerTopic {
                name: of_topic.first().map_or_default(|marker| marker.topic.to_string()),
                partition_indexes: of_topic.iter().map(|marker| marker.partition).collect(),
                leader_epochs: of_topic.iter().map(|marker| marker.leader_epoch.get()).collect(),
            });
        request.markers.push(WritableTxnMarker {
            producer_id: end.markers.producer.id.get(),
            producer_epoch: end.markers.producer.epoch.get(),
            transaction_result: end.markers.commits,
            topics: topics.collect(),
            coordinator_epoch: end.shard.leader_epoch().get(),
            transaction_version: i8::try_from(end.markers.transaction_version).unwrap_or(0),
            transaction_number: i64::try_from(end.markers.number).unwrap_or(0),
        });
    }
    request
}

/// Pairs each marker with its result. The response lists them in request order.
fn outcomes_of(
    pending: Vec<PendingMarker>,
    response: WriteTxnMarkersResponse,
) -> Vec<(PendingMarker, ErrorCode)> {
    let codes = response.markers.into_iter().flat_map(|marker| marker.topics);
    let codes = codes.flat_map(|topic| topic.partitions).map(|partition| {
        let code = ErrorCode::from_code(partition.error_code).unwrap_or(ErrorCode::UnknownServerError);
        (partition.partition_index, code)
    });
    let mut codes = codes.map(Some).chain(std::iter::repeat(None));
    let outcome = |marker: PendingMarker| {
        let code = codes.next().flatten().filter(|(partition, _)| *partition == marker.partition);
        (marker, code.map_or(ErrorCode::NetworkException, |(_, code)| code))
    };
    pending.into_iter().map(outcome).collect()
}

#[cfg(test)]
mod tests {
    use chronik_coordinator::Producer;
    use chronik_types::{ProducerEpoch, ProducerId};

    use super::*;
    use crate::tests::leadership::three_brokers;

    #[test]
    fn request_is_ordered_by_producer_id_and_not_by_address() {
        let fixture = three_brokers();
        let now = fixture.broker.cluster.clock.now();
        let mut pending = [3, 1, 5, 2, 4].map(|id| {
            let markers = Markers {
                number: 0,
                transactional_id: "t".into(),
                producer: Producer { id: ProducerId(id), epoch: ProducerEpoch(0) },
                commits: true,
                transaction_version: 2,
                partitions: PartitionSet::default(),
            };
            let shard = fixture.broker.transactions.shard_of(now, "t");
            let (is_delayed, has_warned) = Default::default();
            let end = Arc::new(EndingTransaction { shard, markers, since: now, is_delayed, has_warned });
            PendingMarker { end, topic: "shared".into(), partition: 0, leader_epoch: LeaderEpoch(0) }
        });
        let ids: Vec<_> = request_of(&mut pending).markers.iter().map(|it| it.producer_id).collect();
        assert_eq!(ids, [1, 2, 3, 4, 5]);
    }
}
