//! A consumer that reads a fixed share of the partitions, and passes each record to the verifier.

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::AdminError;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::{BatchError, BatchIter, RECORDS_INFLATED_BYTES_MAX, RecordIter};
use chronik_types::{ErrorCode, Offset};

use crate::commits::Commits;
use crate::connections::{Connections, Event, FETCH_WAIT};
use crate::fetch_session::FetchSession;
use crate::leaders::{END, Leaders, START, check};
use crate::ledger::NO_EPOCH;
use crate::payload::Value;
use crate::schedule::{micros, millis};
use crate::shared::{Shared, WAIT_MAX};
use crate::topic::wire_index;

/// The size of a response, and of one partition in it. Only a larger first batch exceeds them.
const FETCH_BYTES_MAX: i32 = 16 * 1024 * 1024;
const PARTITION_BYTES_MAX: i32 = 10 * 1024 * 1024;
/// The first version of Fetch with `last_fetched_epoch`.
const EPOCH_VERSION: i16 = 12;

struct Consumer<'a> {
    shared: &'a Shared<'a>,
    partitions: BTreeSet<usize>,
    leaders: Leaders,
    connections: Connections<'a, FetchRequest, ()>,
    sessions: BTreeMap<i32, FetchSession>,
    commits: &'a Commits,
    /// The records of one batch, with their offsets.
    values: Vec<(i64, Value)>,
}

pub(crate) fn run(shared: &Shared<'_>, index: usize, commits: &Commits) -> Result<(), AdminError> {
    let (plan, partition_count) = (shared.plan, shared.ledgers.len());
    let share = |index| index * partition_count / plan.consumer_count;
    let mut consumer = Consumer {
        shared,
        partitions: (share(index)..share(index + 1)).collect(),
        leaders: Leaders::default(),
        connections: Connections::new(shared, plan.producer_count + index, 1),
        sessions: BTreeMap::new(),
        commits,
        values: Vec::new(),
    };
    while !shared.is_closed() {
        consumer.turn()?;
    }
    Ok(())
}

