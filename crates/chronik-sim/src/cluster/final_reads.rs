//! The last calls of a history: consumers read everything from a converged cluster, with each replica as leader in turn.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_history::{Operation, Outcome};
use chronik_metadata::{MetadataImage, PartitionImage};
use chronik_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetFetchRequest, OffsetFetchResponse,
};
use chronik_types::{ErrorCode, NodeId, PartitionIndex};

use super::checkers::{PartitionKey, Rule, Value};
use super::clients::{Client, OUTPUT_TOPIC, group_offset, visible_records};
use super::direct::{self, Slot, read};
use super::effects::position;
use super::planted_bugs::PlantedBug;
use super::world::World;

const FETCH_VERSION: i16 = 16;
const LIST_VERSION: i16 = 7;
/// The `ListOffsets` timestamp that requests the log start offset.
const EARLIEST: i64 = -2;
/// How often responses are collected.
const POLL_MS: u64 = 5;
/// The pause after a request that has brought nothing.
const RETRY_MS: u64 = 50;
/// How long all scans may stall. A reader that has left pins its block of the cache for five seconds (ADR 61).
const STALL_MS_MAX: u64 = 60_000;
/// How long a leader may need to end a transaction that no coordinator knows.
const HANGING_MS_MAX: u64 = 300_000;

/// The name of each partition's topic, and its replicas.
type Assignment = BTreeMap<PartitionKey, (Arc<str>, Vec<NodeId>)>;

/// A consumer that reads one partition from its start offset to its high watermark.
struct Scan {
    key: PartitionKey,
    name: Arc<str>,
    /// The offsets that it has passed, once it knows the start offset.
    offsets: Option<std::ops::Range<i64>>,
    records: Vec<(i64, Value)>,
    began_ms: u64,
    in_flight: Option<Slot>,
    retry_at_ms: u64,
}

fn state_of(image: &MetadataImage, key: PartitionKey) -> Option<&PartitionImage> {
    Some(image.topic_by_id(key.topic)?.partition(PartitionIndex(key.partition))?)
}

impl World {
    /// Reads all records, topics and offsets of transactions. Returns whether the history should continue.
    pub(super) fn read_everything(&mut self, rotates_leaders: bool) -> bool {
        let Some(image) = self.newest_image() else { return self.checkers.is_ok() };
        let ids = image.topics().map(|topic| topic.id.0).collect();
        self.checkers.record(self.now_ms, Outcome::Success, Operation::ListTopics(ids));
        let reads_output = 0 < self.plan.transactor_count;
        self.run_while(HANGING_MS_MAX, Self::find_hanging_transaction);
        let mut assignment = Assignment::new();
        for topic in
            image.topics().filter(|it| it.name.starts_with('t') || reads_output && &*it.name == OUTPUT_TOPIC)
        {
            for (index, state) in topic.partitions() {
                let key = PartitionKey { topic: topic.id, partition: index.get() };
                assignment.insert(key, (Arc::clone(&topic.name), state.replicas.to_vec()));
            }
        }
        let mut result = self.scan(&assignment).and_then(|()| self.fetch_transaction_offsets());
        if rotates_leaders {
            result = result.and_then(|()| self.scan_other_replicas(&assignment));
        }
        if let Err(text) = result {
            self.checkers.report(Rule::Convergence, format!("in the final reads: {text}"));
        }
        self.checkers.is_ok()
    }

    /// Describes a transaction that is open in a partition that may have lost its marker.
    fn find_hanging_transaction(&self) -> Option<String> {
        self.checkers.partition_states().find_map(|(key, state)| {
            let log =
                self.nodes[position(state.leader?)].log(key).filter(|_| !self.checkers.is_guaranteed(key))?;
            log.first_unstable_offset().map(|offset| format!("{key} has an open transaction at {offset}"))
        })
    }

