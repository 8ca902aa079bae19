//! The checks of every response, and the clients' handling of it.

use chronik_coordinator::{Completion, TransactionResponse};
use chronik_protocol::messages::{AddPartitionsToTxnResponse, Message};
use chronik_protocol::wire::Writer;
use chronik_types::ErrorCode;

use super::checkers::{COMPLETE_ABORT, COMPLETE_COMMIT, ONGOING, PREPARE_ABORT, PREPARE_COMMIT};
use super::client::{Producer, Stage, is_retriable};
use super::requests::{RequestKind, SentRequest};
use super::world::{PlantedBug, World};
use crate::harness::error;

/// The result of a request: the producer id and epoch to use from now on, or an error.
pub(super) type Outcome = Result<Producer, ErrorCode>;

impl World {
    pub(super) fn check_response(
        &mut self,
        completion: Completion<TransactionResponse>,
    ) -> Result<(), String> {
        let Completion { request_id, response } = completion;
        let Some(sent) = self.requests.get(&request_id).cloned() else {
            return Err(format!("RESPONSES: response to the unknown request {request_id:?}"));
        };
        check_encoding(&response, sent.api_version)?;
        self.harness.trace.record(format_args!("response {}: {response:?}", request_id.0));
        let outcome = match response {
            TransactionResponse::InitProducerId(response) => {
                result(response.error_code, (response.producer_id, response.producer_epoch))
            }
            TransactionResponse::EndTxn(response) => {
                result(response.error_code, (response.producer_id, response.producer_epoch))
            }
            TransactionResponse::AddOffsetsToTxn(response) => result(response.error_code, (-1, -1)),
            TransactionResponse::AddPartitionsToTxn(response) => {
                result(response.topic_results[0].results_by_partition[0].partition_error_code, (-1, -1))
            }
            TransactionResponse::Superseded => {
                let client = &self.clients[sent.client];
                if (client.incarnation, client.connection) == (sent.incarnation, sent.connection) {
                    return Err(format!(
                        "RESPONSES: {sent:?} was treated as abandoned, but its connection is still in use"
                    ));
                }
                Err(ErrorCode::NetworkException)
            }
        };
        match outcome {
            Ok(producer) => self.check_success(&sent, producer)?,
            Err(error) => self.check_rejection(&sent, error)?,
        }
        let outcome = self.write(&sent, outcome)?;
        let times = if self.bug == Some(PlantedBug::RespondTwice) { 2 } else { 1 };
        for _ in 0..times {
            if self.responses.insert(request_id, outcome).is_some() {
                return Err(format!("RESPONSES: {request_id:?} got two responses: {sent:?}"));
            }
        }
        Ok(())
    }

