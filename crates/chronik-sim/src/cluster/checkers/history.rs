//! Records the clients' calls, and reports what `chronik-history` finds in them (ADR 106).

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;

use chronik_history::{
    Assertion, Call, Delivery, Operation, Outcome, Partition, Produce, ProducerEpoch, Read, Run, TopicConfig,
};
use chronik_protocol::messages::{FetchResponse, MetadataResponse, ProduceResponse};
use chronik_types::TopicId;

use super::{Checkers, Finding, PartitionKey, Rule, Value};

/// A request of a client.
#[derive(Default)]
pub(in crate::cluster) struct Request {
    pub(in crate::cluster) sent_ms: u64,
    /// The positions of its calls in the history.
    calls: Vec<usize>,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    /// The requests in flight, by client and token.
    in_flight: BTreeMap<(usize, u64), Request>,
}

impl From<PartitionKey> for Partition {
    fn from(key: PartitionKey) -> Self {
        Self { topic: key.topic.0, index: key.partition }
    }
}

impl From<Value> for chronik_history::Value {
    fn from(Value { producer, number, .. }: Value) -> Self {
        Self { producer, number }
    }
}

impl Value {
    /// A request that writes this value to a partition of its topic.
    pub(in crate::cluster) fn produce(
        self,
        partition: i32,
        delivery: Delivery,
        size_bytes: usize,
    ) -> Produce {
        Produce {
            partition: PartitionKey { topic: self.topic, partition }.into(),
            delivery,
            first: self.into(),
            count: 1,
            key: (!matches!(delivery, Delivery::Transactional(_))).then_some(self.key().into()),
            size_bytes: size_bytes as u64,
            offset: None,
            is_out_of_sequence: false,
        }
    }
}

impl Checkers {
    /// Records a call that has ended now.
    pub(in crate::cluster) fn record(&mut self, start_ms: u64, outcome: Outcome, operation: Operation) {
        self.history.calls.push(Call { start_ms, end_ms: self.now_ms, outcome, operation });
    }

    /// Records that a client sends a request. The outcome of its calls is unknown until [`Self::conclude`].
    pub(in crate::cluster) fn sent(&mut self, request: (usize, u64), operation: Option<Operation>) {
        let request = self.history.in_flight.entry(request).or_default();
        request.sent_ms = self.now_ms;
        if let Some(operation) = operation {
            request.calls.push(self.history.calls.len());
            self.record(self.now_ms, Outcome::Unknown, operation);
        }
    }

    /// Records that a request has ended, with or without a response.
    pub(in crate::cluster) fn ended(&mut self, request: (usize, u64)) -> Request {
        let request = self.history.in_flight.remove(&request).unwrap_or_default();
        for at in &request.calls {
            self.history.calls[*at].end_ms = self.now_ms;
        }
        request
    }

    pub(in crate::cluster) fn conclude(&mut self, request: &Request, outcome: Outcome) {
        for at in &request.calls {
            self.history.calls[*at].outcome = outcome;
        }
    }

    /// Concludes a produce request whose records are acknowledged. A negative offset is unknown.
    pub(in crate::cluster) fn conclude_stored(&mut self, request: &Request, offset: i64) {
        self.conclude(request, Outcome::Success);
        for (offset, at) in (offset..).zip(&request.calls).filter(|_| 0 <= offset) {
            if let Operation::Produce(produce) = &mut self.history.calls[*at].operation {
                produce.offset = Some(offset);
            }
        }
    }

    /// Records that a producer's oldest batch was refused for its sequence number.
    pub(in crate::cluster) fn conclude_out_of_sequence(&mut self, request: &Request) {
        if let Some(Operation::Produce(produce)) =
            request.calls.first().map(|at| &mut self.history.calls[*at].operation)
        {
            produce.is_out_of_sequence = true;
        }
    }

    /// Describes the records that a consumer has received while it passed these offsets.
    pub(in crate::cluster) fn received(
        &mut self,
        key: PartitionKey,
        offsets: Range<i64>,
        records: &[(i64, Value)],
        is_read_committed: bool,
    ) -> Read {
        let run = |&(offset, value): &(i64, Value)| {
            self.observe(key, offset, value, false);
            // No producer has sent a value to a topic other than its own.
            let producer = if value.topic == key.topic { value.producer } else { u32::MAX };
            Run { offset, first: Value { producer, ..value }.into(), count: 1 }
        };
        Read { partition: key.into(), is_read_committed, offsets, runs: records.iter().map(run).collect() }
    }

    /// Records the leaders that a response names.
    pub(in crate::cluster) fn leaders_named(&mut self, sent_ms: u64, response: &dyn Any) {
        let mut named = |topic: TopicId, index, node, epoch| {
            if topic != TopicId::ZERO && 0 <= node && 0 <= epoch {
                let partition = Partition { topic: topic.0, index };
                self.record(sent_ms, Outcome::Success, Operation::Leader { partition, epoch, node });
            }
        };
        for topic in response.downcast_ref::<MetadataResponse>().iter().flat_map(|it| &it.topics) {
            for it in &topic.partitions {
                named(topic.topic_id, it.partition_index, it.leader_id, it.leader_epoch);
            }
        }
        for topic in response.downcast_ref::<ProduceResponse>().iter().flat_map(|it| &it.responses) {
            for it in &topic.partition_responses {
                named(topic.topic_id, it.index, it.current_leader.leader_id, it.current_leader.leader_epoch);
            }
        }
        for topic in response.downcast_ref::<FetchResponse>().iter().flat_map(|it| &it.responses) {
            for it in &topic.partitions {
                named(
                    topic.topic_id,
                    it.partition_index,
                    it.current_leader.leader_id,
                    it.current_leader.leader_epoch,
                );
            }
        }
    }

