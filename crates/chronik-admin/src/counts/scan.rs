//! Finds the partitions with transactions or compaction, and counts their records by the headers of their batches.

use std::collections::{BTreeMap, BTreeSet};

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::describe_producers_request::TopicRequest;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{DescribeProducersRequest, FetchRequest};
use chronik_protocol::records::{Batch, BatchError, BatchIter, RECORDS_INFLATED_BYTES_MAX, RecordIter};
use chronik_types::{COUNTING_RACK, OUTLINE_RACK, Offset, TopicPartition};

use super::{Examined, Kind, Part};
use crate::changes::group_offsets::by_topic;
use crate::configs::{Resource, describe_configs};
use crate::error::to_error;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, Offsets, offsets_at};
use crate::permissions::topic_operations;
use crate::records::Aborted;

/// The bytes after which one count stops fetching, and its number of fetches from each leader.
const BUDGET_BYTES: usize = 8 * 1024 * 1024;
const ROUNDS_MAX: usize = 64;
/// The number of fetches without progress after which a count stops.
const IDLE_ROUNDS_MAX: usize = 5;
/// The fetch size per partition. It doubles with each round, from the first size to the last.
const FIRST_BYTES: usize = 16 * 1024;
const DOUBLINGS_MAX: usize = 6;
/// A fetch size that holds a marker.
const MARKER_BYTES: usize = 128;
/// A longer range is read only up to its first record.
const OFFSETS_MAX: u64 = 10_000;
/// A longer range is not read from remote storage.
const REMOTE_OFFSETS_MAX: u64 = 100;
/// The fetch wait time.
const WAIT_MS: i32 = 100;

type Partitions = BTreeMap<TopicPartition, Examined>;

/// A partition's data, and whether its leader had no batch for any partition of the request.
type Fetched = (TopicPartition, PartitionData, bool);

pub(super) struct Scanner<'a> {
    pub(super) client: &'a Client,
    pub(super) layout: &'a Layout,
    pub(super) deadline: Deadline,
}