    /// Appends a batch that the coordinator has verified, unless a marker arrived during the verification.
    fn write(&mut self, sent: &SentRequest, outcome: Outcome) -> Result<Outcome, String> {
        let RequestKind::Write { producer, transaction, partition, end_count } = sent.kind else {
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

    /// Checks that the producer in the committed log gets no error that a client treats as fatal.
    fn check_rejection(&self, sent: &SentRequest, mut error: ErrorCode) -> Result<(), String> {
        let id = &self.clients[sent.client].id;
        let is_rotating = self.committed.get(id).is_some_and(|value| value.next_producer_id != -1);
        if is_rotating && self.bug == Some(PlantedBug::RejectNextProducerId) {
            error = ErrorCode::InvalidProducerIdMapping;
        }
        let producer = match sent.kind {
            RequestKind::Init { expected } => expected,
            RequestKind::Add { producer, .. }
            | RequestKind::Write { producer, .. }
            | RequestKind::End { producer, .. } => Some(producer),
        };
        if matches!(error, ErrorCode::InvalidProducerIdMapping | ErrorCode::ProducerFenced)
            && producer.is_some()
            && producer == self.committed.producer(id)
        {
            return Err(format!(
                "CURRENT: {sent:?} got {error}, but the log has {:?}",
                self.committed.get(id)
            ));
        }
        Ok(())
    }

    /// Checks that a successful response matches the log, and does not contradict earlier responses.
    fn check_success(&mut self, sent: &SentRequest, producer: Producer) -> Result<(), String> {
        let id = self.clients[sent.client].id.clone();
        let value = self.committed.get(&id);
        let status = value.map(|value| value.transaction_status);
        let current = self.committed.producer(&id);
        let is_written = match sent.kind {
            RequestKind::Init { .. } => status == Some(0) && current == Some(producer),
            RequestKind::Add { partition, .. } | RequestKind::Write { partition, .. } => {
                status == Some(ONGOING) && self.committed.has_partition(&id, partition)
            }
            RequestKind::End { commits: true, .. } => {
                matches!(status, Some(PREPARE_COMMIT | COMPLETE_COMMIT)) && current == Some(producer)
            }
            RequestKind::End { commits: false, .. } => {
                matches!(status, Some(PREPARE_ABORT | COMPLETE_ABORT)) && current == Some(producer)
            }
        };
        if !is_written {
            return Err(format!("LOG: {sent:?} succeeded with {producer:?}, but the log has {value:?}"));
        }
        if let RequestKind::Init { .. } = sent.kind {
            let open = self.open_of(&id);
            if !open.is_empty() {
                return Err(format!(
                    "ZOMBIE: {producer:?} was initialized while transactions {open:?} are open"
                ));
            }
        }
        if matches!(sent.kind, RequestKind::Init { .. } | RequestKind::End { .. }) {
            self.assigned.check(producer, sent.client, sent.incarnation)?;
        }
        Ok(())
    }

    /// Delivers the result of a request to its client.
    pub(super) fn on_outcome(&mut self, index: usize, outcome: Outcome) {
        let client = &mut self.clients[index];
        match outcome {
            Err(ErrorCode::NetworkException) => {
                self.connect(index);
                return;
            }
            Err(error) if is_retriable(error) => return,
            Err(error) => {
                self.harness.trace.record(format_args!("client {index} gives up: {error}"));
                // A fenced client backs off. Otherwise, two clients with the same id would keep fencing each other.
                client.paused_until =
                    self.harness.clock.now().monotonic.plus_ms(self.harness.rng.below(3_000));
                let resumes = !client.resumes && self.harness.rng.chance(50);
                client.reinitialize(resumes);
                return;
            }
            Ok(_) => {}
        }
        match (client.stage, outcome) {
            (Stage::Uninitialized, Ok(producer)) => {
                client.producer = Some(producer);
                self.begin_transaction(index);
            }
            (Stage::Open, Ok(_)) if !client.remaining.is_empty() => {
                if client.bumps_epoch {
                    self.wrote(index);
                } else {
                    client.is_added = true;
                }
            }
            (Stage::Open, Ok(producer)) => {
                if client.bumps_epoch {
                    client.producer = Some(producer);
                }
                client.committed_count += u64::from(client.commits);
                self.outcomes.acknowledged(client.transaction, client.commits);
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
fn check_encoding(response: &TransactionResponse, api_version: i16) -> Result<(), String> {
    let mut writer = Writer::new();
    let written = match response {
        TransactionResponse::InitProducerId(response) => response.encode(&mut writer, api_version),
        TransactionResponse::AddOffsetsToTxn(response) => response.encode(&mut writer, api_version),
        TransactionResponse::EndTxn(response) => response.encode(&mut writer, api_version),
        TransactionResponse::AddPartitionsToTxn(result) => {
            let mut response = AddPartitionsToTxnResponse::default();
            if api_version < 4 {
                response.results_by_topic_v3_and_below.clone_from(&result.topic_results);
            } else {
                response.results_by_transaction.push(result.clone());
            }
            response.encode(&mut writer, api_version)
        }
        TransactionResponse::Superseded => Ok(()),
    };
    written.map_err(|error| format!("WIRE: {error} in version {api_version}: {response:?}"))
}
