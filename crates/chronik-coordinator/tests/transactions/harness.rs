//! A minimal broker for one transaction coordinator: an in-memory log and a manual clock. Producer ids are allocated
//! immediately, and so are markers written, unless a test holds them back.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use chronik_coordinator::{
    Coordinator as _, Effects, ExternalAction, Markers, Record, RequestContext, RequestId, TransactionConfig,
    TransactionCoordinator, TransactionResponse, Write,
};
use chronik_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use chronik_protocol::messages::{
    EndTxnRequest, InitProducerIdRequest, Message, TransactionLogKey, TransactionLogValue,
};
use chronik_protocol::wire::{Reader, Writer};
use chronik_types::{ErrorCode, MonotonicMs, Now, Offset, ProducerId, TimestampMs};

/// The wall clock when the monotonic one is at 0.
pub(crate) const START_MS: i64 = 1_700_000_000_000;
/// The one transactional id of most tests.
pub(crate) const ID: &str = "payments";
/// The transaction timeout that producers request, in milliseconds.
pub(crate) const TIMEOUT_MS: i32 = 60_000;
/// How long a request stays parked behind a pending transition, in milliseconds.
pub(crate) const PARK_MS: u64 = 750;

/// Why reading and writing the log cannot fail.
const READABLE: &str = "the coordinator writes what Kafka's schemas can read";

/// A producer id with its epoch.
pub(crate) type Producer = (i64, i16);
/// The result of a request: the current producer, or an error.
pub(crate) type RequestResult = Result<Producer, ErrorCode>;

/// The numbers of the states in the log.
pub(crate) const EMPTY: i8 = 0;
pub(crate) const ONGOING: i8 = 1;
pub(crate) const PREPARE_COMMIT: i8 = 2;
pub(crate) const PREPARE_ABORT: i8 = 3;
pub(crate) const COMPLETE_COMMIT: i8 = 4;
pub(crate) const COMPLETE_ABORT: i8 = 5;

pub(crate) struct Harness {
    pub(crate) coordinator: TransactionCoordinator,
    pub(crate) now: Now,
    /// The committed records.
    pub(crate) log: Vec<Record>,
    /// The writes that are appended but not yet committed.
    pub(crate) appended: VecDeque<Write>,
    pub(crate) auto_commit: bool,
    /// The error with which the next append fails.
    pub(crate) append_error: Option<ErrorCode>,
    pub(crate) responses: BTreeMap<RequestId, TransactionResponse>,
    /// Markers that are requested but not yet written.
    pub(crate) markers: Vec<Markers>,
    pub(crate) auto_write_markers: bool,
    pub(crate) connection: u64,
    /// The connections that the coordinator asked to close.
    pub(crate) ended_connections: Vec<u64>,
    next_request: u64,
    next_producer_id: i64,
    incarnation: u64,
}

impl Harness {
    pub(crate) fn new() -> Self {
        let mut harness = Self {
            coordinator: TransactionCoordinator::new(TransactionConfig::default(), 1),
            now: Now { monotonic: MonotonicMs(0), wall: TimestampMs(START_MS) },
            log: Vec::new(),
            appended: VecDeque::new(),
            auto_commit: true,
            append_error: None,
            responses: BTreeMap::new(),
            markers: Vec::new(),
            auto_write_markers: true,
            connection: 1,
            ended_connections: Vec::new(),
            next_request: 0,
            next_producer_id: 1_000,
            incarnation: 0,
        };
        let effects = harness.coordinator.loaded(harness.now);
        harness.execute(effects);
        harness
    }

    /// A coordinator that has loaded this state for [`ID`].
    pub(crate) fn with(value: &TransactionLogValue) -> Self {
        let mut harness = Self::new();
        harness.log.push(record(value));
        harness.fail_over();
        harness
    }

    /// Replaces the coordinator with one that has replayed the committed log.
    pub(crate) fn fail_over(&mut self) {
        let effects = self.coordinator.unload();
        self.execute(effects);
        self.appended.clear();
        self.markers.clear();
        self.incarnation += 1_000_000;
        self.coordinator = TransactionCoordinator::new(TransactionConfig::default(), self.incarnation);
        for (offset, record) in (0..).map(Offset).zip(&self.log) {
            self.coordinator
                .replay(offset, None, record)
                .expect("the coordinator can replay its own records");
        }
        let effects = self.coordinator.loaded(self.now);
        self.execute(effects);
    }