impl Scanner<'_> {
    /// Finds the kind of the partitions that are new or have grown. Those that the user may not read stay plain.
    pub(super) fn classify(&self, all: &mut Partitions, new: &[TopicPartition], grown: &[TopicPartition]) {
        let topics: BTreeSet<&str> = new.iter().chain(grown).map(|id| &*id.topic).collect();
        if topics.is_empty() {
            return;
        }
        // Skip requests that the ACLs would deny, because each denial is written to the audit log.
        let operations = topic_operations(self.client, topics, self.deadline);
        let allowed = |id: &TopicPartition| operations.get(&*id.topic).copied().unwrap_or_default();
        let new: Vec<&TopicPartition> = new.iter().filter(|id| allowed(id).may_read()).collect();
        let described = new.iter().filter(|id| allowed(id).may_describe_configs());
        let compacted = self.compacted(&described.map(|id| &*id.topic).collect());
        let (compacted, new): (Vec<&TopicPartition>, Vec<&TopicPartition>) =
            new.into_iter().partition(|id| compacted.contains(&*id.topic));
        let grown = grown.iter().filter(|id| allowed(id).may_read());
        let mut transactional = self.with_transactional_producers(new.iter().copied().chain(grown));
        // Leaders forget an idle producer, but its last marker remains.
        let others = new.into_iter().filter(|id| !transactional.contains(*id));
        let tails = others.filter_map(|id| Some((id.clone(), *all.get(id)?.parts.last()?))).collect();
        transactional.extend(self.ending_in_marker(&tails));
        let kinds = compacted.into_iter().map(|id| (id, Kind::Compacted));
        for (id, kind) in kinds.chain(transactional.iter().map(|id| (id, Kind::Transactional))) {
            if let Some(examined) = all.get_mut(id) {
                examined.kind = kind;
            }
        }
    }

    fn compacted(&self, topics: &BTreeSet<&str>) -> BTreeSet<String> {
        let resources: Vec<Resource> =
            topics.iter().map(|name| Resource::Topic((*name).to_owned())).collect();
        let described = describe_configs(self.client, &resources, Some(&["cleanup.policy"]), self.deadline);
        let compacted = topics.iter().zip(described.unwrap_or_default()).filter(|(_, configs)| {
            let policy = configs.iter().flatten().find(|config| config.name == "cleanup.policy");
            policy.and_then(|config| config.value.as_ref()).is_some_and(|value| value.contains("compact"))
        });
        compacted.map(|(name, _)| (*name).to_owned()).collect()
    }

    fn with_transactional_producers<'a>(
        &self,
        ids: impl Iterator<Item = &'a TopicPartition>,
    ) -> BTreeSet<TopicPartition> {
        let requests = self.by_leader(ids.map(|id| (id, id.partition.0))).map(|(leader, topics)| {
            let topics =
                topics.into_iter().map(|(name, partition_indexes)| TopicRequest { name, partition_indexes });
            (leader, DescribeProducersRequest { topics: topics.collect() })
        });
        let mut found = BTreeSet::new();
        let responses = self.client.each(requests.collect(), self.deadline).into_values().flatten();
        for topic in responses.flat_map(|response| response.topics) {
            for partition in topic.partitions {
                let mut producers = partition.active_producers.iter();
                if producers.any(|it| it.coordinator_epoch >= 0 || it.current_txn_start_offset >= 0) {
                    found.insert(TopicPartition::new(topic.name.as_str(), partition.partition_index));
                }
            }
        }
        found
    }

    /// Returns the partitions whose last batch is a marker, given their last parts.
    fn ending_in_marker(&self, tails: &BTreeMap<TopicPartition, Part>) -> Vec<TopicPartition> {
        let local_starts = self.offsets(tails.keys().cloned(), OffsetSpec::LocalStart);
        let positions = tails.iter().filter_map(|(id, part)| {
            let last = part.until.saturating_sub(1);
            (part.is_short() || is_local(&local_starts, id, last)).then(|| (id.clone(), last))
        });
        let is_marker = |data: &PartitionData| {
            let first = BatchIter::new(data.records.as_deref().unwrap_or_default()).next();
            first.and_then(Result::ok).is_some_and(|batch| batch.header.attributes.is_control())
        };
        let mut positions: BTreeMap<TopicPartition, i64> = positions.collect();
        let mut found = Vec::new();
        for _ in 0..IDLE_ROUNDS_MAX {
            let mut downloading = BTreeSet::new();
            for (id, data, _) in self.fetch(&positions, MARKER_BYTES) {
                let is_remote = positions.get(&id).is_some_and(|last| !is_local(&local_starts, &id, *last));
                if is_marker(&data) {
                    found.push(id);
                } else if is_remote && size_of_records(&data) == 0 {
                    downloading.insert(id);
                }
            }
            positions.retain(|id, _| downloading.contains(id));
        }
        found
    }

    /// Reads the parts of the partitions that are not plain, starting with those that are nearest to the end.
    pub(super) fn read(&self, all: &mut Partitions) {
        let unfinished =
            all.iter().filter(|(_, it)| it.kind != Kind::Plain && it.parts.iter().any(Part::is_open));
        let mut ids: Vec<TopicPartition> = unfinished.map(|(id, _)| id.clone()).collect();
        let stable_ends = self.offsets(ids.iter().cloned(), OffsetSpec::StableEnd);
        let local_starts = self.offsets(ids.iter().cloned(), OffsetSpec::LocalStart);
        let stable_end = |id: &TopicPartition| stable_ends.get(id).map_or(0, |found| found.offset);
        let is_readable = |id: &TopicPartition, part: &Part| {
            part.is_open()
                && part.next < stable_end(id)
                && (part.is_short() || is_local(&local_starts, id, part.next))
        };
        let (mut budget, mut idle_rounds) = (BUDGET_BYTES, 0);
        for round in 0..ROUNDS_MAX {
            let positions = ids.iter().filter_map(|id| {
                Some((id.clone(), all.get(id)?.parts.iter().rfind(|part| is_readable(id, part))?.next))
            });
            let positions: BTreeMap<TopicPartition, i64> = positions.collect();
            if positions.is_empty() || budget == 0 || idle_rounds == IDLE_ROUNDS_MAX {
                return;
            }
            let size =
                (budget / positions.len()).clamp(MARKER_BYTES, FIRST_BYTES << round.min(DOUBLINGS_MAX));
            idle_rounds += 1;
            // A partition that fails is not fetched again.
            ids.clear();
            for (id, data, is_silent) in self.fetch(&positions, size) {
                budget = budget.saturating_sub(size_of_records(&data));
                let Some(examined) = all.get_mut(&id) else { continue };
                let Some(part) = examined.parts.iter_mut().rfind(|part| is_readable(&id, part)) else {
                    continue;
                };
                let before = part.next;
                if is_silent && examined.kind == Kind::Compacted && is_local(&local_starts, &id, before) {
                    // Compaction has removed the last batches.
                    part.next = part.until.min(stable_end(&id));
                }
                if part.read(&data).is_ok() {
                    ids.push(id);
                }
                if before < part.next {
                    idle_rounds = 0;
                    // Outlines are smaller than the batches that the leader has read for them.
                    if part.is_open() {
                        budget = budget.saturating_sub(size.saturating_sub(size_of_records(&data)));
                    }
                }
            }
        }
    }

    fn offsets(&self, ids: impl Iterator<Item = TopicPartition>, spec: OffsetSpec) -> Offsets {
        offsets_at(self.client, self.layout, ids, spec, self.deadline).unwrap_or_default()
    }

    /// Fetches committed batches. Partitions that fail are omitted.
    fn fetch(&self, positions: &BTreeMap<TopicPartition, i64>, size: usize) -> Vec<Fetched> {
        let rack = if self.client.security().is_of_visitor() { COUNTING_RACK } else { OUTLINE_RACK };
        let partitions = positions.iter().map(|(id, offset)| {
            let partition = FetchPartition {
                partition: id.partition.0,
                current_leader_epoch: -1,
                fetch_offset: *offset,
                last_fetched_epoch: -1,
                log_start_offset: -1,
                partition_max_bytes: i32::try_from(size).unwrap_or(i32::MAX),
                ..FetchPartition::default()
            };
            (id, partition)
        });
        let requests = self.by_leader(partitions).map(|(leader, topics)| {
            let topics = topics.into_iter().map(|(topic, partitions)| FetchTopic {
                topic,
                partitions,
                ..FetchTopic::default()
            });
            let request = FetchRequest {
                replica_id: -1,
                max_wait_ms: WAIT_MS,
                min_bytes: 1,
                max_bytes: i32::try_from(BUDGET_BYTES).unwrap_or(i32::MAX),
                isolation_level: 1,
                session_epoch: -1,
                rack_id: rack.to_owned(),
                topics: topics.collect(),
                ..FetchRequest::default()
            };
            (leader, request)
        });
        let mut fetched = Vec::new();
        for response in self.client.each(requests.collect(), self.deadline).into_values().flatten() {
            // An error ends the wait early, and a quota empties the response.
            let mut all = response.responses.iter().flat_map(|topic| &topic.partitions);
            let is_silent = response.throttle_time_ms == 0
                && all.all(|data| to_error(data.error_code).is_none() && size_of_records(data) == 0);
            for topic in response.responses {
                for data in topic.partitions.into_iter().filter(|data| to_error(data.error_code).is_none()) {
                    fetched.push((
                        TopicPartition::new(topic.topic.as_str(), data.partition_index),
                        data,
                        is_silent,
                    ));
                }
            }
        }
        fetched
    }

    /// Groups the entries of a request by leader and topic.
    fn by_leader<'a, P>(
        &self,
        entries: impl Iterator<Item = (&'a TopicPartition, P)>,
    ) -> impl Iterator<Item = (i32, Vec<(String, Vec<P>)>)> {
        let mut leaders: BTreeMap<i32, Vec<(&TopicPartition, P)>> = BTreeMap::new();
        for (id, entry) in entries {
            if let Some(leader) = self.layout.partition(id).and_then(|partition| partition.leader) {
                leaders.entry(leader).or_default().push((id, entry));
            }
        }
        leaders.into_iter().map(|(leader, entries)| (leader, by_topic(entries.into_iter()).collect()))
    }
}

