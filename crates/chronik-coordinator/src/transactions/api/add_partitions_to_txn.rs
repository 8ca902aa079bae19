//! `AddPartitionsToTxn` (24), versions 0–5: adds partitions to a transaction. Clients send versions up to 3. Partition
//! leaders send later versions, which can also verify that a partition is in the transaction.

use chronik_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTransaction;
use chronik_types::{ErrorCode, Now, ProducerEpoch, ProducerId};

use crate::runtime::{Coordinator as _, Effects, Producer, RequestContext};
use crate::transactions::coordinator::TransactionCoordinator;
use crate::transactions::response::{ResponseKind, TransactionResponse, partition_results};
use crate::transactions::transaction::Partitions;
use crate::transactions::transitions::{BUMPS_EPOCH_FROM, Event, check_producer};

/// The first version that partition leaders send.
const LEADER_VERSION: i16 = 4;

impl TransactionCoordinator {
    /// Handles one transaction of an `AddPartitionsToTxn`.
    pub fn add_partitions_to_txn(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &AddPartitionsToTxnTransaction,
    ) -> Effects<TransactionResponse> {
        let id = request.transactional_id.as_str();
        let producer =
            Producer { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let mut partitions = Partitions::default();
        for topic in &request.topics {
            for partition in &topic.partitions {
                partitions.insert(&topic.name, *partition);
            }
        }
        // Reject `__transaction_state` itself: a marker in a coordinator's own log would complete under that
        // coordinator's lock.
        let is_own = request.topics.iter().any(|topic| topic.name == Self::TOPIC);
        if request.verify_only || is_own {
            let mut fx = Effects::default();
            let found =
                if is_own { Err(ErrorCode::TopicAuthorizationFailed) } else { self.verify(id, producer) };
            let result = partition_results(id, &partitions, |topic, partition| match found {
                Ok(reached) if reached.contains(topic, partition) => ErrorCode::None,
                Ok(_) => ErrorCode::TransactionAbortable,
                Err(error) => error,
            });
            fx.complete(context.waiter(), TransactionResponse::AddPartitionsToTxn(result));
            return fx;
        }
        let client_version = if context.api_version < LEADER_VERSION { 0 } else { BUMPS_EPOCH_FROM };
        let kind = ResponseKind::AddPartitionsToTxn(partitions.clone());
        self.handle(now, context, id, kind, Event::Add { producer, partitions, client_version })
    }

    /// The partitions of a producer's transaction. A pending transition is ignored, because the partition leader checks
    /// again when it appends the records.
    fn verify(&self, id: &str, producer: Producer) -> Result<&Partitions, ErrorCode> {
        self.check_serving()?;
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let transaction = self.entries.get(id).and_then(|entry| entry.transaction.as_ref());
        let transaction = transaction.ok_or(ErrorCode::InvalidProducerIdMapping)?;
        check_producer(transaction, producer)?;
        if transaction.status.is_ending() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        Ok(&transaction.partitions)
    }
}
