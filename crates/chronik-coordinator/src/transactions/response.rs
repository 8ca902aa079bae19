//! The responses of the transaction coordinator.

use chronik_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use chronik_protocol::messages::{AddOffsetsToTxnResponse, EndTxnResponse, InitProducerIdResponse};
use chronik_types::{ErrorCode, ProducerEpoch, ProducerId};

use crate::runtime::{IntoError, Producer, Waiter};

use super::transaction::Partitions;

/// A response, by API.
#[derive(Clone, Debug, PartialEq)]
pub enum TransactionResponse {
    /// To `InitProducerId`.
    InitProducerId(InitProducerIdResponse),
    /// To one transaction of an `AddPartitionsToTxn`.
    AddPartitionsToTxn(AddPartitionsToTxnResult),
    /// To `AddOffsetsToTxn`.
    AddOffsetsToTxn(AddOffsetsToTxnResponse),
    /// To `EndTxn`.
    EndTxn(EndTxnResponse),
    /// To a request that its client has abandoned; see [`crate::TransactionCoordinator`]. The broker sends no response,
    /// and closes the connection.
    Superseded,
}

/// The kind of response that a request needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    InitProducerId,
    AddPartitionsToTxn(Partitions),
    AddOffsetsToTxn,
    EndTxn,
}

impl ResponseKind {
    /// The first version that supports `PRODUCER_FENCED`. Older versions get `INVALID_PRODUCER_EPOCH` instead.
    fn producer_fenced_version(&self) -> i16 {
        match self {
            Self::InitProducerId => 4,
            Self::AddPartitionsToTxn(_) | Self::AddOffsetsToTxn | Self::EndTxn => 2,
        }
    }

    /// Builds the response to a request for `id`, from the current producer or an error.
    pub(crate) fn respond(
        self,
        id: &str,
        waiter: Waiter,
        outcome: Result<Producer, ErrorCode>,
    ) -> TransactionResponse {
        let error = match outcome {
            Ok(_) => ErrorCode::None,
            Err(ErrorCode::ProducerFenced) if waiter.api_version < self.producer_fenced_version() => {
                ErrorCode::InvalidProducerEpoch
            }
            Err(error) => error,
        };
        let error_code = error.code();
        let producer = outcome.unwrap_or(Producer { id: ProducerId::NONE, epoch: ProducerEpoch::NONE });
        match self {
            Self::InitProducerId => TransactionResponse::InitProducerId(InitProducerIdResponse {
                error_code,
                producer_id: producer.id.get(),
                producer_epoch: producer.epoch.get(),
                ..Default::default()
            }),
            Self::AddPartitionsToTxn(partitions) => {
                TransactionResponse::AddPartitionsToTxn(partition_results(id, &partitions, |_, _| error))
            }
            Self::AddOffsetsToTxn => TransactionResponse::AddOffsetsToTxn(AddOffsetsToTxnResponse {
                error_code,
                ..Default::default()
            }),
            Self::EndTxn => TransactionResponse::EndTxn(EndTxnResponse {
                error_code,
                producer_id: producer.id.get(),
                producer_epoch: producer.epoch.get(),
                ..Default::default()
            }),
        }
    }
}

/// One result for each partition.
pub(crate) fn partition_results(
    id: &str,
    partitions: &Partitions,
    error_of: impl Fn(&str, i32) -> ErrorCode,
) -> AddPartitionsToTxnResult {
    let topic_results = partitions.topics().map(|(topic, of_topic)| AddPartitionsToTxnTopicResult {
        name: topic.to_string(),
        results_by_partition: of_topic
            .iter()
            .map(|partition| AddPartitionsToTxnPartitionResult {
                partition_index: *partition,
                partition_error_code: error_of(topic, *partition).code(),
            })
            .collect(),
    });
    AddPartitionsToTxnResult { transactional_id: id.to_owned(), topic_results: topic_results.collect() }
}

impl IntoError for TransactionResponse {
    fn into_error(mut self, error: ErrorCode) -> Self {
        let code = error.code();
        match &mut self {
            Self::InitProducerId(response) => {
                *response = InitProducerIdResponse {
                    error_code: code,
                    producer_id: ProducerId::NONE.get(),
                    producer_epoch: ProducerEpoch::NONE.get(),
                    ..Default::default()
                };
            }
            Self::AddPartitionsToTxn(response) => {
                let results =
                    response.topic_results.iter_mut().flat_map(|topic| &mut topic.results_by_partition);
                results.for_each(|result| result.partition_error_code = code);
            }
            Self::AddOffsetsToTxn(response) => response.error_code = code,
            Self::EndTxn(response) => {
                *response = EndTxnResponse {
                    error_code: code,
                    producer_id: ProducerId::NONE.get(),
                    producer_epoch: ProducerEpoch::NONE.get(),
                    ..Default::default()
                };
            }
            Self::Superseded => {}
        }
        self
    }
}
