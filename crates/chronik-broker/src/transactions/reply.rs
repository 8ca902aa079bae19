//! Converts transaction coordinator results to Kafka responses.

use chronik_coordinator::TransactionResponse;
use chronik_protocol::messages::AddPartitionsToTxnResponse;

use crate::context::RequestContext;

/// Sends the coordinator's result to the client.
pub(super) fn send(context: RequestContext, response: TransactionResponse) {
    match response {
        TransactionResponse::InitProducerId(response) => context.reply(&response),
        TransactionResponse::AddPartitionsToTxn(result) => context.reply(&AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: result.topic_results,
            ..Default::default()
        }),
        TransactionResponse::AddOffsetsToTxn(response) => context.reply(&response),
        TransactionResponse::EndTxn(response) => context.reply(&response),
        TransactionResponse::Superseded => {
            context.close_because(
                "late transactional request: the producer has switched to a newer connection".to_owned(),
            );
        }
    }
}
