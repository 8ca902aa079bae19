//! The checks of every response, and the clients' handling of it.

use chronik_coordinator::{Completion, TransactionResponse};
use chronik_protocol::messages::{AddPartitionsToTxnResponse, Message};
use chronik_protocol::wire::Writer;
use chronik_types::ErrorCode;

use super::checkers::{COMPLETE_ABORT, COMPLETE_COMMIT, ONGOING, PREPARE_ABORT, PREPARE_COMMIT};
use super::client::{Producer, Stage, is_passing};
use super::requests::{Asked, Sent};
use super::world::{Sabotage, World};
use crate::harness::error;

/// The result of a request: the producer id and epoch to use from now on, or an error.
pub(super) type Outcome = Result<Producer, ErrorCode>;

impl World {
    pub(super) fn answer(&mut self, completion: Completion<TransactionResponse>) -> Result<(), String> {
        let Completion { request_id, response } = completion;
        let Some(sent) = self.asked.get(&request_id).cloned() else {
            return Err(format!("ANSWERS: response to the unknown request {request_id:?}"));
        };
        check_form(&response, sent.api_version)?;
        self.harness.trace.note(format_args!("response {}: {response:?}", request_id.0));
        let outcome = match response {
            TransactionResponse::InitProducerId(answer) => {
                result(answer.error_code, (answer.producer_id, answer.producer_epoch))
            }
            TransactionResponse::EndTxn(answer) => {
                result(answer.error_code, (answer.producer_id, answer.producer_epoch))
            }
            TransactionResponse::AddOffsetsToTxn(answer) => result(answer.error_code, (-1, -1)),
            TransactionResponse::AddPartitionsToTxn(answer) => {
                result(answer.topic_results[0].results_by_partition[0].partition_error_code, (-1, -1))
            }
            TransactionResponse::Overtaken => {
                let client = &self.clients[sent.client];
                if (client.life, client.connection) == (sent.life, sent.connection) {
                    return Err(format!(
                        "ANSWERS: {sent:?} was treated as abandoned, but its connection is still in use"
                    ));
                }
                Err(ErrorCode::NetworkException)
            }
        };
        if let Ok(producer) = outcome {
            self.check_grant(&sent, producer)?;
        }
        let outcome = self.write(&sent, outcome)?;
        let times = if self.sabotage == Some(Sabotage::AnswerTwice) { 2 } else { 1 };
        for _ in 0..times {
            if self.answers.insert(request_id, outcome).is_some() {
                return Err(format!("ANSWERS: {request_id:?} got two responses: {sent:?}"));
            }
        }
        Ok(())
    }

    /// Appends a batch that the coordinator has verified, unless a marker arrived during the verification.
    fn write(&mut self, sent: &Sent, outcome: Outcome) -> Result<Outcome, String> {
        let Asked::Write { producer, transaction, partition, end_count } = sent.asked else {
            return Ok(outcome);
        };
        if let Err(error) = outcome {
            return Ok(Err(error));
        }
        if self.partition(partition).end_count(producer) != end_count {
            return Ok(Err(ErrorCode::ConcurrentTransactions));
        }
        self.append(producer, transaction, partition)?;
        Ok(Ok(producer))
    }

    /// Checks that a successful response matches the log, and does not contradict earlier responses.
    fn check_grant(&mut self, sent: &Sent, producer: Producer) -> Result<(), String> {
        let id = self.clients[sent.client].id.clone();
        let value = self.committed.get(&id);
        let status = value.map(|value| value.transaction_status);
        let current = value.map(|value| match value.next_producer_id {
            -1 => (value.producer_id, value.producer_epoch),
            next => (next, 0),
        });
        let is_written = match sent.asked {
            Asked::Init { .. } => status == Some(0) && current == Some(producer),
            Asked::Add { partition, .. } | Asked::Write { partition, .. } => {
                status == Some(ONGOING) && self.committed.has_partition(&id, partition)
            }
            Asked::End { commits: true, .. } => {
                matches!(status, Some(PREPARE_COMMIT | COMPLETE_COMMIT)) && current == Some(producer)
            }
            Asked::End { commits: false, .. } => {
                matches!(status, Some(PREPARE_ABORT | COMPLETE_ABORT)) && current == Some(producer)
            }
        };
        if !is_written {
            return Err(format!("LOG: {sent:?} succeeded with {producer:?}, but the log has {value:?}"));
        }
        if let Asked::Init { .. } = sent.asked {
            let open = self.open_of(&id);
            if !open.is_empty() {
                return Err(format!(
                    "ZOMBIE: {producer:?} was initialized while transactions {open:?} are open"
                ));
            }
        }
        if matches!(sent.asked, Asked::Init { .. } | Asked::End { .. }) {
            self.given.check(producer, sent.client, sent.life)?;
        }
        Ok(())
    }

    /// Delivers the result of a request to its client.
    pub(super) fn take(&mut self, index: usize, outcome: Outcome) {
        let client = &mut self.clients[index];
        match outcome {
            Err(ErrorCode::NetworkException) => {
                self.connect(index);
                return;
            }
            Err(error) if is_passing(error) => return,
            Err(error) => {
                self.harness.trace.note(format_args!("client {index} gives up: {error}"));
                // A fenced client backs off. Otherwise, two clients with the same id would keep fencing each other.
                client.away_until = self.harness.clock.now().monotonic.plus_ms(self.harness.rng.below(3_000));
                let goes_on = !client.goes_on && self.harness.rng.chance(50);
                client.begin_anew(goes_on);
                return;
            }
            Ok(_) => {}
        }
        match (client.stage, outcome) {
            (Stage::Out, Ok(producer)) => {
                client.producer = Some(producer);
                self.begin_transaction(index);
            }
            (Stage::Open, Ok(_)) if !client.left.is_empty() => {
                if client.raises_epoch {
                    self.wrote(index);
                } else {
                    client.is_added = true;
                }
            }
            (Stage::Open, Ok(producer)) => {
                if client.raises_epoch {
                    client.producer = Some(producer);
                }
                client.committed_count += u64::from(client.commits);
                self.fates.told(client.transaction, client.commits);
                self.begin_transaction(index);
            }
            (_, Err(_)) => {}
        }
    }
}

fn result(code: i16, producer: Producer) -> Outcome {
    match error(code) {
        ErrorCode::None => Ok(producer),
        error => Err(error),
    }
}

/// Checks that a response can be encoded in the version of its request.
fn check_form(response: &TransactionResponse, api_version: i16) -> Result<(), String> {
    let mut writer = Writer::new();
    let written = match response {
        TransactionResponse::InitProducerId(answer) => answer.encode(&mut writer, api_version),
        TransactionResponse::AddOffsetsToTxn(answer) => answer.encode(&mut writer, api_version),
        TransactionResponse::EndTxn(answer) => answer.encode(&mut writer, api_version),
        TransactionResponse::AddPartitionsToTxn(result) => {
            let mut answer = AddPartitionsToTxnResponse::default();
            if api_version < 4 {
                answer.results_by_topic_v3_and_below.clone_from(&result.topic_results);
            } else {
                answer.results_by_transaction.push(result.clone());
            }
            answer.encode(&mut writer, api_version)
        }
        TransactionResponse::Overtaken => Ok(()),
    };
    written.map_err(|error| format!("WIRE: {error} in version {api_version}: {response:?}"))
}
