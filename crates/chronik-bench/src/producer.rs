//! An idempotent producer that follows the schedule, and retries until the run stops.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::{AdminError, init_producer, reason, to_error};
use chronik_client::Deadline;
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::produce_response::PartitionProduceResponse;
use chronik_protocol::messages::{ProduceRequest, ProduceResponse};
use chronik_protocol::records::{BatchOptions, BuildError};
use chronik_types::ErrorCode;

use crate::batches::{Batches, IN_FLIGHT_MAX, Settings};
use crate::connections::{Connections, Event};
use crate::leaders::Leaders;
use crate::payload::Times;
use crate::schedule::{Schedule, micros, millis};
use crate::shared::{Shared, WAIT_MAX};
use crate::topic::wire_index;

/// The shortest wait for the next record. At high rates, a wakeup for each record would take the whole thread.
const TICK: Duration = Duration::from_micros(200);
/// The bytes to append before the connections are served again.
const APPEND_BYTES_MAX: usize = 256 * 1024;
const ACKS_ALL: i16 = -1;

struct Producer<'a> {
    shared: &'a Shared<'a>,
    index: u32,
    batches: Batches,
    leaders: Leaders,
    /// Each request has its partitions attached.
    connections: Connections<'a, ProduceRequest, Vec<usize>>,
    /// The partitions that still need their first record, which opens the connections and logs before any measurement.
    unprepared_count: usize,
    schedule: Schedule,
    /// The next record's index in the schedule, in which the producers take turns. `None` once this one has finished.
    next: Option<u64>,
}

pub(crate) fn run(shared: &Shared<'_>, slot: usize) -> Result<(), AdminError> {
    let (plan, partition_count) = (shared.plan, shared.ledgers.len());
    let (producer_id, producer_epoch) =
        init_producer(shared.client, &shared.topic.name, Deadline::after(plan.timeout))?;
    let options = BatchOptions {
        producer_id,
        producer_epoch,
        compression: plan.compression,
        ..BatchOptions::default()
    };
    let index = u32::try_from(slot).unwrap_or(u32::MAX);
    let (record_bytes, batch_bytes, linger) = (plan.record_bytes, plan.batch_bytes, plan.linger);
    let settings = Settings { producer: index, record_bytes, batch_bytes, linger, options };
    let mut producer = Producer {
        shared,
        index,
        batches: Batches::new(settings, partition_count, slot * partition_count / plan.producer_count),
        leaders: Leaders::default(),
        connections: Connections::new(shared, slot, IN_FLIGHT_MAX),
        unprepared_count: partition_count,
        schedule: Schedule::default(),
        next: Some(0),
    };
    while !shared.is_stopped() {
        producer.turn()?;
    }
    Ok(())
}

