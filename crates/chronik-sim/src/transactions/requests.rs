//! The requests that clients and partition leaders send to the coordinator.

use chronik_coordinator::{Effects, RequestContext, RequestId, TransactionResponse};
use chronik_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use chronik_protocol::messages::{AddOffsetsToTxnRequest, EndTxnRequest, InitProducerIdRequest};
use chronik_types::ErrorCode;

use super::client::{Client, Producer, Stage};
use super::partitions::{OFFSETS, PARTITION_COUNT, name_of};
use super::world::{PlantedBug, World};
use crate::harness::{Simulation as _, error, request_context};

/// The clients' transaction timeout, in milliseconds.
pub(super) const TIMEOUT_MS: i32 = 10_000;

/// The content of a request.
#[derive(Clone, Debug)]
pub(super) enum RequestKind {
    /// `InitProducerId`.
    Init { expected: Option<Producer> },
    /// `AddPartitionsToTxn` or `AddOffsetsToTxn` of a client.
    Add { producer: Producer, partition: i32 },
    /// `Produce`. If the batch would open a transaction, the leader first checks with the coordinator.
    Write { producer: Producer, transaction: u64, partition: i32, end_count: u64 },
    /// `EndTxn`.
    End { producer: Producer, commits: bool },
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(super) struct SentRequest {
    pub(super) client: usize,
    pub(super) incarnation: u64,
    pub(super) connection: u64,
    pub(super) request_id: RequestId,
    pub(super) api_version: i16,
    pub(super) kind: RequestKind,
}

impl World {
    /// Performs a client's next action.
    pub(super) fn tick(&mut self, index: usize) -> Result<(), String> {
        let client = &mut self.clients[index];
        if client.is_retired || client.paused_until > self.harness.clock.now().monotonic {
            return Ok(());
        }
        if let Some(awaited) = client.awaited_request {
            if let Some(outcome) = self.responses.get(&awaited).copied() {
                client.awaited_request = None;
                self.on_outcome(index, outcome);
            } else if self.harness.rng.chance(20) {
                self.harness.trace.record(format_args!("client {index} closes its connection"));
                self.connect(index);
            } else {
                return Ok(());
            }
        }
        self.send_next(index)
    }

    /// Gives a client a new connection, on which it retries its pending request.
    pub(super) fn connect(&mut self, index: usize) {
        self.next_connection += 1;
        self.clients[index].connection = self.next_connection;
        self.clients[index].awaited_request = None;
    }

    fn send_next(&mut self, index: usize) -> Result<(), String> {
        let client = self.clients[index].clone();
        let (versions, kind) = match (client.stage, client.producer, client.remaining.last().copied()) {
            (Stage::Uninitialized, producer, _) => {
                let expected = producer.filter(|_| client.resumes);
                let first = if expected.is_some() { 3 } else { 0 };
                ((first, if client.bumps_epoch { 5 } else { 4 }), RequestKind::Init { expected })
            }
            (Stage::Open, Some(producer), Some(partition)) => {
                if client.bumps_epoch {
                    let transaction = client.transaction;
                    ((5, 5), RequestKind::Write { producer, transaction, partition, end_count: 0 })
                } else if client.is_added {
                    return self.write_verified(index, producer, partition);
                } else {
                    ((0, if partition == OFFSETS { 4 } else { 3 }), RequestKind::Add { producer, partition })
                }
            }
            (Stage::Open, Some(producer), None) => {
                self.outcomes.requested(client.transaction, client.commits);
                let versions = if client.bumps_epoch { (5, 5) } else { (0, 4) };
                (versions, RequestKind::End { producer, commits: client.commits })
            }
            (Stage::Open, None, _) => {
                return Err("RESPONSES: a client writes without a producer id".to_owned());
            }
        };
        self.send(index, &client, versions, kind)
    }

    fn send(
        &mut self,
        index: usize,
        client: &Client,
        (first, last): (i16, i16),
        kind: RequestKind,
    ) -> Result<(), String> {
        let request_id = self.harness.next_request_id();
        let connection = if self.bug == Some(PlantedBug::MixConnections) { 0 } else { client.connection };
        let api_version = self.harness.rng.version(first, last);
        let sent = SentRequest {
            client: index,
            incarnation: client.incarnation,
            connection,
            request_id,
            api_version,
            kind,
        };
        self.harness
            .trace
            .record(format_args!("request {} v{api_version} of {index}: {:?}", request_id.0, sent.kind));
        self.clients[index].awaited_request = Some(request_id);
        // Delay `EndTxn` most often, because a late one does the most harm.
        let delayed_range = if matches!(sent.kind, RequestKind::End { .. }) { 3..28 } else { 3..9 };
        match self.harness.rng.below(100) {
            0..3 if self.harness.faults => {
                self.harness.trace.record(format_args!("the request is lost"));
                Ok(())
            }
            number if self.harness.faults && delayed_range.contains(&number) => {
                self.harness.trace.record(format_args!("the request is delayed"));
                self.delayed.push(sent);
                Ok(())
            }
            _ => self.deliver(sent),
        }
    }

