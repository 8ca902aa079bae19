//! A consumer with `isolation.level=read_committed`. Like Kafka's clients, it skips the aborted transactions listed in
//! each response.

use std::collections::{BTreeMap, BTreeSet};

use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::{BatchIter, RecordIter};
use chronik_types::{ErrorCode, LeaderEpoch};

use super::routing::Routing;
use super::transactor::{OUTPUT_PARTITIONS, OUTPUT_TOPIC};
use super::{Context, is_abort_marker};
use crate::cluster::checkers::{Checkers, PartitionKey, Rule, Value};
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
    in_flight: Option<(u64, PartitionKey, LeaderEpoch)>,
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
        self.in_flight = Some((token, PartitionKey { topic: topic.id, partition }, leader.epoch));
    }

    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<&Response>) {
        if token == ROUTING {
            self.routing.on_response(context, received);
            return;
        }
        let Some((_, key, epoch)) = self.in_flight.take_if(|(in_flight, ..)| *in_flight == token) else {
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
        if let Err(text) = self.on_records(context, key, epoch, &data) {
            context.checkers.report(Rule::Transactions, format!("{OUTPUT_TOPIC}-{}: {text}", key.partition));
        }
    }

    fn on_records(
        &mut self,
        context: &mut Context<'_>,
        key: PartitionKey,
        epoch: LeaderEpoch,
        data: &PartitionData,
    ) -> Result<(), String> {
        if LeaderEpoch::NONE < epoch {
            context.checkers.stable_offset(key.partition, epoch, data.last_stable_offset)?;
        }
        let position = self.position(key.partition);
        let (records, next_offset) = visible_records(context.checkers, data, position)?;
        if position < next_offset {
            context.fetched(key, position..next_offset, &records, true);
        }
        context.counts.read += records.len() as u64;
        self.positions.insert(key.partition, next_offset);
        match records.last().filter(|(offset, _)| data.last_stable_offset <= *offset) {
            Some((offset, _)) => Err(format!(
                "offset {offset} is visible, but the last stable offset is {}",
                data.last_stable_offset
            )),
            None => Ok(()),
        }
    }
}

/// The records of a response that `read_committed` shows from `position` on, and the next position. It stops before a
/// corrupt batch, which is then fetched again.
pub(in crate::cluster) fn visible_records(
    checkers: &mut Checkers,
    data: &PartitionData,
    position: i64,
) -> Result<(Vec<(i64, Value)>, i64), String> {
    let (mut visible, mut next_offset) = (Vec::new(), position);
    let mut aborts = data.aborted_transactions.clone().unwrap_or_default();
    let mut aborted = BTreeSet::new();
    for batch in BatchIter::new(data.records.as_deref().unwrap_or_default()).map_while(Result::ok) {
        let is_intact = batch.header.check_crc(batch.bytes).is_ok();
        let Some(last_offset) = batch.header.last_offset().filter(|_| is_intact) else { break };
        let (base, end) = (batch.header.base_offset.get(), last_offset.get() + 1);
        // The checksum does not cover the base offset.
        let is_next = base == next_offset || next_offset == position && (base..end).contains(&position);
        if !is_next && checkers.attribute_to_flip() {
            break;
        }
        aborted
            .extend(aborts.extract_if(.., |abort| abort.first_offset < end).map(|abort| abort.producer_id));
        let producer = batch.header.producer_id.get();
        next_offset = next_offset.max(end);
        if batch.header.attributes.is_control() {
            if is_abort_marker(batch.bytes) {
                aborted.remove(&producer);
            }
        } else if !aborted.contains(&producer) {
            let mut records =
                RecordIter::new(batch.bytes, INFLATED_BYTES_MAX).map_err(|error| error.to_string())?;
            while let Some(record) = records.next_record().map_err(|error| error.to_string())? {
                let value = record
                    .value
                    .and_then(Value::decode)
                    .ok_or("a record has a value that no producer wrote")?;
                visible.extend((position <= record.offset.get()).then_some((record.offset.get(), value)));
            }
        }
    }
    Ok((visible, next_offset))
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