    pub(crate) fn context(&mut self, api_version: i16) -> RequestContext {
        self.next_request += 1;
        RequestContext {
            request_id: RequestId(self.next_request),
            api_version,
            client_id: "client".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            connection: self.connection,
        }
    }

    pub(crate) fn execute(&mut self, effects: Effects<TransactionResponse>) {
        for completion in effects.completions {
            let previous = self.responses.insert(completion.request_id, completion.response);
            assert!(previous.is_none(), "request {:?} was answered twice", completion.request_id);
        }
        for write in effects.writes {
            assert!(!write.records().is_empty());
            if let Some(error) = self.append_error.take() {
                let effects = self.coordinator.failed(self.now, write.id, error);
                self.execute(effects);
            } else {
                self.appended.push_back(write);
            }
        }
        for action in self.coordinator.take_external_actions() {
            match action {
                ExternalAction::ProducerId { ticket } => {
                    self.next_producer_id += 1;
                    let id = Ok(ProducerId(self.next_producer_id));
                    let effects = self.coordinator.producer_id(self.now, ticket, id);
                    self.execute(effects);
                }
                ExternalAction::Markers(markers) => self.markers.push(markers),
                ExternalAction::CloseConnection(connection) => self.ended_connections.push(connection),
            }
        }
        if self.auto_commit {
            self.commit_all();
        }
        if self.auto_write_markers {
            self.write_all_markers();
        }
    }

    pub(crate) fn commit_all(&mut self) {
        while let Some(write) = self.appended.pop_front() {
            let offset = Offset(i64::try_from(self.log.len()).expect("the log length fits in i64"));
            self.log.extend(write.records().iter().cloned());
            let effects = self.coordinator.committed(self.now, write.id, offset);
            self.execute(effects);
        }
    }

    /// Reports all requested markers as written.
    pub(crate) fn write_all_markers(&mut self) {
        for markers in std::mem::take(&mut self.markers) {
            let effects = self.coordinator.markers_written(self.now, markers.number, &markers.partitions);
            self.execute(effects);
        }
    }

    pub(crate) fn advance(&mut self, ms: u64) {
        let end = self.now.monotonic.plus_ms(ms);
        while let Some(deadline) = self.coordinator.next_deadline().filter(|deadline| *deadline <= end) {
            self.set_time(deadline);
            let effects = self.coordinator.poll(self.now);
            self.execute(effects);
        }
        self.set_time(end);
    }

    fn set_time(&mut self, to: MonotonicMs) {
        let passed_ms = to.since_ms(self.now.monotonic);
        let wall = self.now.wall.get().saturating_add_unsigned(passed_ms);
        self.now = Now { monotonic: self.now.monotonic.plus_ms(passed_ms), wall: TimestampMs(wall) };
    }

    pub(crate) fn send_init(&mut self, version: i16, expected: Option<Producer>) -> RequestId {
        let context = self.context(version);
        let (producer_id, producer_epoch) = expected.unwrap_or((-1, -1));
        let request = InitProducerIdRequest {
            transactional_id: Some(ID.to_owned()),
            transaction_timeout_ms: TIMEOUT_MS,
            producer_id,
            producer_epoch,
            ..Default::default()
        };
        let effects = self.coordinator.init_producer_id(self.now, &context, &request);
        self.execute(effects);
        context.request_id
    }

    pub(crate) fn send_add(&mut self, version: i16, producer: Producer, partition: i32) -> RequestId {
        self.send_partition(version, producer, partition, false)
    }

    /// Verifies a partition, as its leader does before it appends the first records of a transaction.
    pub(crate) fn verify(&mut self, producer: Producer, partition: i32) -> ErrorCode {
        let request = self.send_partition(4, producer, partition, true);
        self.response(request).map_or_else(|error| error, |_| ErrorCode::None)
    }