fn is_local(local_starts: &Offsets, id: &TopicPartition, offset: i64) -> bool {
    local_starts.get(id).is_none_or(|start| start.offset <= offset)
}

fn size_of_records(data: &PartitionData) -> usize {
    data.records.as_deref().unwrap_or_default().len()
}

impl Part {
    /// Returns whether reading should continue.
    pub(super) fn is_open(&self) -> bool {
        self.next < self.until && (self.records == 0 || self.until.abs_diff(self.from) <= OFFSETS_MAX)
    }

    fn is_short(&self) -> bool {
        self.until.abs_diff(self.from) <= REMOTE_OFFSETS_MAX
    }

    /// Counts the records of a fetch from `next`.
    pub(super) fn read(&mut self, data: &PartitionData) -> Result<(), BatchError> {
        let mut aborted = Aborted::new(data.aborted_transactions.as_deref().unwrap_or_default());
        for batch in BatchIter::new(data.records.as_deref().unwrap_or_default()) {
            let batch = batch?;
            let last = batch.header.last_offset().map_or(i64::MAX, Offset::get);
            let from = self.next.max(batch.header.base_offset.get());
            let until = self.until.min(last.saturating_add(1));
            if !aborted.hides(&batch, last)? && from < until {
                self.records = self.records.saturating_add(records_in(&batch, from, until)?);
            }
            self.next = self.next.max(until);
        }
        Ok(())
    }
}

/// Counts a batch's records in a range of its offsets. Only a compacted batch that the range divides is decoded.
fn records_in(batch: &Batch<'_>, from: i64, until: i64) -> Result<u64, BatchError> {
    let offsets = u64::from(batch.header.last_offset_delta.unsigned_abs()) + 1;
    let (records, wanted) = (u64::from(batch.header.record_count.unsigned_abs()), until.abs_diff(from));
    if records == offsets || wanted == offsets {
        return Ok(records.min(wanted));
    }
    let (mut stored, mut count) = (RecordIter::new(batch.bytes, RECORDS_INFLATED_BYTES_MAX)?, 0);
    while let Some(record) = stored.next_record()? {
        count += u64::from((from..until).contains(&record.offset.get()));
    }
    Ok(count)
}
