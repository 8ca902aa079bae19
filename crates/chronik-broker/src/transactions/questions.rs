//! Asks the coordinator of a transaction for a partition leader: whether a partition belongs to it, or to take it in.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_coordinator::{
    RequestContext as CoordinatorContext, RequestId, TransactionCoordinator, TransactionResponse,
};
use chronik_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use chronik_protocol::messages::add_partitions_to_txn_response::AddPartitionsToTxnResult;
use chronik_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
use chronik_types::{ErrorCode, NodeId, Now};

use crate::coordination::Shards;
use crate::partitions::Partitions;
use crate::peer::{Lane, QUESTION_LANES};

use super::admission::{Question, Told};
use super::peers::{Peers, Queues};

/// `AddPartitionsToTxn` as leaders of partitions send it.
const VERSION: i16 = 5;

/// A question, and who waits for the answer.
struct Asked {
    question: Question,
    told: Told,
}

/// The questions that are on their way.
pub(super) struct Questions {
    partitions: Arc<Partitions>,
    peers: Arc<Peers>,
    /// Bounded by the requests that connections may have under way. A coordinator may take as long for its answer as another transaction
    /// needs to end, so several are asked at a time.
    queues: Queues<Asked, QUESTION_LANES>,
}

impl Questions {
    pub(super) fn new(partitions: &Arc<Partitions>, peers: Arc<Peers>) -> Arc<Self> {
        Arc::new(Self { partitions: Arc::clone(partitions), peers, queues: Queues::default() })
    }

    /// Asks whoever coordinates the transaction.
    pub(super) fn ask(
        self: &Arc<Self>,
        now: Now,
        shards: &Shards<TransactionCoordinator>,
        question: Question,
        told: Told,
    ) {
        let cluster = &self.partitions.cluster;
        let id = &question.transactional_id;
        match Shards::<TransactionCoordinator>::leader(&self.partitions, id) {
            None => told(now, vec![ErrorCode::NotCoordinator; question.partitions.len()]),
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
                let asked = transaction_of(&question);
                let clock = Arc::clone(&cluster.clock);
                let answer = Box::new(move |response| {
                    let result = if let TransactionResponse::AddPartitionsToTxn(result) = &response {
                        Some(result)
                    } else {
                        None
                    };
                    told(clock.now(), codes_of(&question, result));
                });
                shard.submit(now, request_id, None, answer, |coordinator| {
                    coordinator.add_partitions_to_txn(now, &context, &asked)
                });
            }
            Some(leader) => {
                self.queues.push(leader, Asked { question, told });
                self.pump(leader);
            }
        }
    }

    /// Sends a broker what has gathered for it, as long as there is a connection to do so.
    fn pump(self: &Arc<Self>, to: NodeId) {
        let Some((at, gathered)) = self.queues.take(to) else { return };
        // An answer tells questions apart by their transactional ids.
        let mut ids = BTreeSet::new();
        let (asked, later): (Vec<_>, Vec<_>) =
            gathered.into_iter().partition(|asked| ids.insert(Arc::clone(&asked.question.transactional_id)));
        let is_more = !later.is_empty();
        for asked in later {
            self.queues.push(to, asked);
        }
        let request = AddPartitionsToTxnRequest {
            transactions: asked.iter().map(|asked| transaction_of(&asked.question)).collect(),
            ..Default::default()
        };
        let questions = Arc::clone(self);
        let done = move |now, response: Option<AddPartitionsToTxnResponse>| {
            questions.queues.release(to, at);
            questions.pump(to);
            let results = response.map(|response| response.results_by_transaction).unwrap_or_default();
            for Asked { question, told } in asked {
                let result =
                    results.iter().find(|result| *result.transactional_id == *question.transactional_id);
                told(now, codes_of(&question, result));
            }
        };
        let lane = Lane::Questions(u8::try_from(at).unwrap_or(0));
        self.peers.ask(to, lane, &request, VERSION, done);
        if is_more {
            self.pump(to);
        }
    }
}

fn transaction_of(question: &Question) -> AddPartitionsToTxnTransaction {
    let mut topics: Vec<AddPartitionsToTxnTopic> = Vec::new();
    for name in &question.partitions {
        match topics.iter_mut().find(|topic| *topic.name == *name.topic) {
            Some(topic) => topic.partitions.push(name.partition.get()),
            None => topics.push(AddPartitionsToTxnTopic {
                name: name.topic.to_string(),
                partitions: vec![name.partition.get()],
            }),
        }
    }
    AddPartitionsToTxnTransaction {
        transactional_id: question.transactional_id.to_string(),
        producer_id: question.producer.id.get(),
        producer_epoch: question.producer.epoch.get(),
        verify_only: !question.adds,
        topics,
    }
}

/// What is said of each partition of a question; `NETWORK_EXCEPTION` where nothing is.
fn codes_of(question: &Question, result: Option<&AddPartitionsToTxnResult>) -> Vec<ErrorCode> {
    let code = |topic: &str, partition: i32| {
        let topic = result?.topic_results.iter().find(|result| result.name == topic)?;
        let told = topic.results_by_partition.iter().find(|result| result.partition_index == partition)?;
        ErrorCode::from_code(told.partition_error_code)
    };
    let partitions = question.partitions.iter();
    partitions
        .map(|name| code(&name.topic, name.partition.get()).unwrap_or(ErrorCode::NetworkException))
        .collect()
}