impl Consumer<'_> {
    fn turn(&mut self) -> Result<(), AdminError> {
        if self.leaders.update(&self.shared.leaders) {
            self.assign();
        }
        if !self.shared.state.lock().is_paused {
            self.fetch()?;
        }
        for (node, event) in self.connections.wait(WAIT_MAX)? {
            match event {
                Event::Response((), response) => self.handle(node, &response)?,
                Event::Disconnect(_) => self.restart(node),
            }
        }
        Ok(())
    }

    fn assign(&mut self) {
        let mut led: BTreeMap<i32, BTreeSet<usize>> =
            self.sessions.keys().map(|node| (*node, BTreeSet::new())).collect();
        for &partition in &self.partitions {
            if let Some(node) = self.leaders.of(partition) {
                led.entry(node).or_default().insert(partition);
            }
        }
        for (node, partitions) in led {
            self.sessions.entry(node).or_default().assign(partitions);
        }
    }

    fn restart(&mut self, node: i32) {
        self.leaders.forget_node(node);
        self.sessions.entry(node).or_default().restart();
    }

    fn fetch(&mut self) -> Result<(), AdminError> {
        for (node, session) in &mut self.sessions {
            if session.is_empty() || !self.connections.is_ready(*node) {
                continue;
            }
            let (session_id, session_epoch, partitions) = session.next_fetch();
            let has_epoch = Some(EPOCH_VERSION) <= self.connections.version(*node);
            let partitions = partitions.into_iter().map(|partition| {
                let ledger = self.shared.ledgers[partition].lock();
                FetchPartition {
                    partition: wire_index(partition),
                    current_leader_epoch: -1,
                    fetch_offset: ledger.position(),
                    last_fetched_epoch: if has_epoch { ledger.epoch() } else { NO_EPOCH },
                    log_start_offset: -1,
                    partition_max_bytes: PARTITION_BYTES_MAX,
                    ..FetchPartition::default()
                }
            });
            let topic = FetchTopic {
                topic: self.shared.topic.name.clone(),
                partitions: partitions.collect(),
                ..FetchTopic::default()
            };
            let request = FetchRequest {
                replica_id: -1,
                max_wait_ms: millis(FETCH_WAIT).try_into().unwrap_or(i32::MAX),
                min_bytes: 1,
                max_bytes: FETCH_BYTES_MAX,
                session_id,
                session_epoch,
                topics: if topic.partitions.is_empty() { Vec::new() } else { vec![topic] },
                ..FetchRequest::default()
            };
            self.connections.send(*node, request, ())?;
        }
        Ok(())
    }

    fn handle(&mut self, node: i32, response: &FetchResponse) -> Result<(), AdminError> {
        if let Err(error) = check(response.error_code, || format!("cannot fetch from node {node}")) {
            self.shared.retry(error)?;
            self.restart(node);
            return Ok(());
        }
        let (mut served, mut out_of_range) = (Vec::new(), Vec::new());
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let partition =
                usize::try_from(data.partition_index).ok().filter(|it| self.partitions.contains(it));
            let Some(partition) = partition else { continue };
            let operation = || format!("cannot read {}", self.shared.topic.partition(partition));
            if let Err(error) = check(data.error_code, operation) {
                if data.error_code == ErrorCode::OffsetOutOfRange.code() {
                    out_of_range.push(partition);
                } else {
                    self.shared.retry(error)?;
                }
                self.leaders.forget(partition);
                self.sessions.entry(node).or_default().restart();
            } else if data.diverging_epoch.end_offset >= 0 {
                self.shared.ledgers[partition].lock().truncate(data.diverging_epoch.end_offset);
                self.shared.state.lock().has_faults = true;
                self.sessions.entry(node).or_default().restart();
            } else if let Some(batches) = data.records.as_deref().filter(|batches| !batches.is_empty()) {
                self.read(partition, batches).map_err(|error| {
                    // An old format, or another application's huge batch, is valid.
                    if !matches!(error, BatchError::Magic(0 | 1) | BatchError::Inflated { .. }) {
                        self.shared.ledgers[partition].lock().reject_batch(&error);
                    }
                    let operation = format!("cannot read {}", self.shared.topic.partition(partition));
                    AdminError::Rejected { operation, reason: error.to_string() }
                })?;
                served.push(partition);
            }
        }
        self.commits.add(served.iter().map(|it| (*it, self.shared.ledgers[*it].lock().position())).collect());
        self.sessions.entry(node).or_default().accept(response.session_id, served);
        if !out_of_range.is_empty() {
            self.reset(&out_of_range);
        }
        Ok(())
    }

    fn read(&mut self, partition: usize, batches: &[u8]) -> Result<(), BatchError> {
        let shared = self.shared;
        for batch in BatchIter::new(batches) {
            let batch = batch?;
            batch.header.check_crc(batch.bytes)?;
            self.values.clear();
            let mut records = RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX)?;
            while let Some(record) = records.next_record()? {
                self.values
                    .push((record.offset.get(), shared.payloads.read(record.value.unwrap_or_default())));
            }
            let now_us = micros(shared.now());
            let mut ledger = shared.ledgers[partition].lock();
            // A batch may begin before the position, and two leaders may return the same one.
            let position = ledger.position();
            let unread = self.values.iter().filter(|(offset, _)| position <= *offset);
            let read: Vec<_> = unread.filter_map(|(offset, value)| ledger.read(*offset, *value)).collect();
            let end = batch.header.last_offset().map_or(i64::MAX, Offset::get).saturating_add(1);
            ledger.advance(end, batch.header.partition_leader_epoch.get());
            let has_faults = ledger.has_faults();
            drop(ledger);
            let state = &mut *shared.state.lock();
            state.has_faults |= has_faults;
            state.counts.read += read.len() as u64;
            for times in read.into_iter().filter(|times| state.recorded_from_us <= times.scheduled_us) {
                state.histograms.end_to_end.record(times, now_us);
            }
        }
        Ok(())
    }

    /// Moves the positions into the logs. If that fails, the next fetch is out of range again.
    fn reset(&self, partitions: &[usize]) {
        let list = |timestamp| self.shared.offsets(partitions.iter().copied(), timestamp);
        let Some((starts, ends)) = list(START).zip(list(END)) else { return };
        for ((partition, start), end) in partitions.iter().zip(starts).zip(ends) {
            self.shared.ledgers[*partition].lock().reset(start, end);
        }
    }
}