    fn scan_other_replicas(&mut self, original: &Assignment) -> Result<(), String> {
        let mut rotated = original.clone();
        for turn in 1.. {
            rotated.retain(|_, (_, replicas)| turn < replicas.len());
            if rotated.is_empty() {
                break;
            }
            for (_, replicas) in rotated.values_mut() {
                replicas.rotate_left(1);
            }
            self.retry(|world| world.assign(&rotated))?;
            self.scan(&rotated)?;
        }
        self.retry(|world| world.assign(original))
    }

    /// Reorders the replicas, and elects the first ones.
    fn assign(&mut self, assignment: &Assignment) -> Result<(), String> {
        let mut reassignment = AlterPartitionReassignmentsRequest { timeout_ms: 2_000, ..Default::default() };
        let mut by_topic: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (key, (name, replicas)) in assignment {
            let replicas = Some(replicas.iter().map(|node| node.get()).collect());
            by_topic
                .entry(name)
                .or_default()
                .push(ReassignablePartition { partition_index: key.partition, replicas });
        }
        let mut elected = Vec::new();
        for (name, partitions) in by_topic {
            let indexes = partitions.iter().map(|it| it.partition_index).collect();
            elected.push(TopicPartitions { topic: name.to_owned(), partitions: indexes });
            reassignment.topics.push(ReassignableTopic { name: name.to_owned(), partitions });
        }
        let election =
            ElectLeadersRequest { topic_partitions: Some(elected), timeout_ms: 2_000, ..Default::default() };
        let reassigned = self.call_any::<_, AlterPartitionReassignmentsResponse>(1, &reassignment);
        let elected = self.call_any::<_, ElectLeadersResponse>(2, &election);
        let image = self.newest_image().ok_or("no node is running")?;
        for (key, (name, replicas)) in assignment {
            if state_of(&image, *key)
                .is_some_and(|it| *it.replicas != **replicas || it.leader != replicas.first().copied())
            {
                let index = key.partition;
                return Err(format!(
                    "{name}-{index} is not led by the first of {replicas:?}: {reassigned:?} {elected:?}"
                ));
            }
        }
        Ok(())
    }

    /// Reads these partitions at the same time.
    fn scan(&mut self, partitions: &Assignment) -> Result<(), String> {
        let begin = |(key, (name, _)): (&PartitionKey, &(Arc<str>, _))| Scan {
            key: *key,
            name: Arc::clone(name),
            offsets: None,
            records: Vec::new(),
            began_ms: 0,
            in_flight: None,
            retry_at_ms: 0,
        };
        let mut scans: Vec<_> = partitions.iter().map(begin).collect();
        let mut advanced_ms = self.now_ms;
        loop {
            let image = self.newest_image().ok_or("no node is running")?;
            scans.retain_mut(|scan| {
                // A delayed request may have deleted the topic.
                let Some(state) = state_of(&image, scan.key) else { return false };
                if let Some(slot) = scan.in_flight.take_if(|slot| Arc::strong_count(slot) == 1) {
                    let before = scan.offsets.clone();
                    if self.on_scan_response(scan, &slot) == Some(true) {
                        return false;
                    } else if before == scan.offsets {
                        scan.retry_at_ms = self.now_ms + RETRY_MS;
                    } else if before.is_some() && scan.offsets.is_some() {
                        advanced_ms = self.now_ms;
                    }
                }
                if scan.in_flight.is_none() && scan.retry_at_ms <= self.now_ms {
                    scan.in_flight = state.leader.map(|leader| self.send_scan_request(scan, leader, state));
                }
                true
            });
            let Some(Scan { key, name, offsets, .. }) = scans.first() else { return Ok(()) };
            if advanced_ms + STALL_MS_MAX < self.now_ms || !self.run_until(self.now_ms + POLL_MS) {
                return Err(format!("the scan of {name}-{} stalls after {offsets:?}", key.partition));
            }
        }
    }

