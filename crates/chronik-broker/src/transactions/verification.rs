//! Sends a partition leader's verification requests to the transaction coordinator, which checks that a partition
//! belongs to the transaction or adds it.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::{
    Producer, RequestContext as CoordinatorContext, RequestId, TransactionCoordinator, TransactionResponse,
};
use chronik_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use chronik_protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnResult;
use chronik_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use chronik_types::{ErrorCode, NodeId, Now, TopicPartition};

use crate::coordination::Shards;
use crate::partitions::Partitions;
use crate::peer::requests::{Peers, Queues};
use crate::peer::{PeerChannel, VERIFICATION_CHANNELS};

/// The `AddPartitionsToTxn` version used between brokers.
const VERSION: i16 = 5;

/// Sends verification requests to transaction coordinators.
pub(crate) trait Coordinators: Send + Sync {
    /// Sends a request to the transaction's coordinator. Calls `done` once, from any thread, possibly before this
    /// returns and at the latest when the client has timed out.
    fn verify(&self, now: Now, request: VerificationRequest, done: VerificationCallback);
}

/// A request to verify or add partitions, as in `AddPartitionsToTxn` from version 4.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VerificationRequest {
    pub(crate) transactional_id: Arc<str>,
    pub(crate) producer: Producer,
    pub(crate) partitions: Vec<TopicPartition>,
    /// Whether to add partitions that are not in the transaction. Otherwise they fail.
    pub(crate) adds: bool,
}

/// Called with each partition's error code, in request order: the coordinator's result, or `NETWORK_EXCEPTION` if it is
/// unreachable.
pub(crate) type VerificationCallback = Box<dyn FnOnce(Now, Vec<ErrorCode>) + Send>;

/// A verification request and its callback.
struct QueuedRequest {
    verification: VerificationRequest,
    done: VerificationCallback,
}

/// Sends verification requests to local and remote coordinators.
pub(super) struct Verifier {
    partitions: Arc<Partitions>,
    peers: Arc<Peers>,
    /// Bounded by the requests in flight on all connections. Several channels are used, because a coordinator may delay
    /// a response until another transaction has ended.
    queues: Queues<QueuedRequest, VERIFICATION_CHANNELS>,
}

impl Verifier {
    pub(super) fn new(partitions: &Arc<Partitions>, peers: Arc<Peers>) -> Arc<Self> {
        Arc::new(Self { partitions: Arc::clone(partitions), peers, queues: Queues::default() })
    }

    /// Sends a request to the transaction's coordinator.
    pub(super) fn verify(
        self: &Arc<Self>,
        now: Now,
        shards: &Shards<TransactionCoordinator>,
        verification: VerificationRequest,
        done: VerificationCallback,
    ) {
        let cluster = &self.partitions.cluster;
        let id = &verification.transactional_id;
        match Shards::<TransactionCoordinator>::leader(&self.partitions, id) {
            None => done(now, vec![ErrorCode::NotCoordinator; verification.partitions.len()]),
            Some(leader) if leader == cluster.node_id() => {
                let request_id = RequestId(cluster.next_parked_id());
                let context = CoordinatorContext {
                    request_id,
                    api_version: VERSION,
                    client_id: String::new(),
                    client_host: String::new(),
                    connection: 0,
                };
                let shard = shards.coordinating(&self.partitions, now, id);
                let transaction = transaction_of(&verification);
                let clock = Arc::clone(&cluster.clock);
                let respond = Box::new(move |response| {
                    let result = if let TransactionResponse::AddPartitionsToTxn(result) = &response {
                        Some(result)
                    } else {
                        None
                    };
                    done(clock.now(), codes_of(&verification, result));
                });
                shard.submit(request_id, None, respond, |coordinator, now| {
                    coordinator.add_partitions_to_txn(now, &context, &transaction)
                });
            }
            Some(leader) => {
                self.queues.push(leader, QueuedRequest { verification, done });
                self.send_next(leader);
            }
        }
    }

    /// Sends the requests queued for a broker, while a channel is free.
    fn send_next(self: &Arc<Self>, to: NodeId) {
        let Some((at, gathered)) = self.queues.take(to) else { return };
        // Results are matched by transactional id, so each id may appear only once per request.
        let mut ids = BTreeSet::new();
        let (batch, later): (Vec<_>, Vec<_>) = gathered
            .into_iter()
            .partition(|queued| ids.insert(Arc::clone(&queued.verification.transactional_id)));
        let is_more = !later.is_empty();
        for queued in later {
            self.queues.push(to, queued);
        }
        let request = AddPartitionsToTxnRequest {
            transactions: batch.iter().map(|queued| transaction_of(&queued.verification)).collect(),
            ..Default::default()
        };
        let verifier = Arc::clone(self);
        let on_response = move |now, response: Option<AddPartitionsToTxnResponse>| {
            verifier.queues.release(to, at);
            verifier.send_next(to);
            let results = response.map_or_default(|response| response.results_by_transaction);
            for QueuedRequest { verification, done } in batch {
                let result =
                    results.iter().find(|result| *result.transactional_id == *verification.transactional_id);
                done(now, codes_of(&verification, result));
            }
        };
        let channel = PeerChannel::Verification(u8::try_from(at).unwrap_or(0));
        self.peers.send(to, channel, &request, VERSION, on_response);
        if is_more {
            self.send_next(to);
        }
    }
}

fn transaction_of(verification: &VerificationRequest) -> AddPartitionsToTxnTransaction {
    let mut topics: Vec<AddPartitionsToTxnTopic> = Vec::new();
    for name in &verification.partitions {
        match topics.iter_mut().find(|topic| *topic.name == *name.topic) {
            Some(topic) => topic.partitions.push(name.partition.get()),
            None => topics.push(AddPartitionsToTxnTopic {
                name: name.topic.to_string(),
                partitions: vec![name.partition.get()],
            }),
        }
    }
    AddPartitionsToTxnTransaction {
        transactional_id: verification.transactional_id.to_string(),
        producer_id: verification.producer.id.get(),
        producer_epoch: verification.producer.epoch.get(),
        verify_only: !verification.adds,
        topics,
    }
}

/// Returns each partition's error code, or `NETWORK_EXCEPTION` if the result lacks it.
fn codes_of(verification: &VerificationRequest, result: Option<&AddPartitionsToTxnResult>) -> Vec<ErrorCode> {
    let code = |topic: &str, partition: i32| {
        let topic = result?.topic_results.iter().find(|result| result.name == topic)?;
        let found = topic.results_by_partition.iter().find(|result| result.partition_index == partition)?;
        ErrorCode::from_code(found.partition_error_code)
    };
    let partitions = verification.partitions.iter();
    partitions
        .map(|name| code(&name.topic, name.partition.get()).unwrap_or(ErrorCode::NetworkException))
        .collect()
}
