//! A consumer with `isolation.level=read_committed`. Like Kafka's clients, it skips the aborted transactions listed in
//! each response.

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::{BatchIter, ControlType, EndTxnMarker, RecordIter};
use chronik_types::{ErrorCode, LeaderEpoch};

use super::Context;
use super::routing::Routing;
use super::transactor::{Attempt, OUTPUT_PARTITIONS, OUTPUT_TOPIC};
use crate::cluster::checkers::{Rule, Value};
use crate::cluster::network::Response;
use crate::cluster::plan::Plan;
use crate::cluster::planted_bugs::PlantedBug;

const VERSION: i16 = 13;
const ROUTING: u64 = 0;
const READ_COMMITTED: i8 = 1;
const INFLATED_BYTES_MAX: usize = 1 << 20;

pub(in crate::cluster) struct ReadCommittedConsumer {
    wait_ms: i32,
    routing: Routing,
    positions: BTreeMap<i32, i64>,
    /// The single fetch in flight: its token, partition and leader epoch.
    in_flight: Option<(u64, i32, LeaderEpoch)>,
    next_partition: i32,
    next_token: u64,
}

impl ReadCommittedConsumer {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            wait_ms: plan.replica_wait_ms.min(60),
            routing: Routing::new(vec![OUTPUT_TOPIC.to_owned()]),
            positions: BTreeMap::new(),
            in_flight: None,
            next_partition: 0,
            next_token: ROUTING + 1,
        }
    }

    /// Makes fetches wait longer, because few records follow.
    pub(super) fn finish(&mut self) {
        self.wait_ms = 150;
    }

    /// The next offset to fetch from a partition.
    pub(in crate::cluster) fn position(&self, partition: i32) -> i64 {
        self.positions.get(&partition).copied().unwrap_or(0)
    }

    pub(in crate::cluster) fn seek(&mut self, partition: i32, offset: i64) {
        self.positions.insert(partition, offset);
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        self.routing.refresh(context, ROUTING);
        if self.in_flight.is_none() {
            self.fetch(context);
        }
        context.wake_in(15);
    }

    fn fetch(&mut self, context: &mut Context<'_>) {
        let partition = self.next_partition;
        self.next_partition = (partition + 1) % OUTPUT_PARTITIONS;
        let Some(topic) = self.routing.topics.get(OUTPUT_TOPIC) else { return };
        let leader = topic.leader(partition);
        let Some(node) = leader.node else {
            self.routing.invalidate();
            return;
        };
        let reads_all = context.bug == Some(PlantedBug::ReadUncommitted);
        let request = FetchRequest {
            max_wait_ms: self.wait_ms,
            min_bytes: 1,
            max_bytes: 32 << 10,
            isolation_level: if reads_all { 0 } else { READ_COMMITTED },
            topics: vec![FetchTopic {
                topic_id: topic.id,
                partitions: vec![FetchPartition {
                    partition,
                    current_leader_epoch: leader.epoch.get().max(LeaderEpoch::NONE.get()),
                    fetch_offset: self.position(partition),
                    partition_max_bytes: 8 << 10,
                    ..FetchPartition::default()
                }],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let token = self.next_token;
        self.next_token += 1;
        context.call(node, VERSION, &request, token);
        self.in_flight = Some((token, partition, leader.epoch));
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if token == ROUTING {
            self.routing.on_response(context, received);
            return;
        }
        let Some((_, partition, epoch)) = self.in_flight.take_if(|(in_flight, ..)| *in_flight == token)
        else {
            return;
        };
        let response = context.read::<FetchResponse>(received, VERSION);
        let data = response.and_then(|response| {
            response.responses.into_iter().next().and_then(|topic| topic.partitions.into_iter().next())
        });
        let Some(mut data) = data.filter(|data| data.error_code == ErrorCode::None.code()) else {
            // The other consumers check error codes.
            self.routing.invalidate();
            return;
        };
        apply_planted_bug(context, &mut data);
        let checked = if LeaderEpoch::NONE < epoch {
            context.checkers.stable_offset(partition, epoch, data.last_stable_offset)
        } else {
            Ok(())
        };
        if let Err(text) = checked.and_then(|()| self.on_records(context, partition, &data)) {
            context.checkers.report(Rule::Transactions, format!("{OUTPUT_TOPIC}-{partition}: {text}"));
        }
    }

    fn on_records(
        &mut self,
        context: &mut Context<'_>,
        partition: i32,
        data: &PartitionData,
    ) -> Result<(), String> {
        let Some(records) = &data.records else { return Ok(()) };
        let position = self.position(partition);
        let mut next_offset = position;
        let mut aborts: Vec<(i64, i64)> = data
            .aborted_transactions
            .iter()
            .flatten()
            .map(|aborted| (aborted.first_offset, aborted.producer_id))
            .collect();
        aborts.sort_unstable();
        let mut aborted = BTreeSet::new();
        for batch in BatchIter::new(records) {
            let Ok(batch) = batch else { break };
            // Fetch a corrupt batch again.
            if batch.header.check_crc(batch.bytes).is_err() {
                break;
            }
            let Some(last_offset) = batch.header.last_offset() else { break };
            let producer = batch.header.producer_id.get();
            while let Some((_, producer)) = aborts.first().filter(|(first, _)| *first <= last_offset.get()) {
                aborted.insert(*producer);
                aborts.remove(0);
            }
            let mut records =
                RecordIter::new(batch.bytes, INFLATED_BYTES_MAX).map_err(|error| error.to_string())?;
            while let Some(record) = records.next_record().map_err(|error| error.to_string())? {
                if batch.header.attributes.is_control() {
                    let marker = EndTxnMarker::from_record(&record).map_err(|error| error.to_string())?;
                    if marker.is_some_and(|marker| marker.control_type == ControlType::Abort) {
                        aborted.remove(&producer);
                    }
                    continue;
                }
                let offset = record.offset.get();
                if offset < position || aborted.contains(&producer) {
                    continue;
                }
                if data.last_stable_offset <= offset {
                    return Err(format!(
                        "offset {offset} is visible, but the last stable offset is {}",
                        data.last_stable_offset
                    ));
                }
                let value = record
                    .value
                    .and_then(Value::decode)
                    .ok_or("a record has a value that no producer wrote")?;
                if let Err(text) = context.checkers.attempt_is_read(partition, Attempt::of(value)) {
                    context.checkers.report_unless_output_lost(format!("{OUTPUT_TOPIC}-{partition}: {text}"));
                    return Ok(());
                }
                context.counts.read += 1;
            }
            next_offset = next_offset.max(last_offset.get() + 1);
        }
        self.positions.insert(partition, next_offset);
        Ok(())
    }
}

/// Applies a planted bug to a fetch response.
fn apply_planted_bug(context: &mut Context<'_>, data: &mut PartitionData) {
    let records = data.records.as_deref().unwrap_or_default();
    match context.bug {
        Some(PlantedBug::HideAborts) => data.aborted_transactions = Some(Vec::new()),
        Some(PlantedBug::ListOldAborts) => {
            let first = BatchIter::new(records).next().and_then(Result::ok);
            let producer_id = first.map_or(-1, |batch| batch.header.producer_id.get());
            let old = AbortedTransaction { producer_id, first_offset: 0 };
            data.aborted_transactions.get_or_insert_default().push(old);
        }
        Some(PlantedBug::StaleStableOffsets) if records.is_empty() && context.rng.chance(20) => {
            data.last_stable_offset = data.last_stable_offset.saturating_sub(1).max(0);
        }
        _ => {}
    }
}
