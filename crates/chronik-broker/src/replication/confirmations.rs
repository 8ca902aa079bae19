//! Asks all replicas of a partition whether its leader epoch is still the latest that they know (ADR 98).
//!
//! A fetch promises nothing about the future: the follower may have been elected just after it. So a leader without a
//! quorum lease responds with an offset only after a confirmation that began after the request arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use chronik_types::{ErrorCode, LeaderEpoch, NodeId};
use parking_lot::Mutex;

use super::{ANY_REPLICA_READER, Key, bounds};
use crate::cluster::Cluster;
use crate::partition::{Partition, Proof};
use crate::peer::PeerChannel;
use crate::peer::requests::{Peers, Queues};

/// The timestamp that requests the end offset.
const LATEST: i64 = -1;

/// The leader epochs that all replicas have confirmed for one request.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConfirmedEpochs(BTreeMap<Key, LeaderEpoch>);

impl ConfirmedEpochs {
    /// Like [`Partition::check_leader`], but a confirmation replaces the lease.
    pub(crate) fn check_leader(&self, partition: &Partition) -> Result<(), ErrorCode> {
        partition.check_leader(if self.includes(partition) { Proof::None } else { Proof::Lease }).map(drop)
    }

    /// Whether the partition's current epoch is confirmed.
    pub(crate) fn includes(&self, partition: &Partition) -> bool {
        self.0.get(&(partition.topic_id, partition.index)) == Some(&partition.leader_epoch())
    }
}

/// One request's confirmation.
struct Round {
    /// The epochs that no replica has refused so far.
    confirmed: ConfirmedEpochs,
    pending_count: usize,
    done: Option<Box<dyn FnOnce(ConfirmedEpochs) + Send>>,
}

/// What one replica must confirm.
struct Share {
    round: Arc<Mutex<Round>>,
    partitions: Vec<(Arc<Partition>, LeaderEpoch)>,
}

/// The confirmations that wait for a channel. One request to a replica carries all of them. Each belongs to a client's
/// request, so the connections bound their number.
pub(crate) struct Confirmations {
    cluster: Arc<Cluster>,
    peers: Arc<Peers>,
    queues: Queues<Share, 1>,
}

impl Confirmations {
    pub(crate) fn new(cluster: &Arc<Cluster>, peers: &Arc<Peers>) -> Arc<Self> {
        Arc::new(Self { cluster: Arc::clone(cluster), peers: Arc::clone(peers), queues: Queues::default() })
    }

    /// Confirms those `partitions` that this broker serves without a lease, and then calls `done`. With a lease, it calls
    /// `done` at once and does not read `partitions`.
    pub(crate) fn confirm(
        self: &Arc<Self>,
        partitions: impl FnOnce() -> Vec<Arc<Partition>>,
        done: impl FnOnce(ConfirmedEpochs) + Send + 'static,
    ) {
        let now = self.cluster.clock.now().monotonic;
        if self.cluster.has_quorum_lease(now) {
            return done(ConfirmedEpochs::default());
        }
        let mut confirmed = ConfirmedEpochs::default();
        let (image, mut by_replica) = (self.cluster.metadata.image(), BTreeMap::<NodeId, Vec<_>>::new());
        for partition in partitions().into_iter().filter(|it| it.serves_without_lease(now)) {
            let state =
                image.topic_by_id(partition.topic_id).and_then(|topic| topic.partition(partition.index));
            let Some(state) = state.filter(|state| state.leader == Some(self.cluster.node_id())) else {
                continue;
            };
            confirmed.0.insert((partition.topic_id, partition.index), state.leader_epoch);
            for node in state.replicas.iter().filter(|node| Some(**node) != state.leader) {
                by_replica.entry(*node).or_default().push((Arc::clone(&partition), state.leader_epoch));
            }
        }
        if by_replica.is_empty() {
            return done(confirmed);
        }
        let round = Arc::new(Mutex::new(Round {
            confirmed,
            pending_count: by_replica.len(),
            done: Some(Box::new(done)),
        }));
        for (node, partitions) in by_replica {
            self.queues.push(node, Share { round: Arc::clone(&round), partitions });
            self.send_next(node);
        }
    }

    fn send_next(self: &Arc<Self>, node: NodeId) {
        if let Some((_, shares)) = self.queues.take(node) {
            self.send(node, shares, true);
        }
    }

    /// The first request after a broker's restart finds its connection closed, so a failed one is sent twice.
    fn send(self: &Arc<Self>, node: NodeId, shares: Vec<Share>, may_repeat: bool) {
        let mut epochs = BTreeMap::<Arc<str>, BTreeMap<i32, LeaderEpoch>>::new();
        for (partition, epoch) in shares.iter().flat_map(|share| &share.partitions) {
            epochs.entry(Arc::clone(&partition.topic)).or_default().insert(partition.index.get(), *epoch);
        }
        let topics = epochs.iter().map(|(name, partitions)| {
            let partitions = partitions.iter().map(|(index, epoch)| ListOffsetsPartition {
                partition_index: *index,
                current_leader_epoch: epoch.get(),
                timestamp: LATEST,
            });
            ListOffsetsTopic { name: name.to_string(), partitions: partitions.collect() }
        });
        let request = ListOffsetsRequest {
            replica_id: ANY_REPLICA_READER,
            topics: topics.collect(),
            ..Default::default()
        };
        let confirmations = Arc::clone(self);
        let done = move |_, response: Option<ListOffsetsResponse>| {
            if response.is_none() && may_repeat {
                return confirmations.send(node, shares, false);
            }
            let topics = response.iter().flat_map(|response| &response.topics);
            let all = topics.flat_map(|topic| topic.partitions.iter().map(move |it| (&*topic.name, it)));
            let confirmed: BTreeSet<_> = all
                .filter(|(_, it)| it.error_code == ErrorCode::None.code())
                .map(|(name, it)| (name, it.partition_index, it.leader_epoch))
                .collect();
            for Share { round, partitions } in shares {
                let mut round = round.lock();
                for (partition, epoch) in partitions {
                    if !confirmed.contains(&(&*partition.topic, partition.index.get(), epoch.get())) {
                        round.confirmed.0.remove(&(partition.topic_id, partition.index));
                    }
                }
                round.pending_count -= 1;
                if round.pending_count == 0
                    && let Some(done) = round.done.take()
                {
                    let epochs = std::mem::take(&mut round.confirmed);
                    drop(round);
                    done(epochs);
                }
            }
            confirmations.queues.release(node, 0);
            confirmations.send_next(node);
        };
        self.peers.send(node, PeerChannel::Confirmations, &request, bounds::VERSION, done);
    }
}