    /// Records a request that creates a topic with these configs, or sets them.
    pub(in crate::cluster) fn configures(&mut self, topic: &str, configs: &[(&str, String)]) {
        let given = |name| configs.iter().find(|(other, _)| *other == name).map(|(_, value)| value.as_str());
        let limit = |name| given(name)?.parse::<u64>().ok();
        // Retention follows the wall clocks of the brokers.
        let retention_ms =
            limit("retention.ms").map(|ms| ms.saturating_sub(self.remote.skew_ms.unsigned_abs()));
        let config = TopicConfig {
            is_compacted: self.is_compacted,
            is_tiered: given("remote.storage.enable") == Some("true"),
            // The end of tiering deletes the evicted records, whatever their age.
            retention_ms: if given("remote.log.delete.on.disable").is_some() {
                Some(0)
            } else {
                retention_ms
            },
            retention_bytes: limit("retention.bytes"),
        };
        self.record(self.now_ms, Outcome::Unknown, Operation::Configure(topic.to_owned(), config));
    }

    /// Records a request to delete the records before an offset.
    pub(in crate::cluster) fn deletes_records(&mut self, topic: &str, index: i32, before: i64) {
        self.deletes_before(topic, index, before);
        let operation = Operation::DeleteRecords { name: topic.to_owned(), index, before };
        self.record(self.now_ms, Outcome::Unknown, operation);
    }

    /// The latest producer to initialize a transactional id.
    pub(in crate::cluster) fn newest_producer(&self, id: &str) -> Option<ProducerEpoch> {
        let producers = self.history.calls.iter().filter_map(|call| match &call.operation {
            Operation::InitTransactions(other, producer) if other == id => Some(*producer),
            _ => None,
        });
        producers.max()
    }

    /// Begins the history of a restored cluster. It may have any value that was sent to the lost one, and must have those
    /// of its checkpoint.
    pub(in crate::cluster) fn begin_restored_history(&mut self, lost: &Self) {
        self.now_ms = lost.now_ms;
        for call in &lost.history.calls {
            let operation = match &call.operation {
                Operation::Produce(produce) => {
                    let offset = self.restored_offset(produce);
                    Operation::Produce(Produce { offset, is_out_of_sequence: false, ..produce.clone() })
                }
                Operation::Configure(..) => call.operation.clone(),
                _ => continue,
            };
            let outcome = match &operation {
                Operation::Produce(Produce { offset: Some(_), .. }) => Outcome::Success,
                _ => Outcome::Unknown,
            };
            self.record(call.start_ms, outcome, operation);
        }
        for key in self.known.keys().copied().collect::<Vec<_>>() {
            if let Some(name) = lost.names.get(&key.topic) {
                let (name, index, before) = (name.clone(), key.partition, self.deleted_before(key));
                self.record(self.now_ms, Outcome::Unknown, Operation::DeleteRecords { name, index, before });
            }
        }
    }

    fn restored_offset(&self, produce: &Produce) -> Option<i64> {
        let records = self.acknowledged.get(&key_of(produce.partition))?;
        records.iter().rfind(|(_, value)| produce.first == (**value).into()).map(|(offset, _)| *offset)
    }

    /// Checks the calls so far. Their first violation replaces any other finding, which it precedes and may have caused.
    pub(in crate::cluster) fn check_history(&mut self) {
        let violations = chronik_history::check(&self.guaranteed_calls());
        let mut findings =
            violations.iter().map(|it| Finding { rule: rule_of(it.assertion), text: it.to_string() });
        if let Some(finding) = findings.find(|it| self.only.is_none_or(|only| only == it.rule)) {
            self.finding = Some(finding);
        }
    }
}

pub(super) fn key_of(partition: Partition) -> PartitionKey {
    PartitionKey { topic: TopicId(partition.topic), partition: partition.index }
}

fn rule_of(assertion: Assertion) -> Rule {
    match assertion {
        Assertion::Acknowledged => Rule::Acknowledged,
        Assertion::Retries => Rule::Retries,
        Assertion::Sent => Rule::Sent,
        Assertion::Order => Rule::Order,
        Assertion::Sequence => Rule::Sequence,
        Assertion::Atomicity => Rule::Atomicity,
        Assertion::Isolation => Rule::Isolation,
        Assertion::Fencing => Rule::Fencing,
        Assertion::TransactionOffsets => Rule::TransactionOffsets,
        Assertion::OneValue => Rule::OneValue,
        Assertion::StableReads => Rule::StableReads,
        Assertion::NoSkips => Rule::Skips,
        Assertion::GroupOffsets => Rule::Commits,
        Assertion::OneLeader => Rule::NamedLeaders,
        Assertion::Topics => Rule::Topics,
        Assertion::Deadline => Rule::Deadline,
    }
}