    fn send_scan_request(&mut self, scan: &mut Scan, leader: NodeId, state: &PartitionImage) -> Slot {
        let (partition, current_leader_epoch) = (scan.key.partition, state.leader_epoch.get());
        let Some(offsets) = &scan.offsets else {
            scan.began_ms = self.now_ms;
            let wanted = ListOffsetsPartition {
                partition_index: partition,
                current_leader_epoch,
                timestamp: EARLIEST,
            };
            let topics = vec![ListOffsetsTopic { name: scan.name.to_string(), partitions: vec![wanted] }];
            let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
            return self.submit(Some(position(leader)), LIST_VERSION, &request);
        };
        let wanted = FetchPartition {
            partition,
            current_leader_epoch,
            fetch_offset: offsets.end,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let request = FetchRequest {
            max_wait_ms: 50,
            min_bytes: 1,
            max_bytes: 1 << 20,
            isolation_level: 1,
            topics: vec![FetchTopic {
                topic_id: scan.key.topic,
                partitions: vec![wanted],
                ..Default::default()
            }],
            ..Default::default()
        };
        self.submit(Some(position(leader)), FETCH_VERSION, &request)
    }

    /// Returns whether the scan is complete, or `None` if the request has failed.
    fn on_scan_response(&mut self, scan: &mut Scan, slot: &Slot) -> Option<bool> {
        let Some(offsets) = &mut scan.offsets else {
            let response: ListOffsetsResponse = read(slot, LIST_VERSION)?;
            let start = response.topics.first()?.partitions.first().filter(|it| it.error_code == 0)?.offset;
            (scan.offsets, scan.records) = (Some(start..start), Vec::new());
            return Some(false);
        };
        let response: FetchResponse = read(slot, FETCH_VERSION)?;
        let data = response.responses.first()?.partitions.first()?;
        if data.error_code == ErrorCode::OffsetOutOfRange.code() {
            // Retention has overtaken the scan.
            scan.offsets = None;
            return None;
        } else if data.error_code != 0 {
            return None;
        }
        match visible_records(&mut self.checkers, data, offsets.end) {
            Ok((records, next_offset)) => {
                scan.records.extend(records);
                offsets.end = next_offset;
            }
            Err(text) => self.checkers.report(Rule::Logs, format!("{}: {text}", scan.key)),
        }
        if offsets.end < data.high_watermark {
            return Some(false);
        }
        let leader = self.newest_image().and_then(|image| state_of(&image, scan.key)?.leader);
        if self.bug == Some(PlantedBug::ShortenOneReplica) && leader == Some(NodeId(3)) {
            scan.records.pop();
        }
        self.trace.record(format_args!("{} scanned {offsets:?} of {} on {leader:?}", self.now_ms, scan.key));
        let read = self.checkers.received(scan.key, offsets.clone(), &scan.records, true);
        self.checkers.record(scan.began_ms, Outcome::Success, Operation::Scan(read));
        Some(true)
    }

    /// The other groups fetch their last offsets before they count as converged.
    fn fetch_transaction_offsets(&mut self) -> Result<(), String> {
        let groups = self.clients.iter().filter_map(|client| match client {
            Client::Transactor(transactor) => Some(transactor.name()),
            _ => None,
        });
        for group_id in groups.collect::<Vec<_>>() {
            let request =
                OffsetFetchRequest { group_id, topics: None, require_stable: true, ..Default::default() };
            self.retry(|world| {
                let (sent_ms, coordinator) = (world.now_ms, world.coordinator());
                let slot = world.submit(coordinator, direct::VERSION, &request);
                let response: OffsetFetchResponse = world.response(&slot, direct::VERSION)?;
                let part = response.topics.first().and_then(|topic| topic.partitions.first());
                if response.error_code != 0 || part.is_some_and(|part| part.error_code != 0) {
                    return Err(format!("{response:?}"));
                }
                let offset =
                    group_offset(&request.group_id, 0, part.map_or(-1, |part| part.committed_offset));
                world.checkers.record(sent_ms, Outcome::Success, Operation::FetchOffset(offset));
                Ok(())
            })?;
        }
        Ok(())
    }
}
