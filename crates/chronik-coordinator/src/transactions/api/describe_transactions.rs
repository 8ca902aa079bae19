//! `DescribeTransactions` (65), version 0: the state of a transactional id (KIP-664).

use chronik_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use chronik_types::ErrorCode;

use crate::transactions::coordinator::TransactionCoordinator;

impl TransactionCoordinator {
    /// The state of one id.
    pub fn describe_transaction(&self, id: &str) -> TransactionState {
        let refuse = |error: ErrorCode| TransactionState {
            error_code: error.code(),
            transactional_id: id.to_owned(),
            ..Default::default()
        };
        if let Err(error) = self.check_serving() {
            return refuse(error);
        }
        if id.is_empty() {
            return refuse(ErrorCode::InvalidRequest);
        }
        let Some(transaction) = self.entries.get(id).and_then(|entry| entry.transaction.as_ref()) else {
            return refuse(ErrorCode::TransactionalIdNotFound);
        };
        let topics = transaction.partitions.topics().map(|(topic, partitions)| TopicData {
            topic: topic.to_string(),
            partitions: partitions.iter().copied().collect(),
        });
        TransactionState {
            error_code: ErrorCode::None.code(),
            transactional_id: id.to_owned(),
            transaction_state: transaction.status.name().to_owned(),
            transaction_timeout_ms: transaction.timeout_ms,
            transaction_start_time_ms: transaction.started.get(),
            producer_id: transaction.producer.id.get(),
            producer_epoch: transaction.producer.epoch.get(),
            topics: topics.collect(),
        }
    }
}