    fn send_partition(
        &mut self,
        version: i16,
        (producer_id, producer_epoch): Producer,
        partition: i32,
        verify_only: bool,
    ) -> RequestId {
        let context = self.context(version);
        let request = AddPartitionsToTxnTransaction {
            transactional_id: ID.to_owned(),
            producer_id,
            producer_epoch,
            verify_only,
            topics: vec![AddPartitionsToTxnTopic { name: "orders".to_owned(), partitions: vec![partition] }],
        };
        let effects = self.coordinator.add_partitions_to_txn(self.now, &context, &request);
        self.execute(effects);
        context.request_id
    }

    pub(crate) fn send_end(
        &mut self,
        version: i16,
        (producer_id, producer_epoch): Producer,
        committed: bool,
    ) -> RequestId {
        let context = self.context(version);
        let transactional_id = ID.to_owned();
        let request = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        let effects = self.coordinator.end_txn(self.now, &context, &request);
        self.execute(effects);
        context.request_id
    }

    /// Takes the response to a completed request.
    pub(crate) fn response(&mut self, request: RequestId) -> RequestResult {
        let response = self.responses.remove(&request).expect("the request is answered");
        let (error, producer) = match response {
            TransactionResponse::InitProducerId(response) => {
                (response.error_code, (response.producer_id, response.producer_epoch))
            }
            TransactionResponse::EndTxn(response) => {
                (response.error_code, (response.producer_id, response.producer_epoch))
            }
            TransactionResponse::AddOffsetsToTxn(response) => (response.error_code, (-1, -1)),
            TransactionResponse::AddPartitionsToTxn(response) => {
                (response.topic_results[0].results_by_partition[0].partition_error_code, (-1, -1))
            }
            TransactionResponse::Superseded => panic!("the request was dropped as abandoned"),
        };
        let error = ErrorCode::from_code(error).expect("the coordinator knows Kafka's errors");
        if error.is_none() { Ok(producer) } else { Err(error) }
    }

    pub(crate) fn init(&mut self, expected: Option<Producer>) -> RequestResult {
        let request = self.send_init(5, expected);
        self.response(request)
    }

    pub(crate) fn add(&mut self, version: i16, producer: Producer, partition: i32) -> RequestResult {
        let request = self.send_add(version, producer, partition);
        self.response(request)
    }

    pub(crate) fn end(&mut self, version: i16, producer: Producer, commits: bool) -> RequestResult {
        let request = self.send_end(version, producer, commits);
        self.response(request)
    }

    /// The newest record of [`ID`]; `None` if that is a tombstone.
    pub(crate) fn last(&self) -> Option<TransactionLogValue> {
        let value = self.log.last().expect("something is written").value.as_ref()?;
        let mut reader = Reader::new(value);
        let version = reader.i16().expect(READABLE);
        Some(TransactionLogValue::decode(&mut reader, version).expect(READABLE))
    }

    /// The id's state and producer in the log.
    pub(crate) fn state(&self) -> (i8, Producer) {
        let value = self.last().expect("the id is there");
        (value.transaction_status, (value.producer_id, value.producer_epoch))
    }
}

/// A record whose producer is (7, `epoch`), bumped from the previous epoch.
pub(crate) fn value(status: i8, epoch: i16) -> TransactionLogValue {
    TransactionLogValue {
        producer_id: 7,
        producer_epoch: epoch,
        last_producer_epoch: epoch - 1,
        transaction_timeout_ms: TIMEOUT_MS,
        transaction_status: status,
        transaction_partitions: (status != EMPTY).then(Vec::new),
        transaction_last_update_timestamp_ms: START_MS,
        transaction_start_timestamp_ms: START_MS,
        ..Default::default()
    }
}

pub(crate) fn record(value: &TransactionLogValue) -> Record {
    let key = TransactionLogKey { transactional_id: ID.to_owned() };
    Record { key: encode(0, &key), value: Some(encode(1, value)) }
}

fn encode<M: Message>(version: i16, message: &M) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(version);
    message.encode(&mut writer, version).expect(READABLE);
    writer.into_bytes()
}