    /// Delivers a request to the coordinator, or to a partition's leader.
    pub(super) fn deliver(&mut self, mut sent: SentRequest) -> Result<(), String> {
        if let RequestKind::Write { producer, transaction, partition, end_count } = &mut sent.kind {
            let skips_verification = self.bug == Some(PlantedBug::SkipVerification);
            let state = self.partition(*partition);
            if state.has_open(*producer) || skips_verification {
                let (producer, transaction, partition) = (*producer, *transaction, *partition);
                self.append(producer, transaction, partition)?;
                self.responses.insert(sent.request_id, Ok(producer));
                return Ok(());
            }
            *end_count = state.end_count(*producer);
        }
        let effects = self.call(&sent);
        self.requests.insert(sent.request_id, sent);
        self.apply_effects(effects)
    }

    fn call(&mut self, sent: &SentRequest) -> Effects<TransactionResponse> {
        let now = self.harness.clock.now();
        let transactional_id = self.clients[sent.client].id.clone();
        let context = request_context(sent.request_id, sent.api_version, sent.connection);
        match sent.kind {
            RequestKind::Init { expected } => {
                let (producer_id, producer_epoch) = expected.unwrap_or((-1, -1));
                let request = InitProducerIdRequest {
                    transactional_id: Some(transactional_id),
                    transaction_timeout_ms: TIMEOUT_MS,
                    producer_id,
                    producer_epoch,
                    ..Default::default()
                };
                self.harness.coordinator.init_producer_id(now, &context, &request)
            }
            RequestKind::Add { producer: (producer_id, producer_epoch), partition: OFFSETS } => {
                let group_id = "group".to_owned();
                let request =
                    AddOffsetsToTxnRequest { transactional_id, producer_id, producer_epoch, group_id };
                self.harness.coordinator.add_offsets_to_txn(now, &context, &request, 0)
            }
            RequestKind::Add { producer, partition } | RequestKind::Write { producer, partition, .. } => {
                let request = partition_of(transactional_id, producer, partition, false);
                self.harness.coordinator.add_partitions_to_txn(now, &context, &request)
            }
            RequestKind::End { producer: (producer_id, producer_epoch), commits, .. } => {
                let request =
                    EndTxnRequest { transactional_id, producer_id, producer_epoch, committed: commits };
                self.harness.coordinator.end_txn(now, &context, &request)
            }
        }
    }

    /// Writes to a partition that the client has added. The leader verifies this with the coordinator.
    fn write_verified(&mut self, index: usize, producer: Producer, partition: i32) -> Result<(), String> {
        let Client { id, transaction, .. } = self.clients[index].clone();
        let is_checked = !self.partition(partition).has_open(producer);
        let verified = if is_checked {
            let request = partition_of(id, producer, partition, true);
            let context = RequestContext {
                request_id: self.harness.next_request_id(),
                api_version: 4,
                client_id: String::new(),
                client_host: String::new(),
                connection: 0,
            };
            let effects =
                self.harness.coordinator.add_partitions_to_txn(self.harness.clock.now(), &context, &request);
            match effects.completions.into_iter().next().map(|completion| completion.response) {
                Some(TransactionResponse::AddPartitionsToTxn(result)) => {
                    error(result.topic_results[0].results_by_partition[0].partition_error_code)
                }
                other => return Err(format!("RESPONSES: a verification got the response {other:?}")),
            }
        } else {
            ErrorCode::None
        };
        self.harness.trace.record(format_args!("client {index} writes to {partition}: {verified}"));
        match verified {
            ErrorCode::None => {
                self.append(producer, transaction, partition)?;
                self.wrote(index);
            }
            error if super::client::is_retriable(error) => {}
            _ => self.clients[index].reinitialize(true),
        }
        Ok(())
    }

    pub(super) fn wrote(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.remaining.pop();
        client.is_added = false;
    }

    /// Starts a client's next transaction.
    pub(super) fn begin_transaction(&mut self, index: usize) {
        self.next_transaction += 1;
        let first = usize::from(!self.clients[index].bumps_epoch);
        let count = first + self.harness.rng.index(4 - first);
        let offset = self.harness.rng.index(4);
        let remaining: Vec<i32> = (0..PARTITION_COUNT).cycle().skip(offset).take(count).collect();
        // An empty transaction cannot be committed.
        let commits = !remaining.is_empty() && (!self.harness.faults || self.harness.rng.chance(75));
        let client = &mut self.clients[index];
        client.stage = Stage::Open;
        client.is_added = false;
        client.transaction = self.next_transaction;
        self.transactions.insert(client.transaction, client.id.clone());
        client.remaining = remaining;
        client.commits = commits;
    }
}

fn partition_of(
    transactional_id: String,
    (producer_id, producer_epoch): Producer,
    partition: i32,
    verify_only: bool,
) -> AddPartitionsToTxnTransaction {
    let (topic, index) = name_of(partition);
    let topics = vec![AddPartitionsToTxnTopic { name: topic.to_owned(), partitions: vec![index] }];
    AddPartitionsToTxnTransaction { transactional_id, producer_id, producer_epoch, verify_only, topics }
}