impl Producer<'_> {
    fn turn(&mut self) -> Result<(), AdminError> {
        let now = self.shared.now();
        let next_record = self.append(now).map_err(|error| self.encoding_error(&error))?;
        let next_batch = self.send(now)?;
        let limit = next_record.min(next_batch).saturating_sub(self.shared.now()).min(WAIT_MAX);
        for (node, event) in self.connections.wait(limit)? {
            match event {
                Event::Response(partitions, response) => self.handle(&partitions, response)?,
                Event::Disconnect(requests) => {
                    self.leaders.forget_node(node);
                    requests.into_iter().flatten().for_each(|partition| self.complete(partition, false));
                }
            }
        }
        Ok(())
    }

    /// Appends the records that are due, and returns when to continue.
    fn append(&mut self, now: Duration) -> Result<Duration, BuildError> {
        let shared = self.shared;
        let schedule = shared.state.lock().schedule;
        if std::mem::replace(&mut self.schedule, schedule).start != schedule.start {
            self.next = Some(self.index.into());
        }
        let (sent_us, timestamp, mut sent_count) = (micros(now), shared.timestamp(now), 0);
        let mut has_finished = false;
        let wake_at = loop {
            let Some(next) = self.next else { break Duration::MAX };
            let due = if self.unprepared_count > 0 { Some(now) } else { schedule.time_of(next) };
            // What does not fit when the schedule ends is never sent, or an overloaded run would not end.
            let is_abandoned = self.unprepared_count == 0 && schedule.end <= now && self.batches.is_full();
            let Some(due) = due.filter(|_| !is_abandoned) else {
                (self.next, has_finished) = (None, true);
                continue;
            };
            if self.batches.is_full() {
                break Duration::MAX;
            } else if now < due {
                break due.max(now + TICK);
            } else if APPEND_BYTES_MAX <= sent_count * shared.plan.record_bytes {
                break now;
            }
            self.batches.append(&shared.payloads, Times { scheduled_us: micros(due), sent_us }, timestamp)?;
            sent_count += 1;
            if self.unprepared_count > 0 {
                self.unprepared_count -= 1;
                self.batches.end_period();
            } else {
                self.next = Some(next + shared.plan.producer_count as u64);
            }
        };
        let mut state = shared.state.lock();
        state.counts.sent += sent_count as u64;
        state.finished_count += usize::from(has_finished && state.schedule.start == schedule.start);
        Ok(wake_at)
    }

    /// Sends the batches that are due, and returns when the next one is.
    fn send(&mut self, now: Duration) -> Result<Duration, AdminError> {
        self.leaders.update(&self.shared.leaders);
        loop {
            let route =
                |partition| self.leaders.of(partition).filter(|node| self.connections.is_ready(*node));
            let (requests, next_due) =
                self.batches.take_requests(now, route).map_err(|error| self.encoding_error(&error))?;
            if requests.is_empty() {
                return Ok(next_due);
            }
            for (node, batches) in requests {
                let partitions = batches.iter().map(|(partition, _)| *partition).collect();
                let data = batches.into_iter().map(|(partition, batch)| PartitionProduceData {
                    index: wire_index(partition),
                    records: Some(batch),
                });
                let topic = TopicProduceData {
                    name: self.shared.topic.name.clone(),
                    partition_data: data.collect(),
                    ..TopicProduceData::default()
                };
                let timeout_ms = millis(self.shared.plan.timeout).try_into().unwrap_or(i32::MAX);
                let request = ProduceRequest {
                    acks: ACKS_ALL,
                    timeout_ms,
                    topic_data: vec![topic],
                    ..ProduceRequest::default()
                };
                self.connections.send(node, request, partitions)?;
            }
        }
    }

    fn handle(&mut self, partitions: &[usize], response: ProduceResponse) -> Result<(), AdminError> {
        let outcomes = response.responses.into_iter().flat_map(|topic| topic.partition_responses);
        let outcomes: BTreeMap<i32, PartitionProduceResponse> = outcomes.map(|it| (it.index, it)).collect();
        for &partition in partitions {
            let operation = || format!("cannot write to {}", self.shared.topic.partition(partition));
            let Some(outcome) = outcomes.get(&wire_index(partition)) else {
                return Err(AdminError::Rejected {
                    operation: operation(),
                    reason: "the response omits it".to_owned(),
                });
            };
            let error =
                to_error(outcome.error_code).filter(|error| *error != ErrorCode::DuplicateSequenceNumber);
            if let Some(error) = error.filter(|_| self.batches.awaits_oldest(partition)) {
                if error == ErrorCode::OutOfOrderSequenceNumber {
                    self.shared.ledgers[partition].lock().refuse(self.index);
                }
                let message = advice(error).or(outcome.error_message.as_deref());
                let (operation, code) = (operation(), outcome.error_code);
                self.shared.retry(if error.is_retriable() {
                    AdminError::Unavailable { operation, reason: reason(code, message) }
                } else {
                    AdminError::rejected(operation, code, message)
                })?;
                self.leaders.forget(partition);
            }
            self.complete(partition, error.is_none());
        }
        Ok(())
    }

    fn complete(&mut self, partition: usize, is_success: bool) {
        let Some(records) = self.batches.complete(partition, is_success) else {
            self.shared.state.lock().retry_count += 1;
            return;
        };
        let now_us = micros(self.shared.now());
        self.shared.ledgers[partition].lock().acknowledge(self.index, records.len() as u64);
        let state = &mut *self.shared.state.lock();
        state.counts.acknowledged += records.len() as u64;
        for times in records.into_iter().filter(|times| state.recorded_from_us <= times.scheduled_us) {
            state.histograms.publish.record(times, now_us);
        }
    }

    fn encoding_error(&self, error: &BuildError) -> AdminError {
        AdminError::Invalid(format!("cannot encode a batch for {}: {error}", self.shared.topic.name))
    }
}

fn advice(error: ErrorCode) -> Option<&'static str> {
    if matches!(error, ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId) {
        Some(
            "the leader lacks batches that were acknowledged; check the cluster for an unclean election or a lost disk",
        )
    } else if matches!(error, ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) {
        Some("the batch is too large; lower --batch-size or --size, or raise the topic's max.message.bytes")
    } else {
        error.is_denial().then_some("it requires WRITE on the topic")
    }
}
